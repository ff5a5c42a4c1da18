"""Values without an annotation that says how to make them again. They arrive as plain data."""

from __future__ import annotations

from enum import Enum
from typing import Any

from taskq.primitives.exact import exact
from taskq.typed.difference import field_names
from taskq.typed.models import model_shape
from taskq.typed.scalars import textual
from taskq.typed.shape import Mismatch, Shape, at, kind_of

_PLAIN = frozenset({type(None), bool, int, float, str})


class Untyped(Shape):
    """Dates, ids and decimals become text, an Enum its value. What is not known here is left for
    the codec, which refuses it."""

    converts = False

    def write(self, value: Any) -> Any:
        if type(value) in _PLAIN:
            return value
        if isinstance(value, dict):
            return {key: at(f"[{key!r:.60}]", self.write, one) for key, one in value.items()}
        if isinstance(value, list | tuple):
            return [at(f"[{index}]", self.write, one) for index, one in enumerate(value)]
        return self._write_object(value)

    def _write_object(self, value: Any) -> Any:
        if isinstance(value, Enum):
            return self.write(value.value)
        if shape := textual(type(value)):
            return "NaT" if type(value).__name__ == "NaTType" else shape.write(value)  # of pandas
        if isinstance(value, str | int | float):
            return exact(value)
        if field_names(value) is not None or model_shape(type(value)):
            raise Mismatch(
                f"is {kind_of(value)}, which is serialized only if an annotation names it"
            )
        return value

    def read(self, data: Any) -> Any:
        return data

    def key_form(self) -> str:
        return "plain"


class Unresolved(Untyped):
    """The annotation cannot be evaluated. Only plain data travels: the function would get text
    where it expects a date."""

    def __init__(self, reason: str) -> None:
        self._reason = reason

    def member(self) -> Shape:
        return self

    def _write_object(self, value: Any) -> Any:
        if isinstance(value, str | int | float | bytes):
            return exact(value)
        raise Mismatch(
            f"is {kind_of(value)}, but its annotation cannot be evaluated ({self._reason}); define "
            "or import the type at the top of the module, outside of `if TYPE_CHECKING`"
        )


UNTYPED = Untyped()
