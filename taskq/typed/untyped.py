"""Defines the shape (converter) for values of which the program has asked for plain data.

A program does that with the annotation `Any`. Such values arrive as strings, numbers, lists and
dicts. `unannotated.py` builds on this shape.
"""

import builtins
from enum import Enum
from typing import Any

from taskq.primitives.exact import exact
from taskq.typed.difference import field_names
from taskq.typed.lazy_text import evaluated, is_lazy_text
from taskq.typed.models import model_shape
from taskq.typed.multidicts import refuse_repeated_keys
from taskq.typed.scalars import textual
from taskq.typed.shape import Mismatch, Shape, convert_part, kind_of

# `frozendict`, which exists from Python 3.15 on.
FROZEN_DICTS: list[Any] = [vars(builtins)["frozendict"]] if "frozendict" in vars(builtins) else []
_DICTS = (dict, *FROZEN_DICTS)
SCALARS = frozenset({type(None), bool, int, float, str})


class Untyped(Shape):
    """Converts a value to plain data.

    Dates, UUIDs, decimals and lazy text become strings, and an Enum member becomes its value.
    Dataclasses and models are rejected. Other objects are left unchanged, and the codec rejects
    them if it cannot encode them.
    """

    converts = False
    asks_for_plain = True
    kept_types = SCALARS

    def write(self, value: object) -> Any:
        if type(value) in SCALARS:
            return value
        # The tests for `SCALARS` save building a place for each member.
        if isinstance(value, _DICTS):
            refuse_repeated_keys(value)
            data = {}
            for key, item in value.items():
                if type(item) not in SCALARS:
                    item = convert_part(f"[{key!r:.60}]", self.write, item)
                data[key if type(key) is str else self.write_key(key)] = item
            return data
        if isinstance(value, list | tuple):
            return [
                item if type(item) in SCALARS else convert_part(f"[{index}]", self.write, item)
                for index, item in enumerate(value)
            ]
        if is_lazy_text(value):
            return evaluated(value)
        return self._write_object(value)

    def write_key(self, key: object) -> Any:
        """Converts the key of a dict. The codec rejects a key that it cannot encode."""
        return evaluated(key)

    def _write_object(self, value: object) -> Any:
        """Converts a value that is not a JSON scalar, dict, list or tuple."""
        if isinstance(value, Enum):
            return self.write(value.value)
        if shape := textual(type(value)):
            if type(value).__name__ == "NaTType":  # pandas uses this type for a missing datetime.
                return "NaT"
            return exact(shape.write(value))  # This drops the note of a time zone.
        if isinstance(value, str | int | float):
            return exact(value)  # This converts a subclass instance to the built-in type.
        if field_names(value) is not None or model_shape(type(value)):
            raise Mismatch(
                f"is {kind_of(value)}, which is serialized only if an annotation names it"
            )
        return value

    def read(self, data: object) -> Any:
        return data

    def key_form(self) -> str:
        """Returns "plain", which tells other programs that `write` leaves JSON data unchanged."""
        return "plain"


UNTYPED = Untyped()
