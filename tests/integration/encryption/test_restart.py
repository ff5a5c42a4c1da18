"""What `restart` keeps, and which keys a workflow needs after it."""

import json
import logging
from typing import Any

import pytest
from click.testing import CliRunner

import taskq
from taskq.cli.main import cli
from taskq.client.output import LOST_TEXT
from taskq.limits import FRAME_SIZE_MAX, MIB
from taskq.messages import sealed
from taskq.testing import Broker
from tests.integration.encryption.conftest import NEW, NEW_ID, OLD, OLD_ID, SECRET, MakeApp
from tests.integration.workflows.conftest import error_of

said = taskq.Signal("said", str)


def answer(text: str) -> str:
    taskq.current_task().write(text)
    logging.getLogger("chat").warning("said %s", text)
    return text


def talk(last: str) -> str:
    text = taskq.step("answer", answer, said.wait())
    return last if text == "bye" else taskq.restart(text)


def deploy(app: taskq.App, **options: Any) -> taskq.Task:
    return app.workflow(name="talk", keep_logs=True, **options)(talk)


def say(broker: Broker, app: taskq.App, handle: taskq.Handle, *texts: str) -> None:
    for text in texts:
        said.send(handle.id, text, app=app)
        broker.run(app)


def usage(broker: Broker) -> set[str | None]:
    done = CliRunner().invoke(cli, ["encryption", "usage", "--json"], env={"TASKQ_URL": broker.url})
    return {row["id"] for row in json.loads(done.stdout)["keys"]}


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_a_clear_workflow_is_encrypted_from_its_restart(
    broker: Broker, make_app: MakeApp, codec: str
) -> None:
    handle = deploy(make_app(), codec=codec).submit("")
    lenient, strict = make_app(NEW, accept_clear=True), make_app(NEW)
    deploy(lenient), deploy(strict)
    say(broker, lenient, handle, "clear")
    say(broker, strict, handle, SECRET)
    assert sealed.key_id_of(strict.client.status(handle.id).payload) == NEW_ID
    say(broker, strict, handle, "bye")
    hidden = f"(encrypted with key {NEW_ID})"
    assert list(strict.client.task(handle.id).stream()) == ["clear", hidden, hidden]
    steps = {one.name: one.value for one in strict.client.steps.read(handle.id).steps}
    assert sealed.shown(steps["answer"]) == sealed.shown(strict.client.result(handle.id)) == hidden
    assert strict.handle(handle.id).result(0) == SECRET
    assert usage(broker) == {None, NEW_ID}
    assert list(lenient.handle(handle.id).stream()) == ["clear", SECRET, "bye"]
    assert list(strict.handle(handle.id).stream()) == [taskq.Gap(), SECRET, "bye"]


@pytest.mark.parametrize("as_graph", [False, True])
def test_a_clear_parent_reads_a_child_that_has_restarted(
    broker: Broker, make_app: MakeApp, as_graph: bool
) -> None:
    plain, app = make_app(), make_app(NEW, accept_clear=True)
    spec, _ = (
        one.workflow(name="child")(lambda done: done or taskq.restart(SECRET))
        for one in (plain, app)
    )
    spec = spec.spec("")
    parent, _ = (
        one.workflow(name="parent")(lambda: taskq.gather("all", [spec])[0]) for one in (plain, app)
    )
    handle = (taskq.chain(spec) if as_graph else parent).submit()
    broker.run(app)
    assert handle.result(0) == SECRET
    (child,) = app.client.search(name="child")
    assert json.loads(app.client.result(child.id)) == SECRET


@pytest.mark.parametrize("hide_args", [False, True])
def test_usage_names_the_key_of_earlier_output(
    broker: Broker, make_app: MakeApp, hide_args: bool
) -> None:
    old, both, new = make_app(OLD), make_app(NEW, OLD), make_app(NEW)
    handle, *_ = (deploy(app, hide_args=hide_args) for app in (old, both, new))
    handle = handle.submit("")
    say(broker, old, handle, "one", "two")
    say(broker, both, handle, "three", "four")
    assert usage(broker) == {OLD_ID, NEW_ID}
    say(broker, new, handle, "bye")
    assert usage(broker) == {OLD_ID, NEW_ID}
    assert list(both.handle(handle.id).stream()) == ["one", "two", "three", "four", "bye"]
    assert list(new.handle(handle.id).stream()) == [taskq.Gap(), "four", "bye"]
    lines = [line.text.split(": ")[-1] for line in new.handle(handle.id).logs().lines]
    assert lines == ([] if hide_args else [LOST_TEXT, "said four", "said bye"])
    with pytest.raises(taskq.DecryptionError, match=NEW_ID):
        list(handle.stream())


@pytest.mark.parametrize("logs", [False, True])
def test_usage_forgets_a_key_unless_something_is_kept(
    broker: Broker, make_app: MakeApp, logs: bool
) -> None:
    def flow(done: bool) -> None:
        logging.getLogger("chat").warning("begun")
        if not done:
            taskq.restart(True)

    old, both = make_app(OLD), make_app(NEW, OLD)
    first, _ = (app.workflow(name="flow", keep_logs=logs)(flow) for app in (old, both))
    first.submit(False)
    broker.run(both)
    assert usage(broker) == ({OLD_ID, NEW_ID} if logs else {NEW_ID})


def test_usage_counts_a_clear_signal_that_is_still_needed(
    broker: Broker, make_app: MakeApp
) -> None:
    app = make_app(NEW, accept_clear=True)
    app.client.steps.signal(deploy(app).submit("").id, "said", b'"clear"')
    assert usage(broker) == {None, NEW_ID}


@pytest.mark.parametrize("keys", [[], [NEW]], ids=["clear", "encrypted"])
@pytest.mark.parametrize("size", [3 * MIB, FRAME_SIZE_MAX + 1])
def test_arguments_that_are_too_large_lose_nothing(
    broker: Broker, make_app: MakeApp, keys: list[str], size: int
) -> None:
    app, sizes = make_app(*keys), [size]

    @app.workflow(name="flow")
    def flow(text: str) -> str:
        if not text:
            taskq.step("answer", answer, said.wait())
            taskq.uuid("last")
            taskq.restart("x" * sizes[0])
        return said.wait()

    handle = flow.submit("")
    for text in ("read", "unread"):
        said.send(handle, text)
    broker.run(app)
    assert "The arguments of taskq.restart() are too large" in error_of(handle)
    names = [one.name.partition("/")[0] for one in app.client.steps.read(handle.id).steps]
    assert (names.count("said"), names[-2:]) == (3, ["answer", "last"])
    sizes[0] = 1
    app.client.redrive([handle.id])
    broker.run(app)
    assert (handle.result(0), list(handle.stream())) == ("unread", ["read"])


@pytest.mark.lengthy
def test_encrypted_output_and_logs_keep_their_size(broker: Broker, make_app: MakeApp) -> None:
    app = make_app(NEW)

    @app.task(name="report", keep_logs=True)
    def report() -> None:
        for _ in range(25_000):
            taskq.current_task().write(" tok")
        for _ in range(5_000):
            logging.getLogger("chat").warning("line")

    handle = report.submit()
    broker.run(app)
    assert list(handle.stream()) == [" tok"] * 25_000
    assert len(handle.logs().lines) == 5_000
