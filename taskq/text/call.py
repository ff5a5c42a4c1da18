"""The arguments of a call as they are written in Python: `'Ann', times=2`."""

from __future__ import annotations


def written_call(body: object) -> str | None:
    """The arguments in a decoded payload; None if it is not the call of a function."""
    if not isinstance(body, dict) or not body.keys() <= {"args", "kwargs"}:
        return None
    positional, named = body.get("args", []), body.get("kwargs", {})
    if not isinstance(positional, list) or not isinstance(named, dict):
        return None
    return ", ".join(
        [*map(repr, positional), *(f"{name}={value!r}" for name, value in named.items())]
    )
