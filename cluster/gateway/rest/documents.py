"""Messages and replies as JSON objects, made from the registry."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

from cluster.gateway.http.problem import problem_from
from cluster.gateway.rest.contents import read_content, read_payload, write_content
from cluster.gateway.rest.fields import Field, Schema, fields_of, json_name
from cluster.gateway.rest.terms import TERM_FIELDS, TERM_SCHEMAS, TERMS, shown_terms, take_terms
from taskq.errors import Refusal, as_exception
from taskq.fields import Bytes, Kind, ListOf, Maybe, Record, kinds_of
from taskq.limits import FRAME_SIZE_MAX
from taskq.messages.flow import PutLimit
from taskq.results import BatchReply, Cause, Done
from taskq.text.rate import parse_rate
from taskq.text.waiting_text import waiting_text

CONTENTS = ("payload", "result", "value")
_RATE: Schema = {"type": "string", "maxLength": 40, "description": "With its period: 500/m"}


def is_content(name: str, kind: Kind) -> bool:
    """Whether a field is the payload or the result of a task, or a value of a map."""
    inner = kind.inner if isinstance(kind, Maybe) else kind
    return name in CONTENTS and isinstance(inner, Bytes)


def _makes_task(shape: type) -> bool:
    """Whether a request has a payload, which may be given as `args` and `kwargs`."""
    return "payload" in kinds_of(shape)


def record_in(kind: Kind) -> type | None:
    """The shape of the records in a list; None for any other kind."""
    inner = kind.inner if isinstance(kind, ListOf) else None
    return inner.shape if isinstance(inner, Record) else None


def about_of(shape: type) -> str:
    """The docstring of a message, with the names and words of JSON."""
    text = " ".join((shape.__doc__ or "").split())
    text = re.sub(r"`(\w+_ms)`", lambda found: f"`{json_name(found[1])}`", text)
    return re.sub(r"\bnil\b", "null", text)


@cache
def fields_by_name(shape: type) -> dict[str, Field]:
    """The fields of a message or reply by their names in JSON, except contents, records and
    terms."""
    wanted = {
        name
        for name, kind in kinds_of(shape).items()
        if not is_content(name, kind) and record_in(kind) is None and name != TERMS
    }
    return {field.name: field for field in fields_of(shape, frozenset(wanted))}


# --- replies --------------------------------------------------------------------------------------


def write_reply(reply: Any, *, as_bytes: bool = False) -> dict[str, Any]:
    """The object for a reply, or a record of one."""
    shape: type = type(reply)
    writers, contents, records = _writers(shape)
    document = {name: write(getattr(reply, field)) for field, name, write in writers}
    for name in contents:
        headers = getattr(reply.tasks[0] if "tasks" in records else reply, "headers", {})
        document |= write_content(name, getattr(reply, name), headers, as_bytes=as_bytes)
    for name in records:
        members = getattr(reply, name)
        document[name] = [write_reply(one, as_bytes=as_bytes) for one in members]
    if "causes" in records:
        for written, cause in zip(document["causes"], reply.causes, strict=True):
            written["text"] = waiting_text(cause, reply.wall_ms)
    return document


@cache
def _writers(
    shape: type,
) -> tuple[list[tuple[str, str, Callable[[Any], Any]]], list[str], list[str]]:
    plain = [(one.field, one.name, one.form.write) for one in fields_by_name(shape).values()]
    kinds = kinds_of(shape)
    if TERMS in kinds:
        plain.append((TERMS, TERMS, shown_terms))
    contents = [name for name, kind in kinds.items() if is_content(name, kind)]
    return plain, contents, [name for name, kind in kinds.items() if record_in(kind)]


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
        if is_content(name, kind):
            if (content := read_content(name, given)) is not None:
                values[name] = content
        elif inner is not None and name in given:
            values[name] = _records(name, inner, given.pop(name), kind)
    for name, value in given.items():
        field = fields.get(name)
        if field is None or field.field in fixed:
            known = ", ".join(names_of(shape, fixed)) or "none"
            raise ValueError(f"{name[:60]}: unknown; there are: {known}")
        values[field.field] = field.read(value)
    for name, kind in kinds_of(shape).items():
        if name in values or name in shape._field_defaults:  # type: ignore[attr-defined]
            continue
        if not isinstance(kind, Maybe):
            raise ValueError(f"{json_name(name)}: is missing")
        values[name] = None
    return shape(**values)


def _take_task(shape: type, given: dict[str, Any]) -> dict[str, Any]:
    """Takes the fields of a new task out of `given` that are made of several properties."""
    if not _makes_task(shape):
        return {}
    headers = dict(fields_by_name(shape)["headers"].read(given.pop("headers", {})))
    values = {"headers": headers, "payload": read_payload(given, headers)}
    return {**values, TERMS: take_terms(given)} if TERMS in kinds_of(shape) else values


def _take_rate(shape: type, given: dict[str, Any]) -> dict[str, Any]:
    """Takes a rate out of `given` that is written with its period: "500/m"."""
    if shape is not PutLimit or not isinstance(given.get("rate"), str):
        return {}
    if "period" in given:
        raise ValueError("period: a rate such as 500/m has its own")
    if len(given["rate"]) > _RATE["maxLength"]:
        raise ValueError("rate: allowed is a number, or a text such as 500/m")
    rate, period_ms = parse_rate(given.pop("rate"))
    return {"rate": rate, "period_ms": period_ms}


def _records(name: str, shape: type, value: Any, kind: Kind) -> list[Any]:
    assert isinstance(kind, ListOf), "only lists hold records"
    if not isinstance(value, list) or not kind.count_min <= len(value) <= kind.count_max:
        raise ValueError(f"{name}: allowed is a list of {kind.count_min} to {kind.count_max}")
    found = []
    for place, member in enumerate(value):
        if not isinstance(member, dict):
            raise ValueError(f"{name}[{place}]: allowed is an object")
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
        elif is_content(name, kind) and name not in fixed:
            names += [name, f"{name}_base64"]
        elif name == TERMS:
            names += TERM_FIELDS
    return names + (["args", "kwargs"] if _makes_task(shape) else [])


# --- schemas --------------------------------------------------------------------------------------


def schema_of_request(shape: type, fixed: Mapping[str, Any], schemas: dict[str, Schema]) -> Schema:
    """The schema of an object that `read_command` takes. Those of records go into `schemas`."""
    fields = [one for one in fields_by_name(shape).values() if one.field not in fixed]
    properties = {one.name: input_schema(one) for one in fields}
    required = [one.name for one in fields if one.required]
    for name, kind in kinds_of(shape).items():
        if name in fixed:
            continue
        if is_content(name, kind):
            properties |= _content_schemas(name, "What a worker gets" if name == "payload" else "")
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
        elif name == TERMS:
            properties |= TERM_SCHEMAS
    if _makes_task(shape):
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
        schema["default"] = field.form.write(field.default)
    return schema


def _content_schemas(name: str, about: str) -> dict[str, Schema]:
    encoded: Schema = {
        "type": "string",
        "contentEncoding": "base64",
        "maxLength": -(-FRAME_SIZE_MAX // 3) * 4,
        "description": "The same as bytes",
    }
    value: Schema = {"description": about or "Any JSON value"}
    return {name: value, f"{name}_base64": encoded}


def schema_of_reply(shape: type, schemas: dict[str, Schema]) -> Schema:
    """A reference to the schema of a reply, which goes into `schemas` with those that it needs."""
    reference = {"$ref": f"#/components/schemas/{shape.__name__}"}
    if shape.__name__ in schemas:
        return reference
    schemas[shape.__name__] = {}  # known from now on, also to itself
    fields = fields_by_name(shape).values()
    properties = {one.name: one.form.schema for one in fields}
    required = [one.name for one in fields]
    for name, kind in kinds_of(shape).items():
        if is_content(name, kind):
            properties |= _content_schemas(name, "")
        elif inner := record_in(kind):
            properties[name] = {"type": "array", "items": schema_of_reply(inner, schemas)}
            required.append(name)
        elif name == TERMS:
            properties[name] = {"type": "object", "properties": TERM_SCHEMAS}
    if shape is Cause:
        properties["text"] = {"type": "string", "description": "The same in one sentence"}
    about = about_of(shape)
    schemas[shape.__name__] = {
        "type": "object",
        "description": about,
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
