"""Takes many similar values apart at once, to prove that they arrive unchanged.

A *column* is a list with the same part of each value, such as the field `price` of all the lines of
an order. Python compares two lists far faster than `difference.py` can walk their members.

Equal columns prove that `differences` would find nothing. Unequal columns prove nothing, so the
caller must then use `differences`.
"""

from collections import deque
from collections.abc import Iterator, Mapping, Set
from datetime import datetime, time
from itertools import chain
from operator import attrgetter, sub
from typing import Any

from taskq.typed.difference import declared_names

# The attributes in which a pydantic model keeps what is not one of its fields.
_BESIDE_FIELDS = ("__pydantic_extra__", "__pydantic_private__")


class Unsuitable(Exception):
    """Raised for values that cannot be compared by columns."""


class Columns:
    """The types, lengths and scalars of some values. Raises Unsuitable."""

    def __init__(self, values: list[Any]) -> None:
        # All datetimes and times in the values.
        self.moments: list[datetime | time] = []
        # Whether any pydantic model in the values has a field that was never set.
        self.has_unset = False
        self._columns: list[object] = []
        self._datetimes: list[datetime] = []
        self._add(values, frozenset())

    def equals(self, other: Columns) -> bool:
        """Returns whether both were made from equal values, whose parts have the same types."""
        if self._columns != other._columns:
            return False
        # `==` is false across time zones in the hours in which the clocks change.
        return not any(map(sub, self._datetimes, other._datetimes, strict=True))

    def _add(self, column: list[Any], owner_ids: frozenset[int]) -> None:
        """Adds a column. `owner_ids` are the ids of the objects that contain its members."""
        kinds = list(map(type, column))
        self._columns.append(kinds)
        distinct_kinds = dict.fromkeys(kinds)
        for kind in distinct_kinds:
            is_whole = len(distinct_kinds) == 1
            members = column if is_whole else [part for part in column if type(part) is kind]
            inner_columns = self._take_apart(kind, members)
            if not inner_columns:
                continue
            if not owner_ids.isdisjoint(map(id, members)):
                raise Unsuitable  # A value may contain itself.
            inner_owner_ids = owner_ids.union(map(id, members))
            column_count = len(self._columns)
            datetime_count = len(self._datetimes)
            for inner in inner_columns:
                self._add(inner, inner_owner_ids)
            if issubclass(kind, Set):
                # Sets have no order, and are compared as a whole.
                del self._columns[column_count:]
                del self._datetimes[datetime_count:]

    def _take_apart(self, kind: Any, members: list[Any]) -> list[list[Any]]:
        """Records what values of one type have themselves, and returns the columns inside them."""
        # Serializing exhausts an iterator, and SQLModel's relationships are not among its fields.
        if issubclass(kind, Iterator) or getattr(kind, "__sqlmodel_relationships__", None):
            raise Unsuitable
        names = declared_names(kind)
        if names is not None:
            return self._fields_of(members, names)
        if issubclass(kind, list | tuple | deque | Mapping):
            self._columns.append(list(map(len, members)))
        elif kind is datetime:
            self._datetimes += members
        else:
            self._columns.append(members)
        if issubclass(kind, Mapping):
            values = chain.from_iterable(mapping.values() for mapping in members)
            return [list(chain.from_iterable(members)), list(values)]
        if issubclass(kind, list | tuple | deque | Set):
            return [list(chain.from_iterable(members))]
        if issubclass(kind, datetime | time):
            self.moments += members
        return []

    def _fields_of(self, records: list[Any], names: tuple[str, ...]) -> list[list[Any]]:
        if hasattr(records[0], "__pydantic_fields_set__"):
            set_names = map(attrgetter("__pydantic_fields_set__"), records)
            self.has_unset = self.has_unset or not all(map(set(names).issubset, set_names))
            names += _BESIDE_FIELDS
        return [list(map(attrgetter(name), records)) for name in names]
