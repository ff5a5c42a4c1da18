"""Kinds of field values. All fields of a message are checked in one compiled expression.

Messages are `NamedTuple`s whose annotations are `Annotated[type, kind, "meaning"]`. The kind checks
a value, and decides how it looks in JSON and in gRPC. The meaning goes into the protocol page, the
OpenAPI document and `taskq.proto`. `compile_check` joins the checks of all fields into one
function, as `dataclasses` does for `__init__`, because it runs for every task of every frame.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cache
from typing import Any, NamedTuple, get_type_hints

Names = dict[str, Any]

# Fields of a submit without options, and of an outcome without an error.
SHORT_COUNT = 4


class Kind:
    """What values a field takes."""

    def expression(self, value: str, names: Names) -> str:
        """Python source that is true where the expression `value` is legal; may add `names`."""
        raise NotImplementedError

    def allowed(self) -> str:
        """What is allowed, in words, for messages and for the protocol page."""
        raise NotImplementedError


def _bind(names: Names, thing: Any) -> str:
    name = f"_{len(names)}"
    names[name] = thing
    return name


@dataclass(frozen=True)
class Int(Kind):
    """An integer from `low` to `high`, both included; never a boolean."""

    low: int
    high: int

    def expression(self, value: str, names: Names) -> str:
        return f"type({value}) is int and {self.low} <= {value} <= {self.high}"

    def allowed(self) -> str:
        return f"an integer from {self.low} to {self.high}"


class Duration(Int):
    """A length of time in milliseconds."""


class Time(Int):
    """Unix time in milliseconds. 0 means that there is no such moment."""


class StateNumber(Int):
    """The number of a `TaskState`."""


class StateFilter(StateNumber):
    """The same in a filter, which may also ask for suspended workflows."""


class PriorityNumber(Int):
    """The priority of a task. REST also accepts the name of a tier."""


@dataclass(frozen=True)
class Real(Kind):
    """An integer or a float from `low` to `high`, both included; never a boolean or NaN."""

    low: int
    high: int

    def expression(self, value: str, names: Names) -> str:
        return f"type({value}) in (int, float) and {self.low} <= {value} <= {self.high}"

    def allowed(self) -> str:
        return f"a number from {self.low} to {self.high}"


@dataclass(frozen=True)
class Bool(Kind):
    """true or false."""

    def expression(self, value: str, names: Names) -> str:
        return f"type({value}) is bool"

    def allowed(self) -> str:
        return "true or false"


class _Matches(dict[str, bool]):
    """Text -> whether it matches a pattern. Most tasks name the queue of one shortly before."""

    _COUNT_MAX = 256

    def __init__(self, pattern: str) -> None:
        self._match = re.compile(pattern).fullmatch

    def __missing__(self, text: str) -> bool:
        if self._match(text) is None:
            return False
        if len(self) >= self._COUNT_MAX:
            self.clear()
        self[text] = True
        return True


@dataclass(frozen=True)
class Text(Kind):
    """Text of `size_min` to `size_max` characters; a `pattern` must match the whole of it."""

    size_max: int
    size_min: int = 0
    pattern: str | None = None

    def expression(self, value: str, names: Names) -> str:
        if self.pattern is not None:
            return f"type({value}) is str and {_bind(names, _Matches(self.pattern))}[{value}]"
        return f"type({value}) is str and {self.size_min} <= len({value}) <= {self.size_max}"

    def allowed(self) -> str:
        if self.pattern is not None:
            return f"a string matching `{self.pattern}`"
        return f"a string of {self.size_min} to {self.size_max} characters"


@dataclass(frozen=True)
class Bytes(Kind):
    """Bytes of `size_min` to `size_max`."""

    size_max: int
    size_min: int = 0

    def expression(self, value: str, names: Names) -> str:
        return f"type({value}) is bytes and {self.size_min} <= len({value}) <= {self.size_max}"

    def allowed(self) -> str:
        least = "" if self.size_min == self.size_max else f"{self.size_min} to "
        return f"binary data of {least}{self.size_max} bytes"


class Content(Bytes):
    """Data of the application: a payload, a result, a value of a map."""


class Payload(Content):
    """The content of a new task, which has `headers` beside it."""


class Position(Bytes):
    """A cursor: the place at which a listing continues."""


@dataclass(frozen=True)
class Id(Bytes):
    """16 bytes, which people write as a UUID. With `repeatable`, a command that is sent again with
    the same id is carried out only once, and the gateway fills in an id that is missing."""

    size_max: int = 16
    size_min: int = 16
    repeatable: bool = False


@dataclass(frozen=True)
class Maybe(Kind):
    """The inner kind, or nil."""

    inner: Kind

    def expression(self, value: str, names: Names) -> str:
        return f"({value} is None or ({self.inner.expression(value, names)}))"

    def allowed(self) -> str:
        return f"nil or {self.inner.allowed()}"


@dataclass(frozen=True)
class ListOf(Kind):
    """A list of `count_min` to `count_max` values of one kind."""

    inner: Kind
    count_max: int
    count_min: int = 0

    def expression(self, value: str, names: Names) -> str:
        each = _bind(names, compile_each(self.inner))
        return (
            f"type({value}) is list and {self.count_min} <= len({value}) <= {self.count_max}"
            f" and {each}({value})"
        )

    def allowed(self) -> str:
        return (
            f"an array of {self.count_min} to {self.count_max} items, each {self.inner.allowed()}"
        )


class Selection(ListOf):
    """A list that is empty if it is not given. JSON can tell the two apart, and refuses `[]`."""


class NodeAddress(ListOf):
    """Two strings: a node's id and its "host:port"."""


