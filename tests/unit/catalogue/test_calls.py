"""A call of a published function makes the task that Python's submit would."""

import json
from base64 import urlsafe_b64encode
from contextlib import suppress
from contextvars import ContextVar, copy_context
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntEnum, IntFlag
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from unittest.mock import patch
from uuid import UUID

import msgspec
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import taskq
from chaos.attack.samples import publication
from cluster.gateway.rest.functions import _task_of, signal_check
from cluster.gateway.rest.functions_openapi import Document
from cluster.gateway.rest.openapi import openapi
from taskq.app.publishing import SUMMARY_LENGTH_MAX
from taskq.catalogue import checking
from taskq.catalogue.function import read_function
from taskq.errors import RequestRefused
from taskq.functions.function import arguments
from taskq.messages.keyed_ids import FINGERPRINT
from taskq.messages.steps import Signal
from taskq.primitives.slices import finish
from taskq.typed.annotations import Shapes
from taskq.typed.shape import Mismatch
from tests.unit.catalogue import apps
from tests.unit.catalogue.apps import Address, Line, Size, called, function_of, published, shop


class Rank(IntEnum):
    LOW = 1
    HIGH = 2


def task_of(annotation, app=None, **options):
    def function(value): ...

    function.__annotations__ = {"value": annotation}
    return (app or taskq.App()).task(name="f", **options)(function)


def options_of(spec):
    return spec.command()._replace(id=None, payload=b"")


def spelled(values, *spellings):
    """Pairs of a value and one of the ways in which JSON may give it."""
    ways = st.sampled_from(spellings or [lambda one: one])
    return st.builds(lambda value, way: (value, way(value)), values, ways)


TEXT = st.text(min_size=1, max_size=20)
LANES = {
    str: spelled(TEXT),
    int: spelled(st.integers(-(2**63), 2**63)),
    Size: spelled(st.sampled_from(Size), lambda one: one.value),
    Rank: spelled(st.sampled_from(Rank), int),
    UUID: spelled(st.uuids(), str, lambda one: one.hex.upper()),
    date: spelled(st.dates(), str, lambda one: str(one).replace("-", "")),
    datetime: spelled(
        st.datetimes(timezones=st.just(UTC)), str, lambda one: one.isoformat()[:-6] + "Z"
    ),
    timedelta: spelled(
        st.integers(0, 10**6).map(lambda n: timedelta(seconds=n)), timedelta.total_seconds
    ),
    UUID | None: spelled(st.none() | st.uuids(), lambda one: one and one.hex),
    int | str: spelled(st.integers(0, 9) | TEXT),
}
KEYS = LANES | {
    bool: spelled(st.booleans()),
    Any: spelled(
        st.none() | st.booleans() | TEXT.map(lambda one: one * 40) | st.lists(TEXT, max_size=3)
    ),
    tuple[UUID, ...]: spelled(
        st.tuples(st.uuids(), st.uuids()), lambda ids: [one.hex for one in ids]
    ),
}


@pytest.mark.slow
@given(st.data())
@settings(max_examples=150)
def test_generated_arguments_give_the_same_unique_key_lane_and_tags(data):
    def pick(*choices):
        return data.draw(st.sampled_from(choices))

    kinds = {"a": pick(*LANES), "b": pick(*KEYS), "c": pick(*KEYS), "more": pick(*KEYS)}
    values = {name: data.draw(KEYS[kind]) for name, kind in kinds.items()}
    default, hidden = data.draw(KEYS[kinds["c"]])[0], pick(False, True)
    function = pick(lambda a, b, c=default, **more: 0, lambda a, /, b, *, c=default, **more: 0)
    function.__annotations__ = kinds
    task = taskq.App(codec=pick("json", "msgpack")).task(
        name="f",
        unique=pick(True, None, "a", ["c", "b"], {"a", "extra"}),
        debounce=pick(None, timedelta(seconds=2)),
        lane=pick(7, UUID(int=1), None, *([] if hidden else ["a"])),
        tags="team:x" if hidden else pick(None, ["a", "b", "team:x"], ["c", "extra"]),
        hide_args=hidden,
    )(function)
    values["extra"] = values.pop("more")
    parts = default if isinstance(default, list | tuple) else []
    is_withheld = hidden or len(json.dumps(default, default=str)) > SUMMARY_LENGTH_MAX
    for name in pick([], ["extra"]) if is_withheld else pick([], ["c"], ["c", "extra"]):
        del values[name]
    # A default is published only if the function's file has its text.
    with patch("linecache.getlines", return_value=list(map(str, [default, *parts]))):
        ours = called(task, {name: text for name, (_, text) in values.items()})
    python = task.spec(values.pop("a")[0], **{name: one for name, (one, _) in values.items()})
    assert options_of(ours) == options_of(python)


