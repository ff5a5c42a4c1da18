"""With or without an annotation, a value arrives as it was sent, or there is an error."""

import json
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from inspect import Parameter
from typing import Any
from zoneinfo import ZoneInfo

import msgpack
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.gateway.rest.contents import write_content
from taskq import App
from taskq.app.arguments import read_result
from taskq.client.display.shown_arguments import shown_arguments
from taskq.functions.function import run
from taskq.typed.codec import CODECS, JSON, MSGPACK, bare
from taskq.typed.notes import with_notes_of
from taskq.workflows.shown.values import shown_value
from tests.unit.typed.test_typed_calls import echo, travel

NONE = Parameter.empty
DAY = date(2030, 1, 2)
PRICE = Decimal("9.90")


class Plan(Enum):
    FREE = "free"


@dataclass
class Line:
    price: Decimal


@dataclass
class Envelope:
    content: dict


def stored(annotation, value, codec="json"):
    """Returns the bytes that a worker stores for the result of a function."""

    def function():
        return value

    function.__annotations__ = {"return": annotation}
    task = App(codec=codec).task(name="f")(function)
    ended = run(function, b"", task.spec().headers, None, task.rules)
    assert ended.ok, ended.error
    return ended.result


def read(annotation, packed, codec="json"):
    return read_result(packed, CODECS[codec], echo(annotation)[0].rules.types)


ZONES = st.none() | st.sampled_from(["Europe/Berlin", "America/Sao_Paulo", "UTC"]).map(ZoneInfo)
SCALARS = {
    int: st.integers(-(2**40), 2**40),
    str: st.sampled_from(["", "1", "9.90", "2030-01-02", "null", "ä"]),
    bool: st.booleans(),
    Decimal: st.decimals(allow_nan=False),
    date: st.dates(),
    datetime: st.datetimes(datetime(1980, 1, 1), datetime(2100, 1, 1), timezones=ZONES),  # noqa: DTZ001
    time: st.times(timezones=ZONES),
    timedelta: st.timedeltas(timedelta(days=-999), timedelta(days=999)),
    Plan: st.sampled_from(Plan),
    Fraction: st.fractions(),
    Line: st.builds(Line, st.just(PRICE)),
}


@st.composite
def typed_strategies(draw, depth=2):
    """Draws an annotation, which may be incomplete, and a strategy for its values."""
    kind = draw(st.sampled_from([*SCALARS, *[list, dict] * 4 * bool(depth)]))
    if kind in SCALARS:
        return kind, SCALARS[kind]
    member, members = draw(typed_strategies(depth - 1))
    if kind is list:
        return draw(st.sampled_from([list, list[member]])), st.lists(members, max_size=3)
    key = draw(st.sampled_from([str, int, bool, date, Decimal, Plan]))
    annotation = draw(st.sampled_from([dict, dict[key, member]]))
    return annotation, st.dictionaries(SCALARS[key], members, max_size=3)


@given(
    st.data(),
    typed_strategies(),
    st.sampled_from(["own", NONE, "Missing"]),
    st.sampled_from([*CODECS]),
)
def test_a_random_value_arrives_unchanged_or_raises(data, typed, declared, codec):
    annotation, values = typed
    if declared != "own":
        annotation = declared
    value = data.draw(values)
    may_be_refused = any(name in repr(value) for name in ("Plan", "Fraction", "Line"))

    task, received = echo(annotation, codec=codec)
    try:
        spec = task.spec(value)
    except TypeError:
        assert may_be_refused
    else:
        assert run(task.function, spec.payload, spec.headers, None, task.rules).ok
        assert repr(received) == repr([value])

    packed = stored(annotation, value, codec)
    try:
        result = read(annotation, packed, codec)
    except TypeError:
        assert may_be_refused or codec == "msgpack"
    else:
        has_lost_zone = codec == "msgpack" and ("ZoneInfo" in repr(value) or "fold" in repr(value))
        assert has_lost_zone or repr(result) == repr(value)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (NONE, {17: [PRICE, "9.90"], None: DAY, 1.5: True}),
        (object, DAY),
        (Envelope, Envelope({"due": DAY})),
        (Decimal | str, PRICE),
        (Decimal | str, "9.90"),
        (list[date | str], [DAY, str(DAY)]),
    ],
    ids=range(6),
)
def test_a_value_that_its_annotation_does_not_describe_arrives_unchanged(annotation, value):
    assert repr(travel(annotation, value)) == repr([value, value])


def test_other_parsers_see_only_the_text():
    call = {"args": [{"price": "9.90"}]}
    assert json.loads(echo(NONE)[0].spec({"price": PRICE}).payload) == call
    assert msgpack.unpackb(echo(NONE, codec="msgpack")[0].spec({"price": PRICE}).payload) == call
    assert json.loads(stored(NONE, {17: PRICE})) == {"17": "9.90"}
    assert bare(stored(NONE, PRICE)) == b'"9.90"'


@pytest.mark.parametrize("codec", CODECS)
def test_rest_shows_neither_notes_nor_marks(codec):
    spec = echo(NONE, codec=codec)[0].spec(PRICE)
    payload = write_content("payload", spec.payload, spec.headers, as_bytes=False)
    result = write_content("result", stored(NONE, Plan.FREE, codec), spec.headers, as_bytes=False)
    assert payload == {"payload": {"args": ["9.90"]}}
    assert result == {"result": "free"}


def test_a_published_value_is_shown_without_its_notes():
    assert shown_value(stored(NONE, PRICE), length=20) == '"9.90"'


def test_arguments_are_shown_as_a_call_if_only_their_notes_are_cut_off():
    payload = echo(NONE)[0].spec(PRICE).payload
    assert shown_arguments(payload[:30], len(payload), {}) == "'9.90'"


