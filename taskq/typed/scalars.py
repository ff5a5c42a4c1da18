"""Shapes of single values: numbers and text, dates, ids, decimals, enumerations, bytes."""

from __future__ import annotations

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
from taskq.typed.schemas import ACCEPTS, KINDS, Definitions, JsonSchema, any_of, one_of
from taskq.typed.shape import ClassShape, Mismatch, Shape, kind_of

# ISO 8601, without months and years, which have no fixed length.
_DURATION = re.compile(r"(-?)P(?=.*\d)(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:([\d.]+)S)?)?")
# Their text always reads as an equal value. That of a subclass may not.
_LOSSLESS = frozenset({date, datetime, time, timedelta, Decimal, UUID, bytes})
# Their names in JSON Schema.
_FORMATS: dict[type, str] = {
    date: "date",
    datetime: "date-time",
    time: "time",
    timedelta: "duration",
    Decimal: "decimal",
    UUID: "uuid",
}


class Plain(Shape):
    """None, bool, int, float or str: checked, and left as it is."""

    converts = False

    def __init__(self, kind: type) -> None:
        self.title = "None" if kind is type(None) else kind.__name__
        self._kinds = (int, float) if kind is float else (kind,)

    def owns(self, value: Any) -> bool:
        return type(exact(value)) in self._kinds

    def read(self, data: Any) -> Any:
        if not isinstance(data, self._kinds):
            raise self.other(data)
        return data

    def write(self, value: Any) -> Any:
        return value if type(value) in self._kinds else exact(self.read(value))

    def schema(self, definitions: Definitions) -> JsonSchema:
        return {"type": KINDS[self._kinds[-1]]}

    def key_form(self) -> str:
        return "" if float in self._kinds else "plain"  # JSON does not tell 1 from 1.0


class Derived(Plain):
    """A subclass of str, int or float. Data that the class refuses or changes arrives as it is."""

    converts = True

    def __init__(self, kind: type, base: type) -> None:
        super().__init__(base)
        self.title = kind.__name__
        self._kind = kind

    def read(self, data: Any) -> Any:
        try:
            made = None if data is None else self._kind(super().read(data))
        except (TypeError, ValueError):
            return data
        return made if made == data else data

    def write(self, value: Any) -> Any:
        return None if value is None else exact(super().read(value))

    def schema(self, definitions: Definitions) -> JsonSchema:
        usual = super().schema(definitions)
        return usual | {ACCEPTS: any_of(usual, {"type": "null"})}


class Scalar(ClassShape):
    """A class whose values `show` turns into data of one of the types `forms`, and `parse` back."""

    def __init__(
        self,
        kind: type,
        show: Callable[[Any], Any],
        parse: Callable[[Any], Any],
        forms: tuple[type, ...] = (str,),
    ) -> None:
        super().__init__(kind)
        self._show = show
        self._parse = parse
        self._forms = forms

    def owns(self, value: Any) -> bool:
        # For Python a datetime is a date. Here it would lose its time.
        loses_time = self._kind is date and isinstance(value, datetime)
        return isinstance(value, self._kind) and not loses_time

    def write(self, value: Any) -> Any:
        if not self.owns(value):
            return self._show(self.read(exact(value)))
        data = self._show(value)
        if type(value) not in _LOSSLESS:
            judge(list(differences(value, self.read(data))))
        return data

    def read(self, data: Any) -> Any:
        if type(data) not in self._forms:
            raise self.other(data)
        try:
            return self._parse(data)
        except (ValueError, TypeError, ArithmeticError):
            raise Mismatch(f"is {kind_of(data)} that is not a valid {self.title}") from None

    def schema(self, definitions: Definitions) -> JsonSchema:
        kinds = ["string", "number"] if float in self._forms else "string"
        return {"type": kinds} | (
            {"format": _FORMATS[self._kind]} if self._kind in _FORMATS else {}
        )

    def key_form(self) -> str:
        return "" if self._kind is Decimal else _FORMATS.get(self._kind, "")