def test_all_options_apply_and_a_call_overrides_them():
    task = task_of(
        int, priority="high", ttl=timedelta(hours=1), timeout=9, max_retries=0, backoff=True,
        keep_result=False, unique=True, on_conflict="refuse", lane="value", lane_rate="5/m",
        limits=["a", "b"], until_end=True, keep_args=True, tags="value",
    )  # fmt: skip
    for options in ({}, {"delay": 5, "unique": "own", "lane": "value", "tags": ["more"]}):
        assert options_of(called(task, {"value": 1}, **options)) == options_of(
            task.options(**options).spec(1)
        )


@pytest.mark.parametrize("value", ["north", "main"])
def test_carried_variables_are_part_of_the_key(value):
    tenant, request = ContextVar("tenant", default="main"), ContextVar("request")
    task = task_of(int, taskq.App(carry=[tenant, request], unique_ignores=[request]), unique=True)
    python = copy_context().run(lambda: (tenant.set(value), request.set(1), task.spec(1))[2])
    assert called(task, {"value": 1}, headers=python.headers).unique == python.unique


@pytest.mark.parametrize("option", ["unique", "lane", "tags"])
@pytest.mark.parametrize(
    ("kind", "value", "how"),
    [
        *((float, 1, "value"), (Any, 1.5, "value"), (Address, {"city": "a"}, "value")),
        *((set[int], [2, 1], "value"), (list[int], [1] * 2000, "value"), (int, 1, lambda value: 1)),
    ],
)
def test_a_call_must_bring_what_only_python_can_make(option, kind, value, how):
    task, brought = task_of(kind, **{option: how}), ["own"] if option == "tags" else "own"
    with pytest.raises(ValueError, match=f"^{option}: must be given"):
        called(task, {"value": value})
    assert getattr(called(task, {"value": value}, **{option: brought}), option) == brought


def test_a_submit_hook_may_set_any_key():
    app = taskq.App()
    app.around_submit(lambda submission, call_next: call_next(submission))
    task = task_of(int, app)
    with pytest.raises(ValueError, match=r"^unique, lane, tags: .* submit hook"):
        called(task, {"value": 1})
    assert called(task, {"value": 1}, unique=None, lane="a", tags=[]).lane == "a"


def test_a_submit_hook_does_not_cost_a_call_the_keys_of_its_decorator():
    app = taskq.App()
    app.around_submit(lambda submission, call_next: call_next(submission))
    task = task_of(int, app, unique="value", lane="value")
    spec, own = called(task, {"value": 1}, unique=None, lane=None, tags=[]), task.spec(1)
    assert (spec.unique, spec.lane) == (own.unique, "1")


@pytest.mark.parametrize(("unique", "is_published"), [(None, False), ("to", False), (True, True)])
def test_a_string_default_is_published_only_if_a_key_needs_it(unique, is_published):
    def mail(to: str = "everybody", token: str = "hunter2"): ...

    task = (app := taskq.App()).task(name="f", unique=unique)(mail)
    assert ("hunter2" in repr(published(app))) is is_published
    assert called(task, {}).unique == task.spec().unique


def test_an_argument_with_a_long_default_must_be_passed():
    long_text = "x" * SUMMARY_LENGTH_MAX

    def mail(body: str = long_text): ...

    task = taskq.App().task(name="f", unique="body")(mail)
    with pytest.raises(ValueError, match="body, whose default is not published"):
        called(task, {})
    assert called(task, {"body": long_text}).unique == task.spec().unique


def test_fields_with_an_alias_and_bytes_are_checked():
    class Order(pydantic.BaseModel):
        order_id: int = pydantic.Field(alias="orderId")

    for kind, wrong in (Order, {}), (Order, {"orderId": []}), (bytes, "plain text"):
        with pytest.raises(ValueError, match=r"^value(.orderId|: must be base64)"):
            called(task_of(kind), {"value": wrong})
    for name in ("orderId", "order_id"):
        assert name.encode() in called(task_of(Order), {"value": {name: 1}}).payload


def test_a_repeat_is_the_same_call_after_a_deploy():
    def mark(value, **options):
        function = function_of(task_of(int, **options))
        return finish(_task_of(function, {"kwargs": {"value": value}}, "key", print)).terms[
            FINGERPRINT
        ]

    assert mark(1) == mark(1, max_retries=0, lane="value") != mark(2)


def test_an_operation_is_named_after_its_queue():
    document = Document(openapi(""), lambda _: None)
    finish(document.add([published(shop(queue=one)).functions[0] for one in ("dev", "prod")]))
    paths = json.loads(finish(document.text("")))["paths"]
    assert paths["/v1/queues/prod/functions/charge"]["post"]["operationId"] == "prodCharge"


