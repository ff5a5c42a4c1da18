"""Results that do not fit their annotation. They are stored all the same, because the work is done,
and a dead letter would invite a redrive that repeats it.

If the annotation would make another value of such a result, it is marked: `[MARK, data, flags]`.
A workflow then stops instead of going on with that value.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import date, datetime
from types import SimpleNamespace
from typing import Any
from zlib import crc32

from taskq.typed.annotations import ByClass
from taskq.typed.containers import COLLECTIONS
from taskq.typed.difference import Change, Difference, differences, field_names
from taskq.typed.reading import Reading
from taskq.typed.shape import Changed, Mismatch, Shape

MARK = "taskq:plain"
# The flags. The annotation does not keep the data, so one that keeps it has been corrected.
IS_LOST = 1
# It gives an object of a base class, or of a dict's known keys. Version 0.2.0 returned that.
IS_CLOSE = 2
# In the higher bits a step has the checksum of its value's class, if it would be read as another.
_CLASS_SHIFT = 2


def is_marked(data: Any) -> bool:
    """Whether a result must not be read by its annotation."""
    return type(data) is list and len(data) == 3 and data[0] == MARK


def unmarked(shape: Shape, data: Any) -> Any:
    """The data of a result, if the annotation reads it correctly. Raises Changed."""
    # A date that was in the past when it was written has never been accepted.
    return Reading(checks_time=True)(_unmarked, shape, data) if is_marked(data) else data


def _unmarked(shape: Shape, data: Any) -> Any:
    if shape.converts and not _is_corrected(shape, data[1], data[2]):
        problem, place = "does not fit the return annotation", ""
        try:
            shape.read(data[1])
        except Exception as error:  # noqa: BLE001 - a class may raise anything
            if isinstance(error, Mismatch):
                problem, place = error.problem, error.place
        how = "correct or remove" if data[2] & ~IS_CLOSE else "remove"
        raise Changed(problem, f"{how} the annotation, and redrive", place)
    return data[1]


class Anything(ByClass):
    """Writes whatever has a form as plain data, without asking how it will arrive."""

    def write(self, value: Any) -> Any:
        if isinstance(value, Mapping):
            table = {self._key(key): one for key, one in value.items()}
            value = table if len(table) == len(value) else value  # the codec refuses it
        return super().write(value)

    def _key(self, key: Any) -> Any:
        data = self.write(key)
        return data if type(data) in self._key_types else json.dumps(data)

    def _write_object(self, value: Any) -> Any:
        if isinstance(value, COLLECTIONS):
            return self.write(list(value))
        if isinstance(value, SimpleNamespace):
            return self.write(vars(value))
        if hasattr(value, "tolist"):  # an array or a number of NumPy, or a Series of pandas
            members, table = value.tolist(), dict(getattr(value, "items", dict)())
            has_labels = list(table) != list(range(len(table))) and len(table) == len(members)
            return self.write(table if has_labels else members)
        try:
            parts = self._shape_of(type(value)).unchecked(value)
        except (TypeError, ValueError):  # a field has no JSON form; serializers may hide others
            parts = value.model_dump(warnings=False) if hasattr(value, "model_dump") else value
        if parts is not value or isinstance(value, bytes):
            return parts if isinstance(parts, bytes) else self.write(parts)
        if isinstance(value, Sequence):  # a row of a database
            return self.write(list(value))
        has_text = any("__str__" in vars(owner) for owner in type(value).__mro__[:-1])
        return str(value) if has_text else value


def marked(shape: Shape, value: Any, data: Any, *, is_exact: bool = False) -> Any:
    """The data of a value that does not fit, with a mark unless the annotation gives the value
    back. If it `is_exact`, not even a date may become a datetime, or a time stamp be new."""
    if not shape.converts:
        return data
    flags = 0 if _keeps(shape, data) else IS_LOST
    try:
        came = shape.read(data)
        stamps = {one.place for one in differences(came, shape.read(data))}
        found = [one for one in differences(value, came) if one.place not in stamps]
    except Exception:  # noqa: BLE001 - a class may raise anything
        # Any reader refuses a single value by itself, except a date that is merely in the past.
        is_late = takes(shape, data)
        return [MARK, data, flags] if is_late or isinstance(data, dict | list) else data
    if is_exact and not flags and type(came) is not type(value):
        flags = _class_flags(value)
    if is_exact or any(map(_is_wrong, found)):
        return [MARK, data, flags]
    # A dict is the plain form of its record, unless that lacks some of its keys.
    is_close = any(_is_close(one) and (flags or not isinstance(one.sent, Mapping)) for one in found)
    return [MARK, data, flags | IS_CLOSE] if is_close else data


def takes(shape: Shape, data: Any) -> bool:
    """Whether a shape reads this data, if dates need not lie in the future."""
    try:
        Reading(checks_time=False)(shape.read, data)
    except Exception:  # noqa: BLE001 - a class may raise anything
        return False
    return True


def _is_corrected(shape: Shape, data: Any, flags: int) -> bool:
    if not (flags & ~IS_CLOSE and _keeps(shape, data)):
        return False
    return bool(flags & IS_LOST) or flags == _class_flags(shape.read(data))


def _class_flags(value: Any) -> int:
    return crc32(type(value).__qualname__.encode()) << _CLASS_SHIFT


def _is_close(one: Difference) -> bool:
    is_base = type(one.came) in type(one.sent).__mro__[1:]
    return (is_base or isinstance(one.sent, Mapping)) and bool(field_names(one.came))


def _is_wrong(one: Difference) -> bool:
    kinds = type(one.sent), type(one.came)
    if kinds == (str, bytes):  # text that is valid base64 by chance
        return True
    is_harmless = _is_close(one) or kinds == (date, datetime) or one.came is None
    return one.change in (Change.VALUE, Change.DEFAULT, Change.CLASS) and not is_harmless


def _keeps(shape: Shape, data: Any) -> bool:
    """Whether the value that is read from this data has all of it."""
    try:
        return _contains(Anything((str, int, bytes)).write(shape.read(data)), data)
    except Exception:  # noqa: BLE001 - a class may raise anything
        return False


def _contains(kept: Any, data: Any) -> bool:
    """Equality, except that dicts in `kept` may have further keys. JSON makes text of keys."""
    if isinstance(data, dict) and isinstance(kept, dict):
        kept = {str(key): one for key, one in kept.items()}
        return all(str(key) in kept and _contains(kept[str(key)], data[key]) for key in data)
    if isinstance(data, list | tuple) and isinstance(kept, list | tuple):
        return len(kept) == len(data) and all(map(_contains, kept, data))
    return bool(kept == data)