class Base64(Scalar):
    """Bytes in a codec that has none."""

    def __init__(self, kind: type) -> None:
        super().__init__(
            kind,
            show=lambda value: base64.b64encode(value).decode(),
            parse=lambda text: kind(base64.b64decode(text, validate=True)),
        )

    def owns(self, value: Any) -> bool:
        return isinstance(value, bytes | bytearray | memoryview)

    def write(self, value: Any) -> Any:
        if not self.owns(value):  # much text is valid base64 by chance
            raise Mismatch(f"is {kind_of(value)}, not bytes")
        return super().write(value)

    def schema(self, definitions: Definitions) -> JsonSchema:
        definitions.depends_on_codec = True
        return {"type": "string", "contentEncoding": "base64"}


class LiteralShape(Shape):
    """A `Literal`. `show` gives the data of each of its values."""

    def __init__(self, values: Sequence[Any], show: Callable[[Any], Any]) -> None:
        self.title = " or ".join(map(repr, values))
        self.converts = any(isinstance(value, Enum) for value in values)
        self._pairs = [(show(value), value) for value in values]
        self._show = show

    def write(self, value: Any) -> Any:
        data = self._show(value)
        self.read(data)
        return data

    def read(self, data: Any) -> Any:
        for form, value in self._pairs:
            if type(form) is type(data) and form == data:
                return value
        raise Mismatch(f"is not {self.title}")

    def schema(self, definitions: Definitions) -> JsonSchema:
        return one_of([form for form, _ in self._pairs])

    def key_form(self) -> str:
        return "plain"


class Enumeration(Scalar):
    """An Enum travels as its value. `show` gives the data of a member."""

    def __init__(self, kind: type[Enum], show: Callable[[Any], Any]) -> None:
        super().__init__(kind, show, self._member_of, (bytes, *KINDS))

    def _member_of(self, data: Any) -> Any:
        try:
            return self._kind(data)
        except ValueError:
            for member in self._kind:  # its values may be tuples or dates
                if self._show(member) == data:
                    return member
            raise

    def schema(self, definitions: Definitions) -> JsonSchema:
        if issubclass(self._kind, Flag):
            return {"type": "integer", ACCEPTS: {}}
        values = one_of(list(map(self._show, self._kind)))
        values |= {} if is_closed(self._kind) else {ACCEPTS: {}}
        return definitions.named(self._kind, self.title, lambda: values)

    def key_form(self) -> str:
        kinds = {type(one.value) for one in self._kind} if is_closed(self._kind) else set()
        return "plain" if kinds == {str} else "integer" if kinds == {int} else ""


def textual(kind: type) -> Scalar | None:
    """The shape of a class that has a usual form as text; None for other classes."""
    if issubclass(kind, date | time):
        return Scalar(kind, kind.isoformat, kind.fromisoformat)
    if issubclass(kind, timedelta):
        return Scalar(kind, _show_duration, _parse_duration, (str, int, float))
    if issubclass(kind, Decimal):
        return Scalar(kind, str, lambda data: kind(str(data)), (str, int, float))
    if issubclass(kind, UUID | PurePath):
        return Scalar(kind, str, kind)
    return None


def _show_duration(value: timedelta) -> str:
    length = abs(value)
    days = f"{length.days}D" if length.days else ""
    fraction = f".{length.microseconds:06}".rstrip("0") if length.microseconds else ""
    return f"{'-' if value.days < 0 else ''}P{days}T{length.seconds}{fraction}S"


def _parse_duration(data: str | float) -> timedelta:
    if not isinstance(data, str):
        return timedelta(seconds=data)
    found = _DURATION.fullmatch(data)
    if found is None:
        raise ValueError(data)
    days, hours, minutes, seconds = (float(part or 0) for part in found.groups()[1:])
    length = timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds)
    return -length if found[1] else length


BY_FORMAT = {name: shape for kind, name in _FORMATS.items() if (shape := textual(kind))}
