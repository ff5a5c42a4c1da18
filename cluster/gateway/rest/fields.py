"""Fields of messages as JSON: names, values and schemas, all from the registry's kinds.

    on the wire                       in JSON
    delay_ms       1500               delay         1.5, seconds
    ended_wall_ms  1767225600000      ended_at      "2026-01-01T00:00:00Z"; 0 is null
    task_id        16 bytes           task_id       "0197f0a1-b2c3-7d4e-8f90-a1b2c3d4e5f6"
    state          2                  state         "ready"
    after          bytes              after         base64url, to be sent back as it is

Payloads and results are in `contents.py`.
"""

from __future__ import annotations

import base64
import binascii
import math
import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from typing import Any
from uuid import UUID

from taskq.client.options import PRIORITIES
from taskq.fields import (
    Answer,
    Bool,
    Bytes,
    Int,
    Kind,
    ListOf,
    MapOf,
    Maybe,
    Record,
    Text,
    compile_kind,
    kinds_of,
)
from taskq.results import TaskState

Schema = dict[str, Any]
ID_SIZE = 16
STATES = {state.name.lower(): int(state) for state in TaskState}
_STATE_WORDS = {number: word for word, number in STATES.items()}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_UUID = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
# RFC 3339, section 5.6. `datetime` takes more.
_TIME = re.compile(
    r"[0-9]{4}-[0-9]{2}-[0-9]{2}[Tt][0-9]{2}:[0-9]{2}:[0-9]{2}(\.[0-9]+)?([Zz]|[+-][0-9]{2}:[0-9]{2})"
)
_RENAMED = {"id": "task_id", "wall_ms": "time"}


@dataclass(frozen=True)
class Form:
    """How a kind of value looks in JSON. `read` raises ValueError that says what is allowed."""

    schema: Schema
    read: Callable[[Any], Any]
    write: Callable[[Any], Any]


@dataclass(frozen=True)
class Field:
    """One field of a message. `field` is its name there, `name` that in JSON."""

    field: str
    name: str
    kind: Kind
    form: Form
    required: bool
    default: Any

    def read(self, value: Any) -> Any:
        """The value for the message. Raises ValueError that names the field."""
        try:
            found = self.form.read(value)
        except ValueError as error:
            raise ValueError(f"{self.name}: {error}") from None
        if not compile_kind(self.kind)(found):
            raise ValueError(f"{self.name}: {allowed(self.form.schema)}")
        return found


def json_name(field: str) -> str:
    """The name of a field in JSON: without the unit, as every unit is the same there."""
    if field in _RENAMED:
        return _RENAMED[field]
    if field == "run_at_wall_ms":
        return "run_at"
    if field.endswith("_wall_ms"):
        return f"{field.removesuffix('_wall_ms')}_at"
    return re.sub(r"_(ms|secs)(?=_|$)", "", field)


@cache
def fields_of(shape: type, names: frozenset[str]) -> tuple[Field, ...]:
    """Those fields of a message or reply, in order."""
    defaults = shape._field_defaults  # type: ignore[attr-defined]
    return tuple(
        Field(
            field=name,
            name=json_name(name),
            kind=kind,
            form=form_of(name, kind),
            required=name not in defaults and not isinstance(kind, Maybe),
            default=defaults.get(name),
        )
        for name, kind in kinds_of(shape).items()
        if name in names
    )


def form_of(name: str, kind: Kind) -> Form:
    """How the field `name` looks in JSON."""
    if isinstance(kind, Maybe):
        return _nullable(form_of(name, kind.inner))
    if isinstance(kind, Int):
        return _number(name, kind)
    if isinstance(kind, Bytes):
        return _bytes(name, kind)
    if isinstance(kind, ListOf):
        return _list(name, kind)
    if isinstance(kind, MapOf):
        inner = form_of("", kind.value)
        schema: Schema = {
            "type": "object",
            "additionalProperties": inner.schema,
            "maxProperties": kind.count_max,
        }
        if isinstance(kind.key, Text) and kind.key.size_min:
            schema["propertyNames"] = _text(kind.key)
        return Form(schema, _same, _same)
    if isinstance(kind, Record):
        raise TypeError(f"{name}: records are written by `documents.py`")
    if isinstance(kind, Bool):
        return Form({"type": "boolean"}, _same, _same)
    assert isinstance(kind, Text | Answer), f"{name}: a kind that has no form in JSON yet: {kind}"
    return Form(_text(kind) if isinstance(kind, Text) else {}, _same, _same)


def _same(value: Any) -> Any:
    return value


def _text(kind: Text) -> Schema:
    if kind.pattern is not None:
        return {"type": "string", "pattern": f"^{kind.pattern}$"}
    schema: Schema = {"type": "string", "maxLength": kind.size_max}
    return {**schema, "minLength": kind.size_min} if kind.size_min else schema


