"""The web UI shows refused submits, stopped workflows and the stacks of hung tasks."""

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

import taskq
from taskq.functions.failure import describe_stacks
from tests.integration.gateway.page import scenes
from tests.integration.gateway.page.looking import confirm, looking
from tests.integration.gateway.page.orders import working
from tests.integration.gateway.page.test_actions import Office
from tests.integration.gateway.rest_node import rest_node
from tests.waiting import until

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow

DEPTH = 3
ADVICE_LINK = "See why, and how to continue"


@pytest.fixture(scope="module")
def office(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Office]:
    settings = {"broker.queue_depth_threshold": DEPTH}
    with (
        rest_node(tmp_path_factory.mktemp("problems"), settings) as (node, _),
        taskq.Client(f"taskq://{node.addresses()['broker']}") as client,
    ):
        yield Office(node, client)


def app_of(office: Office, queue: str) -> taskq.App:
    return taskq.App(f"taskq://{office.node.addresses()['broker']}", queue=queue)


def test_a_full_queue_says_why_it_refuses_until_it_has_room(
    browser: Browser, office: Office
) -> None:
    scenes.submit(office.client, [{"queue": "imports"}] * DEPTH)
    with looking(browser, office.url) as page:
        page.get_by_role("heading", name="one queue refuses submits").wait_for()
        notice = page.locator(".notice", has_text="Submits are refused.")
        assert "3 tasks are waiting (queue_depth_threshold). Add workers" in notice.inner_text()
        notice.get_by_role("link").click()
        page.get_by_role("button", name="Purge imports").click()
        confirm(page, "Purge")
        notice.wait_for(state="detached")


def test_a_function_that_is_refused_is_named_with_the_remedy(
    browser: Browser, office: Office
) -> None:
    task = {"queue": "mails", "name": "send", "backoff": scenes.HOUR}
    scenes.run(office.client, [task] * DEPTH, "OSError: no server")
    for view in ("", "queues", "queues/mails", "names", "failures"):
        with looking(browser, f"{office.url}#/{view}") as page:
            text = page.get_by_text("is full for submits of send").first.inner_text()
            assert "Fix why they fail" in text
    office.client.purge_queue("mails")


def test_the_overview_and_the_lists_lead_to_the_advice_for_a_stopped_workflow(
    browser: Browser, office: Office
) -> None:
    with app_of(office, "stops") as app:
        refund = app.task(name="refund")(lambda: None)

        @app.workflow(name="receipt", max_retries=0)
        def receipt(has_shield: bool) -> None:
            if not has_shield:
                taskq.step("charge", lambda: 1 / 0)
            with taskq.shield():
                taskq.step("charge", int)
                taskq.undo(refund.spec({}["a bug"]))

        with working(app):
            stopped = receipt.submit(has_shield=True)
            failed = receipt.submit(has_shield=False)
            until(lambda: stopped.status().finished and failed.status().finished, "both are dead")
    with looking(browser, office.url) as page:
        for view in ("", "workflows", "failures", "queues/stops", "tasks?name=receipt"):
            page.goto(f"{office.url}#/{view}")
            page.get_by_role("link", name=ADVICE_LINK).click()
            page.locator(".notice.warn", has_text="Fix the code, and redrive").wait_for()
            assert page.url.endswith(str(stopped.id))


def wait_for_the_printer() -> None:
    while True:
        time.sleep(0.01)


def test_a_task_that_hung_shows_its_stack_without_a_click(browser: Browser, office: Office) -> None:
    with app_of(office, "prints") as app:

        @app.task(name="print", max_retries=0)
        def print_label() -> None:
            wait_for_the_printer()

        with working(app):
            handle = print_label.options(soft_timeout=0.2).submit()
            until(lambda: handle.status().finished, "it is stopped")
    with looking(browser, f"{office.url}#/tasks/{handle.id}") as page:
        stack = page.locator("details", has_text="Stack where it was stopped").locator("pre")
        stack.wait_for(state="visible")
        assert "in print_label" in stack.inner_text()
        assert "in wait_for_the_printer" in stack.inner_text()


def test_a_run_that_its_worker_has_stopped_shows_its_stack(
    browser: Browser, office: Office
) -> None:
    """A real stop would have to be reported within a margin of its time limit."""
    stack = [(__file__, 12, "print_label"), (__file__, 20, "wait_for_the_printer")]
    error = describe_stacks("taskq.RunStopped: the time limit of 5 s was exceeded", [stack])
    (handle,) = scenes.run(office.client, [{"queue": "labels", "max_retries": 0}], error)
    with looking(browser, f"{office.url}#/tasks/{handle.id}") as page:
        shown = page.locator("details", has_text="Stack where it was stopped").locator("pre")
        shown.wait_for(state="visible")
        assert "line 12, in print_label" in shown.inner_text()
        assert "line 20, in wait_for_the_printer" in shown.inner_text()
