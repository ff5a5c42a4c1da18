"""Finding things in the web UI, and moving through it with the keyboard and the history."""

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

import taskq
from taskq.messages.schedules import PauseSchedule, PutSchedule
from tests.integration.gateway.page.looking import NARROW, looking
from tests.integration.gateway.page.scenes import HOUR, call, hold, run, submit
from tests.integration.gateway.page.test_actions import Office
from tests.integration.gateway.rest_node import rest_node
from tests.waiting import until

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Route

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def office(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Office]:
    with (
        rest_node(tmp_path_factory.mktemp("getting-around")) as (node, _),
        taskq.Client(node.url) as client,
    ):
        submit(client, [{"queue": "long", "name": f"job.{number}"} for number in range(40)])
        submit(client, [{"queue": "reports", "name": "shop.report", **call(4712)}])
        submit(client, [{"queue": "orders", "name": "shop.charge", "tags": ["order_id:4711"]}])
        client.pause_queue("reports")
        client.call(PutSchedule("stock", "stock", "shop.count", every_ms=60_000))
        client.call(PauseSchedule("stock"))
        client.call(PutSchedule("hourly", "unused", "shop.tidy", every_ms=HOUR * 1_000))
        yield Office(node, client)


def test_clear_also_empties_the_fields_that_were_not_applied(
    browser: Browser, office: Office
) -> None:
    with looking(browser, f"{office.url}#/tasks?queue=long") as page:
        page.get_by_label("Tag", exact=True).fill("typed")
        page.get_by_label("Submitted since").fill("2027-01-01T08:00")
        page.get_by_role("link", name="Clear").click()
        page.get_by_role("heading", name="All tasks").wait_for()
        values = page.locator(".filter input").evaluate_all("all => all.map(one => one.value)")
        assert set(values) == {""}


def test_escape_clears_the_filter_of_a_list(browser: Browser, office: Office) -> None:
    with looking(browser, f"{office.url}#/queues?find=orders") as page:
        page.get_by_role("heading", name="Queues matching").wait_for()
        page.get_by_label("Filter queues by name").press("Escape")
        page.get_by_role("table").get_by_role("link", name="long").wait_for()


def test_back_returns_to_the_link_that_was_followed(browser: Browser, office: Office) -> None:
    with looking(browser, f"{office.url}#/tasks?queue=long") as page:
        page.get_by_role("link", name="job.3", exact=True).focus()
        position = page.evaluate("scrollY")
        assert position > 0
        page.keyboard.press("Enter")
        page.get_by_role("heading", name="Details").wait_for()
        assert page.evaluate("scrollY") == 0
        page.go_back()
        page.locator("a:focus", has_text="job.3").wait_for()
        assert page.evaluate("scrollY") == position


def test_a_tab_in_a_view_keeps_the_focus(browser: Browser, office: Office) -> None:
    with looking(browser, f"{office.url}#/queues/long", viewport=NARROW) as page:
        page.get_by_role("navigation", name="States").get_by_text("dead").press("Enter")
        page.get_by_text("No task of this queue is dead.").wait_for()
        assert page.locator(":focus").inner_text() == "dead"


def test_arrow_keys_in_the_state_make_one_entry_in_the_history(
    browser: Browser, office: Office
) -> None:
    with looking(browser, f"{office.url}#/tasks") as page:
        page.get_by_role("combobox", name="State").focus()
        for state in ("ready", "scheduled", "suspended"):
            with page.expect_request(f"**/scan/tasks?state={state}*"):
                page.keyboard.press("ArrowDown")
        page.go_back()
        page.get_by_role("heading", name="All tasks").wait_for()
        assert page.get_by_role("combobox", name="State").input_value() == ""


def test_the_focus_moves_to_the_next_row_when_an_action_removes_its_own(
    browser: Browser, office: Office
) -> None:
    tasks = [{"queue": "dead", "name": name, "max_retries": 0} for name in ("c", "b", "a")]
    run(office.client, tasks, "ValueError: no")
    with looking(browser, f"{office.url}#/tasks?queue=dead&state=dead") as page:
        page.get_by_role("button", name="Retry: b").press("Enter")
        page.locator("dialog button:enabled", has_text="Retry").press("Enter")
        page.get_by_role("heading", name="Matching tasks 2").wait_for()
        assert page.locator(":focus").get_attribute("aria-label") == "Retry: c"


