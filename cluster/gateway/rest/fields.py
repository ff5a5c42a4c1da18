"""Reads the fields of a request from JSON, and describes them as schemas.

The kind of a field decides its `JsonType`. `client/display/notation.py` writes the values, and
`contents.py` has payloads and results.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from typing import Annotated, Any, NamedTuple
from uuid import UUID

from taskq import fields as kinds
from taskq.client.display.notation import FILTER_WORDS, REST, converter, name_in
from taskq.client.submitting.options import OPTION_OF_TERM, OPTIONS, PRIORITIES
from taskq.commands import SubmitTask
from taskq.fields import JsonName, Kind, ListOf, Maybe, Text, compile_kind, kinds_of
from taskq.messages.terms import RULES, Terms, read_tags, read_terms, write_tags, write_terms

Schema = dict[str, Any]
_STATES = {word: number for number, word in FILTER_WORDS.items()}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_UUID = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
# RFC 3339, section 5.6. `datetime` takes more.
_TIME = re.compile(
    r"[0-9]{4}-[0-9]{2}-[0-9]{2}[Tt][0-9]{2}:[0-9]{2}:[0-9]{2}(\.[0-9]+)?([Zz]|[+-][0-9]{2}:[0-9]{2})"
)


@dataclass(frozen=True)
class JsonType:
    """How JSON gives a kind of value. `read` raises ValueError for a value that it cannot convert.
    `allowed` completes "must be"."""

    schema: Schema
    allowed: str
    read: Callable[[Any], Any] = lambda value: value


@dataclass(frozen=True)
class Field:
    """One field of a message. `field` is its name there, `name` that in JSON."""

    field: str
    name: str
    kind: Kind
    json_type: JsonType
    required: bool
    default: Any

    def read(self, value: Any) -> Any:
        """The value for the message. Raises ValueError that names the field."""
        try:
            found = self.json_type.read(value)
            if compile_kind(self.kind)(found):
                return found
        except (ValueError, OverflowError):
            pass
        raise ValueError(f"{self.name}: must be {self.json_type.allowed}")

    def write(self, value: Any) -> Any:
        """The value for JSON."""
        convert = converter(self.kind, REST)
        return value if convert is None else convert(value)


@cache
def fields_of(shape: type, names: frozenset[str]) -> tuple[Field, ...]:
    """Those fields of a message or reply, in order."""
    defaults = shape._field_defaults  # type: ignore[attr-defined]
    return tuple(
        Field(
            field=name,
            name=name_in(REST, shape, name),
            kind=kind,
            json_type=_json_type_of(kind),
            required=name not in defaults and not isinstance(kind, Maybe),
            default=defaults.get(name),
        )
        for name, kind in kinds_of(shape).items()
        if name in names
    )


def _json_type_of(kind: Kind) -> JsonType:
    """How JSON gives the values of a kind."""
    match kind:
        case Maybe(inner):
            return _nullable(_json_type_of(inner))
        case kinds.Selection():
            as_list = _list(kinds.ListOf(kind.inner, kind.count_max, 1))
            return JsonType(as_list.schema, as_list.allowed, lambda ids: as_list.read(ids or None))
        case kinds.ListOf():
            return _list(kind)
        case kinds.MapOf():
            return _map(kind)
        case kinds.Int():
            return _number(kind)
        case kinds.Real(low, high):
            return JsonType({"type": "number", "minimum": low, "maximum": high}, kind.allowed())
        case kinds.Bool():
            return JsonType({"type": "boolean"}, kind.allowed())
        case Text():
            return JsonType(_text(kind), kind.allowed())
        case kinds.Id():
            return JsonType({"type": "string", "format": "uuid"}, "a UUID", _read_id)
        case kinds.Bytes():
            schema = {"type": "string", "maxLength": -(-kind.size_max // 3) * 4}
            is_cursor = isinstance(kind, kinds.Position)
            words = "a valid cursor, from the previous page" if is_cursor else "base64url"
            return JsonType(schema, words, _read_base64)
        case kinds.Answer():
            return JsonType({}, kind.allowed())
    raise AssertionError(f"REST has no form for {kind}: add one in cluster/gateway/rest/fields.py")


def _text(kind: Text) -> Schema:
    if kind.pattern is not None:
        return {"type": "string", "pattern": f"^{kind.pattern}$"}
    schema: Schema = {"type": "string", "maxLength": kind.size_max}
    return {**schema, "minLength": kind.size_min} if kind.size_min else schema


def _nullable(inner: JsonType) -> JsonType:
    schema = dict(inner.schema)
    if isinstance(schema.get("type"), str):
        schema["type"] = [schema["type"], "null"]
        if "enum" in schema:
            schema["enum"] = [*schema["enum"], None]
    elif schema:
        schema = {"anyOf": [inner.schema, {"type": "null"}]}
    return JsonType(
        schema, inner.allowed, lambda value: None if value is None else inner.read(value)
    )


def _list(kind: kinds.ListOf) -> JsonType:
    inner = _json_type_of(kind.inner)
    schema = {"type": "array", "items": inner.schema, "maxItems": kind.count_max}
    if kind.count_min:
        schema["minItems"] = kind.count_min

    def read(value: Any) -> Any:
        fits = isinstance(value, list) and len(value) <= kind.count_max
        return [inner.read(one) for one in value] if fits else value

    words = f"an array of {kind.count_min} to {kind.count_max} items, each {inner.allowed}"
    return JsonType(schema, words, read)


def _map(kind: kinds.MapOf) -> JsonType:
    key, value = _json_type_of(kind.key), _json_type_of(kind.value)
    schema = {
        "type": "object",
        "additionalProperties": value.schema,
        "maxProperties": kind.count_max,
    }
    if isinstance(kind.key, Text) and kind.key.size_min:
        schema["propertyNames"] = key.schema
    words = f"each name {key.allowed} and each value {value.allowed}"
    return JsonType(schema, f"an object of at most {kind.count_max} properties, {words}")


def _number(kind: kinds.Int) -> JsonType:
    schema: Schema = {"type": "integer", "minimum": kind.low, "maximum": kind.high}
    match kind:
        case kinds.StateNumber():
            words = [word for word, number in _STATES.items() if number <= kind.high]
            schema = {"type": "string", "enum": words}
            return JsonType(schema, f"one of {', '.join(words)}", _read_state)
        case kinds.PriorityNumber():
            schema = {"anyOf": [schema, {"type": "string", "enum": list(PRIORITIES)}]}
            return JsonType(schema, f"{', '.join(PRIORITIES)} or {kind.allowed()}", _read_priority)
        case kinds.Time():
            schema = {"type": ["string", "null"], "format": "date-time"}
            return JsonType(schema, "a time from 1970 on, such as 2027-01-31T08:00:00Z", _read_time)
        case kinds.Duration():
            low, high = kind.low / 1000, kind.high / 1000
            text = f"a number of seconds from {low:.10g} to {high:.10g}"
            return JsonType(
                {"type": "number", "minimum": low, "maximum": high}, text, _read_seconds
            )
    return JsonType(schema, kind.allowed(), _read_int)


def _read_int(value: Any) -> Any:
    # JSON has one kind of number: 1.0 is an integer.
    return int(value) if isinstance(value, float) and value.is_integer() else value


def _read_state(value: Any) -> int:
    if not isinstance(value, str) or value not in _STATES:
        raise ValueError
    return _STATES[value]


def _read_priority(value: Any) -> Any:
    return PRIORITIES.get(value, value) if isinstance(value, str) else _read_int(value)


def _read_seconds(value: Any) -> int:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise ValueError
    return round(value * 1000)


def _read_time(value: Any) -> int:
    if not isinstance(value, str) or not _TIME.fullmatch(value):
        raise ValueError
    wall_ms = (datetime.fromisoformat(value.upper()) - _EPOCH) // timedelta(milliseconds=1)
    return wall_ms or 1  # in a filter, 0 would mean any time


def _read_id(value: Any) -> bytes:
    if not isinstance(value, str) or not _UUID.fullmatch(value):
        raise ValueError
    return UUID(value).bytes


def _read_base64(value: Any) -> bytes:
    if not isinstance(value, str):
        raise ValueError
    return base64.b64decode(value, altchars=b"-_", validate=True)


# --- terms ----------------------------------------------------------------------------------------
# On the wire, the terms of a task are a map of strings. In JSON each is a field of its own, with
# the type, name and meaning of its option.

# The field of messages that holds the map.
TERMS = "terms"
# The name of an option in Python -> that of its field in JSON, where they differ.
ALIASES = {
    name: field
    for name, one in OPTIONS.items()
    if (wire := OPTIONS[one.alias_of or name].wire) in SubmitTask._fields
    and (field := name_in(REST, SubmitTask, wire)) != name
}

_HINTS = [
    (term, Annotated[Any, Maybe(rule.kind), JsonName(OPTION_OF_TERM[term])])
    for term, rule in RULES.items()
]
_Typed = NamedTuple("_Typed", _HINTS)  # type: ignore[misc]
_LISTS = [term for term, rule in RULES.items() if isinstance(rule.kind, ListOf)]

TERM_FIELDS = {field.name: field for field in fields_of(_Typed, frozenset(RULES))}
TERM_SCHEMAS = {
    name: {**field.json_type.schema, "description": OPTIONS[name].meaning}
    for name, field in TERM_FIELDS.items()
}


def rename_aliases(given: dict[str, Any], fields: Container[str]) -> None:
    """Gives the properties of a request the names of their `fields`. Raises ValueError."""
    for alias, name in ALIASES.items():
        if name in fields and (value := given.pop(alias, None)) is not None:
            if name in given:
                raise ValueError(f"{alias}: is another name for {name}; pass only one of them")
            given[name] = value


def take_terms(given: dict[str, Any]) -> dict[str, str]:
    """Takes the terms out of the properties of a request. Raises ValueError that names one."""
    if TERM_FIELDS.keys().isdisjoint(given):
        return {}
    values = {one.field: one.read(given.pop(name, None)) for name, one in TERM_FIELDS.items()}
    values |= {term: write_tags(values[term] or ()) for term in _LISTS}
    written = write_terms(Terms(**values))
    try:
        read_terms(written)
    except ValueError as error:
        raise ValueError(re.sub(r"(_wall)?_ms\b", "", str(error))) from None
    return written


def shown_terms(written: Mapping[str, str]) -> dict[str, Any]:
    """The terms of a reply, as a request would give them."""
    values = read_terms(written)._asdict()
    values |= {term: read_tags(values[term]) for term in _LISTS}
    said = (one for one in TERM_FIELDS.values() if values[one.field])
    return {one.name: one.write(values[one.field]) for one in said}
