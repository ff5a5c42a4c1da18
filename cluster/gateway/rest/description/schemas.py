"""The JSON schemas of messages and replies."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from cluster.gateway.rest import terms
from cluster.gateway.rest.documents import (
    ENCRYPTED,
    RATE_LENGTH_MAX,
    fields_by_name,
    is_content,
    makes_task,
)
from cluster.gateway.rest.fields import Field, Schema
from taskq.client.notation import REST, name_in
from taskq.fields import ListOf, Maybe, TermTexts, Time, kinds_of, meaning_of, record_in
from taskq.limits import FRAME_SIZE_MAX
from taskq.messages.flow import PutLimit
from taskq.results import Cause, ClaimedTask, Done

_RATE: Schema = {
    "type": "string",
    "maxLength": RATE_LENGTH_MAX,
    "description": "With its period: 500/m",
}


def about_of(shape: type, field: str | None = None) -> str:
    """The docstring of a message or the meaning of a field, with the names and words of JSON."""
    text = " ".join((shape.__doc__ or "").split()) if field is None else meaning_of(shape, field)
    if field is not None and isinstance(kinds_of(shape)[field], Time):
        text = text.replace("; 0:", "; not set:")
    for name in kinds_of(shape):
        text = text.replace(f"`{name}`", f"`{name_in(REST, shape, name)}`")
    return re.sub(r"\bnil\b", "null", text)


def described(schema: Schema, shape: type, field: str) -> Schema:
    """A schema or parameter with the meaning of the field that it stands for."""
    return {**schema, "description": about_of(shape, field)}


def schema_of_request(shape: type, fixed: Mapping[str, Any], schemas: dict[str, Schema]) -> Schema:
    """The schema of an object that `read_command` takes. Those of records go into `schemas`."""
    fields = [one for one in fields_by_name(shape).values() if one.field not in fixed]
    properties = {one.name: _property(shape, one) for one in fields}
    required = [one.name for one in fields if one.required]
    for name, kind in kinds_of(shape).items():
        if name in fixed:
            continue
        if is_content(kind):
            properties |= _content_schemas(shape, name)
        elif inner := record_in(kind):
            assert isinstance(kind, ListOf), "only lists hold records"
            schemas[f"{inner.__name__}Request"] = schema_of_request(inner, {}, schemas)
            items = {"$ref": f"#/components/schemas/{inner.__name__}Request"}
            properties[name] = {
                "type": "array",
                "items": items,
                "minItems": kind.count_min,
                "maxItems": kind.count_max,
            }
            required.append(name)
        elif isinstance(kind, TermTexts):
            properties |= terms.TERM_SCHEMAS
    if makes_task(shape):
        properties |= {a: properties[to] for a, to in terms.ALIASES.items() if to in properties}
        properties["args"] = {
            "type": "array",
            "items": {},
            "description": "Arguments of the function",
        }
        properties["kwargs"] = {
            "type": "object",
            "additionalProperties": True,
            "description": "Named arguments of the function",
        }
    if shape is PutLimit:
        properties["rate"] = {"anyOf": [properties["rate"], _RATE]}
    schema: Schema = {"type": "object", "properties": properties, "additionalProperties": False}
    return {**schema, "required": required} if required else schema


def _property(shape: type, field: Field) -> Schema:
    """Its default is only described. Some generators would make the property required, and others
    would always send it."""
    schema = described(input_schema(field), shape, field.field)
    if "default" in schema:
        schema["description"] += f" (default: {json.dumps(schema.pop('default'))})"
    return schema


def input_schema(field: Field) -> Schema:
    """The schema of a value that a client sends."""
    schema = dict(field.form.schema)
    if schema.get("format") == "date-time" and not isinstance(field.kind, Maybe):
        schema["type"] = "string"
    if field.default not in (None, {}) and (default := field.write(field.default)) is not None:
        schema["default"] = default
    return schema


def _content_schemas(shape: type, name: str) -> dict[str, Schema]:
    encoded: Schema = {
        "type": "string",
        "contentEncoding": "base64",
        "maxLength": -(-FRAME_SIZE_MAX // 3) * 4,
        "description": f"`{name}` as Base64-encoded bytes",
    }
    return {name: described({}, shape, name), f"{name}_base64": encoded}


def schema_of_reply(shape: type, schemas: dict[str, Schema]) -> Schema:
    """A reference to the schema of a reply, which goes into `schemas` with those that it needs."""
    reference = {"$ref": f"#/components/schemas/{shape.__name__}"}
    if shape.__name__ in schemas:
        return reference
    schemas[shape.__name__] = {}  # known from now on, also to itself
    fields = fields_by_name(shape).values()
    properties = {one.name: described(one.form.schema, shape, one.field) for one in fields}
    required = [one.name for one in fields]
    for name, kind in kinds_of(shape).items():
        if is_content(kind):
            properties |= _content_schemas(shape, name)
            about = f"true: `{name}_base64` is encrypted with a key of the app"
            properties[ENCRYPTED] = {"type": "boolean", "description": about}
        elif inner := record_in(kind):
            properties[name] = {"type": "array", "items": schema_of_reply(inner, schemas)}
            required.append(name)
        elif isinstance(kind, TermTexts):
            properties[name] = {"type": "object", "properties": terms.TERM_SCHEMAS}
    if shape is ClaimedTask:
        about = "Stands for this run in the paths below /v1/claims"
        properties["claim"] = {"type": "string", "description": about}
        required.append("claim")
    if shape is Cause:
        properties["text"] = {"type": "string", "description": "The cause as one sentence"}
    schemas[shape.__name__] = {
        "type": "object",
        "description": about_of(shape),
        "properties": properties,
        "required": required,
    }
    return reference


def schema_of_answers(member: type, schemas: dict[str, Schema]) -> Schema:
    """Of what `answers_text` makes."""
    error = {
        "type": "object",
        "properties": {
            "ok": {"const": False},
            "error": {"$ref": "#/components/schemas/Problem"},
        },
        "required": ["ok", "error"],
    }
    good: Schema = {
        "type": "object",
        "properties": {"ok": {"const": True}},
        "required": ["ok"],
    }
    if member is not Done:
        good = {"allOf": [good, schema_of_reply(member, schemas)]}
    answers = {"type": "array", "items": {"oneOf": [good, error]}}
    return {"type": "object", "properties": {"answers": answers}, "required": ["answers"]}