def test_the_focus_returns_to_the_confirmation_after_a_failure(
    browser: Browser, office: Office
) -> None:
    with looking(browser, f"{office.url}#/queues/orders") as page:
        requests: list[Route] = []
        page.route("**/page/act/*", lambda route: requests.append(route))  # noqa: PLW0108
        page.get_by_role("button", name="Pause orders").press("Enter")
        page.get_by_role("dialog").get_by_role("button", name="Pause").press("Enter")
        focused = page.locator("dialog :focus")
        until(lambda: not focused.count() and requests, "the button has lost the focus")
        requests[0].fulfill(status=400, json={"detail": "refused"})
        page.locator("dialog button:focus", has_text="Pause").wait_for()


@pytest.mark.parametrize(("number", "name"), [(4711, "shop.charge"), (4712, "shop.report")])
def test_a_value_among_other_words_finds_its_task_by_tag_or_argument(
    browser: Browser, office: Office, number: int, name: str
) -> None:
    with looking(browser, office.url) as page:
        for text in (f"order {number}", f"#{number}", f"order_id: {number}"):
            page.get_by_role("searchbox").fill(text)
            page.keyboard.press("Enter")
            page.get_by_role("heading", name=f"Search for “{text}”").wait_for()
            page.get_by_role("row", name=name).wait_for()


def test_a_part_of_a_name_suggests_the_name(browser: Browser, office: Office) -> None:
    with looking(browser, f"{office.url}#/tasks?name=report") as page:
        page.get_by_role("link", name="Task name shop.report").click()
        page.get_by_role("heading", name="Matching tasks 1").wait_for()
        page.goto(f"{office.url}#/search?q=report")
        page.get_by_role("link", name="Tasks of shop.report").wait_for()


def test_paused_queues_are_listed(browser: Browser, office: Office) -> None:
    with looking(browser, f"{office.url}#/queues") as page:
        page.get_by_role("link", name="paused 1").click()
        page.get_by_role("heading", name="Paused queues 1").wait_for()
        assert page.get_by_role("rowheader").get_by_role("link").all_inner_texts() == ["reports"]


def test_schedules_have_a_total_a_filter_and_dates(browser: Browser, office: Office) -> None:
    with looking(browser, f"{office.url}#/schedules") as page:
        page.get_by_role("heading", name="Schedules 2").wait_for()
        page.get_by_role("link", name="paused 1").wait_for()
        page.get_by_label("Filter by schedule").fill("tidy")
        page.keyboard.press("Enter")
        page.get_by_role("heading", name="Schedules matching “tidy” 1").wait_for()
        row = page.locator(".schedules li")
        assert re.match(r"\d+ [A-Z][a-z]+", row.locator("time").first.inner_text())
        assert "in unused" in row.inner_text()
        assert row.get_by_role("link").count() == 0  # The queue does not exist yet.


def test_a_reason_does_not_repeat_the_state(browser: Browser, office: Office) -> None:
    (task,) = submit(office.client, [{"queue": "stopped"}])
    hold(office.client, "stopped", "night-1")
    task.cancel(force=True)
    assert task.status().reason.startswith("cancelled")
    with looking(browser, f"{office.url}#/tasks/{task.id}") as page:
        summary = page.locator(".notice", has=page.locator(".pill"))
        assert summary.inner_text().count("cancelled") == 1


def test_a_command_in_a_message_is_code_but_other_backticks_stay(
    browser: Browser, office: Office
) -> None:
    error = "LookupError: no table `orders`; run `taskq dead list`"
    (task,) = run(office.client, [{"queue": "quoted", "max_retries": 0}], error)
    with looking(browser, f"{office.url}#/tasks/{task.id}") as page:
        summary = page.locator(".notice", has=page.locator(".pill"))
        assert "no table `orders`; run taskq dead list" in summary.inner_text()
        assert summary.locator("code").inner_text() == "taskq dead list"
