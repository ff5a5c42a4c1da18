"""Clearing dead tasks away after an incident repeats no work, and loses no undo."""

import re
from collections.abc import Iterator
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

import taskq
from tests.integration.gateway.page.looking import confirm, looking
from tests.integration.gateway.page.orders import at_rest, working
from tests.integration.gateway.page.test_confirmations import press, send_twice
from tests.integration.gateway.rest_node import rest_node
from tests.waiting import until

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page, Route

pytestmark = pytest.mark.slow


def add_functions(app: taskq.App, effects: list[str]) -> None:
    @app.task(name="record", max_retries=0)
    def record(effect: str) -> None:
        if "typo" in effect:
            raise ValueError(effect)
        effects.append(effect)

    @app.workflow(name="booking", max_retries=0)
    def booking(number: int) -> None:
        taskq.undo(record.spec(f"refund {number}"))
        taskq.step("charge", lambda: True)
        raise KeyError("a bug")

    @app.workflow(name="order", max_retries=0)
    def order() -> None:
        taskq.undo(record.spec("refund"))
        record.submit("typo").result()


@pytest.fixture(scope="module")
def site(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    with (
        rest_node(tmp_path_factory.mktemp("cleaning")) as (node, rest),
        taskq.App(node.url, queue="shop") as app,
    ):
        effects: list[str] = []
        add_functions(app, effects)
        with working(app):
            until(lambda: rest.get("/v1/functions").json()["functions"])
            yield SimpleNamespace(app=app, effects=effects, url=f"{rest.base_url}/#/")


@pytest.fixture(autouse=True)
def _start_afresh(site: SimpleNamespace) -> None:
    site.app.client.actions.delete(state="dead")
    site.effects.clear()


def dead(site: SimpleNamespace, name: str, *args: Any) -> str:
    return at_rest(site.app.submit(name, *args), "its end")


def dead_ids(site: SimpleNamespace) -> list[str]:
    return [str(task.id) for task in site.app.client.search(state="dead")]


def correct_typo(page: Page) -> None:
    press(page, "Edit and run again")
    page.get_by_role("dialog").get_by_text("it stays dead").wait_for()
    page.get_by_label("Arguments, as JSON").fill('{"effect": "mail"}')


def test_a_dead_task_that_is_run_again_is_deleted_also_after_a_lost_response(
    browser: Browser, site: SimpleNamespace
) -> None:
    with looking(browser, f"{site.url}tasks/{dead(site, 'record', 'typo')}") as page:
        correct_typo(page)
        send_twice(page, "Run again")
        page.get_by_text("The dead one is deleted.").wait_for()
        page.get_by_text("from submission to completion").wait_for()

    assert site.effects == ["mail"]
    assert dead_ids(site) == []


def test_a_dead_task_that_is_run_again_can_be_kept(browser: Browser, site: SimpleNamespace) -> None:
    task_id = dead(site, "record", "typo")

    with looking(browser, f"{site.url}tasks/{task_id}") as page:
        correct_typo(page)
        page.get_by_label("Delete this dead task").uncheck()
        confirm(page, "Run again")
        page.get_by_text("from submission to completion").wait_for()

    assert dead_ids(site) == [task_id]


def test_a_workflow_with_pending_undos_is_kept_when_it_is_run_again(
    browser: Browser, site: SimpleNamespace
) -> None:
    task_id = dead(site, "booking", 1)

    with looking(browser, f"{site.url}tasks/{task_id}") as page:
        press(page, "Edit and run again")
        dialog = page.get_by_role("dialog")
        dialog.get_by_text("Cancel it to run its pending undos: record.").wait_for()
        assert dialog.get_by_role("checkbox").count() == 0
        confirm(page, "Run again")

    until(lambda: len(dead_ids(site)) == 2)
    assert task_id in dead_ids(site)


@pytest.mark.parametrize(
    ("address", "button", "selects", "refunded"),
    [
        ("failures", "Cancel: KeyError", False, [1, 2]),
        ("tasks?state=dead", "Cancel all that match", False, [1, 2]),
        ("tasks?state=dead", "Cancel the selected tasks", True, [2]),
        ("tasks?state=dead", "Cancel: booking", False, [2]),
    ],
)
def test_a_list_cancels_dead_workflows_so_that_their_undos_run(
    browser: Browser,
    site: SimpleNamespace,
    address: str,
    button: str,
    selects: bool,
    refunded: list[int],
) -> None:
    plain_id = dead(site, "record", "typo")
    booking_ids = {number: dead(site, "booking", number) for number in (1, 2)}

    with looking(browser, site.url + address) as page:
        if selects:
            page.get_by_label("Select record").check()
            page.get_by_label("Select booking").first.check()
        page.get_by_role("button", name=button).first.click()
        page.get_by_role("dialog").get_by_text("undo their steps").wait_for()
        confirm(page, "Cancel task")

    for number in refunded:
        at_rest(site.app.handle(booking_ids.pop(number)), "its end")
    assert sorted(site.effects) == [f"refund {number}" for number in refunded]
    assert set(dead_ids(site)) == {plain_id, *booking_ids.values()}


def test_failures_link_to_an_undone_workflow_instead_of_offering_a_retry(
    browser: Browser, site: SimpleNamespace
) -> None:
    order_id = dead(site, "order")

    with looking(browser, f"{site.url}failures") as page:
        row = page.get_by_role("listitem").filter(has_text="Undone: record")
        assert row.get_by_role("link", name="Open").get_attribute("href").endswith(order_id)
        assert page.get_by_role("button", name="Retry").count() == 0
        assert page.get_by_role("button", name="Cancel").count() == 0


def test_a_group_offers_a_retry_if_only_an_earlier_task_can_run_again(
    browser: Browser, site: SimpleNamespace
) -> None:
    dead(site, "record", "typo")
    dead(site, "order")

    with looking(browser, f"{site.url}failures") as page:
        page.get_by_role("button", name="Retry: ValueError: typo").click()
        page.get_by_role("dialog").get_by_text("1 of the two dead tasks").wait_for()


def test_the_details_of_a_child_omit_internal_headers(
    browser: Browser, site: SimpleNamespace
) -> None:
    dead(site, "order")
    (child,) = site.app.client.search(name="record", state="dead")

    with looking(browser, f"{site.url}tasks/{child.id}") as page:
        page.get_by_role("heading", name="Details").wait_for()
        assert "taskq-" not in page.locator("dl.words").inner_text()


def test_the_headline_says_until_when_it_counts_failed_runs(
    browser: Browser, site: SimpleNamespace
) -> None:
    minute_end = datetime(2027, 1, 10, 8, 28, tzinfo=UTC)

    def add_failures(route: Route) -> None:
        """Spares the test the minute after which the node records failures."""
        document = route.fetch().json()
        document["head"] |= {"failed": 3, "failed_until": minute_end.timestamp() * 1000}
        route.fulfill(json=document)

    with looking(browser, site.url, timezone_id="UTC") as page:
        page.route("**/page/view/overview*", add_failures)
        page.get_by_role(
            "heading", name=re.compile(r"three runs failed .* before .*8:28")
        ).wait_for()
        page.unroute_all(behavior="ignoreErrors")
