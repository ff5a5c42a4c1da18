"""Values of subclasses of str, int and float, such as members of a StrEnum, as their base type.

The checks of the protocol take exact types only, and `str()` or `format()` of such a member may
give its name in place of its value.
"""

from __future__ import annotations

from typing import Any


def exact(value: Any) -> Any:
    """The str, int or float that `value` is. A bool and any other value stay as they are."""
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int) and not isinstance(value, bool):
        return int.__int__(value)
    return float.__float__(value) if isinstance(value, float) else value


def all_exact(value: Any) -> Any:
    """`exact`, also for the members of lists and dicts."""
    if isinstance(value, list):
        return [all_exact(one) for one in value]
    if isinstance(value, dict):
        return {exact(key): all_exact(one) for key, one in value.items()}
    return exact(value)
