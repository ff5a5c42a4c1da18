"""Handles results that do not match their function's return annotation.

Such a result is stored anyway, as plain data. The work is already done, and failing the task would
prompt an operator to run it again.

Readers convert a result with the annotation's shape (its converter, see `shape.py`). If that would
produce a different value than the function returned, the result is "marked": it is stored as
`[MARK, data, flags]`. Reading a marked result raises an error, and a workflow stops, rather than
continuing with a wrong value. The result can be read again once the annotation has been corrected.

A "time constraint" is a pydantic rule that a date must be in the future. Readers may skip time
constraints, because the date can pass while the result is stored.
"""

import json
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import date, datetime
from pathlib import PurePath
from types import SimpleNamespace
from typing import Any
from uuid import UUID
from zlib import crc32

from taskq.typed.annotations import ByClass
from taskq.typed.containers import COLLECTIONS
from taskq.typed.difference import PLAIN, Change, Difference, differences, field_names
from taskq.typed.lazy_text import is_lazy_text
from taskq.typed.reading import Reading, parts_of
from taskq.typed.shape import Changed, Mismatch, Shape, old_conversions, whole
from taskq.typed.unannotated import Unannotated

MARK = "taskq:plain"
_AS_ANY = "annotate the result as Any to get plain data"
_REDRIVE = ", and redrive or read it again"
# This flag means that the annotation would lose some of the data. If the user changes the
# annotation so that it preserves all the data, readers ignore the mark.
IS_LOST = 1
# This flag means that the annotation produces an approximation: an instance of a base class, or an
# object with only some of a dict's keys. Only clients of 0.6.0 accept the approximation.
IS_CLOSE = 2
# `flags >> _CLASS_SHIFT` is either 0 or a checksum of the name of the result's class. The checksum
# is stored if the annotation would turn the result of a workflow step into another class.
_CLASS_SHIFT = 2

# Each of the next three values is the whole `flags` of a result that 0.6.0 would not have marked.
# The two low flags make that version ignore the mark, and the others lie above any checksum.
#
# The annotation is missing, or does not name the result's class.
NEEDS_ANNOTATION = 1 << 40 | IS_LOST | IS_CLOSE
# The annotation fits the data, but the data lacks a part of the result or has altered it.
IS_INCOMPLETE = 2 << 40 | IS_LOST | IS_CLOSE
# A part of the result has no form as data. It is missing, or a text such as "<socket>" stands in.
HAS_STAND_INS = 3 << 40 | IS_LOST | IS_CLOSE
SILENT_FLAGS = (NEEDS_ANNOTATION, IS_INCOMPLETE, HAS_STAND_INS)
# Stand-ins replace whole parts below this depth, which is well within the codecs' limit.
_STAND_IN_DEPTH_MAX = 20


@dataclass(frozen=True, slots=True)
class MarkedResult:
    """A result that was converted and marked earlier, and only has to be stored."""

    data: list[Any]


def is_marked(data: object) -> bool:
    """Returns whether a stored result has the form `[MARK, data, flags]`."""
    return type(data) is list and len(data) == 3 and data[0] == MARK


def unmarked(shape: Shape, data: object) -> Any:
    """Returns the data of a stored result without its mark.

    Raises Changed if the result is marked and `shape` would still read it incorrectly.
    """
    if not is_marked(data):
        return data
    # Enforce time constraints, because a marked result may have failed them when it was written.
    reading = Reading(checks_time=True)
    return reading(_remove_mark, shape, data)


def _remove_mark(shape: Shape, marked_result: list[Any]) -> Any:
    _, data, flags = marked_result
    if flags in SILENT_FLAGS:
        _check_silent_mark(shape, data, flags)
        return data
    if not shape.converts or _is_corrected(shape, data, flags):
        return data
    problem = "does not fit the return annotation"
    place = ""
    try:
        shape.read(data)  # If this fails, it may give a more precise message.
    except Exception as error:  # noqa: BLE001 - a class may raise anything
        if isinstance(error, Mismatch):
            problem = error.problem
            place = error.place
    remedy = f"correct the annotation, or {_AS_ANY}" if _is_correctable(flags) else _AS_ANY
    raise Changed(problem, f"{remedy}{_REDRIVE}. The worker's log says more", place)


def _check_silent_mark(shape: Shape, data: object, flags: int) -> None:
    """Raises Changed unless the annotation has been corrected, or asks for plain data."""
    if flags == HAS_STAND_INS:
        problem = "could not be stored whole, because a part of it cannot be serialized"
        remedy = "return an id in place of an object, and None in place of nan or inf"
        raise Changed(problem, f"{remedy}. The worker's log names the part")
    if old_conversions.get() or (shape.asks_for_plain and not shape.converts):
        return
    if flags == IS_INCOMPLETE:
        problem = "would arrive changed, or without some of its fields"
        remedy = "the worker's log names the part, and says what to change"
        raise Changed(problem, f"{remedy}. Or {_AS_ANY}{_REDRIVE}")
    if not (shape.converts and _preserves(shape, data)):
        problem = "would arrive changed, because its return annotation does not name its class"
        remedy = "annotate the result with its class, or as Any to get plain data"
        raise Changed(problem, f"{remedy}{_REDRIVE}. In place of a database row, return its id")


