"""The OpenAPI document (3.1) with the JSON schemas of all messages, made from the registry."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from cluster.gateway.http.problem import JSON_TYPE, PROBLEM_TYPE
from cluster.gateway.rest.dead_letters import PLACE_SIZE
from cluster.gateway.rest.documents import (
    ENCRYPTED,
    RATE_LENGTH_MAX,
    fields_by_name,
    is_content,
    makes_task,
)
from cluster.gateway.rest.fields import ALIASES, TERM_SCHEMAS, Field, Schema
from cluster.gateway.rest.functions import (
    CALL_PATH,
    CHECK,
    DOCUMENT_PATH,
    OPTION_FIELDS,
    OUTCOME,
    WAIT,
)
from cluster.gateway.rest.output import RunWrite
from cluster.gateway.rest.requests import BYTES
from cluster.gateway.rest.streams import EVENT_STREAM
from cluster.gateway.rest.talking import NOT_ANSWERED, NewSignal
from cluster.gateway.upstream.ids import is_repeatable
from taskq.app.events import END_SUFFIX
from taskq.client.display.notation import REST, name_in
from taskq.commands import SubmitTask
from taskq.errors import MEANINGS, ErrorCode
from taskq.fields import ListOf, Maybe, TermTexts, Time, file_of, kinds_of, meaning_of, record_in
from taskq.limits import BATCH_COUNT_MAX, FRAME_SIZE_MAX
from taskq.messages.flow import NewTask, PutLimit
from taskq.messages.mailbox import Answer, Deliver
from taskq.messages.maps import Pair
from taskq.messages.steps import Signal
from taskq.registry import MESSAGE_OF, ROUTES, Route, Way
from taskq.results import BatchReply, Cause, ClaimedTask, Done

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
# Bodies that have other fields than their command.
_BODIES: dict[Way, type] = {Way.WRITE: RunWrite, Way.SIGNAL: NewSignal}
_IDEMPOTENCY_KEY = {
    "name": "Idempotency-Key",
    "in": "header",
    "schema": {"type": "string", "minLength": 1, "maxLength": 255, "pattern": "^[!-~]+$"},
    "description": "A repeated request with the same key is carried out only once",
}
_RATE: Schema = {
    "type": "string",
    "maxLength": RATE_LENGTH_MAX,
    "description": "With its period: 500/m",
}


def openapi(version: str) -> dict[str, Any]:
    """The document. `version`: that of the node."""
    schemas: dict[str, Schema] = {"Problem": _problem()}
    paths: dict[str, dict[str, Any]] = {}
    for route in ROUTES:
        operation = _stream(route) if route.way is Way.STREAM else _operation(route, schemas)
        paths.setdefault(route.path, {})[route.method.lower()] = operation
    paths["/v1/events"] = {"get": _events()}
    paths[CALL_PATH]["post"] = _call(paths, schemas)
    paths[DOCUMENT_PATH] = {"get": _functions_document()}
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
                "schema": fields_by_name(SubmitTask)["queue"].json_type.schema,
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


def _call(paths: dict[str, Any], schemas: dict[str, Schema]) -> dict[str, Any]:
    """The call of any function. `functions_openapi.py` makes one of it for each function."""
    submit, view = schemas["Submit"]["properties"], schemas["TaskView"]["properties"]
    about = "How long to wait for the end of the task, to answer with its state and result"
    wait = WAIT.json_type.schema | {"description": about}
    submit = {"queue": OPTION_FIELDS["queue"].json_type.schema} | submit
    options = {name: submit[name] for name in OPTION_FIELDS} | {"wait": wait}
    schemas["CallOptions"] = {"type": "object", "properties": options}
    called = schemas["Submitted"]["properties"] | {name: view[name] for name in OUTCOME}
    answer = {"type": "object", "properties": called, "required": ["task_id", "joined"]}
    arguments = {"type": "object", "properties": {"kwargs": submit["kwargs"]}}
    body = {"allOf": [{"$ref": "#/components/schemas/CallOptions"}, arguments]}
    in_path = [one for one in paths[CALL_PATH]["get"]["parameters"] if one["in"] == "path"]
    return {
        "operationId": "post_queues_queue_functions_name",
        "summary": "Call a function with its own options",
        "description": "Checks the arguments, and submits a task with the options of the function's"
        " decorator. Options in the body override them.",
        "tags": ["queues"],
        "parameters": [*in_path, _IDEMPOTENCY_KEY],
        "requestBody": {"required": False, "content": {JSON_TYPE: {"schema": body}}},
        "responses": {
            "200": _answer("The task already existed", answer),
            "201": _answer("The task was created", answer),
            **_errors(),
        },
    }


def _functions_document() -> dict[str, Any]:
    queue = fields_by_name(SubmitTask)["queue"].json_type.schema
    return {
        "operationId": "get_functions_openapi",
        "summary": "Describe the published functions in OpenAPI",
        "description": "A document from which generators make typed clients of your app.",
        "tags": ["functions"],
        "parameters": [{"name": "queue", "in": "query", "schema": queue}],
        "responses": {"200": _answer("The document", {"type": "object"}), **_errors()},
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
    codes += f"; `{NOT_ANSWERED}`: The workflow has ended or gone on without answering the signal."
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
        "description": _about_of(_BODIES.get(route.way, route.command)),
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
        parameters.append(_IDEMPOTENCY_KEY)
    return {**operation, "parameters": parameters} if parameters else operation


def _name_of(route: Route) -> str:
    """Unique and stable: clients are generated with it."""
    words = [word for word in re.split(r"[/{}]+", route.path) if word and word != "v1"]
    return "_".join([route.method.lower(), *words])


def _in_path(route: Route, name: str) -> dict[str, Any]:
    if name == "claim":
        schema: Schema = {"type": "string", "description": "`claim` of a task that was claimed"}
    elif name == "queue" and route.way in (Way.SUBMIT, Way.CLAIM):
        schema = fields_by_name(SubmitTask)["queue"].json_type.schema
    elif route.way is Way.ONE_OF_MANY:
        schema = {"type": "string", "format": "uuid"}
    elif name == "key" and route.way is Way.ONE_KEY:
        schema = fields_by_name(Pair)[name].json_type.schema
    else:
        fields = fields_by_name(route.command)
        assert name in fields, f"{route.path} in {file_of(route.command)}: {name} is not a field"
        schema = _without_null(_input_schema(fields[name]))
    return {"name": name, "in": "path", "required": True, "schema": schema}


def _in_query(route: Route) -> list[dict[str, Any]]:
    found = [
        {
            "name": field.name,
            "in": "query",
            "required": field.required,
            "schema": _without_null(_input_schema(field)),
            "description": _about_of(route.command, field.field),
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
    shape = {Way.SUBMIT: NewTask, **_BODIES}.get(route.way, route.command)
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
    if route.command in (Signal, Deliver):
        about = "true: refuse a value that does not fit the type that the workflow has published"
        if route.command is Deliver:
            about += ", and take `start` as the call of a function, with its options"
        schema["properties"][CHECK] = {"type": "boolean", "description": about}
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
        return {"200": _answer("One reply per item", _schema_of_answers(row.member, schemas))}
    schema = _schema_of_reply(Pair if route.way is Way.ONE_KEY else row.reply, schemas)
    if route.way is Way.SUBMIT:
        about = "With `unique`: true if this is an earlier task that has the key"
        schemas["Submitted"]["properties"]["joined"] = {"type": "boolean", "description": about}
        where = {"Location": {"schema": {"type": "string"}, "description": "The task's URL"}}
        many = _schema_of_answers(row.reply, schemas)
        known = _answer("The task already existed, or one reply per item of `tasks`", schema)
        known["content"][JSON_TYPE]["schema"] = {"anyOf": [schema, many]}
        return {"200": known, "201": {**_answer("The task was created", schema), "headers": where}}
    if route.way in (Way.SIGNAL, Way.ANSWER):
        asked = _schema_of_reply(Answer, schemas)
        where = {"Location": {"schema": {"type": "string"}, "description": "The answer's URL"}}
        done = _answer("The answer", asked)
        if route.way is Way.SIGNAL:
            done = _answer(
                "The task has the signal; with `wait`, its answer", {"anyOf": [schema, asked]}
            )
        return {"200": done, "202": {**_answer("There is no answer yet", asked), "headers": where}}
    answer = _answer(_about_of(row.reply), schema)
    if route.method == "GET" and "after" in kinds_of(row.reply):
        about = 'The next page, as rel="next"'
        answer["headers"] = {"Link": {"schema": {"type": "string"}, "description": about}}
    return {"200": answer}


def _answer(about: str, schema: Schema) -> dict[str, Any]:
    return {"description": about, "content": {JSON_TYPE: {"schema": schema}}}


def _has_contents(route: Route) -> bool:
    """Whether payloads or results may be in the answer."""
    waiting = [Answer if route.way is Way.SIGNAL else MESSAGE_OF[route.command].reply]
    while waiting:
        shape = waiting.pop()
        for kind in kinds_of(shape).values() if shape is not None else ():
            if is_content(kind):
                return True
            if inner := record_in(kind):
                waiting.append(inner)
    return False


# --- schemas of messages --------------------------------------------------------------------------


def _about_of(shape: type, field: str | None = None) -> str:
    """The docstring of a message or the meaning of a field, with the names and words of JSON."""
    text = " ".join((shape.__doc__ or "").split()) if field is None else meaning_of(shape, field)
    if field is not None and isinstance(kinds_of(shape)[field], Time):
        text = text.replace("; 0:", "; not set:")
    for name in kinds_of(shape):
        text = text.replace(f"`{name}`", f"`{name_in(REST, shape, name)}`")
    return re.sub(r"\bnil\b", "null", text)


def _described(schema: Schema, shape: type, field: str) -> Schema:
    """A schema or parameter with the meaning of the field that it stands for."""
    return {**schema, "description": _about_of(shape, field)}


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
            schemas[f"{inner.__name__}Request"] = schema_of_request(inner, {}, schemas)
            properties[name] = {"$ref": f"#/components/schemas/{inner.__name__}Request"}
            if isinstance(kind, ListOf):
                counts = {"minItems": kind.count_min, "maxItems": kind.count_max}
                properties[name] = {"type": "array", "items": properties[name], **counts}
            if name not in shape._field_defaults:  # type: ignore[attr-defined]
                required.append(name)
        elif isinstance(kind, TermTexts):
            properties |= TERM_SCHEMAS
    if makes_task(shape):
        properties |= {a: properties[to] for a, to in ALIASES.items() if to in properties}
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
    schema = _described(_input_schema(field), shape, field.field)
    if "default" in schema:
        schema["description"] += f" (default: {json.dumps(schema.pop('default'))})"
    return schema


def _input_schema(field: Field) -> Schema:
    """The schema of a value that a client sends."""
    schema = dict(field.json_type.schema)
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
    return {name: _described({}, shape, name), f"{name}_base64": encoded}


def _schema_of_reply(shape: type, schemas: dict[str, Schema]) -> Schema:
    """A reference to the schema of a reply, which goes into `schemas` with those that it needs."""
    reference = {"$ref": f"#/components/schemas/{shape.__name__}"}
    if shape.__name__ in schemas:
        return reference
    schemas[shape.__name__] = {}  # known from now on, also to itself
    fields = fields_by_name(shape).values()
    properties = {one.name: _described(one.json_type.schema, shape, one.field) for one in fields}
    required = [one.name for one in fields]
    for name, kind in kinds_of(shape).items():
        if is_content(kind):
            properties |= _content_schemas(shape, name)
            about = f"true: `{name}_base64` is encrypted with a key of the app"
            properties[ENCRYPTED] = {"type": "boolean", "description": about}
        elif inner := record_in(kind):
            properties[name] = {"type": "array", "items": _schema_of_reply(inner, schemas)}
            required.append(name)
        elif isinstance(kind, TermTexts):
            properties[name] = {"type": "object", "properties": TERM_SCHEMAS}
    if shape is ClaimedTask:
        about = "Stands for this run in the paths below /v1/claims"
        properties["claim"] = {"type": "string", "description": about}
        required.append("claim")
    if shape is Cause:
        properties["text"] = {"type": "string", "description": "The cause as one sentence"}
    schemas[shape.__name__] = {
        "type": "object",
        "description": _about_of(shape),
        "properties": properties,
        "required": required,
    }
    return reference


def _schema_of_answers(member: type, schemas: dict[str, Schema]) -> Schema:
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
        good = {"allOf": [good, _schema_of_reply(member, schemas)]}
    answers = {"type": "array", "items": {"oneOf": [good, error]}}
    return {"type": "object", "properties": {"answers": answers}, "required": ["answers"]}
