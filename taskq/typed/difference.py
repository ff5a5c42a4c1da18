"""Compares the value that is sent with the one that would arrive, and judges each difference.

`==` alone would not do. It names no place, it is false for NaN and for classes that do not define
it, and it is true for two named tuples of different classes.
"""

from __future__ import annotations

import dataclasses
import math
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Set
from datetime import date, datetime
from decimal import Decimal
from enum import Enum, auto
from pathlib import PurePath
from typing import Any, NamedTuple, get_args

from taskq.primitives.exact import exact
from taskq.typed.shape import Changed, kind_of, log
from taskq.warning import warn_once

PLAIN = frozenset({type(None), bool, int, float, str, list, dict})
_COLLECTIONS = (list, tuple, deque, Set)
_ABSENT = object()
# What pydantic writes in place of a secret.
MASK = "**********"


class Change(Enum):
    """What happens to a part of a value."""

    FORM = auto()  # the same data as another type: a date as text, a tuple as a list
    LEFT_OUT = auto()  # its class does not write it
    ORDER = auto()  # of a list, as by `list(set(...))`
    DEFAULT = auto()  # of a model, which only the receiver validates
    VALUE = auto()
    CLASS = auto()  # a record, or a member of an Enum, becomes one of another class


class Difference(NamedTuple):
    """A part of a value that would not arrive equal."""

    change: Change
    sent: Any
    came: Any
    place: str
    # The innermost class around it, and the field. Unlike `place`, it has no index or key.
    field: tuple[type, str] | None = None

    def error(self) -> Changed:
        """The error that refuses it."""
        problem = "would arrive with another value"
        remedy = "a validator or __post_init__ must leave a finished value as it is"
        if self.change is not Change.VALUE:
            problem = f"is {kind_of(self.sent)}, but would arrive as {kind_of(self.came)}"
            remedy = "annotate its own class; in a union, classes can differ by a Literal field"
        return Changed(problem, remedy, self.place)


def judge(found: list[Difference], *, is_stable: bool = True) -> None:
    """Raises Changed if a value with these differences must not be sent; else warns of any loss.

    `is_stable`: whether the value that arrives has the data that was sent. If so, a changed value
    is the work of the class's serializer, and not of a validator that runs a second time.
    """
    for one in found:
        if one.change is Change.LEFT_OUT:
            continue
        is_secret = hasattr(one.came, "get_secret_value") and one.change is not Change.FORM
        if is_secret or ("***" if one.change is Change.VALUE else MASK) in repr(one.came):
            remedy = "pass a key by which the task can look it up"
            raise Changed("holds a secret, which would arrive masked", remedy, one.place)
        if isinstance(one.sent, float) and not math.isfinite(one.sent) and one.came is None:
            problem = f"is {one.sent}, which its class cannot write"
            raise Changed(problem, "use None or a finite number", one.place)
        if one.change is Change.CLASS or (one.change is Change.VALUE and not is_stable):
            raise one.error()
    for one in found:
        if one.change is not Change.FORM:
            kind, name = one.field or (type(one.sent), "")
            what = "is left out" if one.change is Change.LEFT_OUT else "changes"
            advice = "If the receiver needs its value, pass that separately."
            warn_once(log, f"{kind.__name__}{name} {what} when it is serialized. {advice}")


def differences(sent: Any, came: Any, place: str = "") -> Iterator[Difference]:
    """The parts in which two values differ."""
    if sent is came:
        return
    names = field_names(sent)
    are_dicts = isinstance(sent, Mapping) and isinstance(came, Mapping)
    are_collections = isinstance(sent, _COLLECTIONS) and isinstance(came, _COLLECTIONS)
    if isinstance(sent, Iterator):  # writing has used it up
        yield Difference(Change.FORM, sent, came, place)
    elif _is_record(sent) and _is_record(came) and _title(type(sent)) != _title(type(came)):
        yield Difference(Change.CLASS, sent, came, place)
    elif names is not None and _is_record(came):
        yield from _of_records(sent, came, names, place)
    elif (are_dicts or are_collections) and len(sent) != len(came):
        yield Difference(Change.VALUE, sent, came, place)
    elif are_dicts:
        is_same = sent.keys() == came.keys()
        for key, other in zip(sent, sent if is_same else came, strict=True):
            if not is_same:
                yield from differences(key, other, f"{place} has a key that")
            yield from differences(sent[key], came[other], f"{place}[{key!r:.60}]")
    elif type(sent) is type(came) is list and _is_shuffled(sent, came):
        yield Difference(Change.ORDER, sent, came, place)
    elif are_collections:
        yield from _of_collections(sent, came, place)
    elif not is_equal(sent, came):
        yield Difference(_change_of(sent, came), sent, came, place)
        for name in _excluded(sent):
            yield Difference(Change.LEFT_OUT, sent, came, place, (type(sent), f".{name}"))