class Anything(ByClass):
    """Converts nearly any value to plain data, without checking that it can be read back."""

    def write(self, value: object) -> Any:
        if isinstance(value, Mapping):
            converted = {self._key(key): member for key, member in value.items()}
            # If two converted keys collide, keep the original, which the codec will reject.
            if len(converted) == len(value):
                value = converted
        return super().write(value)

    def _key(self, key: object) -> Any:
        data = self.write(key)
        return data if type(data) in self._key_types else json.dumps(data)

    def _write_object(self, value: object) -> Any:
        if isinstance(value, COLLECTIONS):
            return self.write(list(value))
        if isinstance(value, SimpleNamespace):
            return self.write(vars(value))
        if hasattr(value, "tolist"):  # a NumPy array or number, or a pandas Series
            members = value.tolist()
            # A Series with meaningful, unique labels becomes a dict. Anything else becomes a list.
            by_label = dict(value.items()) if hasattr(value, "items") else {}
            has_default_index = list(by_label) == list(range(len(by_label)))
            has_unique_labels = not has_default_index and len(by_label) == len(members)
            return self.write(by_label if has_unique_labels else members)
        try:
            parts = self._shape_of(type(value)).unchecked(value)
        except TypeError, ValueError:
            # A field has no JSON form. Use `model_dump` instead of reading the attributes, because
            # the model's serializers may hide some fields on purpose.
            parts = value.model_dump(warnings=False) if hasattr(value, "model_dump") else value
        if isinstance(parts, bytes):
            return parts
        if parts is not value:  # The value was taken apart, so convert its parts.
            return self.write(parts)
        if isinstance(value, Sequence):  # for example, a database row
            return self.write(list(value))
        # As a last resort, use the class's own `__str__`. `[:-1]` skips the default in `object`.
        defines_str = any("__str__" in vars(owner) for owner in type(value).__mro__[:-1])
        return str(value) if defines_str else value


def marked(shape: Shape, value: object, data: object, *, is_exact: bool = False) -> Any:
    """Returns what to store for a result that does not match its annotation.

    `data` is `value` converted to plain data. The data gets a mark if `shape` would read it as a
    different value. Harmless differences need no mark, such as a date that becomes a datetime, or a
    newly generated timestamp. With `is_exact`, even those get a mark.
    """
    if not shape.converts:
        return data
    flags = 0 if _preserves(shape, data) else IS_LOST
    try:
        arrived = shape.read(data)
        # Parts that differ between two reads are generated, like timestamps. They are ignored.
        generated = {difference.place for difference in differences(arrived, shape.read(data))}
        changes = [
            difference
            for difference in differences(value, arrived)
            if difference.place not in generated
        ]
    except Exception:  # noqa: BLE001 - a class may raise anything
        # The annotation rejects the data. A dict or list is always marked. A scalar is marked only
        # if it fails just a time constraint, which readers may skip. Any other scalar needs no
        # mark, because every reader will reject it too.
        is_only_expired = takes(shape, data)
        if is_only_expired or isinstance(data, dict | list):
            return [MARK, data, flags]
        return data
    if is_exact and not flags and type(arrived) is not type(value):
        # No data is lost, but the class is wrong. Record which class would be right.
        flags = _class_flags(value)
    if is_exact or any(map(_is_wrong, changes)):
        return [MARK, data, flags]
    for difference in changes:
        # A dict that is read as an object needs no mark if no data is lost (`flags` is 0).
        is_complete_dict = not flags and isinstance(difference.sent, Mapping)
        if _is_close(difference) and not is_complete_dict:
            return [MARK, data, flags | IS_CLOSE]
    return data


def arrives_changed(shape: Shape, value: object, data: object) -> bool:
    """Returns whether a reader of unmarked `data` would get something else than `value`."""
    if type(shape) is Unannotated and _has_arrays(value):
        return True  # The comparison below takes an array for equal to its list.
    if shape.member() and hasattr(value, "tolist"):
        value = value.tolist()  # The annotation asks for a list.
    try:
        arrived = shape.read(data) if shape.converts else data
    except Exception:  # noqa: BLE001 - a class may raise anything
        arrived = data  # Readers return a scalar that its annotation rejects.
    return not all(map(_is_allowed, differences(value, arrived)))


def _has_arrays(value: object) -> bool:
    return bool(getattr(value, "ndim", 0)) or any(map(_has_arrays, parts_of(value)))


