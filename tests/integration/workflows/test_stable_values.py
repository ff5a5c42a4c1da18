"""Every run of a workflow reads the same value, also with generated defaults and future dates."""

import enum
import json
import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, timedelta
from threading import Lock
from typing import Annotated, Any
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest
import sqlmodel
from pydantic import AwareDatetime, BaseModel, Field, FutureDatetime, PastDatetime
from pydantic.alias_generators import to_camel

import taskq
from tests.integration.workflows.conftest import deploy, error_of

go = taskq.Signal("go")


class Message(BaseModel):
    text: str
    id: UUID = Field(default_factory=uuid4)
    is_read: bool = False
    reply: str | None = None


class Strict(BaseModel, alias_generator=to_camel, extra="forbid"):
    api_key: pydantic.SecretStr
    order_id: UUID = Field(default_factory=uuid4)


class Thread(BaseModel):
    messages: list[Message]
    by_name: dict[str, Message] = {}
    first: Message = Field(default_factory=lambda: Message(text="hello"))


class Row(sqlmodel.SQLModel):
    id: UUID = sqlmodel.Field(default_factory=uuid4)


class Packet(msgspec.Struct, rename="camel"):
    inner: list[Packet] = []
    packet_id: UUID = msgspec.field(default_factory=uuid4)


@dataclass
class Line:
    id: UUID = field(default_factory=uuid4)
    token: bytes = field(default_factory=lambda: os.urandom(4).hex().encode("ascii"))


@dataclass
class Order:
    lines: list[Line]
    message: Message | None = None
    number: str | None = None
    cents: int = 2
    lock: Any = field(default_factory=Lock, repr=False)

    def __post_init__(self):
        self.number = self.number or uuid4().hex
        self.cents *= 100


@attrs.define
class Ticket:
    _id: UUID = attrs.Factory(uuid4)
    code: str = attrs.Factory(lambda self: f"{self._id}/{uuid4()}", takes_self=True)


@pydantic.dataclasses.dataclass
class Parcel:
    lines: list[Line]
    id: UUID = Field(default_factory=uuid4)


class Tree(Message):
    leaves: list[Tree] = []
    owner: Any = Field(None, exclude=True, repr=False)

    def model_post_init(self, _):
        for leaf in self.leaves:
            leaf.owner = self


INCOMPLETE = [
    (Tree, {"text": "a", "leaves": [{"text": "b"}]}),
    (Message, {"text": "a"}),
    (Strict, {"apiKey": "secret"}),
    (Thread, {"messages": [{"text": "a"}, {"text": "a"}], "by_name": {"b": {"text": "b"}}}),
    (Row, {}),
    (Packet, {"inner": [{}, {}]}),
    (Order, {"lines": [{}, {}], "message": {"text": "a"}}),
    (Ticket, {}),
    (Parcel, {"lines": [{}]}),
    (dict[str, list[Line | Message]], {"a": [{}, {}]}),
]


def names_of(app, handle):
    return [step.name for step in app.client.steps.read(handle.id).steps]


def submit_json(app, data):
    return app.client.submit("default", json.dumps({"args": [data]}).encode(), name="flow")


def wake_twice(broker, work):
    for _ in range(2):
        work()
        broker.advance(1)
    work()


def sleep_twice(seen, value):
    seen.append(repr(value))
    taskq.sleep("one", 1)
    taskq.sleep("two", 1)


@pytest.mark.parametrize(("kind", "data"), INCOMPLETE)
def test_generated_defaults_of_arguments_stay(app, broker, work, kind, data):
    seen = []

    def function(first, second):
        assert repr(first) != repr(second)
        sleep_twice(seen, (first, second))

    function.__annotations__ = {"first": kind, "second": kind}
    app.workflow(name="flow")(function)
    payload = json.dumps({"args": [data], "kwargs": {"second": data}}).encode()
    handle = app.client.submit("default", payload, name="flow")
    wake_twice(broker, work)
    handle.result(0)
    assert len(seen) >= 3
    assert len(set(seen)) == 1


