"""Checks whether a value survives serialization unchanged.

The sender serializes a value and reads it back, to see what would arrive at the receiver.
`differences` compares the two values. `judge` then accepts or rejects each difference.

Comparing with `==` would not be enough. It does not say where the values differ. It is false for
NaN and for classes without `__eq__`, and it is true for named tuples of different classes.
"""

import dataclasses
import math
from collections import deque
from collections.abc import Hashable, Iterable, Iterator, Mapping, Set
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, auto
from functools import lru_cache
from numbers import Number
from pathlib import PurePath
from typing import Any, NamedTuple, TypeVar, get_args, get_origin

from taskq.primitives.exact import exact
from taskq.typed.declarations import declared_annotations
from taskq.typed.notes import Noted
from taskq.typed.shape import Changed, kind_of, log, old_conversions
from taskq.warning import warn_once

# The types of decoded JSON data.
PLAIN = frozenset({type(None), bool, int, float, str, Noted, list, dict})
_ATOMS = frozenset({int, float, str, Decimal, date, datetime})
_COLLECTIONS = (list, tuple, deque, Set)
# These annotations say nothing about the classes of a value or of its members.
_INCOMPLETE = (dict, list, tuple, set, frozenset, Mapping, object, Hashable)
_ABSENT = object()
# The string that pydantic writes in place of a secret.
MASK = "**********"
# Floats count as equal if they differ by at most this many units in the last place.
_ROUNDING_ULPS = 4


class Change(Enum):
    """The ways in which serialization can change a part of a value."""

    FORM = auto()  # Only the type changes: a date becomes a string, or a tuple becomes a list.
    FLATTENED = auto()  # As FORM, for a value in a field that should have kept its class.
    LEFT_OUT = auto()  # The class does not serialize this field.
    REMADE = auto()  # The same, for a field whose value every instance makes for itself.
    ORDER = auto()  # A list is reordered, for example by a validator that calls `list(set(...))`.
    DEFAULT = auto()  # A model's default changes, because only the receiver validates it.
    VALUE = auto()  # The content changes.
    CLASS = auto()  # An object or an Enum member arrives as an instance of another class.


OMISSIONS = (Change.LEFT_OUT, Change.REMADE)
_FORMS = (Change.FORM, Change.FLATTENED)


class Difference(NamedTuple):
    """A part of a value that would not arrive unchanged."""

    change: Change
    sent: Any
    arrived: Any
    # The path to the part, such as ".lines[2].price".
    place: str
    # The innermost enclosing class and its field, such as `(Line, ".price")`. Warnings show this.
    field: tuple[type, str] | None = None

    def error(self) -> Changed:
        """Returns the error that rejects a value because of this difference."""
        problem = "would arrive with another value"
        remedy = "a validator or __post_init__ must leave a finished value as it is"
        if self.change is Change.LEFT_OUT:
            problem = "would be left out, because its class does not serialize it"
            remedy = "send a copy without it, and pass its value or its key separately"
        elif self.change is not Change.VALUE:
            problem = f"is {kind_of(self.sent)}, but would arrive as {kind_of(self.arrived)}"
            remedy = "annotate its own class; in a union, classes can differ by a Literal field"
        if self.change is Change.FLATTENED:
            remedy = (
                "name that class in the field's annotation, or as the parameter of a generic "
                "class. To get plain data, write Any there, as in dict[str, Any]"
            )
        return Changed(problem, remedy, self.place)


def is_flattened(difference: Difference) -> bool:
    """Returns whether a number, date, duration or enum would arrive as other plain data."""
    is_scalar = isinstance(difference.sent, Number | date | time | timedelta | Enum)
    return is_scalar and type(difference.arrived) in PLAIN


