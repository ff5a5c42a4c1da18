"""Random annotations, each with a function that makes values of it."""

import collections
import dataclasses
import enum
import itertools
import math
import typing
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import attrs
import msgspec
import pydantic
from typing_extensions import TypeAliasType, TypedDict


class Colour(enum.Enum):
    RED = "red"
    NONE = None
    ONE = 1


class Size(enum.StrEnum):
    BIG = "big"


class Level(enum.IntEnum):
    ONE = 1


# The texts are those that other types are written as: unions must not confuse them.
SCALARS = {
    int: [0, 1, -7, 2**70, Level.ONE],
    float: [0.5, 1.0, math.inf],
    bool: [True, False],
    str: ["", "red", "1", "null", "2030-01-02", "YQ==", str(UUID(int=7)), "ä", Size.BIG],
    bytes: [b"", b"a", b"\xff"],
    date: [date(2030, 1, 2)],
    datetime: [datetime(2030, 1, 2), datetime(2030, 1, 2, 3, 4, 5, 6, UTC)],  # noqa: DTZ001
    time: [time(3, 4)],
    timedelta: [timedelta(0), timedelta(days=-1, microseconds=5)],
    Decimal: [Decimal(1), Decimal("9.90"), Decimal("Infinity")],
    UUID: [UUID(int=7)],
    Path: [Path("a/b"), Path("1")],
    Colour: list(Colour),
    Size: list(Size),
    Level: list(Level),
    typing.Literal["red", 1]: ["red", 1],
}
_numbers = itertools.count()


def generate(random, depth):
    """An annotation, and a function without arguments that returns a value of it."""
    if depth == 0 or random.random() < 0.15:
        kind = random.choice(list(SCALARS))
        return kind, lambda: random.choice(SCALARS[kind])
    return random.choice([_collection, _mapping, _union, _union, _alias, _class, _class])(
        random, depth - 1
    )


def _collection(random, depth):
    member, make = generate(random, depth)
    key, make_key = generate(random, 0)
    annotation, kind, one = random.choice(
        [
            (list[member], list, make),
            (tuple[member, ...], tuple, make),
            (collections.deque[member], collections.deque, make),
            (typing.Sequence[member], random.choice([list, tuple]), make),
            (set[key], set, make_key),
            (frozenset[key], frozenset, make_key),
        ]
    )
    return annotation, lambda: kind(one() for _ in range(random.randrange(3)))


def _mapping(random, depth):
    key, make_key = random.choice([generate, _union])(random, 0)
    member, make = generate(random, depth)
    return dict[key, member], lambda: {make_key(): make() for _ in range(random.randrange(3))}


def _union(random, depth):
    members = [generate(random, depth), generate(random, depth)]
    members += [(None, lambda: None)] * (random.random() < 0.3)
    annotation = typing.Union[tuple(kind for kind, _ in members)]  # noqa: UP007
    return annotation, lambda: random.choice(members)[1]()  # noqa: PLW0108


def _alias(random, depth):
    inner, make = generate(random, depth)
    name = f"Alias{next(_numbers)}"
    forms = [typing.NewType(name, inner), TypeAliasType(name, inner), typing.Annotated[inner, name]]
    return random.choice(forms), make


def _class(random, depth):
    """It may convert a field when it is made, and its values may be of a subclass."""
    name = f"Class{next(_numbers)}"
    fields = {field: generate(random, depth) for field in random.choice(["a", "a", "ab"])}
    types = {field: kind for field, (kind, _) in fields.items()}
    converts = random.random() < 0.25

    def convert(value):
        return value * 2 if converts and type(value) in (int, str, Decimal, list) else value

    def after(self):
        self.a = convert(self.a)
        return self

    library = random.choice(["dataclass", "attrs", "pydantic", "msgspec", "tuple", "dict"])
    hook = {"__post_init__": after} if converts else {}
    if library == "dataclass":
        kind = dataclasses.make_dataclass(name, types.items(), namespace=hook)
    elif library == "attrs":
        kind = attrs.make_class(
            name, {k: attrs.field(type=types[k], converter=convert) for k in types}
        )
    elif library == "pydantic":
        kind = pydantic.create_model(
            name,
            __validators__={"after": pydantic.model_validator(mode="after")(after)},
            **{field: (one, ...) for field, one in types.items()},
        )
    elif library == "msgspec":
        kind = msgspec.defstruct(name, list(types.items()), namespace=hook)
    else:
        kind = (
            typing.NamedTuple(name, types.items()) if library == "tuple" else TypedDict(name, types)
        )
    derives = library not in ("tuple", "dict") and random.random() < 0.1
    made = type(kind)(f"Sub{name}", (kind,), {"__module__": __name__}) if derives else kind
    return kind, lambda: made(**{field: make() for field, (_, make) in fields.items()})
