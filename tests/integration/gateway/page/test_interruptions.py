"""Actions that a lost majority, a change of leader or the end of a login interrupts, and TLS."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

import taskq
from cluster.gateway.page.session import LIFE_SECS, _cipher
from cluster.gateway.upstream.login_secrets import secret_of
from taskq.messages.actions import ACT_COUNT_MAX
from taskq.messages.schedules import PutSchedule
from tests.integration.gateway.page.looking import confirm, looking
from tests.integration.gateway.page.scenes import HOUR, run, submit
from tests.integration.gateway.page.stage import Stage, alone, staged
from tests.integration.gateway.page.test_actions import auth, log_in
from tests.integration.gateway.rest_node import rest_node
from tests.integration.gateway.test_callers import Files

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Route

# A node waits 20 s for a majority before it gives up on an action.
pytestmark = [pytest.mark.slow, pytest.mark.timeout(150)]
ACTION_WAIT_MS = 60_000
# An action on this many tasks takes three requests.
TASK_COUNT = 2 * ACT_COUNT_MAX + 1


@pytest.fixture(scope="module")
def stage(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    with staged(tmp_path_factory.mktemp("interruptions")) as stage:
        yield stage


@pytest.fixture
def client(stage: Stage) -> Iterator[taskq.Client]:
    alone(stage.cluster.whole())
    with taskq.Client(stage.cluster.url) as client:
        yield client


@contextmanager
def without_followers(stage: Stage, leader: str) -> Iterator[None]:
    followers = [name for name in stage.pages if name != leader]
    for name in followers:
        stage.cluster.pause(name)
    try:
        yield
    finally:
        for name in followers:
            stage.cluster.resume(name)


def test_a_schedule_that_is_run_without_a_majority_and_again_runs_once(
    browser: Browser, stage: Stage, client: taskq.Client
) -> None:
    client.call(PutSchedule("report", "reports", "report", every_ms=HOUR * 1_000))
    leader = stage.leader
    with looking(browser, f"{stage.pages[leader]}#/schedules") as page:
        page.set_default_timeout(ACTION_WAIT_MS)
        page.get_by_role("button", name="Run now report").click()
        # Its label depends on whether the leader had stepped down before the request arrived.
        yes = page.get_by_role("dialog").get_by_role("button").last
        with without_followers(stage, leader), page.expect_response("**/act/*") as first:
            yes.click()
        assert first.value.status == 503
        alone(stage.cluster.whole())
        yes.click()
        page.get_by_text("report has submitted its task.").wait_for()
    assert client.count(queue="reports").count == 1


def test_stop_during_a_request_says_that_it_may_still_be_carried_out(
    browser: Browser, stage: Stage, client: taskq.Client
) -> None:
    client.submit("letters")
    leader = stage.leader
    with looking(browser, f"{stage.pages[leader]}#/queues/letters") as page:
        page.set_default_timeout(ACTION_WAIT_MS)
        page.get_by_role("button", name="Pause letters").click()
        with without_followers(stage, leader):
            page.get_by_role("dialog").get_by_role("button", name="Pause").click()
            confirm(page, "Stop")
            page.get_by_text("may still be carried out").wait_for()
        page.get_by_role("button", name="Resume letters").wait_for()
        page.get_by_text("may still be carried out").wait_for(state="detached")


@pytest.mark.parametrize("action", ["Purge", "Retry"])
def test_an_action_on_many_tasks_continues_with_a_new_leader(
    browser: Browser, stage: Stage, client: taskq.Client, action: str
) -> None:
    queue = "old" if action == "Purge" else "failed"
    tasks = [{"queue": queue, "max_retries": 0}] * TASK_COUNT
    if action == "Purge":
        submit(client, tasks)
        address, final_state = f"queues/{queue}", "cancelled"
    else:
        run(client, tasks, "KeyError: 1")
        address, final_state = f"tasks?queue={queue}&state=dead", "ready"
    leader = stage.leader
    follower = next(name for name in stage.pages if name != leader)
    requests = []

    def kill_leader_before_second_page(route: Route) -> None:
        requests.append(route.request)
        if len(requests) == 2:
            client.submit(queue, name="late", delay=HOUR)
            stage.cluster.kill(leader)
        route.continue_()

    with looking(browser, f"{stage.pages[follower]}#/{address}") as page:
        page.set_default_timeout(ACTION_WAIT_MS)
        page.route("**/act/tasks", kill_leader_before_second_page)
        page.get_by_role("button", name=action).first.click()
        confirm(page, action)
        assert len(requests) > 2
    assert client.count(queue=queue, state=final_state).count == TASK_COUNT
    assert client.count(queue=queue, state="scheduled").count == 1
    stage.cluster.start([leader])


def test_an_action_that_is_stopped_half_way_says_what_is_left(
    browser: Browser, stage: Stage, client: taskq.Client
) -> None:
    submit(client, [{"queue": "halted"}] * TASK_COUNT)
    with looking(browser, f"{stage.pages[stage.leader]}#/queues/halted") as page:
        held: list[Route] = []
        page.route("**/act/tasks", lambda route: held.append(route))  # noqa: PLW0108
        page.get_by_role("button", name="Purge halted").click()
        with page.expect_request("**/act/tasks"):
            page.get_by_role("dialog").get_by_role("button", name="Purge").click()
        confirm(page, "Stop")
        page.get_by_text("may still be carried out").wait_for()
        held[0].continue_()
        page.get_by_text("left unchanged: the action was stopped").wait_for()
        left_count = client.count(queue="halted", state="ready").count
        page.get_by_text(f"{left_count} left unchanged").wait_for()
    assert left_count >= TASK_COUNT - ACT_COUNT_MAX


def test_a_login_over_tls_works_until_it_expires(browser: Browser, tmp_path: Path) -> None:
    settings = auth() | Files(tmp_path / "tls").api("node1")
    with rest_node(tmp_path, settings) as (node, _):
        url = f"https://{node.addresses()['rest']}/#/limits"
        # The browser does not know the test's certificate authority.
        with looking(browser, url, ignore_https_errors=True) as page:

            def block(name: str) -> None:
                page.get_by_role("button", name="Block tasks").click()
                page.get_by_label("Task name").fill(name)
                page.get_by_role("dialog").get_by_role("button", name="Block tasks").click()

            log_in(page, "boss")
            block("first")
            confirm(page, "Block tasks anyway")
            page.get_by_role("rowheader", name="first").wait_for()
            (cookie,) = page.context.cookies()
            assert cookie["secure"]
            assert cookie["expires"] == pytest.approx(time.time() + LIFE_SECS, abs=600)

            block("second")
            issued_at = int(time.time()) - LIFE_SECS - 1
            expired = _cipher(secret_of("boss")).encrypt_at_time(b"boss", issued_at)
            page.context.add_cookies([{**cookie, "value": expired.decode()}])
            page.get_by_label("API key").wait_for()
            assert page.get_by_role("dialog").count() == 0

            log_in(page, "boss")
            page.get_by_role("rowheader", name="first").wait_for()
            assert page.get_by_role("rowheader", name="second").count() == 0
