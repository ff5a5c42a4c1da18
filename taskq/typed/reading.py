"""Reads the same data again and again, and gets the same value, as a workflow must at each wake.

Two things would make the value differ: a default that is generated, such as a random id, and a
date that must lie in the future. Shapes ask the `current` reading about both. Without one, defaults
are new and all constraints are checked.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Set
from contextvars import ContextVar
from datetime import datetime
from typing import Any, TypeVar
from zlib import crc32

from taskq.typed.difference import MASK, field_names, is_equal

R = TypeVar("R")

# Data to add to other data: by key, or by index as text, a missing value or further additions.
Additions = dict[str, Any]


class Reading:
    """One read of a value. `defaults` are those of an earlier reading of the same data."""

    __slots__ = ("_counts", "checks_time", "defaults", "is_timed", "unstable")

    def __init__(self, *, checks_time: bool, defaults: dict[str, Additions] | None = None) -> None:
        self.checks_time = checks_time
        # Whether it has met a constraint that a later time may break.
        self.is_timed = False
        # For each record that lacks a generated default, the data of these defaults.
        self.defaults = defaults or {}
        # The title of a class with a generated default that no data brings back.
        self.unstable = ""
        self._counts: dict[int, int] = {}

    def __call__(self, convert: Callable[..., R], *args: Any) -> R:
        """Calls a function that reads or writes values."""
        token = current.set(self)
        try:
            return convert(*args)
        finally:
            current.reset(token)

    def checking_time(self, read: Callable[[Any], R], data: Any) -> R:
        """Reads a part of the value with all its constraints."""
        self.checks_time = True
        try:
            return read(data)
        finally:
            self.checks_time = False

    def key_of(self, data: Any) -> str:
        """The key of the next record in `defaults`. It names no class: a deploy may rename that."""
        checksum = crc32(ascii(data).encode())
        self._counts[checksum] = count = self._counts.get(checksum, 0) + 1
        return f"{checksum:08x}.{count}"


current: ContextVar[Reading | None] = ContextVar("taskq_reading", default=None)


def is_generated(data: Any) -> bool:
    """Whether the data of a default is worth keeping. A masked secret is not its value."""
    return data not in (None, [], {}) and MASK not in repr(data)


def parts_of(value: Any) -> Iterable[Any]:
    """The members or fields of a value."""
    if isinstance(value, Mapping):
        return value.values()
    if isinstance(value, list | tuple | deque):
        return value
    return [getattr(value, name, None) for name in field_names(value) or ()]


def changes(first: Any, second: Any) -> Iterator[str]:
    """The places at which two values differ, if only in a type or a time zone."""
    pairs, seen = [(first, second, "value")], set()
    for one, other, place in pairs:
        if one is other or (id(one), id(other)) in seen:  # a part may refer to its owner
            continue
        ours, theirs = _compared(one), _compared(other)
        if type(one) is not type(other) or len(ours) != len(theirs):
            yield place
        elif ours:
            seen.add((id(one), id(other)))
            pairs += [(part, theirs[at], f"{place}.{at}") for at, part in enumerate(ours)]
        elif not is_equal(one, other) or (isinstance(one, datetime) and one.tzinfo != other.tzinfo):
            yield place


def _compared(value: Any) -> list[Any]:
    if isinstance(value, Set):
        return sorted(value, key=repr)
    return [*parts_of(value), *(value if isinstance(value, Mapping) else ())]


def lacking(data: Any, written: Any, keys: Container[str]) -> Additions:
    """What `written` has under one of these keys and `data` does not, at any depth."""
    found = {}
    if type(data) is type(written) is list and len(data) == len(written):
        data, written = _by_index(data), _by_index(written)
    if isinstance(data, dict) and isinstance(written, dict):
        for key, one in written.items():
            if key not in data:
                if key in keys and is_generated(one):
                    found[key] = one
            elif isinstance(one, dict | list) and (inner := lacking(data[key], one, keys)):
                found[key] = inner
    return found


def filled(data: Any, additions: Additions) -> Any:
    """A copy of the data with what `lacking` has found."""
    if isinstance(data, list):
        return list(filled(_by_index(data), additions).values())
    inner = {key: filled(data[key], one) for key, one in additions.items() if key in data}
    return {**data, **additions, **inner}


def _by_index(members: list[Any]) -> dict[str, Any]:
    return {str(index): one for index, one in enumerate(members)}