def judge(all_differences: list[Difference], *, is_stable: bool = True) -> None:
    """Raises Changed if any difference is unacceptable. Otherwise, warns about any but `FORM`.

    `is_stable` is true if serializing the arrived value produces the same data as the sent value
    did. A `Change.VALUE` then comes from the class's own serializer, and otherwise from a validator
    that changes the value on every read.
    """
    for difference in all_differences:
        if difference.change in OMISSIONS:
            continue
        change = difference.change
        sent = difference.sent
        arrived = difference.arrived
        is_secret = hasattr(arrived, "get_secret_value") and change not in _FORMS
        # Look for a secret that was replaced by asterisks. For `Change.VALUE`, three asterisks are
        # enough evidence. Other changes require pydantic's full mask.
        mask = "***" if change is Change.VALUE else MASK
        if is_secret or mask in repr(arrived):
            remedy = "pass a key by which the task can look it up"
            raise Changed("holds a secret, which would arrive masked", remedy, difference.place)
        if isinstance(sent, float) and not math.isfinite(sent) and arrived is None:
            problem = f"is {sent}, which its class cannot write"
            raise Changed(problem, "use None or a finite number", difference.place)
        if change is Change.CLASS or (change is Change.VALUE and not is_stable):
            raise difference.error()
    if not old_conversions.get():
        for difference in all_differences:
            if difference.change in (Change.FLATTENED, Change.LEFT_OUT):
                raise difference.error()
            if difference.change is Change.VALUE:
                remedy = "send a value that its class serializes without loss"
                raise Changed("would arrive with another value", remedy, difference.place)
    for difference in all_differences:
        if difference.change not in _FORMS:
            kind, name = difference.field or (type(difference.sent), "")
            effect = "is left out" if difference.change in OMISSIONS else "changes"
            advice = "If the receiver needs its value, pass that separately."
            warn_once(log, f"{kind.__name__}{name} {effect} when it is serialized. {advice}")


def differences(sent: Any, arrived: Any, place: str = "") -> Iterator[Difference]:
    """Yields the differences between two values, recursively. `place` is the path so far."""
    if sent is arrived or (type(sent) in _ATOMS and is_equal(sent, arrived)):
        return
    names = field_names(sent)
    are_dicts = isinstance(sent, Mapping) and isinstance(arrived, Mapping)
    are_collections = isinstance(sent, _COLLECTIONS) and isinstance(arrived, _COLLECTIONS)
    if isinstance(sent, Iterator):  # Serializing has exhausted it, so it cannot be compared.
        yield Difference(Change.FORM, sent, arrived, place)
    elif (
        type(sent) is not type(arrived)
        and _is_record(sent)
        and _is_record(arrived)
        and _class_name(type(sent)) != _class_name(type(arrived))
    ):
        yield Difference(Change.CLASS, sent, arrived, place)
    elif names is not None and _is_record(arrived):
        yield from _compare_records(sent, arrived, names, place)
    elif (are_dicts or are_collections) and len(sent) != len(arrived):
        yield Difference(Change.VALUE, sent, arrived, place)
    elif are_dicts:
        # Entries are paired by key if both sides have the same keys, and otherwise by position.
        has_same_keys = sent.keys() == arrived.keys()
        arrived_keys = sent if has_same_keys else arrived
        for key, arrived_key in zip(sent, arrived_keys, strict=True):
            if not has_same_keys:
                # The place starts an error message, as in "prices has a key that is a str".
                yield from differences(key, arrived_key, f"{place} has a key that")
            yield from differences(sent[key], arrived[arrived_key], f"{place}[{key!r:.60}]")
    elif type(sent) is list and type(arrived) is list and _is_shuffled(sent, arrived):
        yield Difference(Change.ORDER, sent, arrived, place)
    elif are_collections:
        yield from _compare_collections(sent, arrived, place)
    elif not is_equal(sent, arrived):
        yield Difference(_change_of(sent, arrived), sent, arrived, place)
        for name in _excluded(sent):
            # The model is in a field that asks for plain data, so nobody expects all its fields.
            yield Difference(Change.REMADE, sent, arrived, place, (type(sent), f".{name}"))


def _change_of(sent: object, arrived: object) -> Change:
    """Classifies the difference between two unequal values that are compared as a whole."""
    if isinstance(sent, Enum) and isinstance(arrived, Enum):
        return Change.CLASS if type(sent) is not type(arrived) else Change.VALUE
    # Parsing a string can lose information:
    # - As a Decimal, "007" becomes 7.
    # - As a path, "https://host" becomes "https:/host".
    # - As a date, "2030" is taken for a Unix timestamp in 1970.
    is_lossy = (
        isinstance(arrived, Decimal)
        or (isinstance(arrived, PurePath) and "//" in str(sent))
        or (isinstance(arrived, date) and str(sent).isdigit())
    )
    if is_lossy and type(sent) is str and str(arrived) != sent:
        return Change.CLASS  # `judge` always rejects this kind of change.
    # The value was converted if exactly one of the two sides is plain data.
    if type(arrived) in PLAIN:
        is_converted = type(exact(sent)) not in PLAIN
    else:
        is_converted = type(sent) in PLAIN
    is_text_conversion = {type(sent), type(arrived)} in ({str, int}, {str, float}, {str, bool})
    is_form = is_text_conversion or (is_converted and sent is not None and arrived is not None)
    return Change.FORM if is_form else Change.VALUE