async def test_a_clear_signal_for_an_encrypted_workflow_is_refused():
    app = taskq.App(codec=taskq.Encrypted([urlsafe_b64encode(bytes(range(32)))]))
    app.workflow(name="f")(lambda: None)

    async def ask(_):
        return published(app).functions[0]

    with pytest.raises(ValueError, match="f is encrypted"):
        finish(await signal_check(ask, Signal(bytes(16), "go", "1", b"1")))


def test_secret_defaults_are_not_published():
    class Login(pydantic.BaseModel):
        password: str = pydantic.Field("hunter2", examples=["hunter2"])

    def enter(login: Login, pin: str = "hunter2"): ...

    hiding, encrypting = (
        taskq.App(),
        taskq.App(codec=taskq.Encrypted([urlsafe_b64encode(bytes(range(32)))])),
    )
    for app, why in ((hiding, "pin, whose default is not"), (encrypting, "is encrypted")):
        task = app.task(name="f", unique="pin", hide_args=app is hiding)(enter)
        assert "hunter2" not in repr(published(app))
        with pytest.raises(ValueError, match=why):
            called(task, {"login": {}})


class Loose(Enum):
    A = "a"

    @classmethod
    def _missing_(cls, value):
        return cls.A


class Row(NamedTuple):
    city: str
    floor: int = 0


class Keyed(TypedDict):
    city: date


class Tagged(msgspec.Struct, tag=True):
    city: str | None
    floor: Decimal = Decimal(0)


class Aliased(pydantic.BaseModel):
    city: str = pydantic.Field(alias="item")
    floor: Annotated[int, pydantic.BeforeValidator(lambda _: 1)] = 0


class Parsed(Address):
    @pydantic.model_validator(mode="before")
    @classmethod
    def parse(cls, data):
        return {"city": str(data)}


class Name(str):
    __slots__ = ()


ATOMS = [None, True, 0, 1, 90, 1.0, 1.5, "", "s", "5", " 5 ", "1_0", "inf", "yes", "PT5S", "08:00"]
ATOMS += ["2027-01-31", "2027-01-31T08:00Z", "0" * 32, [], {}, ["s", 1], ["s", 1, 2]]
DATA = [
    *ATOMS,
    *([one] for one in ATOMS),
    *({key: one} for key in ("city", "item", "1") for one in ATOMS),
]
DATA += [
    {"city": "s", "item": "s", key: one} for key in ("floor", "size", "parts") for one in ATOMS
]
SIMPLE = [int, float, bool, str, bytes, date, datetime, time, timedelta, Decimal, UUID, Path, Size]
SIMPLE += [Rank, Loose, Literal["s", 1], list[int], set[str], tuple[str, int], dict[int, str]]
SIMPLE += [int | date | None, Line, Row, IntFlag("Bits", "A B")]
MODELS = [pydantic.create_model("Model", city=(one, ...)) for one in SIMPLE]
MODELS += [msgspec.defstruct("Struct", [("city", one)]) for one in SIMPLE if one is not Path]
MODELS += [Keyed, Tagged, Address, Aliased, Parsed, Name, pydantic.RootModel[list[int]], complex]


@pytest.mark.lengthy
@pytest.mark.parametrize("kind", SIMPLE + MODELS)
def test_all_that_a_worker_can_read_is_accepted(kind):
    function, shape, readable = function_of(task_of(kind)), Shapes((str,)).of(kind), []
    # A worker reads `true` as the number 1, but a node accepts it only as a boolean.
    takes_booleans = "boolean" in json.dumps(
        [function.arguments["value"].schema, function.definitions]
    )
    for data in DATA:
        if "true" in json.dumps(data) and not takes_booleans:
            continue
        with suppress(Mismatch):
            shape.read(data)
            readable.append(data)
    for data in readable:
        assert json.loads(finish(function.spec({"value": data}, {})).payload)["kwargs"] == {
            "value": data
        }


