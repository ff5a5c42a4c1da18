"""Calls share a unique key exactly if the function gets the same values."""

import functools
import json
import random
from collections import OrderedDict
from contextvars import Context, ContextVar
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path

import msgspec
import pydantic
import pytest

from taskq import App
from tests.unit.app import key_calls

tenant, trace = ContextVar("tenant"), ContextVar("trace")
locale = ContextVar("locale", default="en")
NOT_GIVEN = object()


def task(function, **options):
    app = App(carry=[tenant, trace, locale], unique_ignores=[trace])
    return app.task(name="f", **options)(function)


def within(values, call):
    def run():
        for variable, value in values.items():
            variable.set(value)
        return call()

    return Context().run(run)


def test_keys_that_were_right_in_version_0_2_are_unchanged():
    released = json.loads(Path(__file__).with_name("keys-0.2.0.json").read_text("utf-8"))
    assert key_calls.keys() == released


@dataclass(frozen=True)
class Box:
    marks: frozenset[int]
    row: tuple[int, ...]


class Inner(pydantic.BaseModel, frozen=True):
    marks: frozenset[int] = pydantic.Field(alias="m")


class Marks(pydantic.RootModel[set[int]]): ...


class Model(pydantic.BaseModel):
    inners: set[Inner]
    by_day: dict[date, Marks]
    box: Box


class Row(msgspec.Struct, array_like=True, tag=True):
    row: list[int]
    marks: set[int]


class Struct(msgspec.Struct, rename="camel"):
    the_sets: set[frozenset[int]]
    the_row: Row


def everything(
    first, box: Box = Box(frozenset(), ()), /, plain=1, *args,
    marks: set[int] = frozenset(), model: Model | None = None, struct: Struct | None = None,
    steps: OrderedDict[str, int] | None = None, hidden=NOT_GIVEN, **kwargs,
):  # fmt: skip
    ...


# They fall on the same place of a hash table, so a set has them in the order of their adding.
MARKS = (0, 64, 128)
SCALARS = (None, 0, False, 1, 1.0, True, "1", "null", "", [], {}, [1], "[1]", "x" * 600, "x" * 601)
KEYWORDS = ("a", "b", "a=1, b", '"first"', "first", "args", "kwargs", "box")


class Call:
    """`meaning` draws what the call says, `form` how it is written."""

    def __init__(self, meaning, form):
        self.meaning, self.form = meaning, form
        self.said = []

    def pick(self, *values):
        """Mostly the first, so that many calls differ in one place only."""
        place = self.meaning.randrange(len(values)) if self.meaning.random() < 0.1 else 0
        self.said.append(place)
        return values[place]

    def mixed(self, members):
        return self.form.sample(list(members), len(members))

    def marks(self):
        return self.mixed(self.pick(MARKS, MARKS[:2], MARKS[1:]))

    def row(self):
        return self.pick((0, 64), (64, 0), (0, 0, 64))

    def value(self):
        table = dict(self.mixed([("x", 1), ("y", [2, 1])]))
        return self.pick(1, table, {"x": 1, "y": [1, 2]}, *SCALARS[:3], *SCALARS[4:])

    def box(self):
        marks, row = self.marks(), self.row()
        return self.form.choice([Box(frozenset(marks), row), {"row": row, "marks": marks}])

    def model(self):
        inners = [Inner(m=self.marks()), Inner(m=self.mixed([192, 256]))]
        days = [(date(2030, 1, 1), Marks(self.marks())), (date(2030, 1, 2), Marks([1]))]
        box = Box(frozenset(self.marks()), self.row())
        return Model(inners=self.mixed(inners), by_day=dict(self.mixed(days)), box=box)

    def struct(self):
        sets = [frozenset(self.marks()), frozenset(self.mixed([192, 256]))]
        return Struct(set(self.mixed(sets)), Row(list(self.row()), set(self.marks())))

    def key(self, made):
        args, plain, marks = [self.value(), self.box()], self.value(), self.marks()
        rest = self.pick((), (1,), ([1],), (1, 1))
        kwargs = {"model": self.model(), "struct": self.struct()}
        kwargs["marks"] = self.form.choice([set(marks), frozenset(marks), marks, marks * 2])
        kwargs["steps"] = OrderedDict(self.pick([("a", 1), ("b", 2)], [("b", 2), ("a", 1)]))
        kwargs |= self.pick({}, {"hidden": None}, {"a": 1, "b": 1}, *({k: 1} for k in KEYWORDS))
        if rest or self.form.random() < 0.3:
            args += [plain, *rest]
        elif plain != 1 or type(plain) is not int or self.form.random() < 0.5:
            kwargs["plain"] = plain
        carried = self.pick({}, {tenant: "north"}, {tenant: None}, {locale: "north"})
        carried = self.form.choice([{}, {locale: "en"}, {trace: self.form.random()}]) | carried
        kwargs = dict(self.mixed(kwargs.items()))
        return within(carried, lambda: made.spec(*args, **kwargs).unique)


