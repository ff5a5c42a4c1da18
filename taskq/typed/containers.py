"""Shapes that hold other shapes: lists, sets, tuples, dicts and unions."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence, Set, ValuesView
from typing import Any

from taskq.primitives.exact import exact
from taskq.typed.difference import difference
from taskq.typed.shape import Changed, Mismatch, Shape, at, kind_of
from taskq.typed.untyped import Opaque, Untyped

_COLLECTIONS = (list, tuple, Set, deque, range, ValuesView)


class Many(Shape):
    """Any number of members of one shape, in a `kind` of collection. It travels as a list.

    `abstract` is an annotated class such as `Sequence`, whose other kinds are refused.
    """

    def __init__(self, kind: type, member: Shape, abstract: type | None = None) -> None:
        self._abstract = abstract
        self.title = kind.__name__
        self.converts = kind is not list or member.converts
        self._kind = kind
        self._member = member

    def owns(self, value: Any) -> bool:
        return isinstance(value, self._kind)

    def write(self, value: Any) -> Any:
        data = self._each(self._member.write, value)
        if self._abstract and isinstance(value, self._abstract) and not self.owns(value):
            raise Changed(
                f"is {kind_of(value)}, but {self._abstract.__name__} arrives as a list",
                "pass a list, or annotate its own class",
            )
        # Sorted, so that equal sets are equal data in every process.
        return sorted(data, key=repr) if isinstance(value, set | frozenset) else data

    def read(self, data: Any) -> Any:
        members = self._each(self._member.read, data)
        if self._kind not in (set, frozenset):
            return self._kind(members)
        try:
            return self._kind(map(_hashable, members))
        except TypeError as error:
            raise Mismatch(f"is not a valid {self.title}: {error}") from None

    def member(self) -> Shape:
        return self._member

    def _each(self, convert: Callable[[Any], Any], members: Any) -> list[Any]:
        if not isinstance(members, _COLLECTIONS):
            raise self.other(members)
        return [at(f"[{index}]", convert, one) for index, one in enumerate(members)]


def _hashable(member: Any) -> Any:
    """A list in a set was a tuple."""
    return tuple(map(_hashable, member)) if isinstance(member, list) else member


class Row(Shape):
    """A tuple with a shape for each place. It travels as a list."""

    title = "tuple"

    def __init__(self, members: Sequence[Shape]) -> None:
        self._members = members

    def owns(self, value: Any) -> bool:
        return isinstance(value, tuple)

    def write(self, value: Any) -> Any:
        return [at(f"[{index}]", shape.write, value[index]) for index, shape in self._places(value)]

    def read(self, data: Any) -> Any:
        places = self._places(data)
        return tuple(at(f"[{index}]", shape.read, data[index]) for index, shape in places)

    def _places(self, row: Any) -> Iterable[tuple[int, Shape]]:
        if not isinstance(row, list | tuple):
            raise self.other(row)
        if len(row) != len(self._members):
            raise Mismatch(f"has {len(row)} members, not {len(self._members)}")
        return enumerate(self._members)


class Table(Shape):
    """A dict. A key whose data is not of one of the codec's `key_types` travels as JSON text."""

    title = "dict"

    def __init__(self, kind: type, key: Shape, member: Shape, key_types: tuple[type, ...]) -> None:
        native = {one.__name__ for one in key_types}
        self._keeps_keys = isinstance(key, Untyped) or key.title in native
        self.converts = kind is not dict or member.converts or not self._keeps_keys
        self._kind = kind
        self._key = key
        self._member = member
        self._key_types = key_types

    def owns(self, value: Any) -> bool:
        return isinstance(value, Mapping)

    def write(self, value: Any) -> Any:
        data = self._each(self._write_key, self._member.write, value)
        if len(data) != len(value):
            raise Changed("has two keys that would arrive as one", "use keys of one type")
        return data

    def read(self, data: Any) -> Any:
        return self._kind(self._each(self._read_key, self._member.read, data))

    def _each(
        self, of_key: Callable[[Any], Any], of_member: Callable[[Any], Any], table: Any
    ) -> dict[Any, Any]:
        if not isinstance(table, Mapping):
            raise self.other(table)
        return {
            at(" has a key that", of_key, key): at(f"[{key!r:.60}]", of_member, one)
            for key, one in table.items()
        }

    def _write_key(self, key: Any) -> Any:
        if self._keeps_keys:
            return key
        data = self._key.write(self._as_key(key))
        if isinstance(data, self._key_types) and not isinstance(data, bool):
            return data
        text = json.dumps(data, default=repr)
        if difference(self._key.read(data), self._read_key(text)):
            raise Changed(
                f"is {kind_of(key)}, and would arrive as a string", "use keys of one type"
            )
        return text

    def _as_key(self, key: Any) -> Any:
        """A key that is given as JSON text, such as "7" for an int, is read first."""
        try:
            self._key.write(key)
        except Changed:
            raise
        except Mismatch:
            if isinstance(key, str):
                return self._read_key(exact(key))
        return key

    def _read_key(self, data: Any) -> Any:
        try:
            return self._key.read(data)
        except Mismatch as mismatch:
            try:
                return self._key.read(json.loads(data))
            except (ValueError, TypeError):
                raise mismatch from None


