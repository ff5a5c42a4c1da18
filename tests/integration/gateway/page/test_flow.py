"""Schedules, limits, blocks and lanes are steered from the page."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from tests.integration.gateway.page.looking import confirm, looking
from tests.integration.gateway.page.test_actions import HOSTILE
from tests.integration.gateway.rest_node import rest_node
from tests.integration.gateway.test_flow import Door
from tests.nodes import line_with

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def ask(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Door]:
    with rest_node(tmp_path_factory.mktemp("flow")) as served:
        yield Door(*served)


def test_a_schedule_is_paused_and_run(browser: Browser, ask: Door) -> None:
    ask("PUT schedules/report", 204, queue="reports", task="shop.report", every=86_400, unique="k")
    with looking(browser, f"{ask.client.base_url}/#/schedules") as page:
        page.locator(".next time").nth(2).wait_for()
        page.get_by_role("button", name="Pause report").click()
        page.get_by_label("Note").fill(HOSTILE)
        page.keyboard.press("Enter")
        page.get_by_text(f"Paused: {HOSTILE}").wait_for()
        page.get_by_role("button", name="Run now report").click()
        confirm(page, "Run now")
        page.get_by_text("report has submitted its task.").wait_for()
        page.get_by_role("button", name="Run now report").click()
        confirm(page, "Run now")
        page.get_by_text("report submitted no task").wait_for()
        page.get_by_role("button", name="Resume report").click()
        confirm(page, "Resume")
        page.get_by_role("link", name=": waiting").click()
        page.get_by_role("heading", name="shop.report").wait_for()
    assert not ask("GET schedules/report")["paused"]
    assert line_with(ask.node, "TriggerSchedule"), "it is audited"


def test_work_is_held_back_and_let_go(browser: Browser, ask: Door) -> None:
    ask("PUT limits/openai", 204, rate="500/m")
    ask(
        "POST queues/texts/tasks", 201, name="sum", limits=["openai"], lane=HOSTILE, lane_rate="7/h"
    )
    with looking(browser, f"{ask.client.base_url}/#/limits") as page:

        def act(button: str, about: str, *typed: tuple[str, str]) -> None:
            page.get_by_role("main").get_by_role("button", name=f"{button} {about}").click()
            for label, text in typed:
                page.get_by_role("dialog").get_by_label(label).fill(text)
            confirm(page, button)

        act("Change", "openai", ("Concurrency", "20"))
        page.get_by_role("row", name="0 of 500 in 1 min 0 of 20").wait_for()
        act("Close", "openai", ("Note", "quota"))
        page.get_by_text(": quota").wait_for()
        act("Open", "openai")
        page.get_by_role("cell", name="0 of 7 in 1 h").wait_for()
        act("Set weight", HOSTILE, ("Weight", "3"))
        act("Block tasks", "", ("Task name", "sum"), ("Until", "2999-01-01T12:00"))
        page.get_by_role("rowheader", name="sum Blocked until").wait_for()
        assert page.locator("img, main b").count() == 0
        page.get_by_role("table").get_by_role("link", name="texts").click()
        page.get_by_role("table").get_by_text("Tasks of sum are blocked").wait_for()
        page.go_back()
        act("Unblock", "sum")
    assert ask("GET lanes?queue=texts")["lanes"][0]["weight"] == 3
    assert ask("POST queues/texts/claims")["tasks"]


def test_a_task_shows_its_total_timeout_and_the_reason(browser: Browser, ask: Door) -> None:
    task = ask("POST queues/overdue/tasks", 201, total_timeout=0.05)
    with looking(browser, f"{ask.client.base_url}/#/tasks/{task['task_id']}") as page:
        page.get_by_text("total_timeout of 50 ms ran out").wait_for()
        page.get_by_text("Total timeout", exact=True).wait_for()


def test_a_task_names_the_one_ahead_in_its_lane(browser: Browser, ask: Door) -> None:
    terms = {"lane": "ann", "lane_concurrency": 1, "until_end": True}
    first, second = [ask("POST queues/kept/tasks", 201, name=name, **terms) for name in "ab"]
    with looking(browser, f"{ask.client.base_url}/#/tasks/{second['task_id']}") as page:
        page.get_by_text(f"behind task {first['task_id']}").wait_for()
        page.get_by_text("Until end").wait_for()
