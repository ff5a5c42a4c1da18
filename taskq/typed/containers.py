"""Defines the shapes for lists, sets, tuples, dicts and unions.

A shape converts the values of one annotation: `write` returns plain data that JSON or msgpack can
encode, and `read` rebuilds the value. Each shape in this module delegates to inner shapes, such as
that of `T` in `list[T]`. `shape.py` documents all the methods. In short:

- `owns(value)` tells whether the value has the annotated class.
- `member()` returns the shape of a collection's items.
- `converts` is false if `read` returns the data unchanged.
- `key_form()` names a rule by which other programs can imitate `write`, or is "" if they cannot.

A shape raises `Mismatch` for a value that does not fit its annotation. The subclass `Changed` means
that the receiver would get an altered value.
"""

import contextlib
import json
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence, Set, ValuesView
from typing import Any

from taskq.primitives.exact import exact
from taskq.typed.difference import (
    OMISSIONS,
    PLAIN,
    Change,
    Difference,
    differences,
    field_names,
    is_flattened,
)
from taskq.typed.lazy_text import evaluated
from taskq.typed.multidicts import refuse_repeated_keys
from taskq.typed.reading import current
from taskq.typed.schemas import Definitions, JsonSchema, any_of
from taskq.typed.shape import (
    MANY,
    Changed,
    ClassShape,
    Mismatch,
    Shape,
    convert_part,
    kind_of,
    old_conversions,
)
from taskq.typed.unannotated import revived, with_kind
from taskq.typed.untyped import Untyped

# The classes that are accepted for any collection annotation.
COLLECTIONS = (list, tuple, Set, deque, range, ValuesView)
# This is inserted into any error about a key: "prices has a key that is a str".
_KEY_PLACE = " has a key that"


class CollectionShape(ClassShape):
    """Converts a collection such as `list[T]` or `set[T]` to a list and back."""

    def __init__(self, kind: type, member: Shape) -> None:
        super().__init__(kind)
        self.converts = kind is not list or member.converts
        self.asks_for_plain = member.asks_for_plain
        self._member = member

    def owns(self, value: object) -> bool:
        return isinstance(value, self._kind)

    def write(self, value: object) -> Any:
        data = self._convert_each(self._member.write_all, self._member.write, value)
        # Sort sets, so that equal sets produce identical data in every process.
        return sorted(data, key=repr) if isinstance(value, set | frozenset) else data

    def read(self, data: object) -> Any:
        members = self._convert_each(self._member.read_all, self._member.read, data)
        if self._kind not in (set, frozenset):
            return self._kind(members)
        try:
            return self._kind(map(_hashable, members))
        except TypeError as error:
            raise Mismatch(f"is not a valid {self.title}: {error}") from None

    def member(self) -> Shape:
        return self._member

    def part(self, key: str | int) -> Shape:
        return self._member

    def _convert_each(
        self,
        convert_all: Callable[[list[Any]], list[Any] | None],
        convert: Callable[[Any], Any],
        members: object,
    ) -> list[Any]:
        if not isinstance(members, COLLECTIONS):
            raise self.wrong_type(members)
        if len(members) >= MANY and (converted := convert_all(list(members))) is not None:
            return converted
        return [convert_part(f"[{index}]", convert, member) for index, member in enumerate(members)]

    def schema(self, definitions: Definitions) -> JsonSchema:
        return {"type": "array", "items": self._member.schema(definitions)}

    def key_form(self) -> str:
        return "" if self._kind in (set, frozenset) else self._member.key_form()


def _hashable(member: object) -> Any:
    """Converts lists to tuples, recursively. A list inside a set must have been a tuple."""
    return tuple(map(_hashable, member)) if isinstance(member, list) else member


class TupleShape(Shape):
    """Converts a fixed-length tuple such as `tuple[int, str]` to a list and back."""

    title = "tuple"

    def __init__(self, members: Sequence[Shape]) -> None:
        self.asks_for_plain = any(member.asks_for_plain for member in members)
        self._members = members

    def owns(self, value: object) -> bool:
        return isinstance(value, tuple)

    def write(self, value: Any) -> Any:
        shapes = self._shapes_by_index(value)
        return [convert_part(f"[{index}]", shape.write, value[index]) for index, shape in shapes]

    def read(self, data: Any) -> Any:
        shapes = self._shapes_by_index(data)
        return tuple(convert_part(f"[{index}]", shape.read, data[index]) for index, shape in shapes)

    def part(self, key: str | int) -> Shape | None:
        return dict[str | int, Shape](enumerate(self._members)).get(key)

    def _shapes_by_index(self, row: object) -> Iterable[tuple[int, Shape]]:
        """Checks the type and length of `row`, and returns the index and shape of each member."""
        if not isinstance(row, list | tuple):
            raise self.wrong_type(row)
        if len(row) != len(self._members):
            raise Mismatch(f"has {len(row)} members, not {len(self._members)}")
        return enumerate(self._members)

    def schema(self, definitions: Definitions) -> JsonSchema:
        items = [member.schema(definitions) for member in self._members]
        count = len(items)
        return {"type": "array", "prefixItems": items, "minItems": count, "maxItems": count}