class Nullable(Shape):
    """A shape, or None."""

    def __init__(self, shape: Shape) -> None:
        self.title = f"{shape.title} or None"
        self.converts = shape.converts
        self._shape = shape

    def owns(self, value: Any) -> bool:
        return value is None or self._shape.owns(value)

    def member(self) -> Shape | None:
        return self._shape.member()

    def write(self, value: Any) -> Any:
        if value is None:
            return None
        data = self._shape.write(value)
        if data is None:
            problem = f"is {kind_of(value)}, but would arrive as None"
            raise Changed(problem, "remove None from the annotation and from the default")
        return data

    def read(self, data: Any) -> Any:
        return None if data is None else self._shape.read(data)


class Either(Shape):
    """A union. The data does not say which member it is of, so the first that fits reads it.

    A value that would come back as another one is refused.
    """

    def __init__(self, members: Sequence[Shape]) -> None:
        self.title = " or ".join(member.title for member in members)
        self.converts = any(member.converts for member in members)
        # Data that fits as it is stays so. A datetime would also read the text of a date.
        self._members = sorted(members, key=_rank)

    def owns(self, value: Any) -> bool:
        return any(member.owns(value) for member in self._members)

    def member(self) -> Shape | None:
        found = [inner for member in self._members if (inner := member.member())]
        return Either(found) if len(found) > 1 else next(iter(found), None)

    def write(self, value: Any) -> Any:
        owners = [member for member in self._members if member.owns(value)]
        # Data of members that convert the value: it is given in its plain form, or a part of it has
        # no annotation. That is sent only if the value is not exactly one of another member.
        converted: list[Any] = []
        changes: list[Mismatch] = []
        mismatches: list[Mismatch] = []
        for member in (*owners, *(one for one in self._members if one not in owners)):
            try:
                data = member.write(value)
                back = self.read(data)
            except Mismatch as mismatch:
                counts = isinstance(mismatch, Changed) and not converted
                (changes if counts and not isinstance(member, Opaque) else mismatches).append(
                    mismatch
                )
                continue
            if difference(value, back) is None:
                return data
            meant = member.read(data)
            confusion = difference(meant, back)
            if confusion is None:
                converted.append(data)
            elif not converted or difference(value, meant) is None:
                changes.append(_confused(meant, back, confusion))
        if converted and not changes:
            return converted[0]
        raise next(iter(changes or (mismatches if owners else ())), self.other(value))

    def read(self, data: Any) -> Any:
        is_dict = isinstance(data, dict)
        likely = [member for member in self._members if is_dict and member.keys == data.keys()]
        mismatches = []
        for member in (*likely, *(one for one in self._members if one not in likely)):
            try:
                return member.read(data)
            except Mismatch as mismatch:
                mismatches.append(mismatch)
        raise mismatches[0] if likely else self.other(data)


def _rank(member: Shape) -> tuple[bool, bool]:
    return member.converts and not isinstance(member, Opaque), member.title != "date"


def _confused(meant: Any, back: Any, confusion: Changed) -> Changed:
    """The error for a value that another member of its union would read."""
    if type(meant) is type(back):
        return confusion
    remedy = (
        "remove str from the union, or pass a string"
        if isinstance(back, str)
        else "their data looks the same (classes can differ by a field with a Literal)"
    )
    return Changed(f"is {kind_of(meant)}, but would arrive as {kind_of(back)}", remedy)
