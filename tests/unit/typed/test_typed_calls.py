"""Values go from a submit to the function, and back as its result, as the annotations say."""

import enum
import json
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import InitVar, dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import (
    Annotated,
    Any,
    Generic,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    TypeAliasType,
    TypedDict,
    TypeVar,
)
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from taskq import App, Task
from taskq.app.arguments import read_result
from taskq.functions.function import run
from taskq.typed.codec import CODECS

NOW, ID = datetime(2030, 1, 2, 3, 4, 5, 6, UTC), UUID(int=7)
T = TypeVar("T")
UserId = NewType("UserId", UUID)
Days = TypeAliasType("Days", "date | list[Days]")


class Colour(enum.Enum):
    RED = "red"
    GREY = (1, 1)


class Right(enum.Flag):
    READ = 1
    WRITE = 2


@dataclass(frozen=True, slots=True)
class Line:
    count: int
    price: Decimal = Decimal(0)


@dataclass
class Order:
    lines: list[Line]
    date: date | None = None
    parent: Order | None = None
    key: UUID = field(init=False, default_factory=uuid4)


@dataclass
class Box(Generic[T]):
    content: T


@dataclass
class DateBox(Box[date]):
    pass


@dataclass
class Count:
    count: int


class Point(NamedTuple):
    x: int
    at: time


class Visit(TypedDict):
    day: date
    user: NotRequired[UUID]


class User(pydantic.BaseModel, strict=True):
    born: date = pydantic.Field(alias="bornOn")
    nick: str | None = pydantic.Field(None, serialization_alias="Nick")
    password: pydantic.SecretStr | None = None


class Event(msgspec.Struct, rename="camel"):
    seen_at: datetime


def echo(annotation: Any, **options: Any) -> tuple[Task[..., Any], list[Any]]:
    """A task that returns its argument, and the arguments that it got."""
    got = []

    def function(value):
        got.append(value)
        return value

    function.__annotations__ = {"value": annotation, "return": annotation}
    return App(**options).task(name="f")(function), got


def travel(annotation: Any, value: Any, codec: str = "json") -> list[Any]:
    """What the function gets, and what the handle returns."""
    task, got = echo(annotation, codec=codec)
    spec = task.spec(value)
    ended = run(task.function, spec.payload, spec.headers, None, task.rules)
    assert ended.ok, ended.error
    return [*got, read_result(ended.result, CODECS[codec], task.rules.types)]


VALUES = [
    *((type(one), one) for one in (NOW, NOW.date(), NOW.timetz(), ID, Decimal("9.90"), b"\xff")),
    *((type(one), one) for one in (*Colour, Right(3), Point(1, time(2)), bytearray(b"a"))),
    (Path, Path("a/b")),
    ("UserId | None", ID),
    (UUID | None, None),
    (Annotated[list["UUID"], "ids"], [ID]),
    (tuple[int, UUID], (1, ID)),
    (tuple[UUID, ...], (ID, ID, ID)),
    (set, {(1, 2)}),
    (frozenset[Line], frozenset({Line(1)})),
    (deque[int], deque([1])),
    (Sequence[Decimal], [Decimal("1E+3")]),
    (dict[int, str], {1: "a"}),
    (Mapping[UUID, dict[tuple[int, int], Colour]], {ID: {(1, 2): Colour.RED}}),
    (Literal[Colour.RED, 1], Colour.RED),
    (datetime | date, NOW),
    (datetime | date, NOW.date()),
    (Decimal | int, 1),
    (Decimal | int, Decimal(1)),
    (UUID | str, str(ID)),
    (Line | Count, Count(1)),
    (Count | Line, Line(1)),
    (Days, [[NOW.date()]]),
    (Order, Order([Line(1)], NOW.date(), Order([]))),
    (Box[UUID], Box(ID)),
    (DateBox, DateBox(NOW.date())),
    (Visit, {"day": NOW.date()}),
    (list[User], [User(bornOn=NOW.date(), nick="A")]),
    (pydantic.HttpUrl, pydantic.HttpUrl("https://example.org/")),
    (User | Event, Event(NOW)),
]


@pytest.mark.parametrize(("annotation", "value"), VALUES, ids=range(len(VALUES)))
def test_a_value_arrives_as_it_was(annotation: Any, value: Any) -> None:
    for codec in CODECS:
        assert repr(travel(annotation, value, codec)) == repr([value, value])


@given(st.timedeltas(timedelta(days=-(10**8)), timedelta(days=10**8)))
def test_durations_are_exact(value: timedelta) -> None:
    assert travel(timedelta, value) == [value, value]


def test_fields_that_were_not_set_stay_so() -> None:
    assert travel(User, User(bornOn=NOW.date()))[0].model_fields_set == {"born"}