@pytest.mark.parametrize(("kind", "data"), INCOMPLETE)
def test_generated_defaults_of_signals_stay(app, broker, work, kind, data):
    seen, signal = [], taskq.Signal("in", kind)
    handle = app.workflow(name="flow")(lambda: sleep_twice(seen, signal.wait())).submit()
    app.client.steps.signal(handle.id, "in", json.dumps(data).encode())
    wake_twice(broker, work)
    handle.result(0)
    assert len(seen) >= 3
    assert len(set(seen)) == 1


@pytest.mark.parametrize("codec", ["msgpack", taskq.Encrypted([taskq.Encrypted.create_key()])])
def test_defaults_stay_in_other_codecs_and_for_hooks(broker, codec):
    seen = []
    with taskq.App(broker.url, codec=codec) as app:

        @app.around_run
        def replace_an_argument(task, call):
            task.args = [task.args[0], "hooked"]
            return call(task)

        @app.workflow(name="flow")
        async def flow(line: Line, word: str):
            seen.append((line.id, line.token, word, taskq.current_task().args[0].id))
            await taskq.sleep_async("one", 1)

        with taskq.App(broker.url, codec=codec) as sender:
            handle = sender.submit("flow", {}, "sent")
            wake_twice(broker, lambda: broker.run(app))
            handle.result(0)
        steps = app.client.steps.read(handle.id).steps
    assert seen == [(seen[0][0], seen[0][1], "hooked", seen[0][0])] * 2
    assert (str(seen[0][0]).encode() in steps[0].value) == (codec == "msgpack")


class Level(enum.StrEnum):
    GOLD = "gold"


@pytest.mark.parametrize("base", ["pydantic", "msgspec", "dataclass"])
@pytest.mark.parametrize(
    ("kind", "make"),
    [
        (dict, lambda: {"grace": timedelta(days=3)}),
        (dict, lambda: {"level": Level.GOLD}),
        (dict, lambda: Counter("aab")),
        (list, lambda: [(1, 2)]),
        (str, lambda: UUID(int=1)),
        (datetime, lambda: datetime(2030, 1, 1, tzinfo=ZoneInfo("Europe/Berlin"))),
    ],
)
def test_a_default_keeps_its_type_beside_one_that_is_stored(
    app, broker, work, caplog, base, kind, make
):
    fields, seen = [("id", UUID, uuid4), ("terms", kind, make)], []
    if base == "pydantic":
        named = {name: (one, Field(default_factory=by)) for name, one, by in fields}
        model = pydantic.create_model("Deal", **named)
    else:
        define, default = (
            (msgspec.defstruct, msgspec.field) if base == "msgspec" else (make_dataclass, field)
        )
        model = define(
            "Deal", [(name, one, default(default_factory=by)) for name, one, by in fields]
        )

    def flow(deal):
        sleep_twice(seen, (deal.terms, deal.id))

    flow.__annotations__ = {"deal": model}
    app.workflow(name="flow")(flow)
    submit_json(app, {})
    wake_twice(broker, work)
    assert (len(seen) >= 3, len(set(seen))) == (True, 1)
    assert seen[0].startswith(f"({make()!r}, UUID(")
    assert "cannot store" not in caplog.text


class Enveloped(BaseModel):
    id: UUID = Field(default_factory=uuid4)

    @pydantic.model_validator(mode="before")
    @classmethod
    def unwrap(cls, data):
        return data["data"]


class Stamped(BaseModel):
    id: int = Field(default_factory=lambda: uuid4().int / 2**128)


class Serialized(BaseModel):
    id: UUID = Field(default_factory=uuid4)

    @pydantic.model_serializer
    def as_text(self):
        return str(self.id)


@dataclass
class Misannotated:
    id: int = field(default_factory=uuid4)


