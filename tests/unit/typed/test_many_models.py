"""Many models are converted at once, with the same data, values and errors as one by one."""

import math
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from taskq import SoftTimeout
from taskq.functions.function import run
from taskq.typed import containers, models
from taskq.typed.shape import MANY
from tests.unit.typed.generated import case
from tests.unit.typed.test_typed_calls import echo, travel
from tests.unit.typed.test_zones import BERLIN, OFFSET, PARIS, REPEATED_HOUR, SKIPPED_HOUR


@dataclass
class Place:
    since: datetime


class Line(pydantic.BaseModel):
    id: UUID = UUID(int=1)
    price: Decimal = pydantic.Field(Decimal("9.90"), alias="unitPrice")
    at: datetime | None = None
    opens: time | None = None
    text: str = ""
    days: frozenset[datetime] = frozenset()
    codes: set[int] = set()
    places: dict[str, Place] = {}


class Order(pydantic.BaseModel):
    lines: list[Line]
    note: str | None = None


class Discounted(Line):
    pass


class Loose(pydantic.BaseModel, extra="allow"):
    amount: float = 0.0
    details: dict = {}
    anything: Any = None
    numbers: Iterable[int] | None = None
    secret: pydantic.SecretStr | None = None
    internal: int = pydantic.Field(0, exclude=True)
    _cache: int = 0


class Doubled(pydantic.BaseModel):
    count: int

    @pydantic.field_validator("count")
    @classmethod
    def double(cls, count: int) -> int:
        return 2 * count


class Alarm(msgspec.Struct):
    at: datetime
    repeats: int = 1


class KeysAsAttributes(dict):
    """A dict that creates a key for each unknown attribute, as some libraries for settings do."""

    def __getattr__(self, name):
        if name.startswith("__"):
            raise AttributeError(name)
        return self.setdefault(name, {})


def with_cache(value):
    model = Loose()
    model._cache = value
    return model


EXACT = [
    Line(),
    Line(id=UUID(int=2), unitPrice=Decimal(1), at=BERLIN.astimezone(UTC), codes={3, 100, 20}),
    *(Line(at=moment) for moment in (BERLIN, REPEATED_HOUR, SKIPPED_HOUR)),
    Line(at=REPEATED_HOUR.replace(tzinfo=None), opens=BERLIN.timetz()),
    Line(days=frozenset({BERLIN, BERLIN + timedelta(days=1)})),
    Line(at=PARIS, places={"here": Place(BERLIN), "there": Place(OFFSET)}),
    Order(lines=[Line(at=BERLIN), Line(text="")]),
    Loose(anything=[1, True, 1.0, {"a": None}], more="extra"),
    Alarm(BERLIN),
]
# Each pair has a model that arrives unchanged, and a function that makes one that may not.
INEXACT = [
    (Line(), Discounted),
    (Line(), lambda: {"text": "plain data"}),
    (Line(), lambda: Line.model_construct(text=7)),
    (Line(), lambda: Line(text="\ud800")),
    (Order(lines=[]), lambda: Order(lines=[Discounted()])),
    (Loose(), lambda: Loose(amount=math.nan)),
    (Loose(), lambda: Loose(details={"day": date(2030, 1, 1)})),
    (Loose(), lambda: Loose(details={1: "key"})),
    (Loose(), lambda: Loose(anything=(1, 2))),
    (Loose(), lambda: Loose(anything=Line())),
    (Loose(), lambda: Loose(more=Decimal(1))),
    (Loose(), lambda: Loose(numbers=iter([1, 2]))),
    (Loose(), lambda: Loose(secret="password")),
    (Loose(), lambda: Loose(internal=1)),
    (Loose(), lambda: with_cache(1)),
    (Doubled(count=0), lambda: Doubled(count=1)),
    (Alarm(BERLIN), lambda: Alarm(BERLIN, repeats=True)),
]


def outcome(annotation, value, codec="json"):
    """Returns the payload and the outcome of a task that echoes it, or the error of the submit."""
    task, _ = echo(annotation, codec=codec)
    try:
        spec = task.spec(value)
    except TypeError as error:
        return str(error)
    ended = run(task.function, spec.payload, spec.headers, None, task.rules)
    return spec.payload, ended.ok, ended.result


