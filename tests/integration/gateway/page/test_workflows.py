"""Workflows on a real node with keys: in the browser, over REST and gRPC, and in metrics."""

import re
from collections.abc import Iterator
from contextlib import suppress
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import grpc
import httpx
import pytest

import taskq
from tests.integration.gateway.grpc_node import GRPC, generate
from tests.integration.gateway.page.carts import added, carts
from tests.integration.gateway.page.looking import NARROW, WIDE, confirm, looking
from tests.integration.gateway.page.orders import at_rest, at_work, dead_order, stuck_album, working
from tests.integration.gateway.page.test_actions import HOSTILE, Office, auth, log_in
from tests.integration.gateway.rest_node import rest_node
from tests.integration.gateway.rest_run import Run

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def site(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    with (
        rest_node(tmp_path_factory.mktemp("site"), auth() | GRPC) as (node, rest),
        at_work(f"taskq://boss@{node.addresses()['broker']}") as shop,
    ):
        shop.office, shop.node, shop.rest = Office(node, shop.app.client), node, rest
        yield shop


def ask(site: SimpleNamespace, key: str, method: str, path: str, **how: Any) -> httpx.Response:
    headers = {"X-API-Key": key, **how.pop("headers", {})}
    return site.rest.request(method, f"/v1/{path}", headers=headers, **how)


def test_the_last_stage_is_in_sight_on_a_laptop(browser: Browser, site: SimpleNamespace) -> None:
    url = f"{site.office.url}#/tasks/{at_rest(site.count.submit(9), 'signal')}"
    with looking(browser, url, viewport={"width": 1200, "height": 800}) as page:
        log_in(page, "boss")
        graph = page.get_by_role("group", name="Graph of the steps")
        assert graph.evaluate("one => one.scrollWidth - one.clientWidth") == 0


def test_values_answers_and_asks(browser: Browser, site: SimpleNamespace) -> None:
    with taskq.App(f"taskq://boss@{site.node.addresses()['broker']}", queue="carts") as app:
        shop = carts(app)
        with working(app):
            buyer = shop.buyer.submit("ann", 30)
            assert buyer.result(timeout=30) == 31
            with pytest.raises(taskq.NotAnswered):
                added.ask(shop.cart.spec("ann"), 0, timeout=30)
    with looking(browser, f"{site.office.url}#/tasks/{buyer.id}") as page:
        log_in(page, "boss")
        page.locator(".steps").get_by_role("link", name="ask added of").click()
        page.get_by_text("No answer:").wait_for()
        assert page.locator(".values dd").all_inner_texts() == ["[1,30]", '"open"']
        states = page.locator(".steps .pill").all_text_contents()
        assert states == ["answered", "answered", "not answered", "waiting"]


def test_what_a_signal_is_about_can_be_read_in_full(
    browser: Browser, site: SimpleNamespace
) -> None:
    with taskq.App(f"taskq://boss@{site.node.addresses()['broker']}", queue="letters") as app:

        @app.workflow(name="letter")
        def letter() -> None:
            taskq.step("draft", lambda: "word " * 500 + "<b>the end</b>")
            taskq.step("subject", lambda: "word " * 30)
            taskq.Signal("send").wait()

        with working(app):
            task_id = at_rest(letter.submit(), "signal")
    with looking(browser, f"{site.office.url}#/tasks/{task_id}") as page:
        log_in(page, "boss")
        page.get_by_text("Value", exact=True).first.click()
        page.get_by_text('<b>the end</b>"').wait_for()
        assert page.get_by_text("Value", exact=True).count() == 2


def test_a_dead_workflow_is_cancelled_to_run_its_undos(
    browser: Browser, site: SimpleNamespace
) -> None:
    with taskq.App(f"taskq://boss@{site.node.addresses()['broker']}", queue="sagas") as app:
        refund = app.task(name="refund")(lambda parcel: None)

        @app.workflow(name="saga", max_retries=0)
        def saga() -> None:
            for parcel in (1, 2):
                taskq.undo(refund.spec(parcel))
                taskq.step("charge", str, parcel)
                assert parcel == 1, "a bug"
                with taskq.commit():
                    taskq.step("ship", str, parcel)

        with working(app):
            task_id = at_rest(saga.submit(), "its end")
            with looking(browser, f"{site.office.url}#/tasks/{task_id}") as page:
                log_in(page, "boss")
                page.get_by_text("Pending undos: refund.").wait_for()
                page.get_by_role("button", name="Cancel workflow").click()
                confirm(page, "Cancel workflow")
                page.locator(".steps tr", has_text="rollback").get_by_text("completed").wait_for()


def test_a_signal_and_a_run_from_a_step(browser: Browser, site: SimpleNamespace) -> None:
    site.broken.add(1)
    handle = site.order.submit(1)
    with looking(browser, f"{site.office.url}#/tasks/{at_rest(handle, 'signal')}") as page:
        log_in(page, "boss")
        page.get_by_role("button", name="Send signal").click()
        assert page.get_by_label("Name", exact=True).input_value() == "approved"
        assert not page.get_by_label("Value, as JSON").evaluate("one => one.checkValidity()")
        page.get_by_label("Value, as JSON").fill("Ann")
        page.keyboard.press("Enter")
        page.get_by_text("The value must be JSON").wait_for()
        page.get_by_label("Value, as JSON").fill(f'"{HOSTILE}"')
        confirm(page, "Send")
        page.get_by_text(f'signal approved: "{HOSTILE}"').wait_for()
        page.get_by_role("button", name="Run again from here: charge").click()
        site.broken.clear()
        confirm(page, "Run again")
        assert handle.result(timeout=20) == "parcel-1"
        page.get_by_text("from submission to completion").wait_for()
        page.get_by_role("table").get_by_role("link", name="pack").click()
        page.get_by_role("link", name="a workflow").click()
        page.get_by_role("heading", name="shop.order").wait_for()
    assert site.charges.count(1) == 2
    (line,) = (
        one for one in site.office.audited("RedriveFrom") if one["task_id"] == str(handle.id)
    )
    assert (line["who"], line["step"], line["outcome"]) == ("boss", "charge", "done")
    assert [one["name"] for one in site.office.audited("Signal")] == ["approved"]


@pytest.mark.parametrize(
    ("key", "scheme", "viewport"), [("boss", "light", WIDE), ("guest", "dark", NARROW)]
)
def test_without_a_barrier_and_with_the_buttons_of_the_role(
    browser: Browser, site: SimpleNamespace, key: str, scheme: str, viewport: dict[str, int]
) -> None:
    from axe_playwright_python.sync_playwright import Axe

    views = {dead_order(site, 2): "out of paper", stuck_album(site, 2): "not started"}
    with looking(browser, site.office.url, color_scheme=scheme, viewport=viewport) as page:
        log_in(page, key)
        page.get_by_role("button", name="Log out").wait_for()
        for task_id, text in views.items():
            page.goto(f"{site.office.url}#/tasks/{task_id}")
            page.get_by_text(text).first.wait_for()
            found = Axe().run(page)
            assert not found.violations_count, found.generate_report()
            assert page.evaluate("document.documentElement.scrollWidth") <= viewport["width"]
            assert (page.locator("main button").count() > 0) is (key == "boss")


def test_the_dialogs_say_that_children_are_deleted_too(
    browser: Browser, site: SimpleNamespace
) -> None:
    url = site.office.url
    with looking(browser, f"{url}#/tasks/{dead_order(site, 41)}") as page:
        log_in(page, "boss")
        warning = page.get_by_role("dialog").get_by_text("children of workflows are deleted")
        page.get_by_role("button", name="Delete", exact=True).click()
        warning.wait_for()
        page.keyboard.press("Escape")

        page.goto(f"{url}#/tasks?state=dead")
        page.get_by_role("button", name="Delete all that match").click()
        warning.wait_for()
        page.keyboard.press("Escape")

        page.get_by_label("Select all tasks on this page").check()
        page.get_by_role("button", name="Delete the selected").click()
        warning.wait_for()


def test_a_listed_redrive_keeps_the_keys(browser: Browser, site: SimpleNamespace) -> None:
    site.broken.add(40)
    handle = site.sample.submit(40)
    with looking(browser, f"{site.office.url}#/tasks/{at_rest(handle, 'its end')}") as page:
        log_in(page, "boss")
        page.get_by_text("only if nothing has reversed these steps").wait_for()
        page.get_by_role("button", name="Run again from here: charge").click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_text("It repeats finished work: charge, mark as failed.").wait_for()
        page.keyboard.press("Escape")
        page.get_by_role("button", name="From label, with the old keys").click()
        site.broken.discard(40)
        confirm(page, "Run again")
        page.get_by_text("from submission to completion").wait_for()
    (line,) = site.office.audited("RedriveKeepingKeys")
    assert line["step"] == "label"
    assert site.charges.count(40) == 1


def test_a_handled_error_warns_of_new_keys_and_does_not_highlight_retry(
    browser: Browser, site: SimpleNamespace
) -> None:
    warning = "an effect such as a charge can happen twice"
    with taskq.App(f"taskq://boss@{site.node.addresses()['broker']}", queue="marked") as app:

        def decline() -> None:
            raise taskq.NoRetry("no answer")

        @app.workflow(name="marked", max_retries=0)
        def marked() -> None:
            try:
                taskq.step("charge", decline)
            finally:
                taskq.step("mark", str)

        with working(app):
            task_id = at_rest(marked.submit(), "its end")
    with looking(browser, f"{site.office.url}#/tasks/{task_id}") as page:
        log_in(page, "boss")
        assert warning in page.get_by_text("a retry helps only if its code").inner_text()
        assert not page.get_by_role("button", name="Retry").get_attribute("class")
        page.get_by_role("button", name="Run again from charge, with new keys").click()
        page.get_by_role("dialog").get_by_text(warning).wait_for()


def test_a_stopped_workflow_shows_its_advice_and_continues_after_a_retry(
    browser: Browser, site: SimpleNamespace
) -> None:
    charges = []
    with taskq.App(f"taskq://boss@{site.node.addresses()['broker']}", queue="stops") as app:
        refund = app.task(name="refund")(lambda: None)
        receipts: dict[str, str] = {}

        @app.workflow(name="receipt", max_retries=0)
        def receipt() -> str:
            with taskq.shield():
                taskq.step("charge", charges.append, 1)
                text = receipts["text"]
                taskq.undo(refund.spec())
            return text

        with working(app):
            handle = receipt.submit()
            with looking(browser, f"{site.office.url}#/tasks/{at_rest(handle, 'its end')}") as page:
                log_in(page, "boss")
                page.locator(".notice.warn", has_text="Fix the code, and redrive").wait_for()
                assert (
                    page.locator("b", has_text="KeyError").first.inner_text() == "KeyError: 'text'"
                )
                retry = page.get_by_role("button", name="Retry")
                assert retry.get_attribute("class") == "main"
                receipts["text"] = "paid"
                retry.click()
                confirm(page, "Retry")
                page.get_by_text("from submission to completion").wait_for()
    assert charges == [1]


def test_rest_redrives_no_child_whose_failure_was_handled(site: SimpleNamespace) -> None:
    with taskq.App(f"taskq://boss@{site.node.addresses()['broker']}", queue="posts") as app:
        publish = app.task(name="publish", max_retries=0)(lambda: 1 / 0)

        @app.workflow(name="post")
        def post() -> None:
            with suppress(taskq.TaskFailed):
                publish.submit().result()

        with working(app):
            post.submit().result(timeout=30)
        (child,) = app.client.search(name="publish")

        assert ask(site, "boss", "POST", f"tasks/{child.id}/redrive").status_code == 409
        by_id = ask(site, "boss", "POST", "dead/redrive", json={"task_ids": [str(child.id)]})
        assert "has handled the failure" in by_id.text
        selection = {"queue": "posts", "state": "dead"}
        by_filter = ask(site, "boss", "POST", "actions/redrive", json=selection)
        assert [skipped["reason"] for skipped in by_filter.json()["skipped"]] == ["handled"]
        assert app.client.status(child.id).state is taskq.TaskState.DEAD


def test_rest_knows_roles_scopes_and_hidden_values(site: SimpleNamespace) -> None:
    task = f"tasks/{at_rest(site.order.options(hide_args=True).submit(3), 'signal')}"
    assert ask(site, "boss", "GET", task).json()["suspended"] is True
    requests = [("GET", "steps"), ("POST", "signals/other"), ("POST", "redrive-from")]
    expected = {"guest": [200, 403, 403], "mailer": [404, 404, 403], "hand": [403, 403, 403]}
    for key, statuses in {**expected, "boss": [200, 200, 409]}.items():
        assert [ask(site, key, way, f"{task}/{to}").status_code for way, to in requests] == statuses
    assert ask(site, "mailer", "GET", "queues/shop/holder?unique=x").status_code == 403
    page = ask(site, "boss", "GET", f"{task}/steps").json()
    assert (page["hidden"], {one["value"] for one in page["steps"]}) == (True, {None})
    once = {"json": {"value": 1}, "headers": {"Idempotency-Key": "click"}}
    sent = [ask(site, "boss", "POST", f"{task}/signals/other", **once).json() for _ in range(2)]
    assert [one["known"] for one in sent] == [False, True]
    metrics = httpx.get(f"http://{site.node.addresses()['monitoring']}/metrics", timeout=30).text
    values = dict(
        line.split() for line in metrics.splitlines() if line.startswith("tq_s") and "{" not in line
    )
    assert float(values["tq_signals_total"]) >= 2
    assert 0 < float(values["tq_step_bytes"]) < float(values["tq_step_bytes_limit"])


def test_rest_has_the_values_of_any_codec(site: SimpleNamespace) -> None:
    task_id = at_rest(site.packed.submit(), "its end")
    digit, long = ask(site, "guest", "GET", f"tasks/{task_id}/steps").json()["steps"]
    assert (digit["value"], "value" in long, long["size"]) == (49, False, 2_003)
    whole = ask(site, "guest", "GET", f"tasks/{task_id}/steps?value_size_max=9000").json()
    assert whole["steps"][1]["value"] == "x" * 2_000


def test_a_generated_client_of_grpc(site: SimpleNamespace, tmp_path: Any) -> None:
    pb, rpc = generate(tmp_path / "generated")
    site.broken.add(4)
    how = {"metadata": [("authorization", "Bearer boss")], "timeout": 30}
    with grpc.insecure_channel(site.node.addresses()["grpc"]) as channel:
        stub = rpc.TaskqStub(channel)
        call = {"name": "shop.order", "payload": b'{"args": [4]}', "max_retries": 0}
        new = pb.NewTask(queue="shop", terms={"unique": "order-4"}, **call)
        stub.Enqueue(pb.EnqueueRequest(tasks=[new]), **how)
        task_id = stub.FindKey(pb.FindKeyRequest(queue="shop", unique="order-4"), **how).task_id
        stub.Signal(pb.SignalRequest(task_id=task_id, name="approved", value=b'"Bob"'), **how)
        end = pb.QueryStatusRequest(task_id=task_id, wait_ms=20_000)
        assert stub.QueryStatus(end, **how).state == pb.TASK_STATE_DEAD
        steps = stub.ReadSteps(pb.ReadStepsRequest(task_id=task_id), **how).steps
        by_name = {step.name: step for step in steps}
        assert by_name["mails/0"].value == b'"sent to Bob@example.org"'
        assert by_name["label"].error_type == "ConnectionError"
        site.broken.clear()
        stub.RedriveFrom(pb.RedriveFromRequest(task_id=task_id, step="mails"), **how)
        assert stub.QueryStatus(end, **how).result == b'"parcel-4"'
    assert site.charges.count(4) == 1


def test_a_viewer_sees_what_grpc_writes(
    browser: Browser, site: SimpleNamespace, tmp_path: Any
) -> None:
    pb, rpc = generate(tmp_path / "generated")
    run = Run(site.rest, headers={"taskq-hide-args": "yes"})
    how = {"metadata": [("authorization", "Bearer boss")], "timeout": 30}
    with grpc.insecure_channel(site.node.addresses()["grpc"]) as channel:
        stub = rpc.TaskqStub(channel)
        told = {"parts": [pb.Part(pieces=[b"word"])], "lines": [b"secret"], "progress": 0.5}
        write = pb.Write(task_id=run.id, token=run.token, sequence=1, **told)
        (answer,) = stub.WriteOutput(pb.WriteOutputRequest(writes=[write]), **how).answers
        assert answer.HasField("reply")
        read = stub.ReadOutput(pb.ReadOutputRequest(task_id=run.id, wait_ms=9_000), **how)
        assert (read.entries[0].data, read.progress) == (b"word", 0.5)
        assert stub.ReadLog(pb.ReadLogRequest(task_id=run.id), **how).hidden
    with looking(browser, f"{site.office.url}#/tasks/{run.id}") as page:
        log_in(page, "guest")
        for text in ("word", "0.5 done", "The log is hidden"):
            page.get_by_text(text).wait_for()
    run.complete()


def test_suspended_workflows_are_listed_and_purged(browser: Browser, site: SimpleNamespace) -> None:
    client = site.app.client
    handle = site.order.submit(77)
    task_id = at_rest(handle, "signal")
    later = client.submit("shop", name="later", delay=3_600)
    for path in ("tasks", "search"):
        found = ask(site, "boss", "GET", f"{path}?state=suspended").json()["tasks"]
        assert {(one["state"], one["suspended"]) for one in found} == {("scheduled", True)}
        assert task_id in {one["task_id"] for one in found}
    with looking(browser, f"{site.office.url}#/tasks?state=suspended") as page:
        log_in(page, "boss")
        page.get_by_role("button", name="Cancel all that match").click()
        page.get_by_text(re.compile(r"^(?!All)\w+ suspended tasks? will be cancelled")).wait_for()
        page.keyboard.press("Escape")
        page.goto(f"{site.office.url}#/queues/shop?state=suspended")
        page.get_by_role("button", name="Purge shop").click()
        page.get_by_text("cannot undo their steps").wait_for()
        confirm(page, "Purge")
        page.get_by_text("tasks are cancelled.").wait_for()
    assert [one.status().reason for one in (handle, later)] == ["purged"] * 2


def test_a_workflow_sends_signals_with_a_workers_key(site: SimpleNamespace) -> None:
    address, go = site.node.addresses()["broker"], taskq.Signal("go")
    with taskq.App(f"taskq://hand@{address}", queue="relay") as app:

        @app.workflow(name="relay", max_retries=0)
        def relay(task_id: str) -> list[bool]:
            return [go.send(task_id, key="1"), go.send("k", key="1", queue="idle")]

        receiver = site.app.client.submit("idle", unique="k")
        sender = site.app.client.submit(
            "relay", f'{{"args": ["{receiver.id}"]}}'.encode(), name="relay"
        )
        with working(app):
            assert sender.result(timeout=20) == b"[true,false]"
