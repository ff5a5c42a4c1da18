"""Encrypted tasks: keys, refusals, rotation, and what errors say."""

import base64
import copy
import json
import logging
import sys
import traceback
from dataclasses import dataclass, replace
from typing import Any

import pydantic
import pytest
from click.testing import CliRunner

import taskq
from taskq.cli.main import cli
from taskq.commands import TaskResult
from taskq.functions.context import enter
from taskq.functions.encryption import opened
from taskq.messages import sealed
from taskq.testing import Broker
from taskq.worker.executors.calls.batch_call import as_one, outcomes_of
from taskq.worker.executors.calls.workload import Workload
from tests.integration.encryption.conftest import NEW, NEW_ID, OLD, OLD_ID, SECRET, MakeApp
from tests.integration.workflows.conftest import error_of, state_of
from tests.unit.cli.documented import check


def echo_of(app: taskq.App, name: str = "echo", **options: Any) -> taskq.Task:
    return app.task(name=name, **options)(lambda value: value)


# --- keys -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("keys", "said"),
    [
        (OLD, r"must be a list of keys, such as \[key\], not str"),
        (None, "must be a list"),
        ({OLD, NEW}, "must be a list"),
        ([], "at least one key"),
        ([OLD, ""], r"keys\[1\]: is empty; is its environment variable set"),
        ([OLD, None], r"keys\[1\]: must be a string, not NoneType"),
        ([f"{OLD}\n"], "newline"),
        ([f"{OLD},{NEW}"], "several keys"),
        ([OLD[:-1]], "32 random bytes"),
        ([OLD, "correcthorsebatterystaple1234567"], "not a password"),
    ],
    ids=range(10),
)
def test_a_bad_key_is_named_and_never_shown(keys: Any, said: str) -> None:
    with pytest.raises((TypeError, ValueError), match=said) as raised:
        taskq.Encrypted(keys)
    frames = raised.tb.tb_next
    shown = traceback.TracebackException(raised.type, raised.value, frames, capture_locals=True)
    assert OLD[4:-1] not in "".join(shown.format())


def test_no_object_shows_a_key() -> None:
    codec = taskq.Encrypted([OLD])
    assert repr(codec) == f"<Encrypted with the keys {OLD_ID}>"
    assert OLD[4:] not in repr(vars(codec))
    assert copy.deepcopy({"codec": codec}) == {"codec": codec}
    for mistake in (OLD, [OLD]):
        with pytest.raises(ValueError, match=r"App\(codec=taskq.Encrypted") as raised:
            taskq.App(codec=mistake)
        assert OLD not in str(raised.value)


def test_the_missing_extra_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "cryptography.hazmat.primitives.ciphers.aead", None)
    with pytest.raises(ImportError, match=r"pip install .*\[encryption\]"):
        taskq.Encrypted([OLD])


def test_stored_values_stay_readable() -> None:
    """The format and the derivation of keys must not change."""
    secret = base64.b64encode(bytes(range(224, 256)))
    codec = taskq.Encrypted([secret])
    stored = bytes.fromhex(
        "c1747131376637383737336200000000000000000000000000000000"
        "75ca4a45a2ce691bfdb3501fcf0ccf0afe0e70"
    )
    assert opened(codec, stored, sealed.RESULT, bytes(16)) == b"42"
    assert codec.first.seal(b"42", sealed.RESULT, bytes(16), nonce=bytes(16)) == stored


def test_each_changed_or_missing_byte_is_refused() -> None:
    codec = taskq.Encrypted([OLD])
    data = codec.first.seal(b"", sealed.RESULT, b"id")
    assert len(data) == sealed.OVERHEAD
    assert opened(codec, data, sealed.RESULT, b"id") == b""
    for at in range(len(data)):
        for changed in (data[:at], data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]):
            with pytest.raises(taskq.DecryptionError):
                opened(codec, changed, sealed.RESULT, b"id")


# --- tasks ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("options", "value"),
    [({}, SECRET), ({}, None), ({"codec": "msgpack"}, {1: b"\xff"}), ({"raw": True}, b"")],
)
def test_values_come_back(broker: Broker, make_app: MakeApp, options: Any, value: Any) -> None:
    app = make_app(OLD)
    echo = echo_of(app, **options)
    first, second = echo.submit(value), *app.submit_many([echo.spec(value)])
    assert first.status().payload != second.status().payload
    assert first.status().args == f"(encrypted with key {OLD_ID})"
    broker.run(app)
    assert first.result() == second.result() == app.handle(first.id).result() == value
    assert sealed.key_id_of(app.client.result(first.id)) == OLD_ID


async def test_asyncio_reads_results(broker: Broker, make_app: MakeApp) -> None:
    app = make_app(OLD, codec="msgpack")
    handle = await echo_of(app).submit_async(b"x")
    broker.run(app)
    assert await handle == await app.async_handle(handle.id) == b"x"