@pytest.fixture
def one_by_one(monkeypatch):
    """Provides `outcome` for shapes that never convert values at once."""

    def slow_outcome(*arguments):
        with monkeypatch.context() as patch:
            patch.setattr(containers, "MANY", math.inf)
            patch.setattr(models, "MANY", math.inf)
            return outcome(*arguments)

    return slow_outcome


@pytest.mark.parametrize("model", EXACT)
def test_exact_models_get_the_same_data_without_a_walk(model, one_by_one, monkeypatch):
    annotation = list[type(model)]
    expected = one_by_one(annotation, [model] * MANY)
    monkeypatch.delattr(models, "differences")
    assert outcome(annotation, [model] * MANY) == expected


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_mixed_models_get_the_same_data_in_any_container(codec, one_by_one):
    lines = [model for model in EXACT if type(model) is Line]
    assert len(lines) >= MANY
    cases = [
        (list[Line], lines),
        (tuple[Line, ...], tuple(lines)),
        (dict[int, Line], dict(enumerate(lines))),
        (Order, Order(lines=lines)),
    ]
    for annotation, value in cases:
        assert outcome(annotation, value, codec) == one_by_one(annotation, value, codec)


@pytest.mark.parametrize(("ordinary", "make_odd"), INEXACT)
def test_one_odd_model_among_many_has_the_same_outcome(ordinary, make_odd, one_by_one):
    annotation = list[type(ordinary)]
    expected = one_by_one(annotation, [*[ordinary] * MANY, make_odd()])
    assert outcome(annotation, [*[ordinary] * MANY, make_odd()]) == expected


def test_each_model_keeps_its_zone_and_its_unset_fields():
    moments = [BERLIN.astimezone(ZoneInfo("Asia/Tokyo")), BERLIN, REPEATED_HOUR] * MANY
    lines = [Line(text=BERLIN.isoformat()), *(Line(at=moment) for moment in moments)]
    for arrived in travel(list[Line], lines):
        assert list(map(repr, arrived)) == list(map(repr, lines))
        assert [line.model_fields_set for line in arrived] == [{"text"}, *[{"at"}] * len(moments)]


def test_an_invalid_member_is_named_when_many_are_read():
    task, _ = echo(list[Doubled])
    payload = b'{"args": [[%b{"count": "x"}]]}' % (b'{"count": 0},' * MANY)
    ended = run(task.function, payload, {}, None, task.rules)
    assert f"value[{MANY}].count" in ended.error


def test_an_invalid_struct_is_named_when_many_are_read():
    task, _ = echo(list[Alarm])
    payload = b'{"args": [[%b{"at": 1}]]}' % (b'{"at": "2030-01-01T00:00:00"},' * MANY)
    ended = run(task.function, payload, {}, None, task.rules)
    assert f"value[{MANY}]" in ended.error


def test_a_soft_timeout_during_the_conversion_is_not_lost():
    pending = []

    class Interrupted(pydantic.BaseModel):
        count: int

        @pydantic.field_validator("count")
        @classmethod
        def interrupt_once(cls, count: int) -> int:
            if pending:
                raise pending.pop()
            return count

    task, _ = echo(list[Interrupted])
    values = [Interrupted(count=1)] * MANY
    payload = task.spec(values).payload

    pending.append(SoftTimeout())
    with pytest.raises(TypeError, match="SoftTimeout"):
        task.spec(values)

    pending.append(SoftTimeout())
    ended = run(task.function, payload, {}, None, task.rules)
    assert "SoftTimeout" in ended.error


@pytest.mark.parametrize("count", [1, MANY])
def test_a_dict_whose_attributes_are_its_keys_is_sent_unchanged(count):
    class Job(pydantic.BaseModel):
        settings: Any

    settings = KeysAsAttributes(colour="red")
    for arrived in travel(list[Job], [Job(settings=settings)] * count):
        assert arrived[0].settings == {"colour": "red"}
    assert settings == {"colour": "red"}


def test_models_that_contain_themselves_are_refused():
    models_in_a_cycle = [Loose() for _ in range(MANY)]
    for model in models_in_a_cycle:
        model.anything = models_in_a_cycle
    assert "cannot be written" in outcome(list[Loose], models_in_a_cycle)


@pytest.mark.lengthy
def test_generated_values_have_the_same_outcome(one_by_one):
    for annotation, value in filter(None, map(case, range(150))):
        arguments = (list[annotation], [value] * MANY)
        assert outcome(*arguments) == one_by_one(*arguments), annotation
