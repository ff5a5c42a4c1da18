"""Calls whose generated keys must stay as in version 0.2.0. To record them with that version:

python -m tests.unit.app.key_calls > tests/unit/app/keys-0.2.0.json
"""

import json
import sys
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from uuid import UUID

import msgspec
import pydantic

from taskq import App


class Color(Enum):
    RED = "red"


@dataclass
class Order:
    number: int
    tags: set[int] = field(default_factory=set)
    lines: list[str] = field(default_factory=list)


class Model(pydantic.BaseModel):
    numbers: set[int]
    lines: list[str]
    note: str | None = None


class Struct(msgspec.Struct):
    numbers: frozenset[int]
    lines: tuple[str, ...]


def plain(user, reason="name", *, flag=None): ...
def coloured(user: Color, reason="name", *, flag=None): ...
def loose(user, *rest, **options): ...
def only(user, page=1, /): ...
def typed(order: Order, sets: set[frozenset[str]] = frozenset(), day: date = date(2030, 1, 2)): ...
def models(model: Model, struct: Struct): ...
def tables(table: dict[int, Decimal], data: bytes = b"\xff"): ...
def raw(data): ...


VALUES = {
    "number": 1,
    "float": 1.0,
    "true": True,
    "text": '1 é"\n',
    "none": None,
    "list": [3, (1, "2")],
    "dict": {"b": {"z": 1, "a": [2, 1]}, "a": 2},
    "id": UUID(int=7),
    "decimal": Decimal("9.90"),
    "utc": datetime(2030, 1, 2, 3, tzinfo=UTC),
    "zone": datetime(2030, 1, 2, 4, tzinfo=timezone(timedelta(hours=1))),
    "duration": timedelta(hours=25),
    "enum": Color.RED,
    "long": "é" * 300,
}
ORDER = Order(7, {1, 2, 10}, ["b", "a"])
MODELS = Model(numbers={1, 2, 5}, lines=["b", "a"]), Struct(frozenset({10, 1}), ("b", "a"))


def keys():
    """What each call is -> its unique key and its lane."""
    found = {}

    def note(title, function, options, *args, **kwargs):
        task = App(carry=[ContextVar("unset")]).task(name="f", **options)(function)
        spec = task.spec(*args, **kwargs)
        found[title] = [spec.unique, spec.lane]

    every = {"unique": True}
    for title, value in VALUES.items():
        function = coloured if isinstance(value, Color) else plain
        note(f"all: {title}", function, every, value)
        note(f"named: {title}", function, {"unique": ["user", "flag"]}, value, "other")
        note(f"function: {title}", function, {"unique": lambda user: user}, value)
    note("no arguments", plain, {"unique": []}, 7)
    note("hidden", plain, {"unique": True, "hide_args": True}, "secret")
    note("debounce", plain, {"debounce": 1, "lane": "user"}, UUID(int=7), flag=2)
    note("lane function", plain, {"lane": lambda reason: reason}, 7)
    note("rest", loose, every, 7, 8, [9], b=1, a=2, **{"x-y, z": 3})
    note("no rest", loose, every, 7)
    note("named rest", loose, {"unique": "rest"}, 7, 8)
    note("named empty rest", loose, {"unique": ["user", "rest"]}, 7)
    note("named keyword", loose, {"unique": "shop", "lane": "shop"}, 7, shop="north", other=1)
    note("named keyword that is None", loose, {"unique": "shop", "lane": "shop"}, 7, shop=None)
    note("lane left out", loose, {"lane": "shop"}, 7)
    note("function of all", loose, {"unique": lambda **given: given}, 7, 8, a=1)
    note("positional", only, every, 7)
    note("dataclass", typed, every, ORDER, {frozenset("ba"), frozenset("c")})
    note("dataclass as data", typed, every, {"number": 7}, day="2030-01-03")
    note("models", models, every, *MODELS)
    note("json tables", tables, every, {10: Decimal(1), 9: Decimal("2.50")})
    note("msgpack tables", tables, {"unique": True, "codec": "msgpack"}, {10: Decimal(1)})
    note("raw", raw, {"unique": True, "raw": True}, b"\0'")
    by_name = App().by_name("f").options(unique=True, lane="north")
    for title, args in {"by name": (7, {"b", "a"}, ORDER), "models by name": MODELS}.items():
        spec = by_name.spec(*args, flag=1)
        found[title] = [spec.unique, spec.lane]
    return found


if __name__ == "__main__":
    lines = (f" {json.dumps(title)}: {json.dumps(pair)}" for title, pair in keys().items())
    sys.stdout.write("{\n" + ",\n".join(lines) + "\n}\n")
