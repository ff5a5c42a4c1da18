"""Builds a `NamedTuple` from validated fields, more than twice as fast as its constructor."""

from typing import Any, Final

_new: Final[Any] = tuple.__new__


def shaped(shape: Any, field_count: int, fields: Any) -> Any:
    """Returns `shape(*fields)`, where `shape` is a `NamedTuple` class with `field_count` fields."""
    if len(fields) == field_count:
        return _new(shape, fields)
    return shape(*fields)  # the constructor fills in the defaults
