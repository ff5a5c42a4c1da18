"""Reads the fields of commands from JSON, and describes them as JSON schemas.

Commands and replies are named tuples, and the class of such a tuple is called its shape. Each field
has a kind, which describes its type and limits (see `taskq.fields`). This module maps each kind to
a `JsonType`.

`taskq/client/display/notation.py` converts values in the other direction, and `contents.py` handles
payloads and results.
"""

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
# A timestamp as in RFC 3339, section 5.6. `datetime.fromisoformat` alone would accept more.
_TIME = re.compile(
    r"[0-9]{4}-[0-9]{2}-[0-9]{2}[Tt][0-9]{2}:[0-9]{2}:[0-9]{2}(\.[0-9]+)?([Zz]|[+-][0-9]{2}:[0-9]{2})"
)


@dataclass(frozen=True)
class JsonType:
    """Describes how the values of one kind are represented in JSON."""

    schema: Schema
    # Describes the valid values. Error messages put "must be" in front of this text.
    allowed: str
    # Converts a JSON value for the command, and raises ValueError if that is impossible.
    read: Callable[[Any], Any] = lambda value: value


@dataclass(frozen=True)
class Field:
    """One field of a command or reply."""

    field: str  # the name in the named tuple
    name: str  # the name in JSON
    kind: Kind
    json_type: JsonType
    required: bool
    default: Any

    def read(self, value: Any) -> Any:
        """Converts a JSON value to the value for the command, and validates it.

        Raises ValueError with a message that names the field.
        """
        try:
            converted = self.json_type.read(value)
            is_valid = compile_kind(self.kind)
            if is_valid(converted):
                return converted
        except ValueError, OverflowError:
            pass
        raise ValueError(f"{self.name}: must be {self.json_type.allowed}")

    def write(self, value: Any) -> Any:
        """Converts a value of this field to its JSON form."""
        convert = converter(self.kind, REST)
        return value if convert is None else convert(value)


@cache
def fields_of(shape: type, names: frozenset[str]) -> tuple[Field, ...]:
    """Returns the fields of `shape` that are listed in `names`, in their declared order."""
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
    """Returns the JSON representation for the values of a kind."""
    match kind:
        case Maybe(inner):
            return _nullable(_json_type_of(inner))
        case kinds.Selection():
            # A selection is a list that must not be empty: a client may mean "no items" by [], but
            # the node would read "not specified". So [] becomes None, which `Field.read` refuses.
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
            base64_length_max = (kind.size_max + 2) // 3 * 4  # four characters per three bytes
            schema = {"type": "string", "maxLength": base64_length_max}
            is_cursor = isinstance(kind, kinds.Position)
            allowed = "a valid cursor, from the previous page" if is_cursor else "base64url"
            return JsonType(schema, allowed, _read_base64)
        case kinds.Answer():
            return JsonType({}, kind.allowed())
    raise AssertionError(f"REST has no form for {kind}: add one in cluster/gateway/rest/fields.py")


def _text(kind: Text) -> Schema:
    if kind.pattern is not None:
        return {"type": "string", "pattern": f"^{kind.pattern}$"}
    schema: Schema = {"type": "string", "maxLength": kind.size_max}
    return {**schema, "minLength": kind.size_min} if kind.size_min else schema


def _nullable(inner: JsonType) -> JsonType:
    """Returns a type that accepts null in addition to the values of `inner`."""
    schema = dict(inner.schema)
    if isinstance(schema.get("type"), str):
        schema["type"] = [schema["type"], "null"]
        if "enum" in schema:
            schema["enum"] = [*schema["enum"], None]
    elif schema:  # an empty schema already accepts null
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
        if isinstance(value, list) and len(value) <= kind.count_max:
            return [inner.read(item) for item in value]
        return value  # `Field.read` refuses it

    allowed = f"an array of {kind.count_min} to {kind.count_max} items, each {inner.allowed}"
    return JsonType(schema, allowed, read)


def _map(kind: kinds.MapOf) -> JsonType:
    key = _json_type_of(kind.key)
    value = _json_type_of(kind.value)
    schema = {
        "type": "object",
        "additionalProperties": value.schema,
        "maxProperties": kind.count_max,
    }
    if isinstance(kind.key, Text) and kind.key.size_min:
        schema["propertyNames"] = key.schema
    allowed = f"each name {key.allowed} and each value {value.allowed}"
    return JsonType(schema, f"an object of at most {kind.count_max} properties, {allowed}")


def _number(kind: kinds.Int) -> JsonType:
    """Returns the type for a kind that is stored as an integer, such as a state or a time."""
    schema: Schema = {"type": "integer", "minimum": kind.low, "maximum": kind.high}
    match kind:
        case kinds.StateNumber():
            names = [name for name, number in _STATES.items() if number <= kind.high]
            schema = {"type": "string", "enum": names}
            return JsonType(schema, f"one of {', '.join(names)}", _read_state)
        case kinds.PriorityNumber():
            schema = {"anyOf": [schema, {"type": "string", "enum": list(PRIORITIES)}]}
            return JsonType(schema, f"{', '.join(PRIORITIES)} or {kind.allowed()}", _read_priority)
        case kinds.Time():
            schema = {"type": ["string", "null"], "format": "date-time"}
            return JsonType(schema, "a time from 1970 on, such as 2027-01-31T08:00:00Z", _read_time)
        case kinds.Duration():
            # Durations are milliseconds in commands, and seconds in JSON.
            low = kind.low / 1000
            high = kind.high / 1000
            text = f"a number of seconds from {low:.10g} to {high:.10g}"
            return JsonType(
                {"type": "number", "minimum": low, "maximum": high}, text, _read_seconds
            )
    return JsonType(schema, kind.allowed(), _read_int)