@pytest.mark.parametrize("kind", [Enveloped, Stamped, Serialized, Misannotated])
@pytest.mark.parametrize("is_signal", [False, True])
def test_a_default_that_cannot_be_stored_is_warned_of(
    app, work, caplog, monkeypatch, kind, is_signal
):
    def flow(value):
        taskq.Signal("in", kind).wait()

    monkeypatch.setattr("taskq.warning._warned", set())
    flow.__annotations__ = {} if is_signal else {"value": kind}
    app.workflow(name="flow")(flow)
    handle = submit_json(app, data := {"data": {}})
    if is_signal:
        app.client.steps.signal(handle.id, "in", json.dumps(data).encode())
    work()
    assert f"cannot store a generated default of {kind.__name__}," in caplog.text


def test_defaults_take_only_the_first_half_of_the_steps(app, work, caplog, monkeypatch):
    monkeypatch.setattr("taskq.workflows.runs.persistence.results.STEP_COUNT_MAX", 40)
    monkeypatch.setattr("taskq.warning._warned", set())
    signal = taskq.Signal("in", Line)

    @app.workflow
    def inbox():
        for number in range(15):
            signal.wait(name=str(number))

    handle = inbox.submit()
    for _ in range(15):
        app.client.steps.signal(handle.id, "in", b"{}")
    work()
    handle.result(0)
    assert 30 < len(names_of(app, handle)) <= 40
    assert "default of a value after 20 steps" in caplog.text


def test_storing_a_default_uses_up_no_iterator(app, broker, work):
    class Batch(Message):
        numbers: Iterable[int]

    def flow(batch):
        sleep_twice(seen, (list(batch.numbers), batch.id))

    seen, flow.__annotations__ = [], {"batch": Batch}
    app.workflow(name="flow")(flow)
    submit_json(app, {"text": "a", "numbers": [1, 2]})
    wake_twice(broker, work)
    assert (seen[0].startswith("([1, 2], "), len(set(seen))) == (True, 1)


def test_defaults_do_not_count_as_set(app, broker, work):
    seen = []

    @app.workflow(name="flow")
    def flow(thread: Thread):
        sleep_twice(seen, thread.model_dump(exclude_unset=True))

    data = {"messages": [{"text": "a"}]}
    submit_json(app, data)
    wake_twice(broker, work)
    assert set(seen) == {repr(data)}


def test_whole_values_and_fixed_defaults_need_no_note(app, work):
    signal = taskq.Signal("in", Thread)

    @app.workflow
    def flow(line: Line, packet: Packet, parcel: Parcel):
        signal.wait()

    handle = flow.submit(Line(), Packet(), Parcel([Line()]))
    message = {"text": "a", "id": str(uuid4())}
    data = json.dumps({"messages": [message], "first": message})
    app.client.steps.signal(handle.id, "in", data.encode(), key="1")
    work()
    assert names_of(app, handle) == ["in/1", "in"]


def test_a_field_that_a_deploy_adds_stays_too(app, broker, work):
    class Longer(Message):
        trace: UUID = Field(default_factory=uuid4)

    seen = []

    def flow(message):
        seen.append(message)
        for number in range(3):
            taskq.sleep(str(number), 1)

    flow.__annotations__ = {"message": Message}
    app.workflow(name="flow")(flow)
    submit_json(app, {"text": "a"})
    work()
    flow.__annotations__ = {"message": Longer}
    deploy(app, "flow")(flow)
    wake_twice(broker, work)
    assert len({one.id for one in seen}) == len({one.trace for one in seen[1:]}) == 1
    assert len(seen) == 3


def test_generated_defaults_of_results_stay(app, broker, work):
    seen, child = [], app.task(name="child")(lambda: {"text": "a"})

    def flow():
        handle = child.submit()
        value = handle.result()
        assert value == handle.result()
        sleep_twice(seen, (value, taskq.step("old", dict, text="b", returns=kind)))

    kind = dict
    handle = app.workflow(name="flow")(flow).submit()
    work()
    seen.clear()
    kind = Message

    def typed() -> Message: ...

    del app._tasks["child"]
    child = app.task(name="child")(typed)
    wake_twice(broker, work)
    handle.result(0)
    assert len(seen) >= 2
    assert len(set(seen)) == 1
    assert seen[0].count("UUID") == 2


# --- dates in the future --------------------------------------------------------------------------


class Booking(BaseModel):
    begins: FutureDatetime


