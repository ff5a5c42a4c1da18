"""Makes a `NamedTuple` of an array that was checked, in less than half the time of its call."""

from __future__ import annotations

from typing import Any, Final

_new: Final[Any] = tuple.__new__


def shaped(shape: Any, field_count: int, fields: Any) -> Any:
    """`shape(*fields)`. `field_count`: how many fields the shape has."""
    return _new(shape, fields) if len(fields) == field_count else shape(*fields)
