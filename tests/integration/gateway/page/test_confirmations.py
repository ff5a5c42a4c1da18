"""An action does what its confirmation says, once, and is offered only if it will be accepted."""

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

import taskq
from taskq.messages.flow import DeleteLimit, ListBlocks, ListLimits, PutLimit
from taskq.messages.schedules import PutSchedule
from taskq.messages.steps import RedriveFrom
from taskq.results import TaskState
from tests.integration.gateway.page.looking import confirm, looking
from tests.integration.gateway.page.orders import at_rest, working
from tests.integration.gateway.page.scenes import HOUR, run
from tests.integration.gateway.page.test_actions import auth, log_in
from tests.integration.gateway.rest_node import rest_node
from tests.waiting import until

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Locator, Page, Route

pytestmark = pytest.mark.slow

limit = taskq.Signal("limit", int)


def add_workflows(app: taskq.App, shop: SimpleNamespace) -> None:
    """Adds workflows that record their `effects`, and fail at the effects in `broken`."""

    def effect(name: str) -> None:
        if name in shop.broken:
            raise taskq.NoRetry(f"no {name}")
        shop.effects.append(name)

    refund = app.task(name="refund")(effect)
    ship = app.task(name="ship", max_retries=0)(effect)

    @app.workflow(name="deliver", max_retries=0)
    def deliver() -> None:
        ship.submit("ship").result()

    @app.workflow(name="order", max_retries=0)
    def order() -> None:
        taskq.undo(refund.spec("refund"))
        taskq.step("charge", effect, "charge")
        taskq.step("label", effect, "label")

    @app.workflow(name="budget", keep_args=True)
    def budget(owner: str) -> int:
        return limit.wait()