@dataclass(frozen=True)
class MapOf(Kind):
    """A map of at most `count_max` pairs."""

    key: Kind
    value: Kind
    count_max: int

    def expression(self, value: str, names: Names) -> str:
        key = _bind(names, compile_each(self.key))
        inner = _bind(names, compile_each(self.value))
        return (
            f"type({value}) is dict and len({value}) <= {self.count_max}"
            f" and (not {value} or {key}({value}) and {inner}({value}.values()))"
        )

    def allowed(self) -> str:
        key, value = self.key.allowed(), self.value.allowed()
        return f"a map of at most {self.count_max} pairs, from {key} to {value}"


class TermTexts(MapOf):
    """The terms of a task (`terms.py`), each written as a string."""


@dataclass(frozen=True)
class Answer(Kind):
    """One answer inside a batch: `[true, fields of a reply]` or `[false, fields of a refusal]`."""

    def expression(self, value: str, names: Names) -> str:
        return (
            f"type({value}) is list and len({value}) == 2"
            f" and type({value}[0]) is bool and type({value}[1]) is list"
        )

    def allowed(self) -> str:
        return "an array `[true, reply]` or `[false, refusal]`"


@dataclass(frozen=True)
class Record(Kind):
    """An array of the fields of a `NamedTuple`, in order; trailing defaults may be left out."""

    shape: type

    def expression(self, value: str, names: Names) -> str:
        return f"{_bind(names, compile_check(self.shape))}({value})"

    def allowed(self) -> str:
        return f"`{self.shape.__name__}` as an array"


class JsonName(NamedTuple):
    """In an annotation: the field's name in REST, if it differs by more than the unit."""

    name: str


def file_of(shape: type) -> str:
    """The file that declares a message, for errors that tell a contributor what to edit."""
    return f"{shape.__module__.replace('.', '/')}.py"


@cache
def notes_of(shape: type, sort: type) -> dict[str, Any]:
    """Field name -> the last instance of `sort` in its annotation, if it has one."""
    hints = get_type_hints(shape, include_extras=True)
    found = ((name, getattr(hint, "__metadata__", ())) for name, hint in hints.items())
    return {name: note for name, notes in found for note in notes if isinstance(note, sort)}


@cache
def kinds_of(shape: type) -> dict[str, Kind]:
    """Field name -> kind, in the order of the fields."""
    kinds = notes_of(shape, Kind)
    for name in shape._fields:  # type: ignore[attr-defined]
        assert name in kinds, f"{shape.__name__}.{name} has no kind: give one in {file_of(shape)}"
    return kinds


def meaning_of(shape: type, name: str) -> str:
    """What a field holds, as a phrase. It is empty if the annotation does not say."""
    return str(notes_of(shape, str).get(name, ""))


def core_of(kind: Kind) -> Kind:
    """The kind of the value if it is not nil, or of the items if it is a list."""
    kind = kind.inner if isinstance(kind, Maybe) else kind
    return kind.inner if type(kind) is ListOf else kind


def record_in(kind: Kind) -> type | None:
    """The shape of the records that a field holds; None if it holds none."""
    core = core_of(kind)
    return core.shape if isinstance(core, Record) else None


@cache
def compile_kind(kind: Kind) -> Callable[[Any], bool]:
    """A function that is true for legal values of the kind."""
    names: Names = {}
    source = kind.expression("v", names)
    return eval(f"lambda v: {source}", names)  # type: ignore[no-any-return]  # noqa: S307


@cache
def compile_each(kind: Kind) -> Callable[[Iterable[Any]], bool]:
    """A function that is true if all values are legal."""
    check = compile_check(kind.shape) if isinstance(kind, Record) else compile_kind(kind)
    return lambda values: all(map(check, values))


def counts_of(shape: type) -> tuple[int, int]:
    """How many fields an array for `shape` has at least and at most."""
    most = len(shape._fields)  # type: ignore[attr-defined]
    return most - len(shape._field_defaults), most  # type: ignore[attr-defined]


@cache
def compile_check(shape: type) -> Callable[[Any], bool]:
    """A function that is true for a list which holds legal fields of `shape`."""
    names: Names = {}
    parameters, checks = _parameters_and_checks(shape, names)
    fields = _bind(names, eval(f"lambda {parameters}: {checks}", names))  # noqa: S307
    least, most = counts_of(shape)
    source = f"lambda v: type(v) is list and {least} <= len(v) <= {most} and {fields}(*v)"
    return eval(source, names)  # type: ignore[no-any-return]  # noqa: S307


@cache
def compile_make(shape: type) -> Callable[..., Any]:
    """A function of the fields of `shape`: an instance, or None where a field is not legal.

    One call checks and builds, because it runs for every message. The caller counts the fields.
    """
    names: Names = {}
    parameters, checks = _parameters_and_checks(shape, names)
    new, cls = _bind(names, tuple.__new__), _bind(names, shape)
    values = "".join(f"f_{name}, " for name in kinds_of(shape))
    source = f"lambda {parameters}: {new}({cls}, ({values})) if {checks} else None"
    return eval(source, names)  # type: ignore[no-any-return]  # noqa: S307


def _parameters_and_checks(shape: type, names: Names) -> tuple[str, str]:
    """Source of the parameters (with defaults) of a function of all fields, and of its test."""
    defaults = shape._field_defaults  # type: ignore[attr-defined]
    parameters, checks = [], []
    for name, kind in kinds_of(shape).items():
        legal = kind.expression(f"f_{name}", names)
        if name in defaults:
            default = _bind(names, defaults[name])
            parameters.append(f"f_{name}={default}")
            # A field that is left out, or holds its default, is decided by one comparison.
            checks.append(f"(f_{name} is {default} or {legal})")
        else:
            parameters.append(f"f_{name}")
            checks.append(f"({legal})")
    return ", ".join(parameters), " and ".join(checks) or "True"
