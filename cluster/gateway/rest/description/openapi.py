"""The OpenAPI document (3.1), made from the registry."""

from __future__ import annotations

import re
from typing import Any

from cluster.gateway.http.problem import PROBLEM_TYPE
from cluster.gateway.ids import is_repeatable
from cluster.gateway.rest.dead_letters import PLACE_SIZE
from cluster.gateway.rest.description.schemas import (
    about_of,
    input_schema,
    schema_of_answers,
    schema_of_reply,
    schema_of_request,
)
from cluster.gateway.rest.documents import fields_by_name, is_content
from cluster.gateway.rest.encodings import JSON_TYPE
from cluster.gateway.rest.fields import Schema
from cluster.gateway.rest.output import END_SUFFIX, RunWrite
from cluster.gateway.rest.requests import BYTES
from cluster.gateway.rest.streams import EVENT_STREAM
from taskq.commands import SubmitTask
from taskq.errors import MEANINGS, ErrorCode
from taskq.fields import file_of, kinds_of, record_in
from taskq.limits import BATCH_COUNT_MAX
from taskq.messages.flow import NewTask
from taskq.messages.maps import Pair
from taskq.registry import MESSAGE_OF, ROUTES, Route, Way
from taskq.results import BatchReply, Done

# What any request may be answered with, and what it means.
ERRORS = {
    400: "A field is invalid or unknown; `detail` names it and what it must be.",
    401: "A valid API key is needed.",
    403: "The key lacks the role or the queue, or another web site sent the request.",
    404: "There is no such task, queue, worker, schedule, limit or key.",
    406: "The client does not accept JSON.",
    408: "The request did not arrive in time.",
    409: "The task, queue or cluster is not in a state that allows this, or the idempotency key was"
    " used for a different request.",
    413: "The body, the payload or the result is too large.",
    415: "The body is not JSON, its type does not say so, or its encoding is not supported.",
    429: "Too much work is waiting; `Retry-After` says when to try again.",
    431: "The header is too large.",
    503: "The cluster is temporarily unavailable; `Retry-After` says when to try again."
    " With `unknown` the request may have been carried out: send it again.",
}
_ABOUT = """\
Durations are in seconds, times are RFC 3339. Unknown fields are refused. \
A name in a path that is `.` or `..`, or has a slash, is written as `-` and given in the query: \
`/v1/queues/-/tasks?queue=..`. \
An API key goes into the header `Authorization: Bearer KEY`, if the node requires one."""


def openapi(version: str) -> dict[str, Any]:
    """The document. `version`: that of the node."""
    schemas: dict[str, Schema] = {"Problem": _problem()}
    paths: dict[str, dict[str, Any]] = {}
    for route in ROUTES:
        operation = _stream(route) if route.way is Way.STREAM else _operation(route, schemas)
        paths.setdefault(route.path, {})[route.method.lower()] = operation
    paths["/v1/events"] = {"get": _events()}
    errors = {
        str(status): {
            "description": about,
            "content": {PROBLEM_TYPE: {"schema": {"$ref": "#/components/schemas/Problem"}}},
        }
        for status, about in ERRORS.items()
    }
    key = {"type": "http", "scheme": "bearer", "description": "An API key"}
    return {
        "openapi": "3.1.0",
        "info": {"title": "taskq", "version": version, "description": _ABOUT},
        "paths": paths,
        "components": {
            "schemas": dict(sorted(schemas.items())),
            "responses": errors,
            "securitySchemes": {"key": key},
        },
        "security": [{}, {"key": []}],
    }


def _events() -> dict[str, Any]:
    """The one answer that is no command."""
    place = {"type": "string", "pattern": f"^[0-9a-f]{{{2 * PLACE_SIZE}}}$"}
    return {
        "operationId": "get_events",
        "summary": "Read what happens in a queue, as server-sent events",
        "description": "`queue`: its counts, when they have changed. `dead`: a task that is dead.",
        "tags": ["events"],
        "parameters": [
            {
                "name": "queue",
                "in": "query",
                "required": True,
                "schema": fields_by_name(SubmitTask)["queue"].form.schema,
            },
            {
                "name": "Last-Event-ID",
                "in": "header",
                "schema": place,
                "description": "The last `id` that was read: the stream continues after it",
            },
        ],
        "responses": {
            "200": {
                "description": "Events, until one side closes the connection",
                "content": {EVENT_STREAM: {"schema": {"type": "string"}}},
            },
            **_errors(),
        },
    }