def test_with_any_common_types_arrive_as_text() -> None:
    plain = {"all": [NOW.isoformat(), str(ID), "9.90", "red"]}
    assert travel(Any, {"all": (NOW, ID, Decimal("9.90"), Colour.RED)}) == [plain, plain]


def test_a_submit_takes_the_plain_form_too() -> None:
    assert travel(Line, {"count": 1, "price": 9.9})[0] == Line(1, Decimal("9.9"))


def test_values_of_an_equivalent_class() -> None:
    assert travel(pydantic.AwareDatetime, NOW) == [NOW, NOW]
    assert travel(Count, make_dataclass("Count", ["count"])(1))[0] == Count(1)


Salted = make_dataclass("Salted", [("salt", InitVar[int])])
ENDLESS = Order([])
ENDLESS.parent = ENDLESS
REFUSED = [
    (Order, Order([Line("1")]), "value.lines[0].count is a str, not an int"),
    (Salted, Salted(1), "value.salt is required by Salted, but is not a field"),
    (Order, 5, "value is an int, not an Order"),
    (Order, ENDLESS, "value is nested too deep"),
    (Line, {"count": 1, "pirce": 2}, "value.pirce is not a field of Line"),
    (UUID, "seven", "value is a str that is not a valid UUID"),
    (date, NOW, "value is a datetime, not a date"),
    (bytes, "text", "value is a str, not bytes"),
    (tuple[int, int], (1,), "value has 1 members, not 2"),
    (dict[int | str, int], {1: 1}, "value has a key that is an int, and would arrive as a string"),
    (Visit, {}, "value['day'] is missing"),
    (Box, DateBox(NOW.date()), "value is a DateBox, but would arrive as its base class Box"),
    (Box | DateBox, DateBox(NOW.date()), "value is a DateBox, but would arrive as a Box"),
    (Any, [Line(1)], "value[0] is a Line, which is serialized only if an annotation names it"),
    ("Missing", ID, "value is a UUID, but its annotation cannot be evaluated (name 'Missing'"),
    (User, {"bornOn": 1}, "value.bornOn is not valid for User"),
    (User, User(bornOn=NOW.date(), password=pydantic.SecretStr("x")), "value.password holds a"),
    (Event, Event("soon"), "value is not a valid Event"),
]


@pytest.mark.parametrize(("annotation", "value", "text"), REFUSED, ids=range(len(REFUSED)))
def test_what_would_not_arrive_is_refused(annotation: Any, value: Any, text: str) -> None:
    with pytest.raises(TypeError) as caught:
        echo(annotation)[0].spec(value=value)
    assert str(caught.value).startswith(f"f: argument {text}")


def test_the_worker_checks_again_and_ignores_newer_fields() -> None:
    task, got = echo(Line)
    ended = run(task.function, b'{"args": [{"count": 1, "price": "x"}]}', {}, None, task.rules)
    assert (ended.ok, ended.retry, got) == (False, False, [])
    assert ended.error == "TypeError: argument value.price is a str that is not a valid Decimal"
    run(task.function, b'{"args": [{"count": 1, "tax": 2}]}', {}, None, task.rules)
    assert got == [Line(1)]


def test_plain_annotations_are_enforced_only_if_asked(caplog: pytest.LogCaptureFixture) -> None:
    assert travel(int, "7") == travel("Missing", "7") == ["7", "7"]
    assert "argument value is a str, not an int; it is sent as it is" in caplog.text
    task, _ = echo(int, strict_types=True)
    with pytest.raises(TypeError, match="value is a str, not an int"):
        task.spec("7")
    assert not run(task.function, b'{"args": ["7"]}', {}, None, task.rules).ok


def test_every_kind_of_parameter_and_a_wrong_result() -> None:
    @App().task
    def task(a: UUID, /, *rest: date, self: time = None, **more: Decimal) -> Line:  # noqa: RUF013
        assert (a, rest, self, more) == (ID, (NOW.date(),), None, {"a": Decimal(1)})
        return "done"

    spec = task.spec(ID, NOW.date(), self=None, a=Decimal(1))
    ended = run(task.function, spec.payload, {}, None, task.rules)
    assert read_result(ended.result, CODECS["json"], task.rules.types) == "done"


def test_by_name_values_are_written_by_their_classes() -> None:
    spec = App(queue="q").by_name("shop.ship").spec(Line(1), by={ID})
    assert (spec.queue, spec.name) == ("q", "shop.ship")
    assert json.loads(spec.payload) == {
        "args": [{"count": 1, "price": "0"}],
        "kwargs": {"by": [str(ID)]},
    }
