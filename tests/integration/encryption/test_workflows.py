"""Encrypted workflows and graphs: rotation, redrive, and values in the wrong place."""

import asyncio
import copy
import json
import sys
from datetime import date
from types import SimpleNamespace
from typing import Any

import pytest
import sentry_sdk
from click.testing import CliRunner

import taskq
from taskq.cli.main import cli
from taskq.limits import CONTENT_SIZE_DEFAULT, UNKNOWN_RELEASES_MAX
from taskq.messages import sealed
from taskq.messages.steps import PutSteps, StepResult, Wait
from taskq.testing import Broker
from tests.integration.encryption.conftest import NEW, NEW_ID, OLD, OLD_ID, SECRET, MakeApp
from tests.integration.workflows.conftest import error_of, state_of

go = taskq.Signal("go", str)


def wait_for_go() -> str:
    return go.wait()


def keys_of(app: taskq.App, handle: taskq.Handle) -> dict[str, str]:
    steps = app.client.steps.read(handle.id).steps
    return {step.name.partition("/")[0]: sealed.key_id_of(step.value) for step in steps[::-1]}


def with_order(app: taskq.App) -> taskq.Task:
    upper = app.task(name="upper")(lambda text: text.upper())

    @app.workflow(name="order")
    def order(text: str) -> list[Any]:
        before = taskq.step("before", lambda: text)
        taskq.uuid("id")
        told = go.wait(name="wait")
        many = taskq.gather("many", [upper.spec(before), copy.copy(upper.spec(told))])
        return [taskq.step("after", lambda: told), upper.submit(text).result(), *many]

    return order


@pytest.mark.parametrize("replay", [False, True])
def test_a_rotation_while_a_workflow_sleeps(
    broker: Broker, make_app: MakeApp, caplog: pytest.LogCaptureFixture, replay: bool
) -> None:
    old, new = make_app(OLD), make_app(NEW, OLD)
    handle, _ = with_order(old).submit("a"), with_order(new)
    broker.run(old, replay=replay)
    go.send(handle.id, "b", app=new)
    broker.run(old)
    assert state_of(handle) == "SCHEDULED"
    assert f"is encrypted with the key {NEW_ID}, which the app does not have" in caplog.text
    broker.advance(1)
    broker.run(new, replay=replay)
    assert handle.result() == ["b", "A", "A", "B"], "the old program can read it"
    assert keys_of(old, handle) == {
        **dict.fromkeys(("before", "id", "after", "upper"), OLD_ID),
        "go": NEW_ID,
        "wait": "",
        "many": "",
    }


def test_branches_give_the_task_back(broker: Broker, make_app: MakeApp) -> None:
    async def flow() -> list[Any]:
        return await asyncio.gather(go.wait_async(), taskq.step_async("one", lambda: 1))

    old, new = make_app(OLD), make_app(NEW, OLD)
    handle, _ = old.workflow(name="flow")(flow).submit(), new.workflow(name="flow")(flow)
    go.send(handle, "b", app=new)
    broker.run(old)
    assert state_of(handle) == "SCHEDULED"
    broker.advance(1)
    broker.run(new)
    assert handle.result() == ["b", 1]


@pytest.mark.parametrize("as_graph", [False, True])
def test_a_dead_child_is_redriven_in_place_after_a_rotation(
    broker: Broker, make_app: MakeApp, as_graph: bool
) -> None:
    calls: list[str] = []

    def deploy(app: taskq.App, divisor: int) -> Any:
        @app.workflow(name="child", max_retries=0)
        def child(text: str) -> int:
            taskq.step("once", calls.append, text)
            return 1 // divisor

        parent = app.workflow(name="parent")(lambda text: child.submit(text).result())
        return taskq.chain(child.spec(SECRET)) if as_graph else parent

    old, new = make_app(OLD), make_app(NEW, OLD)
    handle = deploy(old, 0).submit(*[] if as_graph else [SECRET])
    broker.run(old)
    assert "ZeroDivisionError" in error_of(handle)
    deploy(new, 1)
    new.client.redrive([handle.id])
    broker.run(new)
    assert (handle.result(), calls) == (1, [SECRET])
    assert list(new.client.tasks(state="dead")) == []