def field_names(value: Any) -> Iterable[str] | None:
    """Returns the names of the fields that take part in comparing a value.

    Returns None unless the value is a dataclass, or an attrs, pydantic or msgspec object.
    """
    kind: Any = type(value)
    if kind in PLAIN:
        return None
    names = declared_names(kind)
    extra = names is not None and getattr(value, "__pydantic_extra__", None)
    return (*(names or ()), *extra) if extra else names


@lru_cache(maxsize=1024)  # pydantic's classes are slow to say that they lack an attribute.
def declared_names(kind: Any) -> tuple[str, ...] | None:
    """Does the same as `field_names` for a class, and so omits pydantic's extra fields."""
    if dataclasses.is_dataclass(kind):
        return tuple(field.name for field in dataclasses.fields(kind) if field.compare)
    if hasattr(kind, "__attrs_attrs__"):
        return tuple(field.name for field in kind.__attrs_attrs__ if field.eq)
    if hasattr(kind, "__pydantic_fields_set__"):
        return tuple(kind.model_fields)
    names: tuple[str, ...] | None = getattr(kind, "__struct_fields__", None)
    return names


def _is_record(value: object) -> bool:
    """Returns whether a value has named fields. That includes named tuples."""
    return field_names(value) is not None or hasattr(type(value), "_fields")


def _class_name(kind: type) -> tuple[str, str]:
    """Returns the module and name of a class, ignoring type arguments as in `Page[Order]`.

    Classes are compared by name, so that a redefined class counts as the same class.
    """
    kind = getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind
    return kind.__module__, kind.__qualname__


def model_fields(value: object) -> Mapping[str, Any]:
    """Returns pydantic's description of each field of an object, by name."""
    return declared_fields(type(value))


def declared_fields(kind: type) -> Mapping[str, Any]:
    """Does the same as `model_fields` for a class."""
    return getattr(kind, "__pydantic_fields__", None) or getattr(kind, "model_fields", {})


def _excluded(value: object) -> list[str]:
    """Returns the names of the fields that a pydantic model excludes from serialization."""
    return [name for name, field in model_fields(value).items() if field.exclude]


def _compare_records(
    sent: object, arrived: object, names: Iterable[str], place: str
) -> Iterator[Difference]:
    """Yields the differences between the fields of two objects."""
    # pydantic records which fields were set explicitly. In other classes, all fields count as set.
    set_on_arrival = getattr(arrived, "__pydantic_fields_set__", names)
    set_by_sender = getattr(sent, "__pydantic_fields_set__", names)
    fields = model_fields(sent)
    private = getattr(sent, "__pydantic_private__", None) or ()
    relationships = getattr(sent, "__sqlmodel_relationships__", ())
    loaded_relationships = [name for name in relationships if vars(sent).get(name)]
    for name in (*names, *private, *loaded_relationships):
        sent_part = _field_value(sent, name)
        arrived_part = _field_value(arrived, name)
        for difference in differences(sent_part, arrived_part, f"{place}.{name}"):
            field = (type(sent), f".{name}")
            # In these three cases, the field differs because it was not serialized.
            if (
                name not in set_on_arrival
                or name in loaded_relationships
                or name in _excluded(sent)
            ):
                is_remade = name not in set_by_sender and _has_generated_default(sent, name)
                change = Change.REMADE if is_remade else Change.LEFT_OUT
                yield difference._replace(change=change, place=f"{place}.{name}", field=field)
                break
            change = difference.change
            if change is Change.VALUE and name not in set_by_sender:
                change = Change.DEFAULT
            elif name in fields and _loses_annotated_class(difference, fields[name]):
                change = Change.CLASS
            elif name in set_by_sender and _flattens(difference, arrived, name):
                change = Change.FLATTENED
            yield difference._replace(change=change, field=difference.field or field)


def _has_generated_default(model: object, name: str) -> bool:
    """Returns whether a pydantic field or private attribute gets a new default in each instance."""
    declared = {**getattr(model, "__private_attributes__", {}), **model_fields(model)}
    return getattr(declared.get(name), "default_factory", None) not in (None, list, dict, set)