class DictShape(Shape):
    """Converts a mapping such as `dict[K, V]` to a plain dict and back.

    `key_types` are the key types that the codec supports. Other keys are written as JSON strings.
    """

    title = "dict"

    def __init__(self, kind: type, key: Shape, member: Shape, key_types: tuple[type, ...]) -> None:
        native_names = {key_type.__name__ for key_type in key_types}
        # Whether keys are written without conversion.
        self._keeps_keys = isinstance(key, Untyped) or key.title in native_names
        self.converts = kind is not dict or member.converts or not self._keeps_keys
        self.asks_for_plain = member.asks_for_plain
        self._kind = kind
        self._key = key
        self._member = member
        self._key_types = key_types

    def owns(self, value: object) -> bool:
        return isinstance(value, Mapping)

    def write(self, value: Any) -> Any:
        refuse_repeated_keys(value)
        member = self._member
        data = self._convert_each(self._write_key, member.write_all, member.write, value)
        if len(data) != len(value):
            raise Changed("has two keys that would arrive as one", "use keys of one type")
        return data

    def read(self, data: object) -> Any:
        member = self._member
        return self._kind(self._convert_each(self._read_key, member.read_all, member.read, data))

    def _convert_each(
        self,
        convert_key: Callable[[Any], Any],
        convert_all: Callable[[list[Any]], list[Any] | None],
        convert_member: Callable[[Any], Any],
        mapping: object,
    ) -> dict[Any, Any]:
        if not isinstance(mapping, Mapping):
            raise self.wrong_type(mapping)
        if len(mapping) >= MANY and (members := convert_all(list(mapping.values()))) is not None:
            keys = [convert_part(_KEY_PLACE, convert_key, key) for key in mapping]
            return dict(zip(keys, members, strict=True))
        converted = {}
        for key, member in mapping.items():
            new_key = convert_part(_KEY_PLACE, convert_key, key)
            if type(member) in self._member.kept_types:
                converted[new_key] = member
            else:
                converted[new_key] = convert_part(f"[{key!r:.60}]", convert_member, member)
        return converted

    def _write_key(self, key: object) -> Any:
        """Returns a key in a form that the codec supports."""
        if self._keeps_keys:
            if type(key) is str:
                return key
            if isinstance(self._key, Untyped):
                return self._key.write_key(key)
            # If the dict is converted, its reader checks the type of each key.
            return self._key.write(evaluated(key)) if self.converts else evaluated(key)
        try:
            data = self._key.write(key)
        except Mismatch as mismatch:
            if isinstance(mismatch, Changed) or not isinstance(key, str):
                raise
            # The caller may have passed the key as a JSON string, such as "7" for an int.
            data = self._key.write(self._read_key(exact(key)))
        if isinstance(data, self._key_types) and not isinstance(data, bool):
            return data
        text = json.dumps(data, default=repr)
        # Check that the text is read back as the same key. It is not if the annotation is
        # `int | str`, for example: the key 7 would arrive as "7".
        if any(differences(self._key.read(data), self._read_key(text))):
            raise Changed(
                f"is {kind_of(key)}, and would arrive as a string", "use keys of one type"
            )
        return text

    def _read_key(self, data: Any) -> Any:
        """Reads a key directly, or as a JSON string if that fails."""
        try:
            return self._key.read(data)
        except Mismatch as mismatch:
            try:
                return self._key.read(json.loads(data))
            except ValueError, TypeError:
                raise mismatch from None

    def schema(self, definitions: Definitions) -> JsonSchema:
        if self._key.title in ("int", "bytes"):
            # Such keys are strings in JSON, but keep their type in msgpack.
            definitions.depends_on_codec = True
        return {"type": "object", "additionalProperties": self._member.schema(definitions) or True}


class Nullable(Shape):
    """Converts `T | None`, given the shape for `T`."""

    def __init__(self, shape: Shape) -> None:
        self.title = f"{shape.title} or None"
        self.converts = shape.converts
        self.asks_for_plain = shape.asks_for_plain
        self._shape = shape

    def owns(self, value: object) -> bool:
        return value is None or self._shape.owns(value)

    def member(self) -> Shape | None:
        return self._shape.member()

    def write(self, value: object) -> Any:
        return None if value is None else self._shape.write(value)

    def read(self, data: object) -> Any:
        return None if data is None else self._shape.read(data)

    def schema(self, definitions: Definitions) -> JsonSchema:
        return any_of(self._shape.schema(definitions), {"type": "null"})

    def key_form(self) -> str:
        return self._shape.key_form()


