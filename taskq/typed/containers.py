"""Shapes that hold other shapes: lists, sets, tuples, dicts and unions."""

from __future__ import annotations

import contextlib
import json
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence, Set, ValuesView
from typing import Any

from taskq.primitives.exact import exact
from taskq.typed.difference import PLAIN, Change, Difference, differences, field_names
from taskq.typed.reading import current
from taskq.typed.schemas import Definitions, JsonSchema, any_of
from taskq.typed.shape import Changed, ClassShape, Mismatch, Shape, at, kind_of
from taskq.typed.untyped import Untyped

COLLECTIONS = (list, tuple, Set, deque, range, ValuesView)


class CollectionShape(ClassShape):
    """Any number of members of one shape, in a `kind` of collection. It travels as a list."""

    def __init__(self, kind: type, member: Shape) -> None:
        super().__init__(kind)
        self.converts = kind is not list or member.converts
        self._member = member

    def owns(self, value: Any) -> bool:
        return isinstance(value, self._kind)

    def write(self, value: Any) -> Any:
        data = self._each(self._member.write, value)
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
        if not isinstance(members, COLLECTIONS):
            raise self.other(members)
        return [at(f"[{index}]", convert, one) for index, one in enumerate(members)]

    def schema(self, definitions: Definitions) -> JsonSchema:
        return {"type": "array", "items": self._member.schema(definitions)}

    def key_form(self) -> str:
        return "" if self._kind in (set, frozenset) else self._member.key_form()


def _hashable(member: Any) -> Any:
    """A list in a set was a tuple."""
    return tuple(map(_hashable, member)) if isinstance(member, list) else member


class TupleShape(Shape):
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

    def schema(self, definitions: Definitions) -> JsonSchema:
        places, count = [one.schema(definitions) for one in self._members], len(self._members)
        return {"type": "array", "prefixItems": places, "minItems": count, "maxItems": count}


class DictShape(Shape):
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
        try:
            data = self._key.write(key)
        except Mismatch as mismatch:
            if isinstance(mismatch, Changed) or not isinstance(key, str):
                raise
            data = self._key.write(self._read_key(exact(key)))  # JSON text, such as "7" for an int
        if isinstance(data, self._key_types) and not isinstance(data, bool):
            return data
        text = json.dumps(data, default=repr)
        if any(differences(self._key.read(data), self._read_key(text))):
            raise Changed(
                f"is {kind_of(key)}, and would arrive as a string", "use keys of one type"
            )
        return text

    def _read_key(self, data: Any) -> Any:
        try:
            return self._key.read(data)
        except Mismatch as mismatch:
            try:
                return self._key.read(json.loads(data))
            except (ValueError, TypeError):
                raise mismatch from None

    def schema(self, definitions: Definitions) -> JsonSchema:
        definitions.depends_on_codec |= self._key.title in ("int", "bytes")
        return {"type": "object", "additionalProperties": self._member.schema(definitions) or True}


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
        return None if value is None else self._shape.write(value)

    def read(self, data: Any) -> Any:
        return None if data is None else self._shape.read(data)

    def schema(self, definitions: Definitions) -> JsonSchema:
        return any_of(self._shape.schema(definitions), {"type": "null"})

    def key_form(self) -> str:
        return self._shape.key_form()


class UnionShape(Shape):
    """A union. The data does not say which member it is of, so the first that fits reads it.

    A value that another member would convert is refused. It may arrive as its plain data: with
    `UUID | str`, a function says that it takes an id as text, too.
    """

    def __init__(self, members: Sequence[Shape]) -> None:
        self.title = " or ".join(member.title for member in members)
        self.converts = any(member.converts for member in members)
        # Data that fits as it is stays so. A datetime would also read the text of a date.
        self._members = sorted(members, key=lambda one: (one.converts, one.title != "date"))

    def owns(self, value: Any) -> bool:
        return any(member.owns(value) for member in self._members)

    def member(self) -> Shape | None:
        found = [inner for member in self._members if (inner := member.member())]
        return UnionShape(found) if len(found) > 1 else next(iter(found), None)

    def write(self, value: Any) -> Any:
        owners = [member for member in self._members if member.owns(value)]
        # The outcome with each member that writes the value, but does not bring it back equal.
        inexact: list[tuple[Any, Difference | None]] = []
        mismatches: list[Mismatch] = []
        for member in dict.fromkeys(owners + self._members):
            try:
                data = member.write(value)
                if data is value and isinstance(value, (*COLLECTIONS, Mapping)):
                    continue  # `Any` has left it for the codec, which would refuse it
                if not self.converts:
                    return data
                back = self.read(data)
            except Mismatch as mismatch:
                mismatches.append(mismatch)
                continue
            if not any(differences(value, back)):
                return data
            meant = member.read(data)
            confusion = next(filter(_is_confusion, differences(meant, back)), None)
            # The value's own member counts before one that would take it as its plain form.
            place = len(inexact) if any(differences(value, meant)) else 0
            inexact.insert(place, (data, confusion))
        if not inexact:
            reasons = [one for one in mismatches if isinstance(one, Changed)]
            raise next(iter(reasons or (mismatches if owners else ())), self.other(value))
        data, confusion = inexact[0]
        if confusion:
            raise confusion._replace(change=Change.CLASS).error()
        return data

    def read(self, data: Any) -> Any:
        is_dict = isinstance(data, dict)
        likely = [member for member in self._members if is_dict and member.keys == data.keys()]
        if len(likely) > 1 and (reading := current.get()) and not reading.checks_time:
            with contextlib.suppress(Mismatch):  # they may differ only in the times that they take
                return reading.checking_time(self.read, data)
        mismatches = []
        for member in dict.fromkeys(likely + self._members):
            try:
                return member.read(data)
            except Mismatch as mismatch:
                mismatches.append(mismatch)
        raise mismatches[0] if likely else self.other(data)

    def schema(self, definitions: Definitions) -> JsonSchema:
        return any_of(*(one.schema(definitions) for one in self._members))

    def key_form(self) -> str:
        return "plain" if all(one.key_form() == "plain" for one in self._members) else ""


def _is_confusion(one: Difference) -> bool:
    """Whether the function would take a value for another member of its union."""
    if one.change is Change.LEFT_OUT or type(one.sent) is type(one.came):
        return False
    needs_class = isinstance(one.sent, bytes | bytearray) or field_names(one.sent) is not None
    return needs_class or type(one.came) not in PLAIN
