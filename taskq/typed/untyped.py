"""Defines the shapes (converters) for values that have no usable annotation.

Without an annotation, the receiver cannot rebuild an object. These values therefore arrive as plain
data, such as strings, numbers, lists and dicts.
"""

from enum import Enum
from typing import Any

from taskq.primitives.exact import exact
from taskq.typed.difference import field_names
from taskq.typed.lazy_text import evaluated, is_lazy_text
from taskq.typed.models import model_shape
from taskq.typed.scalars import textual
from taskq.typed.shape import Mismatch, Shape, convert_part, kind_of

_PLAIN = frozenset({type(None), bool, int, float, str})


class Untyped(Shape):
    """Converts an unannotated value to plain data.

    Dates, UUIDs, decimals and lazy text become strings, and an Enum member becomes its value.
    Dataclasses and models are rejected. Other objects are left unchanged, and the codec rejects
    them if it cannot encode them.
    """

    converts = False

    def write(self, value: object) -> Any:
        if type(value) in _PLAIN:
            return value
        if isinstance(value, dict):
            return {
                evaluated(key): convert_part(f"[{key!r:.60}]", self.write, item)
                for key, item in value.items()
            }
        if isinstance(value, list | tuple):
            return [
                convert_part(f"[{index}]", self.write, item) for index, item in enumerate(value)
            ]
        if is_lazy_text(value):
            return evaluated(value)
        return self._write_object(value)

    def _write_object(self, value: object) -> Any:
        """Converts a value that is not a JSON scalar, dict, list or tuple."""
        if isinstance(value, Enum):
            return self.write(value.value)
        if shape := textual(type(value)):
            if type(value).__name__ == "NaTType":  # pandas uses this type for a missing datetime.
                return "NaT"
            return shape.write(value)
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


class Unresolved(Untyped):
    """The shape for an annotation that cannot be evaluated. `reason` is the evaluation's error.

    Only plain data is accepted. If a date were accepted, for example, it would arrive as a string,
    although the annotation may promise a date.
    """

    def __init__(self, reason: str) -> None:
        self._reason = reason

    def member(self) -> Shape:
        return self

    def _write_object(self, value: object) -> Any:
        if isinstance(value, str | int | float | bytes):
            return exact(value)
        raise Mismatch(
            f"is {kind_of(value)}, but its annotation cannot be evaluated ({self._reason}); define "
            "or import the type at the top of the module, outside of `if TYPE_CHECKING`"
        )


UNTYPED = Untyped()
