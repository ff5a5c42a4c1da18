"""Defines the shapes for values whose annotation is missing, incomplete or cannot be evaluated.

Such a value arrives as it was sent, or is refused. Dates, times, durations, decimals and the keys
of dicts are written as text, with a note that names their kind (see `notes.py`). The kinds are
fixed, so data can never name a class of the program.
"""

import json
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any

from taskq.primitives.exact import exact
from taskq.typed.difference import is_equal
from taskq.typed.lazy_text import evaluated
from taskq.typed.notes import Note, Noted, note_of, noted, with_noted
from taskq.typed.scalars import BY_FORMAT
from taskq.typed.shape import Changed, Mismatch, Shape, kind_of, old_conversions
from taskq.typed.untyped import SCALARS, Untyped

# The kind of a number, boolean or None that is the key of a dict.
_KEY = "key"
# Each other kind is a JSON Schema `format`. A datetime is also a date, so it comes first.
_KINDS = {
    "decimal": Decimal,
    "date-time": datetime,
    "date": date,
    "time": time,
    "duration": timedelta,
}
_REMEDY = "name its class in the annotation"


class Unannotated(Untyped):
    """Converts a value whose class no annotation names.

    `key_types` are the types that the codec allows as dict keys.
    """

    asks_for_plain = False

    def __init__(self, key_types: tuple[type, ...]) -> None:
        self._key_types = key_types

    def write(self, value: Any) -> Any:
        if type(value) in SCALARS:
            return value
        if type(value) in _KINDS.values():  # A shortcut past the tests for containers.
            return self._write_object(value)
        data = super().write(value)
        if type(data) is dict and len(data) != len(value):
            raise Changed("has two keys that would arrive as one", "use keys of one type")
        return data

    def write_key(self, key: object) -> Any:
        if type(key) is str or old_conversions.get():
            return evaluated(key)
        if isinstance(key, self._key_types) and not isinstance(key, bool):
            return key
        if key is None or isinstance(key, int | float):
            return noted(json.dumps(exact(key)), Note(_KEY))
        # The codec rejects any other key.
        return with_kind(key) or evaluated(key)

    def _write_object(self, value: object) -> Any:
        if old_conversions.get():
            return super()._write_object(value)
        if isinstance(value, Enum) and not isinstance(value, str | int | float):
            raise Changed(f"is {kind_of(value)}, and would arrive as its value", _REMEDY)
        return with_kind(value) or super()._write_object(value)


class Unresolved(Unannotated):
    """The shape for an annotation that cannot be evaluated. `reason` is the evaluation's error.

    Not even a UUID or a path may arrive as text, because the annotation may promise its class.
    """

    def __init__(self, reason: str, key_types: tuple[type, ...] = (str, int, bytes)) -> None:
        super().__init__(key_types)
        self.reason = reason

    def member(self) -> Shape:
        return self

    def _write_object(self, value: object) -> Any:
        if isinstance(value, str | int | float | bytes):
            return exact(value)
        if not old_conversions.get() and (text := with_kind(value)):
            return text
        raise Mismatch(
            f"is {kind_of(value)}, but its annotation cannot be evaluated ({self.reason}); define "
            "or import the type at the top of the module, outside of `if TYPE_CHECKING`"
        )


class Unpacked(Unannotated):
    """The shape for `*args` or `**kwargs` with `Unpack[T]`. `packed` is the shape for `T`."""

    def __init__(self, packed: Shape, key_types: tuple[type, ...]) -> None:
        super().__init__(key_types)
        self.packed = packed


def with_kind(value: Any) -> str | None:
    """Returns a value's text with its kind as a note, or None if no kind fits the value.

    Raises Changed for an instance of a subclass that has more to it than that text.
    """
    for kind, base in _KINDS.items():
        if isinstance(value, base):
            shape = BY_FORMAT[kind]
            text = shape.serialize(value)
            if type(value) is not base and not _is_read_back(shape.read, text, value):
                raise Changed(f"is {kind_of(value)}, and would arrive changed", _REMEDY)
            _, zone, fold = note_of(text)
            return noted(text, Note(kind, zone, fold))
    return None


def _is_read_back(read: Callable[[Any], Any], text: str, value: object) -> bool:
    try:
        return is_equal(value, read(text))
    except Mismatch:
        return False


def revived(data: object) -> Any:
    """Returns a copy of plain data with the value in place of each text that has a kind.

    Raises Mismatch if such a text is invalid.
    """
    return with_noted(data, _value_of)


def _value_of(text: Noted) -> Any:
    kind = text.note.kind
    if kind == _KEY:
        return _key_of(text)
    return BY_FORMAT[kind].read(text) if kind in BY_FORMAT else text


def _key_of(text: str) -> Any:
    try:
        key = json.loads(text)
        hash(key)
    except ValueError, TypeError:
        raise Mismatch("has a key that is not valid") from None
    return key


def arrival_of(data: object) -> Any:
    """Returns the value that noted data stands for, if its annotation converts nothing."""
    return with_noted(data, _arrival_of_text)


def _arrival_of_text(text: Noted) -> Any:
    value = _value_of(text)
    return exact(value) if value is text else value


def read_noted(shape: Shape, data: object) -> Any:
    """Does the same as `shape.read` for data that may contain notes."""
    if not shape.converts:
        return arrival_of(data)
    try:
        return shape.read(revived(data))
    except Mismatch:
        # The sender had no annotation for a value, but the receiver has one, which reads the text.
        return shape.read(data)