def test_a_restart_moves_to_the_first_key(broker: Broker, make_app: MakeApp) -> None:
    def flow(count: int) -> bytes:
        if not count:
            taskq.restart(1)
        return taskq.step("word", bytes, go.wait().encode())

    old, new, newest = (make_app(*keys, codec="msgpack") for keys in ([OLD], [NEW, OLD], [NEW]))
    handle, *_ = (app.workflow(name="flow")(flow) for app in (old, new, newest))
    handle = handle.submit(0)
    broker.run(new)
    go.send(handle.id, "b", app=newest)
    broker.run(newest)
    assert newest.handle(handle.id).result() == b"b"


def test_signals_that_are_clear_or_for_another_task(broker: Broker, make_app: MakeApp) -> None:
    app, lenient = make_app(OLD), make_app(OLD, accept_clear=True)
    flow = app.workflow(name="flow")(wait_for_go)
    lenient.workflow(name="flow")(wait_for_go)
    first, second, third = (flow.submit() for _ in range(3))
    go.send(first, "yes")
    (step,) = app.client.steps.read(first.id).steps
    app.client.steps.signal(second.id, "go", step.value)
    app.client.steps.signal(third.id, "go", b'"clear"')
    broker.run(app)
    assert first.result() == "yes"
    assert "belongs elsewhere" in error_of(second)
    assert "accept_clear=True" in error_of(third)
    app.client.redrive([second.id, third.id])
    go.send(second, "own")
    broker.run(lenient)
    assert (second.result(), third.result()) == ("own", "clear")


def run_until_nobody_has_the_key(broker: Broker, app: taskq.App, handle: taskq.Handle) -> str:
    # The workflow's first wait resets the count, and one release may come before that.
    for release_count in range(UNKNOWN_RELEASES_MAX + 1):
        assert release_count == UNKNOWN_RELEASES_MAX or state_of(handle) != "DEAD"
        broker.advance(64)
        broker.run(app)
    return error_of(handle)


@pytest.mark.parametrize("own", [[OLD], []], ids=["encrypted", "clear"])
@pytest.mark.parametrize("is_found", [False, True])
def test_signals_whose_key_is_lost(
    broker: Broker, make_app: MakeApp, own: list[str], is_found: bool
) -> None:
    app, both = make_app(*own), make_app(NEW, OLD, accept_clear=True)
    handle, _ = (one.workflow(name="flow")(wait_for_go) for one in (app, both))
    handle = handle.submit()
    for value, sender in (("first", both), ("second", both), ("own", app)):
        go.send(handle.id, value, app=sender)
    error = run_until_nobody_has_the_key(broker, app, handle)
    assert f"is encrypted with the key {NEW_ID}" in error
    assert "passes over the signals that need it (2)" in error
    app.client.redrive([handle.id])
    broker.run(both if is_found else app)
    assert handle.result(0) == ("first" if is_found else "own")


@pytest.mark.parametrize("is_found", [False, True])
def test_a_restart_drops_only_signals_that_are_passed_over(
    broker: Broker, make_app: MakeApp, is_found: bool
) -> None:
    def flow(words: list[str]) -> list[str]:
        words = [*words, go.wait()]
        return words if len(words) == 2 else taskq.restart(words)

    app, both = make_app(OLD), make_app(NEW, OLD)
    handle, _ = (one.workflow(name="flow")(flow) for one in (app, both))
    handle = handle.submit([])
    for value, sender in zip("abcd", (both, both, app, app), strict=True):
        go.send(handle.id, value, app=sender)
    run_until_nobody_has_the_key(broker, app, handle)
    app.client.redrive([handle.id])
    broker.run(both if is_found else app)
    assert both.handle(handle.id).result(0) == list("ab" if is_found else "cd")


def test_a_signal_of_the_wrong_type_kills_once_despite_restarts(
    broker: Broker, make_app: MakeApp
) -> None:
    app = make_app()
    flow = app.workflow(name="flow")(lambda first: first + go.wait() if first else again())

    def again() -> None:
        taskq.restart(go.wait())

    handle = flow.submit("")
    for value in (b"1", b'"a"', b'"b"'):
        app.client.steps.signal(handle.id, "go", value)
    broker.run(app)
    assert "passes it over" in error_of(handle)
    app.client.redrive([handle.id])
    broker.run(app)
    assert handle.result(0) == "ab"


