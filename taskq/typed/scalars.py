"""Defines the shapes for single values, such as numbers, strings, dates, enums and bytes.

A shape converts the values of one annotation: `write` returns plain data that JSON or msgpack can
encode, and `read` rebuilds the value. `shape.py` documents the methods.

A program that does not have the annotation may need to imitate `write`. `key_form` names the rule
for that, such as "plain" (leave the data unchanged). It returns "" if there is no such rule.
"""

import base64
import re
from collections.abc import Callable, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from pathlib import PurePath
from typing import Any
from uuid import UUID

from taskq.primitives.exact import exact
from taskq.typed.difference import differences, judge
from taskq.typed.model_schemas import is_closed
from taskq.typed.notes import Noted, note_of, noted
from taskq.typed.schemas import ACCEPTS, KINDS, Definitions, JsonSchema, any_of, one_of
from taskq.typed.shape import ClassShape, Mismatch, Shape, kind_of, old_conversions
from taskq.typed.zones import in_zone, zone_note

# Matches an ISO 8601 duration. Months and years are excluded, because their length varies.
_DURATION = re.compile(r"(-?)P(?=.*\d)(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:([\d.]+)S)?)?")
# These classes always survive a round trip. Their subclasses may not, and are checked.
_LOSSLESS = frozenset({date, datetime, time, timedelta, Decimal, UUID, bytes})
# The JSON Schema `format` for each class.
_FORMATS: dict[type, str] = {
    date: "date",
    datetime: "date-time",
    time: "time",
    timedelta: "duration",
    Decimal: "decimal",
    UUID: "uuid",
}


class Plain(Shape):
    """Checks the type of a value that needs no conversion, such as None, a number or a string."""

    converts = False

    def __init__(self, kind: type) -> None:
        self.title = "None" if kind is type(None) else kind.__name__
        # The accepted types, with the annotated one last. An int is valid for `float`.
        self._kinds = (int, float) if kind is float else (kind,)
        self.kept_types = () if self.converts else self._kinds

    def owns(self, value: object) -> bool:
        # `exact` converts an instance of a subclass of str, int or float to the built-in type.
        return type(exact(value)) in self._kinds

    def read(self, data: object) -> Any:
        if not isinstance(data, self._kinds):
            raise self.wrong_type(data)
        return data

    def write(self, value: object) -> Any:
        if type(value) in self._kinds:
            return value
        checked = self.read(value)
        return exact(checked)

    def schema(self, definitions: Definitions) -> JsonSchema:
        return {"type": KINDS[self._kinds[-1]]}

    def key_form(self) -> str:
        if float in self._kinds:
            return ""  # JSON does not distinguish 1 from 1.0, so the exact data is unpredictable.
        return "plain"


class Derived(Plain):
    """Converts a subclass of str, int or float.

    If the subclass's constructor rejects or alters the data, `read` returns the data unconverted.
    """

    converts = True

    def __init__(self, kind: type, base: type) -> None:
        super().__init__(base)
        self.title = kind.__name__
        self._kind = kind

    def read(self, data: object) -> Any:
        if note_of(data).kind:  # The sender has passed a date or a number, not this class.
            raise self.wrong_type(data)
        try:
            value = None if data is None else self._kind(super().read(data))
        except TypeError, ValueError:
            return data
        return value if value == data else data

    def write(self, value: object) -> Any:
        return None if value is None else exact(super().read(value))

    def schema(self, definitions: Definitions) -> JsonSchema:
        usual = super().schema(definitions)
        # `ACCEPTS` holds the wider schema that validation uses, because `read` also accepts None.
        return usual | {ACCEPTS: any_of(usual, {"type": "null"})}


class Scalar(ClassShape):
    """Converts the instances of a class with a pair of functions.

    - `kind`: the class.
    - `serialize`: converts an instance to plain data.
    - `parse`: converts plain data to an instance.
    - `data_types`: the types of data that `parse` accepts.
    """

    def __init__(
        self,
        kind: type,
        serialize: Callable[[Any], Any],
        parse: Callable[[Any], Any],
        data_types: tuple[type, ...] = (str,),
    ) -> None:
        super().__init__(kind)
        self.serialize = serialize
        self._parse = parse
        self._data_types = data_types

    def owns(self, value: object) -> bool:
        # `datetime` is a subclass of `date`, but writing it as a date would drop the time of day.
        loses_time = self._kind is date and isinstance(value, datetime)
        return isinstance(value, self._kind) and not loses_time

    def write(self, value: object) -> Any:
        if not self.owns(value):
            # The value may be serialized already, like the string of a date. Normalize it.
            return self.serialize(self.read(exact(value)))
        data = self.serialize(value)
        if type(value) not in _LOSSLESS:
            judge(list(differences(value, self.read(data))))
        return data

    def read(self, data: object) -> Any:
        if type(data) not in self._data_types:
            return self._read_other(data)
        try:
            return self._parse(data)
        except ValueError, TypeError, ArithmeticError:
            raise Mismatch(f"is {kind_of(data)} that is not a valid {self.title}") from None

    def _read_other(self, data: object) -> Any:
        """Reads a noted text, or a value that was already rebuilt from its note."""
        if type(data) is Noted:
            value = self.read(str.__str__(data))
            return in_zone(value, data.note) if isinstance(value, (datetime, time)) else value
        if self._kind in _FORMATS and self.owns(data):
            return data
        raise self.wrong_type(data)

    def schema(self, definitions: Definitions) -> JsonSchema:
        kinds = ["string", "number"] if float in self._data_types else "string"
        schema: JsonSchema = {"type": kinds}
        if self._kind in _FORMATS:
            schema["format"] = _FORMATS[self._kind]
        return schema

    def key_form(self) -> str:
        return "" if self._kind is Decimal else _FORMATS.get(self._kind, "")