def _change_of(sent: Any, came: Any) -> Change:
    if isinstance(sent, Enum) and isinstance(came, Enum):
        return Change.CLASS if type(sent) is not type(came) else Change.VALUE
    is_lossy = isinstance(came, Decimal) or (isinstance(came, PurePath) and "//" in str(sent))
    is_lossy = is_lossy or (isinstance(came, date) and str(sent).isdigit())
    if is_lossy and type(sent) is str and str(came) != sent:
        return Change.CLASS  # a URL would lose a slash, "007" its zeros, and "2030" be in 1970
    is_converted = type(exact(sent)) not in PLAIN if type(came) in PLAIN else type(sent) in PLAIN
    is_text = {type(sent), type(came)} in ({str, int}, {str, float}, {str, bool})
    is_form = is_text or (is_converted and sent is not None and came is not None)
    return Change.FORM if is_form else Change.VALUE


def field_names(value: Any) -> Iterable[str] | None:
    """The fields that count for the equality of a value; None if its class has no fields."""
    kind = type(value)
    if kind in PLAIN:
        return None
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind) if field.compare]
    if hasattr(kind, "__attrs_attrs__"):
        return [field.name for field in kind.__attrs_attrs__ if field.eq]
    if hasattr(kind, "__pydantic_fields_set__"):
        return [*kind.model_fields, *(getattr(value, "__pydantic_extra__", None) or ())]
    names: Iterable[str] | None = getattr(kind, "__struct_fields__", None)
    return names


def _is_record(value: Any) -> bool:
    return field_names(value) is not None or hasattr(type(value), "_fields")


def _title(kind: type) -> tuple[str, str]:
    """The same for `Page` and `Page[Order]`, and for a class that was defined again."""
    kind = getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind
    return kind.__module__, kind.__qualname__


def _model_fields(value: Any) -> Mapping[str, Any]:
    kind = type(value)
    return getattr(kind, "__pydantic_fields__", None) or getattr(kind, "model_fields", {})


def _excluded(value: Any) -> list[str]:
    return [name for name, one in _model_fields(value).items() if one.exclude]


def _of_records(sent: Any, came: Any, names: Iterable[str], place: str) -> Iterator[Difference]:
    received = getattr(came, "__pydantic_fields_set__", names)
    given, fields = getattr(sent, "__pydantic_fields_set__", names), _model_fields(sent)
    private = getattr(sent, "__pydantic_private__", None) or ()
    related = [
        one for one in getattr(sent, "__sqlmodel_relationships__", ()) if vars(sent).get(one)
    ]
    for name in (*names, *private, *related):
        ours, theirs = _part(sent, name), _part(came, name)
        for one in differences(ours, theirs, f"{place}.{name}"):
            if name not in received or name in related or name in _excluded(sent):
                yield one._replace(change=Change.LEFT_OUT, field=(type(sent), f".{name}"))
                break
            if one.change is Change.VALUE and name not in given:
                one = one._replace(change=Change.DEFAULT)
            elif type(one.came) is dict and _is_record(one.sent) and name in fields:
                is_named = _names(fields[name].annotation, type(one.sent))
                one = one._replace(change=Change.CLASS) if is_named else one
            yield one._replace(field=one.field or (type(sent), f".{name}"))


def _names(annotation: Any, kind: type) -> bool:
    """Whether an annotation names a class, for example as one member of a union."""
    return annotation is kind or any(_names(one, kind) for one in get_args(annotation))


def _part(record: Any, name: str) -> Any:
    extra = getattr(record, "__pydantic_extra__", None) or {}  # may have the name of a method
    return extra[name] if name in extra else getattr(record, name, _ABSENT)


def _of_collections(sent: Any, came: Any, place: str) -> Iterator[Difference]:
    if not any(isinstance(sent, one) and isinstance(came, one) for one in _COLLECTIONS):
        yield Difference(Change.FORM, sent, came, place)
    elif isinstance(sent, Set):
        sent, came = sent - came, came - sent
    if isinstance(sent, Set) or isinstance(came, Set):
        sent, came = sorted(sent, key=str), sorted(came, key=str)
    for index, (ours, theirs) in enumerate(zip(sent, came, strict=False)):
        yield from differences(ours, theirs, f"{place}[{index}]")


def _is_shuffled(sent: list[Any], came: list[Any]) -> bool:
    return not is_equal(sent, came) and is_equal(sorted(sent, key=repr), sorted(came, key=repr))


def is_equal(sent: Any, came: Any) -> bool:
    """`==`, also for NaN, rounding, arrays, locks, and objects whose class does not define it."""
    try:
        same = sent == came
        if same.all() if hasattr(same, "all") else same:  # arrays compare member by member
            return True
        if isinstance(sent, datetime) and isinstance(came, datetime):
            return not sent - came  # in the hour that occurs twice, `==` is false between zones
    except (TypeError, ValueError, ArithmeticError):
        pass  # they cannot be compared in that way
    if type(sent) is not type(came) or isinstance(sent, Enum):
        return False
    if isinstance(sent, float | Decimal):
        return str(sent) == str(came) or (
            type(sent) is float and abs(sent - came) <= 4 * math.ulp(sent) < math.inf
        )
    if any("__eq__" in vars(owner) for owner in type(sent).__mro__[:-1]):
        return False
    # Only its plain attributes: a connection or a client leads to the whole program.
    state = getattr(sent, "__dict__", {}).items()
    simple = [(name, one) for name, one in state if isinstance(one, str | int | float | Decimal)]
    return all(is_equal(one, getattr(came, name, None)) for name, one in simple)