def _stream(route: Route) -> dict[str, Any]:
    cursor = {"type": "string", "pattern": f"^([0-9]{{1,18}}-)?[0-9]{{1,18}}({END_SUFFIX})?$"}
    about = "The last `id` that was read: the stream continues after it"
    return {
        "operationId": _name_of(route),
        "summary": route.summary,
        "description": "The data of each event is a JSON object. `piece`: `text` and `step`."
        " `again`: discard the pieces of this `step`. `gap`: pieces are missing. `progress`: `done`"
        " and `of`. `end`: the task has ended in this `state`. `problem`: an error.",
        "tags": ["tasks"],
        "parameters": [
            _in_path(route, "task_id"),
            {"name": "after", "in": "query", "schema": cursor, "description": about},
            {
                "name": "Last-Event-ID",
                "in": "header",
                "schema": cursor,
                "description": "As `after`, which it overrides",
            },
        ],
        "responses": {
            "200": {
                "description": "Events, until the task has ended",
                "content": {EVENT_STREAM: {"schema": {"type": "string"}}},
            },
            "204": {"description": "The `id` is that of the event `end`"},
            **_errors(),
        },
    }


def _errors() -> dict[str, Any]:
    return {str(status): {"$ref": f"#/components/responses/{status}"} for status in ERRORS}


def _problem() -> Schema:
    codes = "; ".join(f"`{code}`: {MEANINGS[code]}" for code in ErrorCode)
    return {
        "type": "object",
        "description": "An error in the format of RFC 9457.",
        "properties": {
            "type": {"type": "string", "description": codes},
            "title": {"type": "string"},
            "status": {"type": "integer"},
            "detail": {"type": "string", "description": "A human-readable explanation"},
            "unknown": {
                "type": "boolean",
                "description": "true: the request may have been carried out anyway",
            },
        },
        "required": ["type", "title", "status", "detail"],
    }


def _operation(route: Route, schemas: dict[str, Schema]) -> dict[str, Any]:
    parameters = [_in_path(route, name) for name in re.findall(r"{(\w+)}", route.path)]
    operation: dict[str, Any] = {
        "operationId": _name_of(route),
        "summary": route.summary,
        "description": about_of(RunWrite if route.way is Way.WRITE else route.command),
        "tags": [route.path.split("/")[2]],
        "responses": {
            **_good(route, schemas),
            **_errors(),
        },
    }
    if route.in_query and route.way is not Way.ONE_OF_MANY:
        parameters += _in_query(route)
    elif not route.in_query and route.way is not Way.ONE_OF_MANY:
        operation["requestBody"] = _body(route, schemas)
    if _has_contents(route):
        about = "`base64`: payloads and results as bytes, whatever they hold"
        schema: Schema = {"type": "string", "enum": ["base64"]}
        parameters.append({"name": BYTES, "in": "query", "schema": schema, "description": about})
    if is_repeatable(route.command):
        about = "A repeated request with the same key is carried out only once"
        schema = {"type": "string", "minLength": 1, "maxLength": 255, "pattern": "^[!-~]+$"}
        header = {"name": "Idempotency-Key", "in": "header", "schema": schema}
        parameters.append({**header, "description": about})
    return {**operation, "parameters": parameters} if parameters else operation


def _name_of(route: Route) -> str:
    """Unique and stable: clients are generated with it."""
    words = [word for word in re.split(r"[/{}]+", route.path) if word and word != "v1"]
    return "_".join([route.method.lower(), *words])


def _in_path(route: Route, name: str) -> dict[str, Any]:
    if name == "claim":
        schema: Schema = {"type": "string", "description": "`claim` of a task that was claimed"}
    elif name == "queue" and route.way in (Way.SUBMIT, Way.CLAIM):
        schema = fields_by_name(SubmitTask)["queue"].form.schema
    elif route.way is Way.ONE_OF_MANY:
        schema = {"type": "string", "format": "uuid"}
    elif name == "key" and route.way is Way.ONE_KEY:
        schema = fields_by_name(Pair)[name].form.schema
    else:
        fields = fields_by_name(route.command)
        assert name in fields, f"{route.path} in {file_of(route.command)}: {name} is not a field"
        schema = _without_null(input_schema(fields[name]))
    return {"name": name, "in": "path", "required": True, "schema": schema}