@pytest.mark.parametrize("keys", [(), (OLD,)], ids=["no keys", "old keys"])
def test_a_worker_without_the_key_gives_the_task_back(
    broker: Broker, make_app: MakeApp, caplog: pytest.LogCaptureFixture, keys: tuple[str, ...]
) -> None:
    app, behind = make_app(NEW, OLD), make_app(*keys)
    handle = echo_of(app, raw=True, max_retries=0).submit(b"x")
    echo_of(behind, raw=True)
    assert broker.run(behind) == 0
    assert state_of(handle) == "SCHEDULED"
    assert f"is encrypted with the key {NEW_ID}, which the app does not have" in caplog.text
    for _ in range(9):
        broker.advance(64)
        broker.run(behind)
    assert f"lack an encryption key (it was submitted with {NEW_ID})" in handle.status().reason
    app.client.redrive([handle.id])
    broker.run(app)
    assert handle.result() == b"x"
    with pytest.raises(taskq.DecryptionError, match=NEW_ID) as raised:
        behind.handle(handle.id).result()
    assert raised.value.key_id == NEW_ID


def test_a_changed_or_moved_payload_is_refused(broker: Broker, make_app: MakeApp) -> None:
    app = make_app(OLD, accept_clear=True)
    spec, _ = echo_of(app).spec(SECRET), echo_of(app, "other")
    as_msgpack = {"content-type": sealed.content_type(OLD_ID, "application/msgpack")}
    changes = [
        {"payload": spec.payload[:-1] + bytes([spec.payload[-1] ^ 1])},
        {"payload": b'{"args": [1]}'},
        {"payload": b""},
        {"name": "other"},
        {"headers": as_msgpack},
        {"headers": {}},  # its result would not be encrypted
    ]
    handles = app.submit_many([replace(spec, **change) for change in changes])
    broker.run(app)
    errors = [error_of(handle) for handle in handles]
    assert all("DecryptionError" in error for error in errors[:-1]), errors
    assert f"cannot be decrypted with the key {OLD_ID}" in errors[0]
    assert "is not JSON" in errors[-1]


def test_the_result_of_another_task_is_refused(broker: Broker, make_app: MakeApp) -> None:
    app = make_app(OLD)
    echo = echo_of(app)
    done = echo.submit(1)
    broker.run(app)
    for result in (app.client.result(done.id), b"1"):
        handle = echo.submit(2)
        (run,) = broker.client().worker().claim(["default"])
        assert run.name == "echo+encrypted"
        app.client.call(TaskResult(run.task_id, run.token, True, result))
        with pytest.raises(taskq.DecryptionError, match=r"belongs elsewhere|not encrypted"):
            handle.result()


def test_clear_tasks_are_a_choice(broker: Broker, make_app: MakeApp) -> None:
    strict, lenient = make_app(OLD), make_app(OLD, accept_clear=True)
    echo_of(strict), echo_of(lenient)
    handle = make_app().submit("echo", 7)
    broker.run(strict)
    assert "accept_clear=True" in error_of(handle)
    strict.client.redrive([handle.id])
    broker.run(lenient)
    assert handle.result() == lenient.handle(handle.id).result() == 7


def test_a_batch_of_clear_and_encrypted_tasks(broker: Broker, make_app: MakeApp) -> None:
    plain, old, app = make_app(), make_app(OLD), make_app(NEW, OLD, accept_clear=True)
    keys = []

    @app.task(name="upper", batch=3)
    def upper(texts: list[str]) -> list[str]:
        keys.extend(run._state.key.id for run in taskq.current_task().batch)
        return [text.upper() for text in texts]

    handles = [one.submit("upper", "a") for one in (plain, old, app)]
    workload, client = Workload(app, "app"), broker.client()
    tasks = [workload.accept(one) for one in client.worker().claim(["default"], max_tasks=3)]
    batch = as_one(tasks)

    def run_batch() -> Any:
        enter(taskq.TaskContext(batch.task_id, batch.token, "default", "upper", 1, batch.headers))
        return workload.find("upper").run(batch.payload, batch.headers, None)

    for task, ended in zip(tasks, outcomes_of(workload.clean.run(run_batch), 3), strict=True):
        client.call(TaskResult(task.task_id, task.token, ended.ok, ended.result))
    assert [handle.result() for handle in handles] == ["A"] * 3, "each app reads its own"
    assert keys == [OLD_ID, OLD_ID, NEW_ID], "the log of a batch is encrypted for all"


def test_output_and_log(broker: Broker, make_app: MakeApp) -> None:
    app = make_app(OLD)

    @app.task(name="tell", keep_logs=True)
    def tell(text: str) -> None:
        taskq.current_task().write(text)
        logging.getLogger("shop").warning(SECRET)

    handle = tell.submit("é" * 100_000)
    broker.run(app)
    assert "".join(handle.stream()) == "é" * 100_000
    assert handle.logs().lines[0].text.endswith(SECRET)
    assert set(app.client.task(handle.id).stream()) == {f"(encrypted with key {OLD_ID})"}
    with pytest.raises(taskq.DecryptionError, match=OLD_ID):
        list(make_app(NEW).handle(handle.id).stream())