class Trip(BaseModel):
    bookings: list[Booking]
    ends: Annotated[AwareDatetime, FutureDatetime] | None


@dataclass
class Stay:
    begins: FutureDatetime


class Visit(BaseModel):
    begins: PastDatetime


TIMED = [
    (FutureDatetime, lambda at: at),
    (Booking, lambda at: {"begins": at}),
    (Trip, lambda at: {"bookings": [{"begins": at}], "ends": at}),
    (list[Stay], lambda at: [{"begins": at}]),
]


def soon():
    return datetime.now(UTC) + timedelta(seconds=1.5)


def wait_until(moment):
    time.sleep(max((moment - datetime.now(UTC)).total_seconds(), 0) + 0.01)


def timed_workflow(app, kind, name, seen):
    signal = taskq.Signal("in", kind)

    def flow(value):
        seen.append((value, signal.wait()))
        go.wait()

    flow.__annotations__ = {"value": kind}
    app.workflow(name=name)(flow)


def test_a_date_need_not_stay_in_the_future(app, broker):
    seen = [[] for _ in TIMED]
    for number, (kind, _) in enumerate(TIMED):
        timed_workflow(app, kind, f"flow{number}", seen[number])
    at, handles = soon(), []
    for number, (_, make) in enumerate(TIMED):
        handles.append(app.submit(f"flow{number}", data := make(at.isoformat())))
        app.client.steps.signal(handles[-1].id, "in", json.dumps(data).encode())
    broker.run(app)
    wait_until(at)
    for handle in handles:
        go.send(handle)
    broker.run(app)
    assert [handle.result(0) for handle in handles] == [None] * len(TIMED)
    assert all(first == second for first, second in seen)
    with pytest.raises(pydantic.ValidationError):
        Trip(bookings=[{"begins": at}], ends=None)


@pytest.mark.parametrize(("kind", "make"), TIMED)
def test_the_first_read_refuses_a_past_date(app, broker, kind, make):
    timed_workflow(app, kind, "flow", [])
    past, future = make("2020-01-01T00:00:00Z"), make("2999-01-01T00:00:00Z")
    by_argument, by_signal = submit_json(app, past), submit_json(app, future)
    app.client.steps.signal(by_signal.id, "in", json.dumps(past).encode())
    broker.run(app)
    app.client.redrive([by_argument.id])
    broker.run(app)
    assert "should be in the future" in error_of(by_argument)
    assert "should be in the future" in error_of(by_signal)


def test_a_date_may_pass_before_a_retry_or_a_replayed_submit(app, broker):
    tries, booked = [], taskq.Signal("booked", Booking)

    def flaky():
        tries.append(1)
        assert len(tries) > 1

    @app.task
    def confirm(booking: Booking): ...

    @app.workflow
    def retried(booking: Booking):
        taskq.step("flaky", flaky)

    @app.workflow
    def passes_on(booking: Booking):
        taskq.gather("confirm", [confirm.spec(booking)])
        booked.send(taskq.current_task().id, booking)
        go.wait()

    booking = Booking(begins=soon())
    handles = retried.submit(booking), passes_on.submit(booking)
    broker.run(app)
    wait_until(booking.begins)
    go.send(handles[1])
    broker.advance(60)
    broker.run(app)
    assert [handle.result(0) for handle in handles] == [None, None]


def test_the_date_in_a_result_may_pass(app, broker):
    @app.task
    def book(at: datetime) -> Booking:
        return Booking(begins=at)

    @app.workflow
    def flow(at: datetime):
        begins = taskq.step("date", lambda: at, returns=FutureDatetime)
        booking = book.submit(at).result()
        go.wait()
        return begins == booking.begins == at

    handle = flow.submit(at := soon())
    broker.run(app)
    wait_until(at)
    go.send(handle)
    broker.run(app)
    assert handle.result(0) is True


