"""Makes deserialization deterministic, so that the same data always produces the same value.

A workflow deserializes its arguments and stored results again each time it resumes. Two things
could change the outcome:

- A generated default, such as a random id, would get a new value.
- A date that is required to be in the future may have passed.

A `Reading` records generated defaults and can disable the date constraint. The converters in this
package find it in the context variable `current`. If there is none, they generate new defaults and
check all constraints.
"""

from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Set
from contextvars import ContextVar
from datetime import datetime
from typing import Any
from zlib import crc32

from taskq.typed.difference import MASK, field_names, is_equal

# A patch that adds missing values to serialized data. For example, `{"lines": {"0": {"id": 7}}}`
# turns `{"lines": [{}]}` into `{"lines": [{"id": 7}]}`. List indexes are written as strings.
Additions = dict[str, Any]


class Reading:
    """The context for deserializing one value.

    - `checks_time`: whether to enforce constraints that require a date to be in the future.
    - `defaults`: the defaults that an earlier reading of the same data has recorded.
    """

    __slots__ = ("_counts", "checks_time", "defaults", "is_timed", "unstable")

    def __init__(self, *, checks_time: bool, defaults: dict[str, Additions] | None = None) -> None:
        self.checks_time = checks_time
        # Whether the value has a constraint that requires a date to be in the future.
        self.is_timed = False
        # The serialized defaults that were generated for each object. The keys come from `key_of`.
        self.defaults = defaults or {}
        # The name of a class whose generated default could not be recorded, or "".
        self.unstable = ""
        # How often `key_of` has seen each checksum.
        self._counts: dict[int, int] = {}

    def __call__[R](self, convert: Callable[..., R], *args: Any) -> R:
        """Calls `convert(*args)` with this reading as the current one."""
        token = current.set(self)
        try:
            return convert(*args)
        finally:
            current.reset(token)

    def checking_time[R](self, read: Callable[[Any], R], data: object) -> R:
        """Calls `read(data)` with the date constraints enabled, and disables them afterwards."""
        self.checks_time = True
        try:
            return read(data)
        finally:
            self.checks_time = False

    def key_of(self, data: object) -> str:
        """Returns the key in `defaults` for the object that is being read from `data`.

        A counter distinguishes objects with identical data. The key does not include the class
        name, because a deployment may rename the class.
        """
        checksum = crc32(ascii(data).encode())
        count = self._counts.get(checksum, 0) + 1
        self._counts[checksum] = count
        return f"{checksum:08x}.{count}"


current: ContextVar[Reading | None] = ContextVar("taskq_reading", default=None)


def is_generated(data: object) -> bool:
    """Returns whether the serialized output of a default factory is worth recording.

    An empty value is not worth it. Neither is a secret, because it is serialized as asterisks.
    """
    return data not in (None, [], {}) and MASK not in repr(data)


def parts_of(value: object) -> Iterable[Any]:
    """Returns the values of a mapping, the items of a sequence, or an object's field values."""
    if isinstance(value, Mapping):
        return value.values()
    if isinstance(value, list | tuple | deque):
        return value
    return [getattr(value, name, None) for name in field_names(value) or ()]


def changes(first: object, second: object) -> Iterator[str]:
    """Yields the paths at which two values differ. A different type or time zone counts, too."""
    pairs = [(first, second, "value")]
    seen = set()
    # Walk both values breadth-first. The list grows during the loop.
    for left, right, path in pairs:
        if left is right or (id(left), id(right)) in seen:  # The values may contain cycles.
            continue
        left_parts = _comparable_parts(left)
        right_parts = _comparable_parts(right)
        if type(left) is not type(right) or len(left_parts) != len(right_parts):
            yield path
        elif left_parts:
            seen.add((id(left), id(right)))
            for index, part in enumerate(left_parts):
                pairs.append((part, right_parts[index], f"{path}.{index}"))
        elif not is_equal(left, right) or _differ_in_zone(left, right):
            yield path


def _differ_in_zone(left: object, right: Any) -> bool:
    """Returns whether two values of the same type are datetimes with different time zones."""
    return isinstance(left, datetime) and left.tzinfo != right.tzinfo


def _comparable_parts(value: object) -> list[Any]:
    """Returns the parts of a value, including the members of a set and the keys of a mapping."""
    if isinstance(value, Set):
        return sorted(value, key=repr)
    if isinstance(value, Mapping):
        return [*value.values(), *value]
    return list(parts_of(value))


def lacking(data: object, complete: object, keys: Container[str]) -> Additions:
    """Returns a patch with the values that are in `complete` but missing from `data`.

    Only values under one of `keys` are included. They may be nested at any depth.
    """
    additions = {}
    if type(data) is list and type(complete) is list and len(data) == len(complete):
        data = _by_index(data)
        complete = _by_index(complete)
    if isinstance(data, dict) and isinstance(complete, dict):
        for key, value in complete.items():
            if key not in data:
                if key in keys and is_generated(value):
                    additions[key] = value
            elif isinstance(value, dict | list):
                nested = lacking(data[key], value, keys)
                if nested:
                    additions[key] = nested
    return additions


def filled(data: Any, additions: Additions) -> Any:
    """Returns a copy of the data with a patch from `lacking` applied."""
    if isinstance(data, list):
        return list(filled(_by_index(data), additions).values())
    # Where `data` already has a key, the addition is a nested patch and not a value.
    nested = {key: filled(data[key], patch) for key, patch in additions.items() if key in data}
    return {**data, **additions, **nested}


def _by_index(members: list[Any]) -> dict[str, Any]:
    return {str(index): member for index, member in enumerate(members)}