def silently_marked(shape: Shape, data: object) -> list[Any]:
    """Marks the data of a result that would arrive changed, although `marked` has let it pass."""
    is_correctable = not (shape.converts and _preserves(shape, data))
    return [MARK, data, NEEDS_ANNOTATION if is_correctable else IS_INCOMPLETE]


def _is_allowed(difference: Difference) -> bool:
    """Returns whether a change is one that also an argument may undergo."""
    sent = difference.sent
    if type(difference.arrived) in PLAIN and type(sent) not in PLAIN:
        if isinstance(sent, tuple):
            return type(difference.arrived) is list  # As the key of a dict, it becomes a text.
        return isinstance(sent, UUID | PurePath) or is_lazy_text(sent)
    if difference.change in (Change.REMADE, Change.DEFAULT, Change.ORDER):
        return True
    # The function has returned the plain form of the annotated class, such as a dict for a model.
    is_parsed = type(sent) in PLAIN and type(difference.arrived) not in PLAIN
    return difference.change is Change.FORM and (is_parsed or isinstance(sent, COLLECTIONS))


def with_stand_ins(anything: Anything, value: object, flaw: Callable[[Any, str], str]) -> Any:
    """Returns data that the codec can encode, with a text for each part that has no such form.

    `flaw` is the codec's `Codec.flaw`.
    """

    def replaced(data: object, depth: int) -> Any:
        if not flaw(data, ""):
            return data
        if isinstance(data, list) and depth < _STAND_IN_DEPTH_MAX:
            return [replaced(member, depth + 1) for member in data]
        if (
            isinstance(data, dict)
            and depth < _STAND_IN_DEPTH_MAX
            and not flaw(dict.fromkeys(data), "")
        ):
            return {key: replaced(member, depth + 1) for key, member in data.items()}
        return _stand_in(data)

    try:
        data = replaced(whole("", anything.write, value), depth=0)
    except Exception:  # noqa: BLE001 - a class may raise anything
        return _stand_in(value)
    return _stand_in(value) if flaw(data, "") else data


def _stand_in(value: object) -> str:
    is_special_number = type(value) is float and not math.isfinite(value)
    return repr(value) if is_special_number else f"<{type(value).__name__}>"


def takes(shape: Shape, data: object) -> bool:
    """Returns whether a shape can read the data when time constraints are skipped."""
    try:
        Reading(checks_time=False)(shape.read, data)
    except Exception:  # noqa: BLE001 - a class may raise anything
        return False
    return True


def _is_correctable(flags: int) -> bool:
    """Returns whether the flags hold enough information to recognize a corrected annotation."""
    # Clearing `IS_CLOSE` leaves `IS_LOST` and the class checksum. Either one is enough.
    return bool(flags & ~IS_CLOSE)


def _is_corrected(shape: Shape, data: object, flags: int) -> bool:
    """Returns whether `shape` no longer has the problem for which the data was marked."""
    if not _is_correctable(flags) or not _preserves(shape, data):
        return False
    return bool(flags & IS_LOST) or flags == _class_flags(shape.read(data))


def _class_flags(value: object) -> int:
    """Returns the flags that hold the checksum of the value's class name."""
    return crc32(type(value).__qualname__.encode()) << _CLASS_SHIFT


def _is_close(difference: Difference) -> bool:
    """Returns whether an object arrived in place of a dict, or in place of a subclass instance."""
    is_base = type(difference.arrived) in type(difference.sent).__mro__[1:]
    was_dict = isinstance(difference.sent, Mapping)
    return (is_base or was_dict) and bool(field_names(difference.arrived))


def _is_wrong(difference: Difference) -> bool:
    """Returns whether a difference would give the reader a wrong value."""
    kinds = type(difference.sent), type(difference.arrived)
    if kinds == (str, bytes):  # The string happened to be valid base64.
        return True
    is_harmless = _is_close(difference) or kinds == (date, datetime) or difference.arrived is None
    return difference.change in (Change.VALUE, Change.DEFAULT, Change.CLASS) and not is_harmless


def _preserves(shape: Shape, data: object) -> bool:
    """Returns whether reading the data with `shape` preserves all of it."""
    try:
        rewritten = Anything(key_types=(str, int, bytes)).write(shape.read(data))
        return _contains(rewritten, data)
    except Exception:  # noqa: BLE001 - a class may raise anything
        return False


def _contains(kept: object, data: object) -> bool:
    """Returns whether `kept` equals `data`, except that dicts in `kept` may have extra keys.

    Keys are compared as strings, because JSON converts them to strings.
    """
    if isinstance(data, dict) and isinstance(kept, dict):
        kept = {str(key): value for key, value in kept.items()}
        return all(str(key) in kept and _contains(kept[str(key)], data[key]) for key in data)
    if isinstance(data, list | tuple) and isinstance(kept, list | tuple):
        return len(kept) == len(data) and all(map(_contains, kept, data, strict=False))
    return bool(kept == data)
