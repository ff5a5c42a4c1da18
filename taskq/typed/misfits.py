"""Results that do not fit their annotation. They are stored all the same, because the work is done,
and a dead letter would invite a redrive that repeats it.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import date, datetime
from types import SimpleNamespace
from typing import Any

from taskq.typed.annotations import ByClass
from taskq.typed.containers import COLLECTIONS
from taskq.typed.difference import Change, differences, field_names
from taskq.typed.shape import Shape

# A result that its annotation would turn into a wrong value is handled as `[PLAIN_MARK, data]`.
PLAIN_MARK = "taskq:plain"


def is_marked(data: Any) -> bool:
    """Whether a result must not be read by its annotation."""
    return type(data) is list and len(data) == 2 and data[0] == PLAIN_MARK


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
        if hasattr(value, "tolist"):  # an array or a number of NumPy
            return self.write(value.tolist())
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


def misreads(shape: Shape, value: Any, data: Any) -> bool:
    """Whether the annotation would make another value of it. A base class with fields does not
    count, nor does a field that is new at each read, such as a time stamp."""
    if not shape.converts:
        return False
    try:
        came = shape.read(data)
        stamps = {one.place for one in differences(came, shape.read(data))}
        found = list(differences(value, came))
    except Exception:  # noqa: BLE001 - a class may raise anything; readers then get the data
        return False
    for one in found:
        ours, theirs = type(one.sent), type(one.came)
        is_base = theirs in ours.__mro__[1:] and field_names(one.came) not in ([], ())
        is_related = is_base or (ours, theirs) == (date, datetime)
        is_harmless = is_related or one.came is None or one.place in stamps
        is_decoded = (ours, theirs) == (str, bytes)  # text that is valid base64 by chance
        if is_decoded or (one.change in (Change.VALUE, Change.CLASS) and not is_harmless):
            return True
    return False