def _nullable(form: Form) -> Form:
    schema = dict(form.schema)
    if isinstance(schema.get("type"), str):
        schema["type"] = [schema["type"], "null"]
        if "enum" in schema:
            schema["enum"] = [*schema["enum"], None]
    elif schema:
        schema = {"anyOf": [form.schema, {"type": "null"}]}
    return Form(
        schema,
        lambda value: None if value is None else form.read(value),
        lambda value: None if value is None else form.write(value),
    )


def _number(name: str, kind: Int) -> Form:
    if name == "state":
        return Form({"type": "string", "enum": list(STATES)}, _read_state, _STATE_WORDS.__getitem__)
    if name == "priority":
        words = {"type": "string", "enum": list(PRIORITIES)}
        numbers = {"type": "integer", "minimum": kind.low, "maximum": kind.high}
        return Form({"anyOf": [numbers, words]}, _read_priority, _same)
    if name.endswith("wall_ms") or name == "times":
        schema: Schema = {"type": ["string", "null"], "format": "date-time"}
        return Form(schema, _read_time, write_time)
    if re.search(r"_ms(_|$)", name):
        schema = {"type": "number", "minimum": kind.low / 1000, "maximum": kind.high / 1000}
        return Form(schema, _read_seconds, _write_seconds)
    return Form({"type": "integer", "minimum": kind.low, "maximum": kind.high}, _read_int, _same)


def _read_int(value: Any) -> Any:
    # JSON has one kind of number: 1.0 is an integer.
    return int(value) if isinstance(value, float) and value.is_integer() else value


def _read_state(value: Any) -> int:
    if isinstance(value, str) and value in STATES:
        return STATES[value]
    raise ValueError(f"allowed is {', '.join(STATES)}")


def _read_priority(value: Any) -> Any:
    if isinstance(value, str):
        if value not in PRIORITIES:
            raise ValueError(f"allowed is {', '.join(PRIORITIES)} or a number from 0 to 255")
        return PRIORITIES[value]
    return _read_int(value)


def _read_seconds(value: Any) -> int:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise ValueError("allowed is a number of seconds")
    ms = value * 1000
    if isinstance(ms, float) and not math.isfinite(ms):
        raise ValueError("allowed is a smaller number of seconds")
    return round(ms)


def _write_seconds(value: int) -> int | float:
    return value // 1000 if value % 1000 == 0 else value / 1000


def _read_time(value: Any) -> int:
    wanted = "allowed is a time such as 2027-01-31T08:00:00Z"
    if not isinstance(value, str) or not _TIME.fullmatch(value):
        raise ValueError(wanted)
    try:
        return (datetime.fromisoformat(value.upper()) - _EPOCH) // timedelta(milliseconds=1)
    except (ValueError, OverflowError):
        raise ValueError(wanted) from None


def write_time(value: int) -> str | None:
    """Unix milliseconds in RFC 3339; None for 0."""
    if not value:
        return None
    moment = _EPOCH + timedelta(milliseconds=value)
    return moment.isoformat(timespec="milliseconds" if value % 1000 else "seconds")[:-6] + "Z"


def _bytes(name: str, kind: Bytes) -> Form:
    if kind.size_min == kind.size_max == ID_SIZE:
        schema: Schema = {"type": "string", "format": "uuid"}
        return Form(schema, _read_id, lambda value: str(UUID(bytes=value)))
    # A cursor: of use for nothing but to go on.
    schema = {"type": "string", "maxLength": -(-kind.size_max // 3) * 4}
    return Form(schema, _read_cursor, lambda value: base64.urlsafe_b64encode(value).decode())


def _read_id(value: Any) -> bytes:
    if not isinstance(value, str) or not _UUID.fullmatch(value):
        raise ValueError("allowed is a UUID")
    return UUID(value).bytes


def _read_cursor(value: Any) -> bytes:
    try:
        return base64.b64decode(value, altchars=b"-_", validate=True)
    except (binascii.Error, TypeError, ValueError):
        raise ValueError("allowed is what the page before gave") from None


def _list(name: str, kind: ListOf) -> Form:
    inner = form_of(name, kind.inner)
    schema = {"type": "array", "items": inner.schema, "maxItems": kind.count_max}
    if kind.count_min:
        schema["minItems"] = kind.count_min

    def read(value: Any) -> Any:
        return [inner.read(one) for one in value] if isinstance(value, list) else value

    return Form(schema, read, lambda value: [inner.write(one) for one in value])


def allowed(schema: Schema) -> str:
    """What a schema allows, in words."""
    kinds = schema.get("type", "another value")
    kind = kinds if isinstance(kinds, str) else " or ".join(kinds)
    if "minimum" in schema:
        return f"allowed is {kind} from {schema['minimum']:.10g} to {schema['maximum']:.20g}"
    if "pattern" in schema:
        return f"allowed is {kind} matching {schema['pattern']}"
    if "maxLength" in schema:
        least, most = schema.get("minLength", 0), schema["maxLength"]
        return f"allowed is {kind} of {least} to {most} characters"
    if "maxItems" in schema:
        return f"allowed is {kind} of {schema.get('minItems', 0)} to {schema['maxItems']} values"
    return f"allowed is {kind}"