def test_a_taken_signal_whose_key_is_lost(broker: Broker, make_app: MakeApp) -> None:
    def flow() -> str:
        word = go.wait()
        taskq.sleep("nap", 1)
        return word

    app, both = make_app(OLD), make_app(NEW, OLD)
    handle, _ = (one.workflow(name="flow")(flow) for one in (app, both))
    handle = handle.submit()
    go.send(handle.id, "lost", app=both)
    broker.run(both)
    assert f"with the key {NEW_ID}" in run_until_nobody_has_the_key(broker, app, handle)
    app.client.steps.redrive(handle.id, from_step="go")
    run_until_nobody_has_the_key(broker, app, handle)
    app.client.redrive([handle.id])
    go.send(handle, "again")
    for _ in range(2):
        broker.run(app)
        broker.advance(2)
    assert handle.result(0) == "again"


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_steps_and_signals_on_the_command_line(
    broker: Broker, make_app: MakeApp, monkeypatch: pytest.MonkeyPatch, codec: str
) -> None:
    def command(*words: str) -> Any:
        environment = {"TASKQ_URL": broker.url, "COLUMNS": "200"}
        return CliRunner().invoke(cli, [words[0], str(handle.id), *words[1:]], env=environment)

    app = make_app(OLD, codec=codec)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setitem(sys.modules, "vault", SimpleNamespace(app=app))
    handle = with_order(app).submit("pin")
    refused = command("signal", "go", '"clear"')
    assert (refused.exit_code, "Pass --app" in refused.stderr) == (2, True)
    long = "long" * 500
    assert command("signal", "go", "--text", long, "--app=vault:app").exit_code == 0
    assert command("signal", "other", "--clear").exit_code == 0
    broker.run(app)
    shown = command("status", "--app=vault:app").stdout
    assert "(encrypted" not in shown
    assert all(text in shown for text in ('"pin"', '"PIN"', 'signal go: "longlong'))
    assert "pin" not in command("status").stdout + command("status", "--no-args").stdout
    steps = json.loads(command("status", "--app=vault:app", "--all", "--json").stdout)["steps"]
    values = {step["name"].partition("/")[0]: step["value"] for step in steps}
    assert [values[name] for name in ("before", "go", "upper")] == ["pin", long, "PIN"]


@pytest.mark.parametrize("keys", [[OLD], []], ids=["encrypted", "clear"])
def test_sentry_gets_no_variables(broker: Broker, make_app: MakeApp, keys: list[str]) -> None:
    app, events = make_app(*keys), []
    flow = app.workflow(name="flow", max_retries=0)(
        lambda text: taskq.step("divide", lambda word: 1 / 0, text)
    )
    client = sentry_sdk.Client(
        "http://key@127.0.0.1:1/1",
        before_send=lambda event, _: events.append(json.dumps(event)),
        default_integrations=False,
        auto_enabling_integrations=False,
    )
    with sentry_sdk.isolation_scope() as scope:
        scope.set_client(client)
        flow.submit(SECRET)
        broker.run(app)
    client.close()
    assert [SECRET in event for event in events] == [not keys]


def test_a_signal_does_not_guess_its_app(make_app: MakeApp) -> None:
    handle, _ = make_app(OLD).submit("flow"), make_app()
    with pytest.raises(TypeError, match="differ in their encryption"):
        go.send(handle._client.task(handle.id), SECRET)


@pytest.mark.parametrize("is_clear", [False, True])
def test_a_step_from_elsewhere_is_refused(
    broker: Broker, make_app: MakeApp, is_clear: bool
) -> None:
    app = make_app(OLD, accept_clear=True)
    flow = app.workflow(name="flow")(lambda: taskq.step("paid", lambda: True))
    done = flow.submit()
    broker.run(app)
    value = b"true" if is_clear else app.client.steps.read(done.id).steps[0].value
    handle, client = flow.submit(), broker.client()
    (run,) = client.worker().claim(["default"])
    client.call(PutSteps(run.task_id, run.token, [StepResult("paid", "step", value)]))
    client.call(Wait(run.task_id, run.token, 0, 1))
    go.send(handle, "wake")
    broker.run(app)
    assert "The step 'paid' cannot be read" in error_of(handle)


