"""A night on call: find a task, list others like it, and act on exactly those."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

import taskq
from taskq.limits import LIST_SCAN_MAX, PRIORITY_MAX
from taskq.results import TaskState
from taskq.text.tag import short_tag
from tests.integration.gateway.page.looking import confirm, looking, settle
from tests.integration.gateway.page.proxy import NGINX, under_sub_path
from tests.integration.gateway.page.scenes import (
    HEBREW,
    HOUR,
    TURNING,
    call,
    failing,
    hold,
    run,
    submit,
)
from tests.integration.gateway.page.test_actions import Office, auth, log_in
from tests.integration.gateway.rest_node import rest_node

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = pytest.mark.slow

# What a tab does when it is shown again: it refreshes at once.
REFRESH = "document.dispatchEvent(new Event('visibilitychange'))"
NOT_ISOLATED = """() => {
    const copy = document.querySelector("main").cloneNode(true);
    for (const one of copy.querySelectorAll("bdi, pre")) one.remove();
    return copy.textContent;
}"""


@pytest.fixture(scope="module")
def office(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Office]:
    with (
        rest_node(tmp_path_factory.mktemp("on-call"), auth()) as (node, _),
        taskq.Client(f"taskq://boss@{node.addresses()['broker']}") as client,
    ):
        failing(client)
        yield Office(node, client)


@contextmanager
def logged_in(browser: Browser, url: str, key: str = "boss") -> Iterator[Page]:
    with looking(browser, url) as page:
        log_in(page, key)
        page.get_by_role("button", name="Log out").wait_for()
        yield page


def states(handles: list[Any]) -> set[TaskState]:
    return {one.status().state for one in handles}


@pytest.mark.skipif(NGINX is None, reason="no nginx: apt-get install nginx-light")
def test_from_an_order_to_its_retry_in_three_clicks(
    browser: Browser, office: Office, tmp_path: Path
) -> None:
    with under_sub_path(tmp_path, office.url) as url, logged_in(browser, url) as page:
        page.get_by_role("heading", name="16 dead, 14 retrying").wait_for()
        page.evaluate("window.clicks = 0; addEventListener('click', () => clicks++)")
        page.keyboard.type("/4711\n")
        tagged = page.locator("section", has_text="Tagged “order_id:4711”")
        tagged.get_by_role("link", name="shop.charge").click()
        page.locator(".story").get_by_text("bank.example.org refused").first.wait_for()
        page.get_by_role("button", name="Retry").click()
        confirm(page, "Retry")
        page.locator(".notice .pill.ready").wait_for()
        assert page.evaluate("clicks") == 3
        task_id = page.url.rpartition("/")[2]
    assert office.client.status(task_id).state is TaskState.READY


def test_all_that_match_are_those_that_the_question_named(browser: Browser, office: Office) -> None:
    task = {"queue": "bulk", "name": "sync", "max_retries": 0}
    run(office.client, [{**task, "unique": "held"}], "KeyError: 1")
    run(office.client, [task] * 250, "KeyError: 1")
    submit(office.client, [{**task, "unique": "held", "delay": HOUR}])
    with logged_in(browser, f"{office.url}#/failures?queue=bulk") as page:
        page.get_by_role("link", name="251 dead").last.click()
        assert "error=KeyError" in page.url
        page.get_by_role("button", name="Retry all that match").click()
        page.get_by_text("251 dead tasks of sync in queue bulk that failed with “Key").wait_for()
        later = run(office.client, [task] * 2, "KeyError: 2")
        confirm(page, "Retry")
        page.get_by_text("250 tasks are queued again.").wait_for()
        page.get_by_text("1 skipped: another task holds the same unique key").wait_for()
        assert states(later) == {TaskState.DEAD}

        page.goto(f"{office.url}#/queues/bulk")
        page.get_by_role("button", name="Purge bulk").click()
        page.get_by_text("That is 250 waiting and 1 scheduled.").wait_for()
        later = submit(office.client, [task])
        confirm(page, "Purge")
        page.get_by_text("251 tasks are cancelled.").wait_for()
        assert states(later) == {TaskState.READY}


def test_refreshing_keeps_selection_focus_and_typed_text(browser: Browser, office: Office) -> None:
    task = {"queue": "later", "name": "remind", "delay": HOUR}
    first, second = submit(office.client, [{**task, **call(word)} for word in ("one", "two")])
    with logged_in(browser, f"{office.url}#/tasks") as page:
        page.get_by_label("Queue", exact=True).fill("later")
        page.keyboard.press("Enter")
        page.get_by_role("heading", name="Matching tasks 2").wait_for()
        assert page.url.endswith("#/tasks?queue=later")
        page.keyboard.type("-typed")
        submit(office.client, [task])
        page.evaluate(REFRESH)
        page.get_by_role("heading", name="Matching tasks 3").wait_for()
        assert page.evaluate("document.activeElement.value") == "later-typed"
        box = page.get_by_role("row", name="'one'").get_by_role("checkbox")
        box.check()
        submit(office.client, [task] * 60)
        with page.expect_response(lambda one: "/view/" in one.url):
            page.evaluate(REFRESH)
        assert box.evaluate("one => one.checked && one === document.activeElement")
        page.get_by_role("button", name="Run now the selected tasks").click()
        confirm(page, "Run now")
        page.get_by_text("One task is ready to run.").wait_for()
        assert (states([first]), states([second])) == ({TaskState.READY}, {TaskState.SCHEDULED})
        page.get_by_role("heading", name="Matching tasks 63").wait_for()
        page.get_by_role("link", name="Older").click()
        page.get_by_role("row", name="'two'").wait_for()
        assert page.locator("tbody tr").count() == 13
        page.go_back()
        page.go_back()
        page.get_by_role("heading", name="All tasks").wait_for()
        assert page.get_by_label("Queue", exact=True).input_value() == ""


def test_selected_tasks_that_have_changed_stay(browser: Browser, office: Office) -> None:
    client, tag = office.client, "order:" + "7" * 300
    task = {"queue": "seen", "delay": HOUR, "tags": [short_tag(tag)]}
    changed, *_ = submit(client, [task, task, {**task, "delay": None}])
    with logged_in(browser, f"{office.url}#/search?q={'7' * 300}") as page:
        page.get_by_role("heading", name="Tagged").wait_for()
        page.goto(f"{office.url}#/tasks?tag={tag}")
        page.get_by_label("Select all tasks on this page").check()
        page.get_by_role("button", name="Delete the selected tasks").click()
        client.actions.run_now([changed.id])
        confirm(page, "Delete")
        page.get_by_text("Two tasks are deleted.").wait_for()
        page.get_by_text("1 skipped").wait_for()
        assert [one.id for one in client.search(queue="seen")] == [changed.id]
        lost = {"done": 0, "asked": 0, "skipped": [], "after": None, "repeated": True}
        page.route("**/act/tasks", lambda route: route.fulfill(json=lost))
        page.get_by_role("button", name="Cancel all that match").click()
        confirm(page, "Cancel tasks")
        page.get_by_text("An answer of the cluster was lost.").wait_for()


def test_a_filter_that_is_typed(browser: Browser, office: Office) -> None:
    submit(office.client, [{"queue": "typed"}])
    address = "#/tasks?queue=typed&state=waiting&since=2020-01-01T00:00:00+01:00"
    with logged_in(browser, office.url + address) as page:
        page.get_by_role("heading", name="Matching tasks 1").wait_for()
        page.get_by_label("Tag", exact=True).fill("order:1")
        page.get_by_role("button", name="Delete all that match").click()
        page.get_by_role("dialog").get_by_text("Apply the filter first").wait_for()
        page.keyboard.press("Escape")
        page.get_by_label("Tag", exact=True).fill("")
        page.get_by_role("button", name="Delete all that match").click()
        confirm(page, "Delete")
        page.get_by_text("One task is deleted.").wait_for()


def test_a_search_in_arguments_can_be_stopped(browser: Browser, office: Office) -> None:
    task = {"queue": "many", "delay": HOUR}
    # One page of a text search examines fewer tasks than these.
    submit(office.client, [{**task, **call("a Needle")}] + [task] * 3 * LIST_SCAN_MAX)
    with logged_in(browser, office.url) as page:
        second_page = "**/scan/tasks?*after=*"
        page.route(second_page, lambda _route: None)  # it is never answered
        page.keyboard.type("/needle\n")
        page.get_by_text("of about").wait_for()
        page.get_by_role("button", name="Stop").click()
        page.get_by_text("Not finished:").wait_for()
        assert page.get_by_text("in its tags, arguments or errors").count() == 0
        page.unroute(second_page)
        page.get_by_role("button", name="Continue").click()
        page.get_by_role("row", name="a Needle").wait_for()


def test_a_worker_is_stopped_and_its_task_drawn_as_it_is(browser: Browser, office: Office) -> None:
    (task,) = submit(office.client, [{"queue": "slow", "name": "export"}])
    hold(office.client, "slow", "night-1")
    with logged_in(browser, f"{office.url}#/workers") as page:
        page.get_by_role("button", name="Stop night-1").click()
        confirm(page, "Stop")
        page.get_by_role("rowheader", name="night-1 stopping").wait_for()
        page.get_by_role("link", name="export").click()
        looks = "all => all.map(one => one.className)"
        page.get_by_text("Attempt 1 has been running").wait_for()
        assert page.locator(".story li").evaluate_all(looks) == ["", "running"]
        task.cancel(force=True)
        page.get_by_text("Attempt 1 was cancelled").wait_for()
        assert page.locator(".story li").evaluate_all(looks) == ["", "cancelled", "cancelled"]


def test_a_viewer_has_no_buttons_and_text_keeps_its_direction(
    browser: Browser, office: Office
) -> None:
    text = f"{HEBREW}{TURNING}"
    task = {"queue": "turned", "name": text, "tags": [text], "lane": text, "backoff": HOUR}
    (handle,) = run(office.client, [task], f"ValueError: {text}")
    addresses = ["tasks?queue=turned", "names?queue=turned", "failures?queue=turned", "limits"]
    addresses += ["queues/turned?state=retrying", f"search?q={text}", f"tasks/{handle.id}"]
    with logged_in(browser, office.url, "guest") as page:
        for address in ("", "schedules", "workers", *addresses):
            page.goto(f"{office.url}#/{address}")
            settle(page)
            buttons = page.get_by_role("main").get_by_role("button").all_inner_texts()
            assert set(buttons) <= {"Apply", "Hold", "Refresh", "Stop", "Continue"}, address
            if address in addresses:
                assert page.get_by_role("main").get_by_text(HEBREW).count() > 0, address
            assert "\u202e" not in page.get_by_role("main").text_content() + page.title()
            assert HEBREW not in page.evaluate(NOT_ISOLATED), address
        assert page.title() == f"\u2068{HEBREW}\\u2069\\u202egnp.exe\u2069 · taskq"


def test_a_selected_ready_task_is_moved_ahead(browser: Browser, office: Office) -> None:
    task = {"queue": "exports", "name": "export"}
    _, urgent = submit(office.client, [{**task, **call(word)} for word in ("routine", "urgent")])
    with logged_in(browser, f"{office.url}#/tasks?queue=exports") as page:
        page.get_by_role("row", name="'urgent'").get_by_role("checkbox").check()
        page.get_by_role("button", name="Move ahead the selected tasks").click()
        confirm(page, "Move ahead")
        page.get_by_text("One task is moved ahead.").wait_for()
    assert urgent.status().priority == PRIORITY_MAX