class UnionShape(Shape):
    """Converts a union such as `A | B`.

    The data does not record which member of the union wrote it, so the first member that accepts
    the data reads it. `write` therefore rejects a value that would be read as a different class.

    A date or decimal that would be read as a string gets a note (see `unannotated.py`). A UUID
    passed for `UUID | str` arrives as a string, which the annotation allows.
    """

    def __init__(self, members: Sequence[Shape]) -> None:
        self.title = " or ".join(member.title for member in members)
        self.converts = any(member.converts for member in members)
        self.asks_for_plain = any(member.asks_for_plain for member in members)
        # Members that leave the data unchanged are tried first. `date` is next, because
        # `datetime` would also accept the string of a date.
        self._members = sorted(members, key=lambda shape: (shape.converts, shape.title != "date"))

    def owns(self, value: object) -> bool:
        return any(member.owns(value) for member in self._members)

    def member(self) -> Shape | None:
        """Returns the item shape of the collections in this union, or None if there are none."""
        candidates = [alternative.member() for alternative in self._members]
        item_shapes = [shape for shape in candidates if shape]
        if len(item_shapes) > 1:
            return UnionShape(item_shapes)
        return item_shapes[0] if item_shapes else None

    def write(self, value: object) -> Any:
        # The members that match the value's class are tried first.
        owners = [member for member in self._members if member.owns(value)]
        # `inexact` collects the data that would not arrive as exactly `value`, best first. With the
        # data goes its "confusion": the difference that arises if the wrong member reads it, or
        # None.
        inexact: list[tuple[Any, Difference | None]] = []
        mismatches: list[Mismatch] = []
        for member in dict.fromkeys(owners + self._members):
            try:
                data = member.write(value)
                if data is value and isinstance(value, (*COLLECTIONS, Mapping)):
                    # Only the shape for `Any` returns a collection unconverted, such as a set. The
                    # codec would reject that data, so try the next member.
                    continue
                if not self.converts:
                    return data
                arrived = self.read(data)
            except Mismatch as mismatch:
                mismatches.append(mismatch)
                continue
            if not any(differences(value, arrived)):
                return data
            # `arrived` is what the whole union reads. `intended` is what this member alone reads.
            intended = member.read(data)
            confusion = next(filter(_is_confusion, differences(intended, arrived)), None)
            if any(differences(value, intended)):
                inexact.append((data, confusion))
            else:
                # Prefer this member, because it would preserve the value outside the union.
                inexact.insert(0, (data, confusion))
        if not inexact:
            # No member accepts the value, so raise the most specific error.
            for error in mismatches:
                if isinstance(error, Changed):
                    raise error
            if owners and mismatches:
                raise mismatches[0]
            raise self.wrong_type(value)
        data, confusion = inexact[0]
        if confusion:
            raise confusion._replace(change=Change.CLASS).error()
        return data if old_conversions.get() else self._unflattened(value, data)

    def _unflattened(self, value: object, data: Any) -> Any:
        """Returns data from which no number, date or enum arrives as text, or raises Changed."""
        if self.asks_for_plain:
            return data
        if self.owns(value) and isinstance(self.read(data), str):
            data = with_kind(value) or data
        for difference in filter(is_flattened, differences(value, self.read(revived(data)))):
            raise Changed(
                f"is {kind_of(difference.sent)}, but would arrive as {kind_of(difference.arrived)}",
                "annotate only its own class, or convert it yourself",
                difference.place,
            )
        return data

    def read(self, data: Any) -> Any:
        is_dict = isinstance(data, dict)
        # The members whose fields are exactly the keys of the data are tried first.
        likely = [member for member in self._members if is_dict and member.keys == data.keys()]
        if len(likely) > 1:
            reading = current.get()
            if reading and not reading.checks_time:
                # The caller has disabled constraints such as "the date must be in the future". But
                # such a constraint may be all that distinguishes these members, so first try with
                # the constraints enabled.
                with contextlib.suppress(Mismatch):
                    return reading.checking_time(self.read, data)
        mismatches = []
        for member in dict.fromkeys(likely + self._members):
            try:
                return member.read(data)
            except Mismatch as mismatch:
                mismatches.append(mismatch)
        if likely:
            raise mismatches[0]
        raise self.wrong_type(data)

    def schema(self, definitions: Definitions) -> JsonSchema:
        return any_of(*(member.schema(definitions) for member in self._members))

    def key_form(self) -> str:
        return "plain" if all(member.key_form() == "plain" for member in self._members) else ""


def _is_confusion(difference: Difference) -> bool:
    """Returns whether a difference means that the wrong member of a union has read the data."""
    sent = difference.sent
    arrived = difference.arrived
    if difference.change in OMISSIONS or type(sent) is type(arrived):
        return False
    # Bytes and objects with fields must keep their class. Other values may become plain data.
    must_keep_class = isinstance(sent, bytes | bytearray) or field_names(sent) is not None
    return must_keep_class or type(arrived) not in PLAIN