def _in_query(route: Route) -> list[dict[str, Any]]:
    found = [
        {
            "name": field.name,
            "in": "query",
            "required": field.required,
            "schema": _without_null(input_schema(field)),
            "description": about_of(route.command, field.field),
        }
        for field in fields_by_name(route.command).values()
        if field.field not in fixed_fields(route)
    ]
    if route.way is Way.ONE_KEY and "{key}" not in route.path:
        found.insert(0, {**_in_path(route, "key"), "in": "query"})
    return found


def _without_null(schema: Schema) -> Schema:
    """A path or query has no null: a parameter is left out."""
    kinds = schema.get("type")
    if isinstance(kinds, list):
        (kind,) = (one for one in kinds if one != "null")
        schema = {**schema, "type": kind}
    if "enum" in schema:
        schema = {**schema, "enum": [one for one in schema["enum"] if one is not None]}
    return schema


def fixed_fields(route: Route) -> set[str]:
    """Fields of the command that a client does not send in the body."""
    in_path = set(re.findall(r"{(\w+)}", route.path))
    fixed = {one.field for one in fields_by_name(route.command).values() if one.name in in_path}
    if route.way is Way.LEASE:
        fixed |= {"task_id", "token"}
    if route.way is Way.CLAIM:
        fixed |= {"queues"}
    if route.way is Way.ONE_KEY:
        fixed |= {"keys"}
    return fixed | set(route.given)


def _body(route: Route, schemas: dict[str, Schema]) -> dict[str, Any]:
    shape = {Way.SUBMIT: NewTask, Way.WRITE: RunWrite}.get(route.way, route.command)
    schema = schema_of_request(shape, dict.fromkeys(fixed_fields(route)), schemas)
    if route.way is Way.SUBMIT:
        schemas["Submit"] = schema
        one = {"$ref": "#/components/schemas/Submit"}
        tasks = {"type": "array", "items": one, "minItems": 1, "maxItems": BATCH_COUNT_MAX}
        many = {
            "type": "object",
            "properties": {"tasks": tasks, "atomic": {"type": "boolean"}},
            "required": ["tasks"],
            "additionalProperties": False,
        }
        schema = {"anyOf": [one, many]}
    if route.way is Way.CLAIM:
        # Who has registered a worker gives all three; the gateway stands in for others.
        names = ["worker_id", "claim_number", "lowest_unanswered"]
        schema = {key: value for key, value in schema.items() if key != "required"}
        schema["dependentRequired"] = {
            name: [one for one in names if one != name] for name in names
        }
    required = bool(schema.get("required"))
    return {"required": required, "content": {JSON_TYPE: {"schema": schema}}}


def _good(route: Route, schemas: dict[str, Schema]) -> dict[str, Any]:
    row = MESSAGE_OF[route.command]
    if row.reply is Done or route.way in (Way.ONE_OF_MANY, Way.WRITE):
        return {"204": {"description": "Done"}}
    assert row.reply is not None, f"{row.name} in {file_of(row.shape)} needs `reply`"
    if row.reply is BatchReply:
        assert row.member is not None, "a batch has members"
        return {"200": _answer("One reply per item", schema_of_answers(row.member, schemas))}
    schema = schema_of_reply(Pair if route.way is Way.ONE_KEY else row.reply, schemas)
    if route.way is Way.SUBMIT:
        about = "With `unique`: true if this is an earlier task that has the key"
        schemas["Submitted"]["properties"]["joined"] = {"type": "boolean", "description": about}
        where = {"Location": {"schema": {"type": "string"}, "description": "The task's URL"}}
        many = schema_of_answers(row.reply, schemas)
        known = _answer("The task already existed, or one reply per item of `tasks`", schema)
        known["content"][JSON_TYPE]["schema"] = {"anyOf": [schema, many]}
        return {"200": known, "201": {**_answer("The task was created", schema), "headers": where}}
    answer = _answer(about_of(row.reply), schema)
    if route.method == "GET" and "after" in kinds_of(row.reply):
        about = 'The next page, as rel="next"'
        answer["headers"] = {"Link": {"schema": {"type": "string"}, "description": about}}
    return {"200": answer}


def _answer(about: str, schema: Schema) -> dict[str, Any]:
    return {"description": about, "content": {JSON_TYPE: {"schema": schema}}}


def _has_contents(route: Route) -> bool:
    """Whether payloads or results may be in the answer."""
    waiting = [MESSAGE_OF[route.command].reply]
    while waiting:
        shape = waiting.pop()
        for kind in kinds_of(shape).values() if shape is not None else ():
            if is_content(kind):
                return True
            if inner := record_in(kind):
                waiting.append(inner)
    return False