@pytest.mark.parametrize(("kind", "make"), TIMED)
def test_a_result_with_a_past_date_is_refused(app, work, kind, make):
    def past():
        return make("2020-01-01T00:00:00Z")

    past.__annotations__ = {"return": kind}
    child = app.task(name="child")(past)
    by_step = app.workflow(name="step")(lambda: taskq.step("past", past)).submit()
    by_child = app.workflow(name="parent")(lambda: child.submit().result()).submit()
    work()
    assert "should be in the future" in error_of(by_step)
    assert "should be in the future" in error_of(by_child)


def test_a_past_date_stays_with_its_member_of_a_union(app, work):
    @app.workflow
    def flow(event: Booking | Visit):
        go.wait()
        return type(event).__name__

    handle = flow.submit(Visit(begins=datetime(2020, 1, 1, tzinfo=UTC)))
    work()
    go.send(handle)
    work()
    assert handle.result(0) == "Visit"


# --- results that do not fit ----------------------------------------------------------------------

LINE = Line()


@pytest.mark.parametrize(
    ("value", "before", "after"),
    [
        (LINE, dict, Line),
        (Message(text="a"), None, Message),
        ((1, "a"), None, tuple[int, str]),
        ({"at": LINE.id}, None, dict[str, UUID]),
        ({"a", "b"}, None, set[str]),
        (b"\xff", None, bytes),
    ],
)
def test_a_step_is_not_repeated_for_the_type_of_its_result(app, work, value, before, after):
    calls = []

    def charge():
        calls.append(1)
        return value

    charge.__annotations__ = {} if before is None else {"return": before}
    handle = app.workflow(name="flow")(lambda: taskq.step("charge", charge) == value).submit()
    for _ in range(2):
        work()
        assert "TypeError: step 'charge': its result" in error_of(handle)
        app.client.redrive([handle.id])
    charge.__annotations__ = {"return": after}
    work()
    assert (handle.result(0), calls) == (True, [1])


@pytest.mark.parametrize("undoes", [False, True])
def test_a_correction_does_not_bring_back_a_step_that_was_undone(app, broker, work, undoes):
    effects = []

    def charge():
        effects.append("charge")
        return LINE

    @app.workflow
    def order():
        try:
            taskq.step("charge", charge)
        except TypeError:
            if undoes:
                taskq.step("refund", effects.append, "refund")
            raise
        taskq.step("ship", effects.append, "ship")
        sleep_twice([], None)

    handle = order.submit()
    work()
    charge.__annotations__ = {"return": Line}
    app.client.redrive([handle.id])
    wake_twice(broker, work)
    assert effects == ["charge", "refund" if undoes else "ship"]
    if undoes:
        assert "Redrive the task from this step" in error_of(handle)
    else:
        handle.result(0)


def test_a_wrong_returns_is_corrected_without_a_repeat(app, work):
    calls, kind = [], list[int]

    def names():
        calls.append(1)
        return ["a"]

    handle = app.workflow(name="flow")(lambda: taskq.step("names", names, returns=kind)).submit()
    work()
    assert "its result[0] is a str, not an int" in error_of(handle)
    kind = list[str]
    app.client.redrive([handle.id])
    work()
    assert (handle.result(0), calls) == (["a"], [1])


# --- sets -----------------------------------------------------------------------------------------

PAYLOADS = """
import typing, msgspec, pydantic, taskq
class Inner(pydantic.BaseModel, frozen=True):
    tags: frozenset[str] = pydantic.Field(alias="Tags")
class Outer(pydantic.BaseModel):
    inner: dict[str, set[Inner]]
class Loose(pydantic.BaseModel):
    anything: typing.Any
class Packet(msgspec.Struct):
    tags: list[set[str]]
@taskq.App().task
def child(outer: Outer, loose: Loose, packet: Packet, tags: set[str]): ...
tags = set("abcdefgh")
outer = Outer(inner={"a": {Inner(Tags=tags - {one}) for one in tags}})
print(child.spec(outer, Loose(anything=tags), Packet([tags]), tags).payload)
"""


@pytest.mark.lengthy
def test_sets_are_written_in_one_order():
    def payload(seed):
        environment = os.environ | {"PYTHONHASHSEED": seed}
        return subprocess.check_output([sys.executable, "-c", PAYLOADS], env=environment)

    assert payload("1") == payload("2")