def test_unique_keys_and_debounce_through_a_rotation(broker: Broker, make_app: MakeApp) -> None:
    old, new = make_app(OLD), make_app(NEW, OLD)
    tasks = [
        app.task(name="note", unique=["user"], debounce=1)(lambda user, text: text)
        for app in (old, new)
    ]
    first, second = tasks[0].submit(SECRET, "a"), tasks[1].submit(SECRET, "b")
    assert second.joined
    assert SECRET not in first.status().terms["unique"]
    broker.advance(1)
    broker.run(new)
    assert second.result() == "b"


def test_a_schedule_changes_only_with_its_arguments_or_key(
    broker: Broker, make_app: MakeApp
) -> None:
    def deploy(value: str, *keys: str) -> list[str]:
        app = make_app(*keys)
        echo = echo_of(app)
        app.periodic(echo.s(value), every=60, name="s")
        app.periodic(echo.spec(value), every=60, name="spec")
        app.periodic(taskq.chain(echo.s(value), echo), every=60, name="graph")
        changed = app.sync_schedules(force=True).changed
        broker.advance(60)
        broker.run(app)
        assert app.handle(app.schedules["graph"].status().recent[0].id).result() == value
        return sorted(changed)

    everything = ["graph", "s", "spec"]
    assert [deploy("a", OLD), deploy("a", OLD), deploy("a", OLD, NEW)] == [everything, [], []]
    assert deploy("b", OLD) == deploy("b", NEW, OLD) == everything


@dataclass
class Patient:
    age: int
    name: str = ""

    def __post_init__(self) -> None:
        if self.name:
            raise ValueError(self.name)


class Chart(pydantic.BaseModel):
    doses: dict[str, int]


@pytest.mark.parametrize("keys", [(OLD,), ()], ids=["encrypted", "control"])
def test_own_errors_quote_no_values(broker: Broker, make_app: MakeApp, keys: Any) -> None:
    app, sender = make_app(*keys), make_app(*keys)
    signal = taskq.Signal("chart", Chart)

    @app.task(name="typed")
    def typed(patients: dict[str, Patient] | None = None, chart: Chart | None = None) -> None:
        pass

    app.task(name="submit", give_up_on=TypeError)(lambda key: typed.submit({key: 1}))
    app.workflow(name="step")(lambda key: taskq.step("one", lambda: {key: {1.5j}}))
    app.workflow(name="signal")(lambda key: signal.wait())
    handles = [sender.submit(name, SECRET) for name in ("submit", "step", "signal")]
    taskq.Signal("chart").send(handles[-1], {"doses": {SECRET: "x"}})
    handles += [
        sender.submit("typed", {SECRET: 1}),
        sender.submit("typed", {"a": {"age": 1, "name": SECRET}}),
        sender.submit("typed", chart={"doses": {SECRET: "x"}}),
    ]
    broker.run(app)
    errors = [error_of(handle) for handle in handles]
    assert [SECRET in error for error in errors] == [not keys] * len(errors), errors
    assert "argument patients" in errors[3]


@pytest.mark.parametrize("keys", [(OLD,), ()], ids=["encrypted", "control"])
@pytest.mark.parametrize(
    "result", [{SECRET: object()}, {(SECRET,): object()}], ids=["value", "key"]
)
def test_reports_of_an_unreadable_result_quote_no_values(broker, make_app, caplog, keys, result):
    app = make_app(*keys)
    handle = app.task(name="result")(lambda: result).submit()
    broker.run(app)

    with pytest.raises(TypeError, match="could not be stored whole") as raised:
        handle.result(timeout=0)
    assert SECRET not in str(raised.value)
    assert (SECRET in caplog.text) == (not keys)


# --- the command line -----------------------------------------------------------------------------


def test_usage_finds_the_keys_of_payloads_and_signals(broker: Broker, make_app: MakeApp) -> None:
    def taskq_json(*arguments: str) -> Any:
        done = CliRunner().invoke(cli, ["encryption", *arguments, "--json"], env=environment)
        return check(f"encryption {arguments[0]}", json.loads(done.stdout))

    environment = {"TASKQ_URL": broker.url}
    old, new = make_app(OLD), make_app(taskq_json("create-key")["key"], OLD)
    echo_of(old).submit(1)
    old.task(name="fail", max_retries=0)(lambda: 1 / 0).submit()
    flow = old.workflow(name="flow")(lambda: taskq.sleep("long", 60))
    sleeper, _ = flow.submit(), flow.options(hide_args=True).submit()
    broker.run(old)
    taskq.Signal("go").send(sleeper.id, app=new)
    make_app().submit("plain")
    old.schedules.put("report", flow.s(), every=600)
    found = taskq_json("usage")
    assert (found["hidden"], found["schedules"]) == (1, ["report"])
    assert {one.pop("id"): list(one.values()) for one in found["keys"]} == {
        None: [1, 0, 0],
        OLD_ID: [2, 1, 1],
        new.encryption.key_ids[0]: [1, 0, 0],
    }