@pytest.mark.parametrize("ending", [b"\n\t\t   ", b"\t\t  \t", b"\t\t \t ", b" " * 9, b"\t" * 20])
def test_ordinary_white_space_after_a_document_is_no_mark(ending):
    assert read(NONE, b'{"a": 1}' + ending) == {"a": 1}


def test_edited_arguments_keep_their_kinds():
    task, received = echo(NONE)
    original = JSON.decode_noted(task.spec({17: [PRICE], "note": "1"}).payload)
    edited = {"args": [{"note": "2", "17": ["1.10", "2.20"], "new": "3"}]}
    run(task.function, JSON.encode_payload(with_notes_of(original, edited)), {}, None, task.rules)
    assert received == [{"note": "2", 17: [Decimal("1.10"), Decimal("2.20")], "new": "3"}]


def test_a_result_with_a_tuple_as_a_key_needs_an_annotation():
    packed = stored(NONE, {(1, 2): 3})
    with pytest.raises(TypeError, match="annotate the result"):
        read(NONE, packed)
    assert read(dict[tuple[int, int], int], packed) == {(1, 2): 3}


def test_a_date_in_an_extra_field_of_a_model_is_refused():
    class Event(pydantic.BaseModel, extra="allow"): ...

    task, _ = echo(Event)
    assert task.spec(Event(name="sale")).payload == b'{"args":[{"name":"sale"}]}'
    with pytest.raises(TypeError, match=r"value\.day is a date"):
        task.spec(Event(day=DAY))


def test_a_date_for_a_subclass_of_str_does_not_arrive_as_text():
    class Label(str):
        __slots__ = ()

    task, received = echo(Label)
    run(task.function, task.spec(DAY).payload, {}, None, task.rules)
    assert received == [DAY]


def test_the_submit_refuses_a_key_that_the_worker_would_reject():
    with pytest.raises(TypeError, match="has a key that is an int"):
        echo(dict[str, date], codec="msgpack")[0].spec({1: DAY})


def test_plain_and_fully_annotated_values_have_no_notes():
    assert echo(NONE)[0].spec({"a": [1]}).payload == b'{"args":[{"a":[1]}]}'
    assert echo(date)[0].spec(DAY).payload == b'{"args":["2030-01-02"]}'


def test_a_submit_by_name_sends_text():
    assert App().by_name("f").spec(PRICE).payload == b'{"args":["9.90"]}'


def test_a_worker_that_has_gained_an_annotation_reads_the_text():
    payload = echo(NONE)[0].spec({"price": PRICE}).payload
    for annotation, wanted in [(Line, Line(PRICE)), (dict[str, date | str], {"price": "9.90"})]:
        task, received = echo(annotation)
        run(task.function, payload, {}, None, task.rules)
        assert received == [wanted]


def test_damaged_notes_fail_the_task_without_a_retry():
    task, received = echo(NONE)
    payload = task.spec(PRICE).payload
    for damaged in (payload.replace(b"}\t", b"} "), payload.replace(b"9.90", b"nine")):
        ended = run(task.function, damaged, {}, None, task.rules)
        assert not ended.ok
        assert not ended.retry
    assert received == []


@pytest.mark.parametrize("annotation", [NONE, dict, object])
def test_an_enum_needs_an_annotation(annotation):
    with pytest.raises(TypeError, match=r"value\['plan'\] is a Plan.*name its class"):
        echo(annotation)[0].spec({"plan": Plan.FREE})


def test_defaults_count_in_a_unique_key_as_they_always_have():
    def bill(price, plan=Plan.FREE, rates={1: 2}): ...  # noqa: B006

    task = App().task(name="bill", unique=True)(bill)
    assert task.spec(PRICE).unique == 'bill(plan="free", price="9.90")'


@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize(
    ("value", "annotation", "plain"),
    [
        (Plan.FREE, Plan, "free"),
        ({1, 2}, set[int], [1, 2]),
        (Line(PRICE), Line, {"price": "9.90"}),
    ],
    ids=range(3),
)
def test_a_result_can_be_read_once_it_is_annotated(value, annotation, plain, codec):
    packed = stored(NONE, value, codec)
    with pytest.raises(TypeError, match="annotate the result with its class"):
        read(NONE, packed, codec)
    assert read(annotation, packed, codec) == value
    assert read(Any, packed, codec) == plain
    assert CODECS[codec].decode(packed) == plain
    assert bare(packed) == CODECS[codec].encode(plain)


def test_a_result_that_does_not_fit_a_plain_annotation_arrives_unchanged():
    assert read(dict[str, float], stored(dict[str, float], {17: PRICE})) == {17: PRICE}


def test_a_result_for_which_plain_data_was_asked_is_converted():
    packed = stored(dict[str, Any], {"price": PRICE, "ids": {1}})
    assert read(dict[str, Any], packed) == {"price": "9.90", "ids": [1]}


def test_a_subclass_with_more_fields_is_not_read_as_its_base():
    @dataclass
    class TaxedLine(Line):
        tax: int

    packed = stored(Line, TaxedLine(PRICE, 19))
    with pytest.raises(TypeError, match="does not fit the return annotation"):
        read(Line, packed)
    assert read(TaxedLine, packed) == TaxedLine(PRICE, 19)


@pytest.mark.parametrize("codec", [JSON, MSGPACK], ids=CODECS)
def test_a_result_with_a_stand_in_is_never_returned(codec):
    packed = stored(Any, {"id": 1, "socket": object()}, codec.name)
    assert codec.decode(packed) == {"id": 1, "socket": "<object>"}
    with pytest.raises(TypeError, match="could not be stored whole"):
        read(Any, packed, codec.name)
