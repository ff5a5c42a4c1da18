"""Defines the types of message fields, and generates fast validation functions from them.

A message is a `NamedTuple`, whose class is called its *shape*. Each field is annotated with a
Python type, a *kind* and a description:

    limit: Annotated[int, Int(1, 1000), "maximum number of entries"]

The kind defines the valid values, and their representation in JSON and gRPC. The description
appears in the protocol reference, the OpenAPI document and `taskq.proto`.

Validation runs for every task in every request, so it must be fast. Each kind therefore provides
its check as Python source. `compile_check` joins the checks of all fields into one function, much
as `dataclasses` generates `__init__`.
"""

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cache
from typing import Any, NamedTuple, get_type_hints

# The global namespace in which generated source is evaluated.
Names = dict[str, Any]

# The number of fields sent for the two most common messages: a `SubmitTask` without options, and a
# `TaskResult` without an error. Their remaining fields have default values, and are omitted.
SHORT_COUNT = 4


class Kind:
    """The base class of field types. A kind defines which values are valid in a field."""

    def expression(self, value: str, names: Names) -> str:
        """Returns the source of a Python expression that is true if the value is valid.

        `value` is the source that refers to the value, such as a variable name. Objects that the
        expression needs are added to `names`.
        """
        raise NotImplementedError

    def allowed(self) -> str:
        """Describes the valid values in English, for error texts and the protocol reference."""
        raise NotImplementedError


def _bind(names: Names, value: object) -> str:
    """Adds a value to the namespace of generated source, and returns its new variable name."""
    name = f"_{len(names)}"
    names[name] = value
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
    """A Unix time in milliseconds. 0 means that the time is not set."""


class StateNumber(Int):
    """The number of a `TaskState`."""


class StateFilter(StateNumber):
    """A state number in a search filter. One additional number selects suspended workflows."""


class PriorityNumber(Int):
    """The priority of a task. REST also accepts the names "high", "normal" and "low"."""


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
    """A boolean. The integers 0 and 1 are not accepted."""

    def expression(self, value: str, names: Names) -> str:
        return f"type({value}) is bool"

    def allowed(self) -> str:
        return "true or false"


class _Matches(dict[str, bool]):
    """A cache in which `cache[text]` tells whether the text matches a regular expression.

    Most tasks use the same few queue names, so the expression rarely has to run.
    """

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
    """A string of `size_min` to `size_max` characters.

    If `pattern` is set, it must match the whole string, and replaces the check of the length.
    """

    size_max: int
    size_min: int = 0
    pattern: str | None = None

    def expression(self, value: str, names: Names) -> str:
        if self.pattern is not None:
            matches = _bind(names, _Matches(self.pattern))
            return f"type({value}) is str and {matches}[{value}]"
        return f"type({value}) is str and {self.size_min} <= len({value}) <= {self.size_max}"

    def allowed(self) -> str:
        if self.pattern is not None:
            return f"a string matching `{self.pattern}`"
        return f"a string of {self.size_min} to {self.size_max} characters"


@dataclass(frozen=True)
class Bytes(Kind):
    """Binary data of `size_min` to `size_max` bytes."""

    size_max: int
    size_min: int = 0

    def expression(self, value: str, names: Names) -> str:
        return f"type({value}) is bytes and {self.size_min} <= len({value}) <= {self.size_max}"

    def allowed(self) -> str:
        if self.size_min == self.size_max:
            return f"binary data of {self.size_max} bytes"
        return f"binary data of {self.size_min} to {self.size_max} bytes"


class Content(Bytes):
    """Application data, such as a task's payload or result."""


class Payload(Content):
    """The payload of a new task."""


class Position(Bytes):
    """A pagination cursor, which marks where a listing continues."""


@dataclass(frozen=True)
class Id(Bytes):
    """An id of 16 bytes, which is displayed as a UUID.

    `repeatable` marks an id that makes its command idempotent: a command that is sent again with
    the same id takes effect only once. The REST and gRPC gateway generates such an id if it is
    missing.
    """

    size_max: int = 16
    size_min: int = 16
    repeatable: bool = False


@dataclass(frozen=True)
class Maybe(Kind):
    """An optional value: either None ("nil" in msgpack), or a value of the kind `inner`."""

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
        check_items = _bind(names, compile_each(self.inner))
        return (
            f"type({value}) is list and {self.count_min} <= len({value}) <= {self.count_max}"
            f" and {check_items}({value})"
        )

    def allowed(self) -> str:
        return (
            f"an array of {self.count_min} to {self.count_max} items, each {self.inner.allowed()}"
        )


class Selection(ListOf):
    """An optional list, for which an empty list on the wire means "not specified".

    A JSON request expresses "not specified" by omitting the field. An explicit `[]` is refused
    there, so that "no items" is not mistaken for "not specified".
    """


class NodeAddress(ListOf):
    """Two strings: a node's id and its "host:port"."""


@dataclass(frozen=True)
class MapOf(Kind):
    """A map of at most `count_max` pairs."""

    key: Kind
    value: Kind
    count_max: int

    def expression(self, value: str, names: Names) -> str:
        check_keys = _bind(names, compile_each(self.key))
        check_values = _bind(names, compile_each(self.value))
        return (
            f"type({value}) is dict and len({value}) <= {self.count_max}"
            f" and (not {value} or {check_keys}({value}) and {check_values}({value}.values()))"
        )

    def allowed(self) -> str:
        key = self.key.allowed()
        value = self.value.allowed()
        return f"a map of at most {self.count_max} pairs, from {key} to {value}"