class Base64(Scalar):
    """Converts bytes to a base64 string and back, for codecs that do not support bytes."""

    def __init__(self, kind: type) -> None:
        super().__init__(
            kind,
            serialize=lambda value: base64.b64encode(value).decode(),
            parse=lambda text: kind(base64.b64decode(text, validate=True)),
        )

    def owns(self, value: object) -> bool:
        return isinstance(value, bytes | bytearray | memoryview)

    def write(self, value: object) -> Any:
        # Do not accept a string as already encoded. Many ordinary strings are valid base64.
        if not self.owns(value):
            raise Mismatch(f"is {kind_of(value)}, not bytes")
        return super().write(value)

    def schema(self, definitions: Definitions) -> JsonSchema:
        definitions.depends_on_codec = True
        return {"type": "string", "contentEncoding": "base64"}


class LiteralShape(Shape):
    """Converts the values of a `Literal`. `serialize` returns the plain data for a value."""

    def __init__(self, values: Sequence[Any], serialize: Callable[[Any], Any]) -> None:
        self.title = " or ".join(map(repr, values))
        self.converts = any(isinstance(value, Enum) for value in values)
        self._pairs = [(serialize(value), value) for value in values]
        self._serialize = serialize

    def write(self, value: object) -> Any:
        data = self._serialize(value)
        arrived = self.read(data)  # This raises Mismatch if the value is not allowed.
        if isinstance(value, Enum) and arrived != value and not old_conversions.get():
            raise Mismatch(f"is {kind_of(value)}, not {self.title}")
        return data

    def read(self, data: object) -> Any:
        for serialized, value in self._pairs:
            if type(serialized) is type(data) and serialized == data:
                return value
        raise Mismatch(f"is not {self.title}")

    def schema(self, definitions: Definitions) -> JsonSchema:
        return one_of([serialized for serialized, _ in self._pairs])

    def key_form(self) -> str:
        return "plain"


class Enumeration(Scalar):
    """Converts an Enum member to its value and back. `serialize` returns a member's plain data."""

    def __init__(self, kind: type[Enum], serialize: Callable[[Any], Any]) -> None:
        all_plain_types = (bytes, *KINDS)
        super().__init__(kind, serialize, parse=self._member_of, data_types=all_plain_types)

    def _member_of(self, data: object) -> Any:
        try:
            return self._kind(data)
        except ValueError:
            # Values such as tuples or dates differ from their serialized form.
            for member in self._kind:
                if self.serialize(member) == data:
                    return member
            raise

    def schema(self, definitions: Definitions) -> JsonSchema:
        if issubclass(self._kind, Flag):
            # Flags can be combined, so their valid values are not listed.
            return {"type": "integer", ACCEPTS: {}}
        values = one_of(list(map(self.serialize, self._kind)))
        if not is_closed(self._kind):
            values[ACCEPTS] = {}  # The Enum may accept other values, so validation allows anything.
        return definitions.named(self._kind, self.title, lambda: values)

    def key_form(self) -> str:
        if not is_closed(self._kind):
            return ""
        value_types = {type(member.value) for member in self._kind}
        if value_types == {str}:
            return "plain"
        if value_types == {int}:
            return "integer"
        return ""


def textual(kind: type) -> Scalar | None:
    """Returns the shape for a class with a standard string form, or None for any other class."""
    if issubclass(kind, datetime | time):
        text_of: Callable[[Any], str] = kind.isoformat
        return Scalar(
            kind, lambda value: noted(text_of(value), zone_note(value)), kind.fromisoformat
        )
    if issubclass(kind, date):
        return Scalar(kind, kind.isoformat, kind.fromisoformat)
    if issubclass(kind, timedelta):
        return Scalar(kind, _format_duration, _parse_duration, (str, int, float))
    if issubclass(kind, Decimal):
        return Scalar(kind, str, lambda data: kind(str(data)), (str, int, float))
    if issubclass(kind, UUID | PurePath):
        return Scalar(kind, str, kind)
    return None


def _format_duration(value: timedelta) -> str:
    """Formats a duration according to ISO 8601, for example as "P1DT30S"."""
    length = abs(value)
    days = f"{length.days}D" if length.days else ""
    fraction = f".{length.microseconds:06}".rstrip("0") if length.microseconds else ""
    sign = "-" if value.days < 0 else ""
    return f"{sign}P{days}T{length.seconds}{fraction}S"


def _parse_duration(data: str | float) -> timedelta:
    """Parses an ISO 8601 duration or a number of seconds."""
    if not isinstance(data, str):
        return timedelta(seconds=data)
    match = _DURATION.fullmatch(data)
    if match is None:
        raise ValueError(data)
    sign, *parts = match.groups()
    days, hours, minutes, seconds = (float(part or 0) for part in parts)
    length = timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds)
    return -length if sign else length


def _shapes_by_format() -> dict[str, Scalar]:
    shapes = {name: textual(kind) for kind, name in _FORMATS.items()}
    return {name: shape for name, shape in shapes.items() if shape}


# The shape for each JSON Schema `format`.
BY_FORMAT = _shapes_by_format()