@pytest.fixture(scope="module")
def site(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    with (
        rest_node(tmp_path_factory.mktemp("confirmations"), auth()) as (node, rest),
        taskq.App(f"taskq://boss@{node.addresses()['broker']}", queue="mail-shop") as app,
    ):
        shop = SimpleNamespace(app=app, client=app.client, broken=set(), effects=[])
        shop.url = f"{rest.base_url}/"
        shop.browser = browser
        add_workflows(app, shop)
        with working(app):
            headers = {"X-API-Key": "boss"}
            until(lambda: rest.get("/v1/functions", headers=headers).json()["functions"])
            yield shop


@contextmanager
def opened(site: SimpleNamespace, address: str, key: str = "boss") -> Iterator[Page]:
    with looking(site.browser, f"{site.url}#/{address}") as page:
        log_in(page, key)
        yield page


def press(within: Page | Locator, label: str) -> None:
    within.get_by_role("button", name=label, exact=True).click()


def lose_next_response(page: Page) -> None:
    """Lets the next action reach the node, but keeps its response from the browser."""

    def lose(route: Route) -> None:
        route.fetch()
        route.abort()

    page.route("**/page/act/*", lose, times=1)


def send_twice(page: Page, label: str) -> None:
    """Confirms an action whose response is lost, and then follows the dialog's advice."""
    dialog = page.get_by_role("dialog")
    lose_next_response(page)
    press(dialog, label)
    dialog.get_by_text("may still be carried out").wait_for()
    for field in dialog.get_by_role("textbox").all():
        assert not field.is_editable()
    confirm(page, "Send again")


def dead_workflow(site: SimpleNamespace, name: str, broken: str) -> Any:
    site.broken = {broken}
    site.effects.clear()
    handle = site.app.submit(name)
    at_rest(handle, "its end")
    site.broken = set()
    return handle


def test_a_schedule_that_is_sent_again_runs_once(site: SimpleNamespace) -> None:
    site.client.call(PutSchedule("report", "reports", "report", every_ms=HOUR * 1_000))
    with opened(site, "schedules") as page:
        press(page, "Run now report")
        send_twice(page, "Run now")
        page.get_by_text("report has submitted its task.").wait_for()
        assert site.client.count(queue="reports").count == 1
        press(page, "Run now report")
        confirm(page, "Run now")
        assert site.client.count(queue="reports").count == 2


def test_a_signal_and_a_second_run_that_are_sent_again_arrive_once(site: SimpleNamespace) -> None:
    handle = site.app.submit("budget", "twice")
    with opened(site, f"tasks/{at_rest(handle, 'signal')}") as page:
        press(page, "Send signal")
        page.get_by_label("Value, as JSON").fill("5")
        send_twice(page, "Send")
        assert handle.result(timeout=20) == 5
        press(page, "Edit and run again")
        send_twice(page, "Run again")
        page.get_by_text("The new task is submitted.").wait_for()
    assert handle.status().unread_signals == 0
    assert site.client.count(name="budget", text="twice").count == 2


def test_closing_an_unanswered_dialog_does_not_look_like_a_cancellation(
    site: SimpleNamespace,
) -> None:
    site.client.submit("letters")
    with opened(site, "queues/letters") as page:
        press(page, "Pause letters")
        lose_next_response(page)
        press(page.get_by_role("dialog"), "Pause")
        page.get_by_role("button", name="Send again").wait_for()
        page.keyboard.press("Escape")
        page.get_by_role("main").get_by_text("It may have been carried out").wait_for()


def test_the_stop_of_a_worker_names_its_own_limit(site: SimpleNamespace) -> None:
    patient = working(site.app, ["mail-none"], name="patient", graceful_shutdown_timeout=300)
    handle = site.client.submit("exports")
    script = site.client.worker(name="script", heartbeat_interval=HOUR)
    script.register()
    script.claim(["exports"], lease=HOUR)
    with patient, opened(site, "workers") as page:
        row = page.get_by_role("row", name="patient")
        until(lambda: timeouts_of(site).get("patient") == 300, "the limit is reported")
        row.get_by_text("5 min").wait_for()
        press(page, "Stop patient")
        page.get_by_role("dialog").get_by_text("5 min after the stop are cut off").wait_for()
        confirm(page, "Stop")
        press(page, "Stop script")
        page.get_by_role("dialog").get_by_text("1 min by default").wait_for()
        confirm(page, "Stop")
        page.get_by_role("row", name="script stopping").get_by_text("cut off").wait_for()
    handle.cancel(force=True)


def timeouts_of(site: SimpleNamespace) -> dict[str, float | None]:
    return {worker.name: worker.shutdown_timeout for worker in site.client.workers()}


def test_a_limit_changes_only_in_the_edited_field(site: SimpleNamespace) -> None:
    def limits() -> list[tuple[int, int, int]]:
        views = site.client.call(ListLimits()).limits
        return [(view.rate, view.period_ms, view.concurrency) for view in views]

    site.client.call(PutLimit("bank", 10, 1_000, 2))
    with opened(site, "limits") as page:
        press(page, "Change bank")
        site.client.call(PutLimit("bank", 50, 60_000, 2))
        page.get_by_label("Concurrency").fill("7")
        confirm(page, "Change")
        assert limits() == [(50, 60_000, 7)]

        page.get_by_role("row", name="0 of 50 in 1 min 0 of 7").wait_for()
        press(page, "Change bank")
        site.client.call(PutLimit("bank", 9, 1_000, 3))
        page.get_by_label("Starts per period").fill("80")
        confirm(page, "Change")
        assert limits() == [(80, 60_000, 3)]

        press(page, "Change bank")
        site.client.call(DeleteLimit("bank"))
        page.get_by_label("Concurrency").fill("8")
        press(page.get_by_role("dialog"), "Change")
        page.get_by_text("has been deleted").wait_for()
    assert limits() == []


def test_a_close_that_is_sent_again_ends_when_the_first_would(site: SimpleNamespace) -> None:
    site.client.call(PutLimit("post", 10, 1_000, 2))
    with opened(site, "limits") as page:
        press(page, "Close post")
        page.get_by_label("Duration in seconds").fill(str(2 * HOUR))
        lose_next_response(page)
        press(page.get_by_role("dialog"), "Close")
        page.get_by_role("button", name="Send again").wait_for()
        page.clock.set_system_time(time.time() + HOUR)
        confirm(page, "Send again")
    (closed,) = site.client.call(ListLimits()).limits
    assert closed.until_wall_ms / 1_000 - time.time() == pytest.approx(HOUR, abs=HOUR / 4)
    site.client.call(DeleteLimit("post"))


@pytest.mark.parametrize(
    ("address", "button"),
    [
        ("failures", re.compile("^Retry: .*no ship(?!.*child)")),
        ("tasks?name=ship&state=dead", "Retry: ship"),
        ("tasks/{child}", "Retry its workflow"),
    ],
)
def test_the_retry_of_a_fatal_child_offers_its_workflow(
    site: SimpleNamespace, address: str, button: Any
) -> None:
    parent = dead_workflow(site, "deliver", broken="ship")
    (child,) = site.client.search(name="ship", state="dead")
    with opened(site, address.format(child=child.id)) as page:
        page.get_by_role("button", name=button).click()
        page.get_by_role("dialog").get_by_role("link", name=str(parent.id)).wait_for()
        confirm(page, "Retry the workflow")
        page.get_by_text("One task is queued again.").wait_for()
    parent.result(timeout=20)
    assert site.effects == ["ship"]


def test_a_refunded_order_offers_only_the_redrive_that_charges_again(site: SimpleNamespace) -> None:
    handle = dead_workflow(site, "order", broken="label")
    with opened(site, "tasks?name=order&state=dead") as page:
        page.get_by_role("row", name=str(handle.id)).wait_for()
        assert page.get_by_role("button", name="Retry: order").count() == 0
        press(page, "Retry all that match")
        page.get_by_text("This would change no task.").wait_for()
        assert page.get_by_role("dialog").get_by_role("button").all_inner_texts() == ["Back"]

        page.goto(f"{site.url}#/tasks/{handle.id}")
        page.get_by_role("button", name="Run again from here: charge").wait_for()
        assert page.get_by_role("button", name="Run again from here: label").count() == 0
        assert page.get_by_role("button", name="Retry").count() == 0
        press(page, "Run again from here: charge")
        page.get_by_role("dialog").get_by_text("It keeps: nothing.").wait_for()
        send_twice(page, "Run again")
    handle.result(timeout=20)
    assert site.effects == ["charge", "refund", "charge", "label"]


def test_a_workflow_that_has_run_since_the_question_is_left_alone(site: SimpleNamespace) -> None:
    handle = dead_workflow(site, "order", broken="label")
    with opened(site, f"tasks/{handle.id}") as page:
        press(page, "Run again from here: charge")
        site.broken = {"label"}
        site.client.call(RedriveFrom(handle.id.bytes, "charge"))
        at_rest(handle, "its end")
        press(page.get_by_role("dialog"), "Run again")
        page.get_by_text("has run again in the meantime").wait_for()
    assert handle.status().state is TaskState.DEAD
    assert site.effects == ["charge", "refund"] * 2
    site.client.actions.delete([handle.id])


def test_a_question_leaves_out_the_tasks_that_would_be_skipped(site: SimpleNamespace) -> None:
    task = {"queue": "accounts", "name": "sync", "max_retries": 0}
    blocked, *_ = run(site.client, [{**task, "unique": key} for key in "abc"], "KeyError: 1")
    site.client.submit("accounts", name="sync", unique="a", delay=HOUR)
    with opened(site, "tasks?queue=accounts&state=dead") as page:
        press(page, "Retry all that match")
        dialog = page.get_by_role("dialog")
        dialog.get_by_text("2 of the three dead tasks").wait_for()
        dialog.get_by_text("1 will be skipped: another task holds the same unique key").wait_for()
        confirm(page, "Retry")
        page.get_by_text("Two tasks are queued again.").wait_for()
        page.goto(f"{site.url}#/tasks/{blocked.id}")
        page.get_by_text("cannot run again").wait_for()
        assert page.get_by_role("button", name="Retry").count() == 0


def test_plain_tasks_get_no_warning_of_the_clusters_workflows(site: SimpleNamespace) -> None:
    at_rest(site.app.submit("budget", "other"), "signal")
    run(site.client, [{"queue": "plain", "name": "sync", "max_retries": 0}] * 2, "KeyError: 1")
    site.client.submit("plain")
    with opened(site, "tasks?queue=plain&state=dead") as page:

        def question_of(label: str, yes: str) -> str:
            page.get_by_role("button", name=label).first.click()
            dialog = page.get_by_role("dialog")
            dialog.get_by_role("button", name=yes, disabled=False).wait_for()
            text = dialog.inner_text()
            page.keyboard.press("Escape")
            return text.lower()

        assert "workflow" not in question_of("Retry: sync", "Retry")
        assert "workflow" not in question_of("Retry all that match", "Retry")
        assert "workflow" not in question_of("Delete all that match", "Delete")
        page.get_by_label("Select all tasks on this page").check()
        assert "workflow" not in question_of("Retry the selected", "Retry")
        page.goto(f"{site.url}#/queues/plain")
        assert "workflow" not in question_of("Purge plain", "Purge")


def test_the_cancellation_of_a_task_that_has_just_ended_says_so(site: SimpleNamespace) -> None:
    handle = site.client.submit("quick")
    with opened(site, f"tasks/{handle.id}") as page:
        press(page, "Cancel task")
        worker = site.client.worker()
        worker.complete(*worker.claim(["quick"]), b"null")
        confirm(page, "Cancel task")
        page.get_by_text("The task was not cancelled.").wait_for()


def test_a_wrong_signal_is_refused_or_pointed_out_even_for_a_producer(
    site: SimpleNamespace,
) -> None:
    handle = site.app.submit("budget", "typos")
    with opened(site, f"tasks/{at_rest(handle, 'signal')}", key="mailer") as page:
        press(page, "Send signal")
        dialog = page.get_by_role("dialog")
        page.get_by_label("Value, as JSON").fill("true")
        press(dialog, "Send")
        dialog.get_by_text("must be an integer").wait_for()

        page.get_by_label("Name", exact=True).fill("limt")
        page.get_by_label("Value, as JSON").fill("7")
        press(dialog, "Send")
        dialog.get_by_text("does not wait for “limt”").wait_for()
        press(dialog, "limit")
        confirm(page, "Send")
    assert handle.result(timeout=20) == 7
    assert handle.status().unread_signals == 0


def test_a_mistyped_block_is_pointed_out_and_can_still_be_set(site: SimpleNamespace) -> None:
    def blocked_names() -> list[str]:
        return [block.name for block in site.client.call(ListBlocks()).blocks]

    site.client.submit_many([{"queue": "jobs", "name": f"job.{number}"} for number in range(10)])
    site.client.submit("jobs", name="shop.invoice")
    with opened(site, "limits") as page:
        dialog = page.get_by_role("dialog")
        press(page, "Block tasks")
        page.get_by_label("Task name").fill("shop.invocie")
        press(dialog, "Block tasks")
        dialog.get_by_text("No known task or function is named “shop.invocie”").wait_for()
        assert blocked_names() == []
        press(dialog, "shop.invoice")
        confirm(page, "Block tasks")

        press(page, "Block tasks")
        page.get_by_label("Task name").fill("shop.future")
        press(dialog, "Block tasks")
        confirm(page, "Block tasks anyway")
    assert blocked_names() == ["shop.future", "shop.invoice"]


@pytest.mark.parametrize(("key", "labels"), [("guest", []), ("mailer", ["Edit and run again"])])
def test_a_dead_workflow_has_only_the_buttons_of_the_role(
    site: SimpleNamespace, key: str, labels: list[str]
) -> None:
    handle = dead_workflow(site, "order", broken="label")
    with opened(site, f"tasks/{handle.id}", key) as page:
        page.get_by_role("heading", name="Timeline").wait_for()
        assert page.get_by_role("main").get_by_role("button").all_inner_texts() == labels
    site.client.actions.delete([handle.id])
