"""Messages and replies as JSON objects, made from the registry."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache
from typing import Any

from cluster.gateway.http.problem import problem_from
from cluster.gateway.rest import terms
from cluster.gateway.rest.contents import read_content, read_payload, write_content
from cluster.gateway.rest.fields import Field, Schema, fields_of
from taskq.client.forms import REST, converted, name_in
from taskq.errors import Refusal, as_exception
from taskq.fields import (
    Content,
    Kind,
    ListOf,
    Maybe,
    Payload,
    Record,
    TermTexts,
    Time,
    core_of,
    kinds_of,
    meaning_of,
    record_in,
)
from taskq.limits import FRAME_SIZE_MAX
from taskq.messages.flow import PutLimit
from taskq.results import BatchReply, Cause, Done, TaskDetails
from taskq.text.rate import parse_rate
from taskq.text.waiting_text import waiting_text

_RATE: Schema = {"type": "string", "maxLength": 40, "description": "With its period: 500/m"}


def is_content(kind: Kind) -> bool:
    """Whether a field is the payload or the result of a task, or a value of a map."""
    return isinstance(core_of(kind), Content)


def _makes_task(shape: type) -> bool:
    """Whether a request has a payload, which may be given as `args` and `kwargs`."""
    return any(isinstance(kind, Payload) for kind in kinds_of(shape).values())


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


@cache
def fields_by_name(shape: type) -> dict[str, Field]:
    """The fields of a message or reply by their names in JSON, except contents, records and
    terms."""
    wanted = kinds_of(shape).keys() - dict(_special(shape))
    return {field.name: field for field in fields_of(shape, frozenset(wanted))}


# --- replies --------------------------------------------------------------------------------------


def write_reply(reply: Any, *, as_bytes: bool = False) -> dict[str, Any]:
    """The object for a reply, or a record of one."""
    document = converted(reply, REST)
    for name, kind in _special(reply.__class__):
        value = document.pop(name)
        if isinstance(kind, Content):
            task = reply.tasks[0] if type(reply) is TaskDetails else reply
            document |= write_content(name, value, getattr(task, "headers", {}), as_bytes=as_bytes)
        elif isinstance(kind, Record):
            document[name] = [write_reply(one, as_bytes=as_bytes) for one in value]
            if kind.shape is Cause:
                for written, cause in zip(document[name], value, strict=True):
                    written["text"] = waiting_text(cause, reply.wall_ms)
        else:
            document[name] = terms.shown_terms(value)
    return document


@cache
def _special(shape: type) -> list[tuple[str, Kind]]:
    """The fields that are contents, records or terms."""
    kinds = ((name, core_of(kind)) for name, kind in kinds_of(shape).items())
    return [(name, kind) for name, kind in kinds if isinstance(kind, Content | Record | TermTexts)]


def write_answers(reply: BatchReply, member: type) -> dict[str, Any]:
    """One answer for each member of a batch, in order: its reply, or the error."""
    answers = []
    for accepted, fields in reply.answers:
        if accepted:
            answers.append({"ok": True, **write_reply(member(*fields))})
        else:
            problem = problem_from(as_exception(Refusal(*fields)))
            answers.append({"ok": False, "error": problem.document()})
    return {"answers": answers}


# --- requests -------------------------------------------------------------------------------------


def read_command(shape: type, given: Mapping[str, Any], fixed: Mapping[str, Any]) -> Any:
    """A command made of the properties of a request. `fixed`: fields that are known already, by
    their names in the message. Raises ValueError that names what is wrong."""
    given = dict(given)
    values = {**fixed, **_take_task(shape, given), **_take_rate(shape, given)}
    fields = fields_by_name(shape)
    for name, kind in kinds_of(shape).items():
        if name in values:
            continue
        inner = record_in(kind)
        if is_content(kind):
            if (content := read_content(name, given)) is not None:
                values[name] = content
        elif inner is not None and name in given:
            values[name] = _records(name, inner, given.pop(name), kind)
    for name, value in given.items():
        field = fields.get(name)
        if field is None or field.field in fixed:
            known = ", ".join(names_of(shape, fixed)) or "none"
            raise ValueError(f"{name[:60]}: unknown field; the fields are: {known}")
        values[field.field] = field.read(value)
    for name, kind in kinds_of(shape).items():
        if name in values or name in shape._field_defaults:  # type: ignore[attr-defined]
            continue
        if not isinstance(kind, Maybe):
            raise ValueError(f"{name_in(REST, shape, name)}: is required")
        values[name] = None
    return shape(**values)


def _take_task(shape: type, given: dict[str, Any]) -> dict[str, Any]:
    """Takes the fields of a new task out of `given` that are made of several properties."""
    if not _makes_task(shape):
        return {}
    terms.rename_aliases(given, fields_by_name(shape))
    headers = dict(fields_by_name(shape)["headers"].read(given.pop("headers", {})))
    values = {"headers": headers, "payload": read_payload(given, headers)}
    return (
        {**values, terms.TERMS: terms.take_terms(given)}
        if terms.TERMS in kinds_of(shape)
        else values
    )


def _take_rate(shape: type, given: dict[str, Any]) -> dict[str, Any]:
    """Takes a rate out of `given` that is written with its period: "500/m"."""
    if shape is not PutLimit or not isinstance(given.get("rate"), str):
        return {}
    if "period" in given:
        raise ValueError("period: cannot be combined with a rate such as 500/m")
    if len(given["rate"]) > _RATE["maxLength"]:
        raise ValueError("rate: must be a number, or a string such as 500/m")
    rate, period_ms = parse_rate(given.pop("rate"))
    return {"rate": rate, "period_ms": period_ms}


def _records(name: str, shape: type, value: Any, kind: Kind) -> list[Any]:
    assert isinstance(kind, ListOf), "only lists hold records"
    if not isinstance(value, list) or not kind.count_min <= len(value) <= kind.count_max:
        raise ValueError(
            f"{name}: must be an array of {kind.count_min} to {kind.count_max} objects"
        )
    found = []
    for place, member in enumerate(value):
        if not isinstance(member, dict):
            raise ValueError(f"{name}[{place}]: must be an object")
        try:
            found.append(read_command(shape, member, {}))
        except ValueError as error:
            raise ValueError(f"{name}[{place}].{error}") from None
    return found


def names_of(shape: type, fixed: Mapping[str, Any]) -> list[str]:
    """What the properties of a request may be called."""
    names = [one.name for one in fields_by_name(shape).values() if one.field not in fixed]
    for name, kind in kinds_of(shape).items():
        if record_in(kind) is not None:
            names.append(name)
        elif is_content(kind) and name not in fixed:
            names += [name, f"{name}_base64"]
        elif isinstance(kind, TermTexts):
            names += terms.TERM_FIELDS
    return names + (["args", "kwargs"] if _makes_task(shape) else [])


# --- schemas --------------------------------------------------------------------------------------


def schema_of_request(shape: type, fixed: Mapping[str, Any], schemas: dict[str, Schema]) -> Schema:
    """The schema of an object that `read_command` takes. Those of records go into `schemas`."""
    fields = [one for one in fields_by_name(shape).values() if one.field not in fixed]
    properties = {one.name: described(input_schema(one), shape, one.field) for one in fields}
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
    if _makes_task(shape):
        properties |= {a: properties[to] for a, to in terms.ALIASES.items() if to in properties}
        properties["args"] = {"type": "array", "description": "Arguments of the function"}
        properties["kwargs"] = {"type": "object", "description": "Named arguments of the function"}
    if shape is PutLimit:
        properties["rate"] = {"anyOf": [properties["rate"], _RATE]}
    schema: Schema = {"type": "object", "properties": properties, "additionalProperties": False}
    return {**schema, "required": required} if required else schema


def input_schema(field: Field) -> Schema:
    """The schema of a value that a client sends."""
    schema = dict(field.form.schema)
    if schema.get("format") == "date-time" and not isinstance(field.kind, Maybe):
        schema["type"] = "string"
    if not field.required and field.default is not None and field.default != {}:
        schema["default"] = field.write(field.default)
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
        elif inner := record_in(kind):
            properties[name] = {"type": "array", "items": schema_of_reply(inner, schemas)}
            required.append(name)
        elif isinstance(kind, TermTexts):
            properties[name] = {"type": "object", "properties": terms.TERM_SCHEMAS}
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
    """Of what `write_answers` makes."""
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
