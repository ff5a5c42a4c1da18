"""A view is current or says how old it is, and shows only the user's own steps and tasks."""

import re
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from statistics import median
from typing import TYPE_CHECKING

import pytest

import taskq
from taskq.commands import TaskResult, TaskResults
from tests.integration.gateway.page import scenes
from tests.integration.gateway.page.looking import looking
from tests.integration.gateway.page.orders import working
from tests.integration.gateway.page.test_actions import Office, auth, log_in
from tests.integration.gateway.rest_node import rest_node
from tests.waiting import until

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = pytest.mark.slow


class Unavailable(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.send_error(503)


@pytest.fixture(scope="module")
def receiver() -> Iterator[str]:
    """Yields the URL of a server that accepts no webhook."""
    with HTTPServer(("127.0.0.1", 0), Unavailable) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture(scope="module")
def office(
    browser: Browser, receiver: str, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Office]:
    webhooks = {
        "webhooks.allowed_hosts": receiver,
        "webhooks.own_networks": "127.0.0.1",
        "webhooks.secret": "a secret of this test only",
    }
    with (
        rest_node(tmp_path_factory.mktemp("current"), auth() | webhooks) as (node, _),
        taskq.Client(f"taskq://boss@{node.addresses()['broker']}") as client,
    ):
        yield Office(node, client)


def app_of(office: Office, queue: str) -> taskq.App:
    return taskq.App(f"taskq://boss@{office.node.addresses()['broker']}", queue=queue)


def wait_for_polls(page: Page, count: int) -> None:
    for _ in range(count):
        page.wait_for_event("requestfinished", lambda request: "/page/view/" in request.url)


def test_a_step_that_always_fails_has_one_box_and_one_row(browser: Browser, office: Office) -> None:
    with app_of(office, "labels") as app:

        @app.workflow(name="ship", max_retries=0)
        def ship() -> None:
            taskq.step("charge", int)
            taskq.step("pack", int)
            taskq.step.options(max_retries=3, backoff=0)("label", lambda: 1 / 0)

        with working(app):
            handle = ship.submit()
            until(lambda: handle.status().finished, "it is dead")
    with looking(browser, f"{office.url}#/tasks/{handle.id}") as page:
        log_in(page, "boss")
        page.get_by_role("heading", name=re.compile(r"Timeline.*, 3 steps,")).wait_for()
        boxes = page.locator(".graph .node small").all_inner_texts()
        assert boxes == ["completed", "completed", "failed, 4 attempts"]
        assert page.locator(".steps tbody tr").count() == 3
        assert "4 attempts" in page.get_by_role("row", name="label").inner_text()


def test_a_list_is_not_live_while_its_node_keeps_a_request_waiting(
    browser: Browser, office: Office
) -> None:
    with looking(browser, f"{office.url}#/tasks") as page:
        log_in(page, "boss")
        page.get_by_role("heading", name="Live").wait_for()
        held = []
        page.route("**/page/view/*", lambda route: held.append(route))  # noqa: PLW0108
        until(lambda: page.title() and held, "a poll is held")  # The call lets Playwright run.
        page.evaluate("() => { const later = Date.now() + 300_000; Date.now = () => later; }")
        page.get_by_text("The data shown is 5 min old").wait_for()
        page.get_by_role("heading", name="As of").wait_for()
        assert "healthy" not in page.locator(".top").inner_text()
        for route in held:
            route.abort()


def test_found_tasks_have_their_time_and_keep_their_duration(
    browser: Browser, office: Office
) -> None:
    scan = {"queue": "scans", "name": "scan", "max_retries": 0, **scenes.call("needle")}
    scenes.submit(office.client, [scan])
    worker = office.client.worker()
    (task,) = worker.claim(["scans"])
    with looking(browser, f"{office.url}#/search?q=needle") as page:
        log_in(page, "boss")
        row = page.get_by_role("row", name="scan")
        duration = row.locator("td.num").nth(1).inner_text()
        assert "running" in row.inner_text()
        worker.fail(task, "OSError: no paper")
        wait_for_polls(page, 2)
        assert row.locator("td.num").nth(1).inner_text() == duration
        page.get_by_role("heading", name="As of").get_by_role("button", name="Refresh").click()
        row.get_by_text("OSError: no paper").wait_for()


def test_failures_change_together_with_their_headline(browser: Browser, office: Office) -> None:
    task = {"queue": "faxes", "name": "fax", "max_retries": 0}
    scenes.run(office.client, [task], "OSError: no dial tone")
    with looking(browser, f"{office.url}#/failures") as page:
        log_in(page, "boss")
        group = page.get_by_role("listitem").filter(has_text="no dial tone")
        group.get_by_text("1 dead").wait_for()
        scenes.run(office.client, [task] * 2, "OSError: no dial tone")
        dead_count = office.client.stats().states["dead"]
        page.locator(".top").get_by_text(f"{dead_count} dead").wait_for()
        assert "3 dead" in group.inner_text()


def test_a_restricted_key_is_told_that_workers_are_hidden(browser: Browser, office: Office) -> None:
    scenes.submit(office.client, [{"queue": "mail"}])
    scenes.hold(office.client, "mail", "postman")
    with looking(browser, f"{office.url}#/workers") as page:
        log_in(page, "mailer")
        page.get_by_text("The workers of other keys are hidden").wait_for()
        assert "No workers are connected" not in page.locator("main").inner_text()
        assert "no workers" not in page.locator(".top").inner_text()


def test_a_median_is_within_a_quarter_or_a_range(browser: Browser, office: Office) -> None:
    handles = scenes.submit(office.client, [{"queue": "reports", "name": "report"}] * 20)
    worker = office.client.worker()
    runs = []
    while len(runs) < len(handles):
        runs += worker.claim(["reports"], max_tasks=len(handles))
    slow, *quick = runs
    time.sleep(1.05)  # These pauses are the run times.
    office.client.call(TaskResults([TaskResult(run.task_id, run.token, True) for run in quick]))
    time.sleep(1.5)
    worker.complete(slow)
    statuses = [handle.status() for handle in handles]
    truth = median((status.ended_at - status.started_at).total_seconds() for status in statuses)
    with looking(browser, f"{office.url}#/names?find=report") as page:
        log_in(page, "boss")
        text = page.get_by_role("row", name="report").get_by_role("cell").nth(7).inner_text()
    shown = [float(part.removesuffix(" s")) for part in text.split(" to ")]
    assert shown == [pytest.approx(truth, rel=0.25)] or shown[0] <= truth <= shown[-1]


def test_the_count_of_unknown_tasks_is_steady(browser: Browser, office: Office) -> None:
    client = office.client
    gifts = scenes.submit(client, [{"queue": "gifts", "name": "gift"}] * 5)
    worker = client.worker()
    for task in worker.claim(["gifts"], max_tasks=5):
        worker.release(task, delay=60, unknown_task=True)
    with looking(browser, f"{office.url}#/queues?find=gifts") as page:
        log_in(page, "boss")
        row = page.get_by_role("row", name="No worker knows gift")
        row.get_by_role("link", name="5 unknown").wait_for()
        client.actions.run_now([gift.id for gift in gifts[:2]])
        row.get_by_role("link", name="2", exact=True).wait_for()
        assert "5\xa0unknown tasks" in page.locator(".top").inner_text()
        row.get_by_role("link", name="5 unknown").click()
        page.get_by_role("heading", name="Matching tasks 5").wait_for()


def test_a_failed_webhook_does_not_pass_as_a_task_of_the_user(
    browser: Browser, office: Office, receiver: str
) -> None:
    scenes.run(office.client, [{"queue": "exports", "name": "export", "notify": receiver}])
    with looking(browser, office.url) as page:
        log_in(page, "boss")
        page.get_by_role("row", name="taskq.webhooks").get_by_text("Internal").wait_for()
        page.get_by_role("link", name=re.compile("1 webhook (dead|retrying)")).click()
        page.get_by_role("row", name="taskq.webhook").get_by_text("Internal").wait_for()
        page.get_by_role("link", name="Names", exact=True).click()
        page.get_by_role("row", name="export").wait_for()
        assert "taskq.webhook" not in page.locator("main").inner_text()