@pytest.mark.lengthy
@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_equal_calls_share_a_key_and_no_others_do(codec):
    made, form, meanings = task(everything, unique=True, codec=codec), random.Random(0), {}
    for seed in range(200):
        calls = [Call(random.Random(seed), form) for _ in range(2)]
        (key,) = {call.key(made) for call in calls}
        assert meanings.setdefault(key, calls[0].said) == calls[0].said, seed
    assert len(meanings) > 80


def test_sets_in_models_are_sorted_also_if_the_function_is_in_another_program():
    by_name = App().by_name("f").options(unique=True)
    keys = {
        by_name.spec(call.model(), call.struct()).unique
        for call in (Call(random.Random(1), random.Random(form)) for form in range(10))
    }
    assert len(keys) == 1


def test_values_that_the_function_can_tell_apart_differ():
    noon = datetime(2030, 1, 1, 12, tzinfo=UTC)
    values = [Decimal("2.5"), Decimal("2.50"), noon, noon.astimezone(timezone(timedelta(hours=13)))]
    made = task(lambda value: None, unique=True)
    assert len({made.spec(value).unique for value in (*values, *SCALARS)}) == 4 + len(SCALARS)


@pytest.mark.parametrize(
    ("options", "key"),
    [
        ({"unique": True}, 'f(month="May") with tenant="north"'),
        ({"debounce": 1}, 'f(month="May") with tenant="north"'),
        ({"unique": []}, 'f() with tenant="north"'),
        ({"unique": lambda month: {month, "June"}}, 'f(["June","May"]) with tenant="north"'),
    ],
)
def test_carried_variables_are_in_every_key_that_is_made_of_the_call(options, key):
    made = task(lambda month: None, **options)
    north = {tenant: "north", trace: "1"}
    assert within(north, lambda: made.spec("May").unique) == key
    assert made.options(headers={"taskq-carry-tenant": "north"}).s("May").unique == key
    assert within(north, lambda: made.s("May").unique) == key.partition(" with ")[0]
    assert within(north, lambda: made.options(unique="one").spec("May").unique) == "one"
    hidden = made.options(hide_args=True)
    keys = {within({tenant: name}, lambda: hidden.spec("May").unique) for name in ("north", "s")}
    assert len(keys) == 2
    assert "north" not in "".join(keys)


@pytest.mark.parametrize("wrong", [[trace], ["tenant"]])
def test_only_carried_variables_can_be_ignored(wrong):
    with pytest.raises((TypeError, ValueError), match="unique_ignores"):
        App(carry=[tenant], unique_ignores=wrong)


def sync(customer, **options): ...
def bare(*args, **kwargs): ...


@pytest.mark.parametrize(
    ("function", "options", "kwargs"),
    [
        (bare, {"unique": "customer"}, {}),
        (bare, {"unique": ["day", "customer"]}, {"day": 1}),
        (bare, {"lane": "customer"}, {}),
        (sync, {"unique": "region"}, {}),
        (sync, {"unique": ["day", "custmer"]}, {"day": 1}),
        (sync, {"unique": ["customer", "regoin"]}, {"region": "eu"}),
        (sync, {"lane": "custmer"}, {}),
        (sync, {"lane": "tenant"}, {"tennant": "north"}),
    ],
)
def test_a_name_that_the_call_does_not_have_is_refused(function, options, kwargs):
    made = task(function, **options)
    with pytest.raises(TypeError, match=f"{next(iter(options))}: this call has no argument"):
        made.spec(7, **kwargs)