@pytest.mark.parametrize(
    ("kind", "named", "text"),
    [
        (int, {}, "value: is a required argument of f"),
        (int, {"valeu": 1}, "valeu: unknown argument; those of f are: value"),
        (int | None, {"value": "1"}, "value: must be an integer or null"),
        (int, {"value": True}, "value: must be an integer"),
        (float, {"value": False}, "value: must be a number"),
        (list[int], {"value": [1, True]}, "value[1]: must be an integer"),
        (Literal[0, 1], {"value": True}, "value: must be 0 or 1"),
        (Literal[True], {"value": 1}, "value: must be true"),
        (timedelta, {"value": True}, "value: must be a valid duration"),
        (Address, {"value": {"city": "", "floor": True}}, "value.floor: must be a number"),
        (date, {"value": "2027-02-30"}, "value: must be a valid date"),
        (list[Line] | None, {"value": [{}]}, "value[0].item: is required"),
        (Line, {"value": {"item": "", "size": "m"}}, 'value.size: must be "s" or "l"'),
        (Address, {"value": {"city": 1}}, "value.city: must be a string"),
        (Address, {"value": {"city": "", "floor": "top"}}, "value.floor: must be a number"),
        (Tagged, {"value": {}}, "value.city: is required"),
        (tuple[int, int], {"value": [1]}, "value: must be an array of at least 2 items"),
    ],
)
def test_a_refusal_names_the_field(kind, named, text):
    with pytest.raises(ValueError, match="val") as raised:
        called(task_of(kind), named)
    assert str(raised.value).startswith(text)


def test_arguments_arrive_as_the_function_takes_them():
    def received(task, named):
        spec = called(task, named)
        return arguments(task.function, spec.payload, spec.headers)

    task = taskq.App().task(name="f", unique=True)(lambda a, /, b=2, *rest, c, **more: 0)
    named = {"a": 1, "rest": [3, 4], "c": 5, "d": 6}
    assert received(task, named) == ([1, 2, 3, 4], {"c": 5, "d": 6})
    assert called(task, named).unique == task.spec(1, 2, 3, 4, c=5, d=6).unique
    assert received(task_of(bytes, raw=True), {"value": "aGk="}) == ([b"hi"], {})
    assert received(task_of(bytes, codec="msgpack"), {"value": "aGk="}) == ([], {"value": b"hi"})
    assert received(task_of(list[int], batch=5), {"value": 1}) == ([], {"value": 1})
    with pytest.raises(ValueError, match="msgpack"):
        called(task_of(dict[int, str], codec="msgpack"), {"value": {"1": ""}})


def test_signals_and_values_are_found_through_modules_and_functions():
    def wait():
        return [apps.approved.wait() for _ in range(2)]

    class Desk:
        def ask(self):
            return wait()

    desk = Desk()
    function = function_of(taskq.App().workflow(name="f")(lambda: apps.stage.set(desk.ask())))
    assert function.answers | function.values == {
        "approved": {"type": "boolean"},
        "stage": {"type": "string"},
    }
    finish(function.check_signal("unknown", 1))
    with pytest.raises(ValueError, match="value: must be an object"):
        finish(function.check_signal("approved", True))


def test_options_outlast_a_class_that_is_too_large(caplog):
    huge = Enum("Huge", {f"N{n}": f"{n:0200}" for n in range(400)})
    assert called(task_of(huge, max_retries=0), {"value": 1}).max_retries == 0
    assert "too large" in caplog.text


def test_the_work_of_a_check_is_bounded(monkeypatch):
    monkeypatch.setattr(checking, "WORK_MAX", 2_000)
    parts = {str(n): {"anyOf": [{"$ref": f"#/$defs/{n + 1}"}] * 9} for n in range(20)}
    command = publication("q", "f", parts["0"], **{"$defs": parts | {"20": {"type": "null"}}})
    assert len(list(read_function(command.functions[0]).spec({"value": 1}, {}))) < 2_000


def damaged(data):
    """Copies of JSON data in which one part is something else."""
    yield from (None, -1, "x", [[]], {"x": {}})
    if isinstance(data, dict):
        yield from (data | {key: one} for key in data for one in damaged(data[key]))
    elif isinstance(data, list):
        yield from (
            [*data[:at], one, *data[at + 1 :]]
            for at in range(len(data))
            for one in damaged(data[at])
        )


@pytest.mark.slow
def test_any_definition_is_followed_or_refused():
    send, document = published(shop()).functions[-1], Document(openapi(""), lambda _: None)
    named = {"customer": "0" * 32, "day": "20270131", "to": {"city": ""}, "lines": [{"item": ""}]}
    queues = []
    for data in damaged(json.loads(send.definition)):
        record = send._replace(definition=json.dumps(data).encode())
        finish(document.add([record]))
        with suppress(RequestRefused, ValueError):
            function = read_function(record)
            assert all(
                checking.type_text(one.schema, function.definitions)
                for one in function.arguments.values()
            )
            queues.append(finish(function.spec(named, {})).command().queue)
    assert set(queues) == {"shop"}
    assert "x-taskq" not in finish(document.text("")).decode()


@pytest.mark.parametrize("kind", [bool, int | bool, Literal[True, "auto"], object])
def test_a_boolean_is_accepted_where_the_type_has_booleans(kind):
    payload = called(task_of(kind), {"value": True}).payload
    assert json.loads(payload)["kwargs"]["value"] is True