def _read_int(value: object) -> object:
    # JSON has only one type of number, so 1.0 counts as an integer.
    return int(value) if isinstance(value, float) and value.is_integer() else value


def _read_state(value: object) -> int:
    if not isinstance(value, str) or value not in _STATES:
        raise ValueError
    return _STATES[value]


def _read_priority(value: object) -> object:
    return PRIORITIES.get(value, value) if isinstance(value, str) else _read_int(value)


def _read_seconds(value: object) -> int:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise ValueError
    return round(value * 1000)


def _read_time(value: object) -> int:
    if not isinstance(value, str) or not _TIME.fullmatch(value):
        raise ValueError
    wall_ms = (datetime.fromisoformat(value.upper()) - _EPOCH) // timedelta(milliseconds=1)
    return wall_ms or 1  # avoid 0, which means "any time" in a filter


def _read_id(value: object) -> bytes:
    if not isinstance(value, str) or not _UUID.fullmatch(value):
        raise ValueError
    return UUID(value).bytes


def _read_base64(value: object) -> bytes:
    if not isinstance(value, str):
        raise ValueError
    return base64.b64decode(value, altchars=b"-_", validate=True)


# --- terms ----------------------------------------------------------------------------------------
# Terms are a task's further options, such as `unique` and `tags`. In the node's protocol they form
# one map of strings. In JSON, each term is a separate property with the name, type and meaning of
# the matching Python option.


def _aliases() -> dict[str, str]:
    """Maps the Python name of each option to its JSON name, where the two differ."""
    aliases = {}
    for name, option in OPTIONS.items():
        protocol_name = OPTIONS[option.alias_of or name].wire
        if protocol_name not in SubmitTask._fields:
            continue
        json_name = name_in(REST, SubmitTask, protocol_name)
        if json_name != name:
            aliases[name] = json_name
    return aliases


# The name of the field that holds the map of terms.
TERMS = "terms"
ALIASES = _aliases()

# An artificial shape with one field for each term, so that `fields_of` can describe the terms.
_TERM_ANNOTATIONS = [
    (term, Annotated[Any, Maybe(rule.kind), JsonName(OPTION_OF_TERM[term])])
    for term, rule in RULES.items()
]
_TermsShape = NamedTuple("_TermsShape", _TERM_ANNOTATIONS)  # type: ignore[misc]
_LIST_TERMS = [term for term, rule in RULES.items() if isinstance(rule.kind, ListOf)]

TERM_FIELDS = {field.name: field for field in fields_of(_TermsShape, frozenset(RULES))}
TERM_SCHEMAS = {
    name: {**field.json_type.schema, "description": OPTIONS[name].meaning}
    for name, field in TERM_FIELDS.items()
}


def rename_aliases(properties: dict[str, object], fields: Container[str]) -> None:
    """Replaces the Python names of options in `properties` with their JSON names.

    Only the JSON names in `fields` are considered. Raises ValueError if a request uses both names.
    """
    for alias, name in ALIASES.items():
        if name not in fields:
            continue
        value = properties.pop(alias, None)
        if value is not None:
            if name in properties:
                raise ValueError(f"{alias}: is another name for {name}; pass only one of them")
            properties[name] = value


def take_terms(properties: dict[str, object]) -> dict[str, str]:
    """Removes the terms from a request's properties, and returns them as a map of strings.

    Raises ValueError with a message that names the invalid term.
    """
    if TERM_FIELDS.keys().isdisjoint(properties):
        return {}
    for name in ("unique", "lane"):
        if properties.get(name) == "":  # The task does without the option of its function.
            del properties[name]
    values = {
        field.field: field.read(properties.pop(name, None)) for name, field in TERM_FIELDS.items()
    }
    # Every list is stored as one string, in the same format as a list of tags.
    values |= {term: write_tags(values[term] or ()) for term in _LIST_TERMS}
    encoded = write_terms(Terms(**values))
    try:
        read_terms(encoded)  # only validates the terms
    except ValueError as error:
        # Turn the protocol's names in the message into JSON names: "debounce_ms" -> "debounce".
        raise ValueError(re.sub(r"(_wall)?_ms\b", "", str(error))) from None
    return encoded


def shown_terms(encoded: Mapping[str, str]) -> dict[str, object]:
    """Converts a task's map of terms to JSON properties, in the same form as in a request."""
    values = read_terms(encoded)._asdict()
    values |= {term: read_tags(values[term]) for term in _LIST_TERMS}
    fields_in_use = (field for field in TERM_FIELDS.values() if values[field.field])
    return {field.name: field.write(values[field.field]) for field in fields_in_use}