@pytest.mark.parametrize("option", ["unique", "lane", "tags"])
def test_a_template_is_refused_because_all_calls_would_share_it(option):
    template = {option: "customer:{customer}"}
    advice = f"{option}=lambda customer: f'customer:"
    with pytest.raises(ValueError, match=advice):
        task(sync, **template)


@pytest.mark.parametrize("text", ['{"customer": 7}', "Dear {customer}"])
def test_the_options_of_one_submit_may_have_any_braces(text):
    spec = task(sync).options(unique=text, lane=text, tags=text).spec(7)
    assert spec.unique == text
    assert spec.lane == text
    assert spec.tags == [text]


def test_a_fixed_tag_may_have_braces_that_name_no_argument():
    tags = ['filter:{"customer":7}', "route:/orders/{id}"]
    assert task(sync, tags=tags).spec(7).tags == tags


def test_an_optional_keyword_may_be_the_lane():
    made = task(sync, lane="region")
    assert made.spec(7).lane is None
    assert made.spec(7, region="eu").lane == "eu"


@pytest.mark.parametrize(
    ("decision", "options", "count"),
    [
        ({}, {"unique": ["customer"]}, 1),
        ({}, {"debounce": 60}, 1),
        ({}, {"unique": "a key"}, 0),
        ({}, {"lane": "north"}, 0),
        ({"unique_ignores": []}, {"unique": True}, 0),
    ],
)
def test_a_carried_variable_in_a_key_is_named_once(decision, options, count, caplog):
    request = ContextVar("request")
    made = App(carry=[request], **decision).task(sync).options(**options)
    for number in range(3):
        request.set(number)
        made.spec(7)
    assert caplog.text.count("unique_ignores=[request]") == count


def test_keywords_in_a_key():
    made = task(sync, unique=["customer", "region"])
    keys = [made.spec(7, **given).unique for given in ({}, {"region": None}, {"region": "eu"})]
    assert keys == ["f(customer=7)", "f(customer=7, region=null)", 'f(customer=7, region="eu")']
    assert made.options(unique=["options"]).spec(7, b=1, a=2).unique == 'f(options={"a":2,"b":1})'
    spec = made.options(unique=lambda region: region, lane=lambda region: region)
    assert (spec.spec(7, region="eu").unique, spec.spec(7, region="eu").lane) == ('f("eu")', "eu")
    wrapped = task(functools.wraps(sync)(lambda *args, **kwargs: None), unique="customer")
    assert wrapped.spec(7).unique == wrapped.spec(customer=7).unique == "f(customer=7)"


def test_a_default_that_cannot_be_sent_is_not_none():
    made = task(lambda user, until=NOT_GIVEN: None, unique=["user", "until"])
    assert made.spec(7).unique != made.spec(7, None).unique


def test_a_positional_default_may_be_given_or_left_out():
    made = task(everything, unique=True)
    assert made.spec(1).unique == made.spec(1, Box(frozenset(), ())).unique


@pytest.mark.parametrize("option", ["unique", "lane"])
def test_an_object_without_a_plain_form_is_no_key(option):
    with pytest.raises(TypeError, match=f"{option}: its value"):
        task(sync, **{option: lambda customer: object()}).spec(7)


def test_the_json_form_of_a_call_has_the_same_keys():
    def ship(box: Box, day: date): ...

    made = task(ship, unique=lambda box, day: [box.marks, day.month], lane=lambda day: day.year)
    typed = made.spec(Box(frozenset(MARKS), ()), date(2030, 1, 2))
    plain = made.spec_of_data([{"marks": MARKS[::-1], "row": []}], {"day": "2030-01-02"})
    assert (plain.unique, plain.lane) == (typed.unique, typed.lane) == ("f([[0,128,64],1])", "2030")