class TermTexts(MapOf):
    """The additional options of a task (see `messages/terms.py`), each encoded as a string."""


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
    """An annotation that sets a field's name in REST.

    By default, the REST name is the field's name without its unit suffix, such as `_ms`.
    """

    name: str


def file_of(shape: type) -> str:
    """Returns the path of the file that declares a message, for errors aimed at contributors."""
    return f"{shape.__module__.replace('.', '/')}.py"


@cache
def notes_of(shape: type, note_type: type) -> dict[str, Any]:
    """Returns the `Annotated` metadata of type `note_type` for each field that has any.

    If a field has several such values, the last one wins.
    """
    notes: dict[str, Any] = {}
    for name, hint in get_type_hints(shape, include_extras=True).items():
        for note in getattr(hint, "__metadata__", ()):
            if isinstance(note, note_type):
                notes[name] = note
    return notes


@cache
def kinds_of(shape: type) -> dict[str, Kind]:
    """Returns the kind of each field by its name, in the order of the fields."""
    kinds = notes_of(shape, Kind)
    for name in shape._fields:  # type: ignore[attr-defined]
        assert name in kinds, f"{shape.__name__}.{name} has no kind: give one in {file_of(shape)}"
    return kinds


def meaning_of(shape: type, name: str) -> str:
    """Returns the description of a field, or "" if its annotation has none."""
    return str(notes_of(shape, str).get(name, ""))


def core_of(kind: Kind) -> Kind:
    """Returns the innermost kind, such as `Id()` for `Maybe(ListOf(Id(), 10))`.

    Subclasses of `ListOf` are not unwrapped.
    """
    if isinstance(kind, Maybe):
        kind = kind.inner
    return kind.inner if type(kind) is ListOf else kind


def record_in(kind: Kind) -> type | None:
    """Returns the shape of the records in a field, or None if the field contains no records."""
    core = core_of(kind)
    return core.shape if isinstance(core, Record) else None


@cache
def compile_kind(kind: Kind) -> Callable[[Any], bool]:
    """Returns a function that tests whether a value is valid for the kind."""
    names: Names = {}
    source = kind.expression("v", names)
    return eval(f"lambda v: {source}", names)  # type: ignore[no-any-return]  # noqa: S307


@cache
def compile_each(kind: Kind) -> Callable[[Iterable[Any]], bool]:
    """Returns a function that tests whether all values of an iterable are valid for the kind."""
    check = compile_check(kind.shape) if isinstance(kind, Record) else compile_kind(kind)
    return lambda values: all(map(check, values))


def counts_of(shape: type) -> tuple[int, int]:
    """Returns the minimum and maximum number of fields in an array that encodes `shape`."""
    field_count = len(shape._fields)  # type: ignore[attr-defined]
    optional_count = len(shape._field_defaults)  # type: ignore[attr-defined]
    return field_count - optional_count, field_count


@cache
def compile_check(shape: type) -> Callable[[Any], bool]:
    """Returns a function that tests whether a value is a valid list of the fields of `shape`."""
    names: Names = {}
    parameters, checks = _parameters_and_checks(shape, names)
    check = _bind(names, eval(f"lambda {parameters}: {checks}", names))  # noqa: S307
    count_min, count_max = counts_of(shape)
    source = f"lambda v: type(v) is list and {count_min} <= len(v) <= {count_max} and {check}(*v)"
    return eval(source, names)  # type: ignore[no-any-return]  # noqa: S307


@cache
def compile_make(shape: type) -> Callable[..., Any]:
    """Returns a validating constructor for `shape`.

    The constructor takes the fields as arguments. It returns an instance, or None if a field is
    invalid. Validating and building in one call saves time for every message. The caller must check
    the number of fields first.
    """
    names: Names = {}
    parameters, checks = _parameters_and_checks(shape, names)
    new = _bind(names, tuple.__new__)
    cls = _bind(names, shape)
    values = "".join(f"f_{name}, " for name in kinds_of(shape))
    # For example: lambda f_stale=False: tuple.__new__(GetStats, (f_stale, )) if CHECKS else None
    source = f"lambda {parameters}: {new}({cls}, ({values})) if {checks} else None"
    return eval(source, names)  # type: ignore[no-any-return]  # noqa: S307


def _parameters_and_checks(shape: type, names: Names) -> tuple[str, str]:
    """Returns the source of a parameter list for all fields, and of their combined check.

    For a single field `stale: bool = False`, these are `"f_stale=_0"` and `"(f_stale is _0 or
    type(f_stale) is bool)"`. Here `_0` is the variable in `names` that holds the default value.
    """
    defaults = shape._field_defaults  # type: ignore[attr-defined]
    parameters = []
    checks = []
    for name, kind in kinds_of(shape).items():
        check = kind.expression(f"f_{name}", names)
        if name in defaults:
            default = _bind(names, defaults[name])
            parameters.append(f"f_{name}={default}")
            # The identity test skips the full check for a field that has its default value.
            checks.append(f"(f_{name} is {default} or {check})")
        else:
            parameters.append(f"f_{name}")
            checks.append(f"({check})")
    condition = " and ".join(checks) if checks else "True"
    return ", ".join(parameters), condition