def _flattens(difference: Difference, record: object, name: str) -> bool:
    """Returns whether the field `name` flattens a value, without asking for plain data.

    `record` is the object that has arrived, whose class has the annotation's type arguments.
    """
    is_plain_now = is_flattened(difference) or _became_dict(difference)
    if difference.change is not Change.FORM or difference.field or not is_plain_now:
        return False
    annotation = getattr(model_fields(record).get(name), "annotation", None)
    for owner in type(record).__mro__:
        annotation = annotation or declared_annotations(owner).get(name)
    annotation = annotation or object  # An extra field of a pydantic model has no annotation.
    return _mentions(annotation, type(difference.sent)) or _is_incomplete(annotation)


def _is_incomplete(annotation: object) -> bool:
    """Returns whether an annotation has a part that names no class, such as a bare `dict`."""
    if isinstance(annotation, TypeVar):  # The generic class is annotated without its parameter.
        return Any not in (annotation.__bound__, annotation.__default__)
    arguments = get_args(annotation)
    if arguments:
        return any(map(_is_incomplete, arguments))
    return (get_origin(annotation) or annotation) in _INCOMPLETE


def _loses_annotated_class(difference: Difference, field: Any) -> bool:
    """Returns whether an object arrives as a dict, although its pydantic field names its class."""
    return _became_dict(difference) and _mentions(field.annotation, type(difference.sent))


def _became_dict(difference: Difference) -> bool:
    return type(difference.arrived) is dict and _is_record(difference.sent)


def _mentions(annotation: object, kind: type) -> bool:
    """Returns whether an annotation contains a class, for example as a member of a union."""
    return annotation is kind or any(_mentions(argument, kind) for argument in get_args(annotation))


def _field_value(record: object, name: str) -> Any:
    # Look at pydantic's extra fields first, because a method of the same name would hide them.
    extra = getattr(record, "__pydantic_extra__", None) or {}
    return extra[name] if name in extra else getattr(record, name, _ABSENT)


def _compare_collections(sent: Any, arrived: Any, place: str) -> Iterator[Difference]:
    """Yields the differences between two collections of the same length."""
    same_kind = any(isinstance(sent, kind) and isinstance(arrived, kind) for kind in _COLLECTIONS)
    if not same_kind:
        yield Difference(Change.FORM, sent, arrived, place)
    elif isinstance(sent, Set):
        # Compare only the members that the sets do not share.
        only_sent = sent - arrived
        arrived = arrived - sent
        sent = only_sent
    if isinstance(sent, Set) or isinstance(arrived, Set):
        sent = sorted(sent, key=str)
        arrived = sorted(arrived, key=str)
    for index, (sent_part, arrived_part) in enumerate(zip(sent, arrived, strict=False)):
        yield from differences(sent_part, arrived_part, f"{place}[{index}]")


def _is_shuffled(sent: list[Any], arrived: list[Any]) -> bool:
    """Returns whether two lists differ only in their order."""
    if is_equal(sent, arrived):
        return False
    return is_equal(sorted(sent, key=repr), sorted(arrived, key=repr))


def is_equal(sent: Any, arrived: Any) -> bool:
    """Returns whether two values are equal, more leniently than `==`.

    NaN equals NaN, and rounding errors are ignored. Arrays are supported, as are objects without
    `__eq__`, such as locks.
    """
    try:
        same = sent == arrived
        if hasattr(same, "all"):  # Comparing arrays returns an array of booleans.
            same = same.all()
        if same:
            return True
        if isinstance(sent, datetime) and isinstance(arrived, datetime):
            # `==` is false across time zones in the hour that repeats when the clocks go back.
            gap = sent - arrived
            return not gap
    except TypeError, ValueError, ArithmeticError:
        pass  # The values do not support this comparison.
    if type(sent) is not type(arrived) or isinstance(sent, Enum):
        return False
    if isinstance(sent, float | Decimal):
        is_same_text = str(sent) == str(arrived)
        return is_same_text or (type(sent) is float and _is_rounding_error(sent, arrived))
    # `[:-1]` skips `object`, whose `__eq__` only compares identity.
    defines_equality = any("__eq__" in vars(owner) for owner in type(sent).__mro__[:-1])
    if defines_equality:
        return False
    # The class has no `__eq__`, so compare its simple attributes. Recursing into other attributes,
    # such as a connection, could reach every object in the program.
    attributes = getattr(sent, "__dict__", {}).items()
    simple = [
        (name, value)
        for name, value in attributes
        if isinstance(value, str | int | float | Decimal)
    ]
    return all(is_equal(value, getattr(arrived, name, None)) for name, value in simple)


def _is_rounding_error(sent: float, arrived: float) -> bool:
    tolerance = _ROUNDING_ULPS * math.ulp(sent)
    return math.isfinite(tolerance) and abs(sent - arrived) <= tolerance