def test_limits_count_the_overhead(broker: Broker, make_app: MakeApp) -> None:
    app = make_app(OLD)
    fits = CONTENT_SIZE_DEFAULT - sealed.OVERHEAD - len('""')
    flow = app.workflow(name="flow")(lambda size: len(taskq.step("big", lambda: "x" * size)))
    small, large = flow.submit(fits), flow.submit(fits + 1)
    go.send(small, "x" * fits)
    with pytest.raises(ValueError, match="3145729 bytes"):
        go.send(small, "x" * (fits + 1))
    broker.run(app)
    assert small.result() == fits
    assert "3,145,729 bytes" in error_of(large)


def test_graphs_with_all_kinds_of_parts(broker: Broker, make_app: MakeApp) -> None:
    app, plain = make_app(OLD), make_app()

    @app.task(name="day", unique=True)
    def day(number: int) -> date:
        return date(2030, 1, number)

    @app.task(name="text", codec="msgpack", unique=True)
    def text(value: date) -> bytes:
        return value.isoformat().encode()

    size = app.task(name="size", raw=True)(lambda data: data[:4])
    shout = plain.task(name="shout", queue="plain")(lambda word: word.upper())
    inner = taskq.chain(day.spec(2), text).options(priority="high")
    graph = taskq.group(taskq.chain(day.spec(1), text, size), inner, shout.spec("a"))
    flow = app.workflow(name="flow")(lambda: taskq.chain(day.spec(3), text).submit().result()[-1])
    handle, outer = graph.submit(), flow.submit()
    for one in (plain, app, plain, app):
        broker.run(one)
        broker.advance(64)
    assert handle.result() == [b"2030", b"2030-01-02", "A"]
    assert outer.result() == flow() == ord("3")
    found = {task.name: sealed.is_encrypted(task.headers) for task in app.client.search()}
    assert [name for name in found if not found[name]] == ["shout"]
    with pytest.raises(ValueError, match="first key of the graph's app"):
        taskq.chain(shout.spec("a"), day).submit()


def test_a_unique_graph_through_a_rotation(make_app: MakeApp) -> None:
    def submit(app: taskq.App) -> taskq.Handle:
        upper = app.task(name="upper")(lambda text: text.upper())
        return taskq.chain(upper.spec(SECRET), upper).options(unique=True).submit()

    assert [submit(app).joined for app in (make_app(OLD), make_app(NEW, OLD))] == [False, True]


def test_children_of_another_app(broker: Broker, make_app: MakeApp) -> None:
    plain, other = make_app(), make_app(NEW)
    upper = other.task(name="upper", queue="other")(lambda text: text.upper())
    handle = plain.workflow(name="flow")(lambda: upper.submit("a").result()).submit()
    for app in (plain, other, plain):
        broker.run(app)
    assert handle.result() == "A"


def test_a_direct_call(make_app: MakeApp) -> None:
    app = make_app(OLD)
    upper = app.task(name="upper")(lambda text: text.upper())

    @app.workflow(name="flow")
    def flow(text: str, again: bool = True) -> str:
        if again:
            taskq.restart(taskq.step("twice", lambda: text * 2), again=False)
        return upper.submit(text).result()

    assert flow("a") == "AA"


def test_undos_and_the_outcome_stay_encrypted_across_a_rotation(broker, make_app):
    refunds = []

    def release(*keys):
        app = make_app(*keys)
        refund = app.task(name="refund")(lambda text: refunds.append(text.lower()))

        @app.workflow(name="order")
        def order():
            taskq.undo(refund.spec(SECRET))
            for _ in range(2):
                taskq.step("charge", len, SECRET)
            go.wait()
            taskq.rollback(SECRET)

        return app, order

    old, order = release(OLD)
    handle = order.submit()
    broker.run(old)
    go.send(handle, "no")
    broker.run(release(NEW, OLD)[0])
    assert handle.result(0) == SECRET
    assert refunds == [SECRET.lower()]
    assert SECRET not in repr(old.client.steps.read(handle.id))
