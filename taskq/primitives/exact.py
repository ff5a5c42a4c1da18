"""Converts instances of subclasses of str, int and float, such as enum members, to the base type.

The protocol's validation accepts only the exact base types. Calling `str()` is not enough, because
it may return an enum member's name instead of its value.
"""

from typing import Any


def exact(value: Any) -> Any:
    """Converts a str, int or float to its base type. Booleans and other values are unchanged."""
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int) and not isinstance(value, bool):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    return value


def all_exact(value: Any) -> Any:
    """Applies `exact` to a value, and recursively to the contents of lists and dictionaries."""
    if isinstance(value, list):
        return [all_exact(item) for item in value]
    if isinstance(value, dict):
        return {exact(key): all_exact(item) for key, item in value.items()}
    return exact(value)
