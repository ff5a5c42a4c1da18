"""Generates the OpenAPI 3.1 document of the REST API from the routes in `taskq.registry`.

Each route exposes one command. The route's `way` says how a request is translated to that command.
For example, `Way.ONE_OF_MANY` wraps a single task's id in a batch command, and `Way.ONE_KEY` reads
a single key of a stored map.

Commands and replies are named tuples, and the class of such a tuple is called its shape. Each field
has a kind, which describes its type and limits.

The parameter `schemas` holds the document's named schemas. A function that returns a `$ref` also
adds the referenced schema to `schemas`.
"""

import json
import re
from collections.abc import Mapping
from typing import Any

from cluster.gateway.http.problem import BATCH_FAILED, JSON_TYPE, PROBLEM_TYPE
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
from taskq.app.event_format import END_SUFFIX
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

# The error statuses that any request may get, with their descriptions.
ERRORS = {
    400: "A field is invalid or unknown; `detail` names it and what it must be.",
    401: "A valid API key is needed.",
    403: (
        "The key lacks the role or the queue, another web site sent the request, or the node is in"
        " protected mode."
    ),
    404: "There is no such task, queue, worker, schedule, limit or key.",
    406: "The client does not accept JSON.",
    408: "The request did not arrive in time.",
    409: "The task, queue or cluster is not in a state that allows this, or the idempotency key was"
    " used for a different request.",
    413: "The body, the payload or the result is too large.",
    415: "The body is not JSON, its type does not say so, or its encoding is not supported.",
    422: "Some submits of a batch have failed. `answers` has one entry for each, as on success.",
    429: "Too much work is waiting; `Retry-After` says when to try again.",
    431: "The header is too large.",
    503: "The cluster is temporarily unavailable; `Retry-After` says when to try again."
    " With `unknown` the request may have been carried out: send it again.",
}
_API_DESCRIPTION = """\
Durations are in seconds, times are RFC 3339. Unknown fields are refused. \
A name in a path that is `.` or `..`, or has a slash, is written as `-` and given in the query: \
`/v1/queues/-/tasks?queue=..`. \
An API key goes into the header `Authorization: Bearer KEY`, if the node requires one."""
# The request bodies whose fields differ from those of the route's command.
_BODIES: dict[Way, type] = {Way.WRITE: RunWrite, Way.SIGNAL: NewSignal}
_IDEMPOTENCY_KEY: dict[str, object] = {
    "name": "Idempotency-Key",
    "in": "header",
    "schema": {"type": "string", "minLength": 1, "maxLength": 255, "pattern": "^[!-~]+$"},
    "description": "A repeated request with the same key is carried out only once",
}
_RATE: Schema = {
    "type": "string",
    "maxLength": RATE_LENGTH_MAX,
    "description": "A rate with its period, such as 500/m",
}


def openapi(version: str) -> dict[str, Any]:
    """Returns the OpenAPI document for a node of this `version`."""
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
            "description": description,
            "content": {PROBLEM_TYPE: {"schema": {"$ref": "#/components/schemas/Problem"}}},
        }
        for status, description in ERRORS.items()
    }
    key = {"type": "http", "scheme": "bearer", "description": "An API key"}
    return {
        "openapi": "3.1.0",
        "info": {"title": "taskq", "version": version, "description": _API_DESCRIPTION},
        "paths": paths,
        "components": {
            "schemas": dict(sorted(schemas.items())),
            "responses": errors,
            "securitySchemes": {"key": key},
        },
        "security": [{}, {"key": []}],  # the empty alternative makes the key optional
    }


def _events() -> dict[str, object]:
    """Returns the operation for `/v1/events`, which has no command in the registry."""
    cursor = {"type": "string", "pattern": f"^[0-9a-f]{{{2 * PLACE_SIZE}}}$"}
    return {
        "operationId": "get_events",
        "summary": "Read what happens in a queue, as server-sent events",
        "description": "A `queue` event has the new counts. A `dead` event has a dead task.",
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
                "schema": cursor,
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
    """Returns the generic operation that calls a published function.

    An app publishes a function by storing its options and types in the cluster.
    `functions_openapi.py` uses this operation as the template for each function's own operation.
    """
    submit = schemas["Submit"]["properties"]
    view = schemas["TaskView"]["properties"]
    description = "How long to wait for the end of the task, to answer with its state and result"
    wait = WAIT.json_type.schema | {"description": description}
    # The schema "Submit" lacks `queue`, because a submit request has the queue in its path.
    submit = {"queue": OPTION_FIELDS["queue"].json_type.schema} | submit
    options = {name: submit[name] for name in OPTION_FIELDS} | {"wait": wait}
    schemas["CallOptions"] = {"type": "object", "properties": options}
    outcome = {name: view[name] for name in OUTCOME}
    response_properties = schemas["Submitted"]["properties"] | outcome
    answer = {
        "type": "object",
        "properties": response_properties,
        "required": ["task_id", "joined"],
    }
    arguments = {"type": "object", "properties": {"kwargs": submit["kwargs"]}}
    body = {"allOf": [{"$ref": "#/components/schemas/CallOptions"}, arguments]}
    in_path = [
        parameter
        for parameter in paths[CALL_PATH]["get"]["parameters"]
        if parameter["in"] == "path"
    ]
    return {
        "operationId": "post_queues_queue_functions_name",
        "summary": "Call a function with its own options",
        "description": "Checks the arguments, and submits a task with the options of the function's"
        " decorator. Options in the body override them.",
        "tags": ["queues"],
        "parameters": [*in_path, _IDEMPOTENCY_KEY],
        "requestBody": {"required": False, "content": {JSON_TYPE: {"schema": body}}},
        "responses": {
            "200": _json_response("The task already existed", answer),
            "201": _json_response("The task was created", answer),
            **_errors(),
        },
    }


def _functions_document() -> dict[str, object]:
    """Returns the operation that serves the OpenAPI document of the published functions."""
    queue = fields_by_name(SubmitTask)["queue"].json_type.schema
    return {
        "operationId": "get_functions_openapi",
        "summary": "Describe the published functions in OpenAPI",
        "description": "A document from which generators make typed clients of your app.",
        "tags": ["functions"],
        "parameters": [{"name": "queue", "in": "query", "schema": queue}],
        "responses": {"200": _json_response("The document", {"type": "object"}), **_errors()},
    }


def _stream(route: Route) -> dict[str, object]:
    """Returns the operation that streams the output of a task."""
    cursor = {"type": "string", "pattern": f"^([0-9]{{1,18}}-)?[0-9]{{1,18}}({END_SUFFIX})?$"}
    description = "The last `id` that was read: the stream continues after it"
    return {
        "operationId": _operation_id(route),
        "summary": route.summary,
        "description": "The data of each event is a JSON object. A `piece` event has the `text`"
        " that a `step` wrote. `again` means that the earlier pieces of its `step` must be"
        " discarded. `gap` means that pieces are missing. `progress` has the numbers `done` and"
        " `of`. `end` has the final `state` of the task. `problem` reports an error.",
        "tags": ["tasks"],
        "parameters": [
            _path_parameter(route, "task_id"),
            {"name": "after", "in": "query", "schema": cursor, "description": description},
            {
                "name": "Last-Event-ID",
                "in": "header",
                "schema": cursor,
                "description": "Has the same meaning as `after`, and takes precedence",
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


def _errors() -> dict[str, object]:
    return {str(status): {"$ref": f"#/components/responses/{status}"} for status in ERRORS}


def _problem() -> Schema:
    """Returns the schema of an error response."""
    codes = "; ".join(f"`{code}`: {MEANINGS[code]}" for code in ErrorCode)
    codes += f"; `{NOT_ANSWERED}`: The workflow has ended or gone on without answering the signal."
    codes += f"; `{BATCH_FAILED}`: Some submits of a batch have failed, and the others are stored."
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
            "answers": {
                "type": "array",
                "items": {"type": "object"},
                "description": f"With `{BATCH_FAILED}`, one reply per item",
            },
        },
        "required": ["type", "title", "status", "detail"],
    }


def _operation(route: Route, schemas: dict[str, Schema]) -> dict[str, object]:
    """Returns the operation for a route that is not a stream."""
    parameters = [_path_parameter(route, name) for name in re.findall(r"{(\w+)}", route.path)]
    operation: dict[str, Any] = {
        "operationId": _operation_id(route),
        "summary": route.summary,
        "description": _description_of(_BODIES.get(route.way, route.command)),
        "tags": [route.path.split("/")[2]],  # the segment after "/v1"
        "responses": {
            **_success_responses(route, schemas),
            **_errors(),
        },
    }
    if route.way is not Way.ONE_OF_MANY:  # such a route takes only the id in its path
        if route.in_query:
            parameters += _query_parameters(route)
        else:
            operation["requestBody"] = _body(route, schemas)
    if _has_contents(route):
        description = "`base64`: payloads and results as bytes, whatever they hold"
        schema: Schema = {"type": "string", "enum": ["base64"]}
        parameters.append(
            {"name": BYTES, "in": "query", "schema": schema, "description": description}
        )
    if is_repeatable(route.command):
        parameters.append(_IDEMPOTENCY_KEY)
    return {**operation, "parameters": parameters} if parameters else operation


def _operation_id(route: Route) -> str:
    """Returns the `operationId` of a route.

    It must be unique and stable, because generated clients name their methods after it.
    """
    segments = [
        segment for segment in re.split(r"[/{}]+", route.path) if segment and segment != "v1"
    ]
    return "_".join([route.method.lower(), *segments])


def _path_parameter(route: Route, name: str) -> dict[str, object]:
    """Describes the path parameter `name` of a route."""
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


def _query_parameters(route: Route) -> list[dict[str, object]]:
    """Describes the query parameters of a route."""
    parameters = [
        {
            "name": field.name,
            "in": "query",
            "required": field.required,
            "schema": _without_null(_input_schema(field)),
            "description": _description_of(route.command, field.field),
        }
        for field in fields_by_name(route.command).values()
        if field.field not in fixed_fields(route)
    ]
    if route.way is Way.ONE_KEY and "{key}" not in route.path:
        parameters.insert(0, {**_path_parameter(route, "key"), "in": "query"})
    return parameters


def _without_null(schema: Schema) -> Schema:
    """Returns the schema without null, which cannot be written in a path or query."""
    type_names = schema.get("type")
    if isinstance(type_names, list):
        (type_name,) = (value for value in type_names if value != "null")
        schema = {**schema, "type": type_name}
    if "enum" in schema:
        schema = {**schema, "enum": [value for value in schema["enum"] if value is not None]}
    return schema


def fixed_fields(route: Route) -> set[str]:
    """Returns the fields of the command that the route or its path determines.

    A client does not send these fields in the body or the query.
    """
    in_path = set(re.findall(r"{(\w+)}", route.path))
    fixed = {
        field.field for field in fields_by_name(route.command).values() if field.name in in_path
    }
    if route.way is Way.LEASE:  # the path parameter `claim` contains both fields
        fixed |= {"task_id", "token"}
    if route.way is Way.CLAIM:
        fixed |= {"queues"}
    if route.way is Way.ONE_KEY:
        fixed |= {"keys"}
    return fixed | set(route.given)


def _body(route: Route, schemas: dict[str, Schema]) -> dict[str, object]:
    """Describes the request body of a route."""
    shapes_by_way = {Way.SUBMIT: NewTask, **_BODIES}
    shape = shapes_by_way.get(route.way, route.command)
    schema = schema_of_request(shape, dict.fromkeys(fixed_fields(route)), schemas)
    if route.way is Way.SUBMIT:
        schemas["Submit"] = schema
        single = {"$ref": "#/components/schemas/Submit"}
        tasks = {"type": "array", "items": single, "minItems": 1, "maxItems": BATCH_COUNT_MAX}
        batch = {
            "type": "object",
            "properties": {"tasks": tasks, "atomic": {"type": "boolean"}},
            "required": ["tasks"],
            "additionalProperties": False,
        }
        schema = {"anyOf": [single, batch]}
    if route.command in (Signal, Deliver):
        description = (
            "true: refuse a value that does not fit the type that the workflow has published"
        )
        if route.command is Deliver:
            description += ", and take `start` as the call of a function, with its options"
        schema["properties"][CHECK] = {"type": "boolean", "description": description}
    if route.way is Way.CLAIM:
        # A registered worker sends all three of the following fields. Other clients send none of
        # them, and the gateway fills them in.
        names = ["worker_id", "claim_number", "lowest_unanswered"]
        schema = {key: value for key, value in schema.items() if key != "required"}
        schema["dependentRequired"] = {
            name: [other for other in names if other != name] for name in names
        }
    required = bool(schema.get("required"))
    return {"required": required, "content": {JSON_TYPE: {"schema": schema}}}


def _success_responses(route: Route, schemas: dict[str, Schema]) -> dict[str, object]:
    """Describes the successful responses of a route, by status."""
    command_info = MESSAGE_OF[route.command]
    if command_info.reply is Done or route.way in (Way.ONE_OF_MANY, Way.WRITE):
        return {"204": {"description": "Done"}}
    assert command_info.reply is not None, (
        f"{command_info.name} in {file_of(command_info.shape)} needs `reply`"
    )
    if command_info.reply is BatchReply:
        assert command_info.member is not None, "a batch has members"
        return {
            "200": _json_response(
                "One reply per item", _schema_of_answers(command_info.member, schemas)
            )
        }
    schema = _schema_of_reply(Pair if route.way is Way.ONE_KEY else command_info.reply, schemas)
    if route.way is Way.SUBMIT:
        description = "true if an earlier task with the same `unique` key was returned"
        schemas["Submitted"]["properties"]["joined"] = {
            "type": "boolean",
            "description": description,
        }
        headers = {"Location": {"schema": {"type": "string"}, "description": "The task's URL"}}
        batch = _schema_of_answers(command_info.reply, schemas)
        existing = _json_response(
            "The task already existed, or one reply per item of `tasks`", schema
        )
        existing["content"][JSON_TYPE]["schema"] = {"anyOf": [schema, batch]}
        return {
            "200": existing,
            "201": {**_json_response("The task was created", schema), "headers": headers},
        }
    if route.way in (Way.SIGNAL, Way.ANSWER):
        answer_schema = _schema_of_reply(Answer, schemas)
        headers = {"Location": {"schema": {"type": "string"}, "description": "The answer's URL"}}
        answered = _json_response("The answer", answer_schema)
        if route.way is Way.SIGNAL:
            answered = _json_response(
                "The signal was delivered. With `wait`, the response contains the answer",
                {"anyOf": [schema, answer_schema]},
            )
        return {
            "200": answered,
            "202": {**_json_response("There is no answer yet", answer_schema), "headers": headers},
        }
    answer = _json_response(_description_of(command_info.reply), schema)
    if route.method == "GET" and "after" in kinds_of(command_info.reply):  # a paginated listing
        description = 'The next page, as rel="next"'
        answer["headers"] = {"Link": {"schema": {"type": "string"}, "description": description}}
    return {"200": answer}


def _json_response(description: str, schema: Schema) -> dict[str, Any]:
    return {"description": description, "content": {JSON_TYPE: {"schema": schema}}}


def _has_contents(route: Route) -> bool:
    """Returns whether the route's response can contain payloads or results, at any depth."""
    shapes_to_visit = [Answer if route.way is Way.SIGNAL else MESSAGE_OF[route.command].reply]
    while shapes_to_visit:
        shape = shapes_to_visit.pop()
        if shape is None:
            continue
        for kind in kinds_of(shape).values():
            if is_content(kind):
                return True
            if inner := record_in(kind):
                shapes_to_visit.append(inner)
    return False


# --- schemas of messages --------------------------------------------------------------------------


def _description_of(shape: type, field: str | None = None) -> str:
    """Returns the description of a message, or of its `field`, reworded for JSON."""
    if field is None:
        text = " ".join((shape.__doc__ or "").split())
    else:
        text = meaning_of(shape, field)
        if isinstance(kinds_of(shape)[field], Time):
            # The protocol uses 0 for a missing time, but JSON does not.
            text = text.replace("; 0:", "; not set:")
    for name in kinds_of(shape):
        text = text.replace(f"`{name}`", f"`{name_in(REST, shape, name)}`")
    return re.sub(r"\bnil\b", "null", text)


def _described(schema: Schema, shape: type, field: str) -> Schema:
    """Returns a copy of `schema` with the description of a field added."""
    return {**schema, "description": _description_of(shape, field)}


def schema_of_request(
    shape: type, fixed: Mapping[str, object], schemas: dict[str, Schema]
) -> Schema:
    """Returns the schema of the JSON object for a command, without the fields in `fixed`."""
    fields = [field for field in fields_by_name(shape).values() if field.field not in fixed]
    properties = {field.name: _property(shape, field) for field in fields}
    required = [field.name for field in fields if field.required]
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
        properties |= {
            alias: properties[target] for alias, target in ALIASES.items() if target in properties
        }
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
    """Returns the schema of one property of a request body.

    The default appears only in the description. Given a declared default, some code generators make
    the property required, and others always send it.
    """
    schema = _described(_input_schema(field), shape, field.field)
    if "default" in schema:
        schema["description"] += f" (default: {json.dumps(schema.pop('default'))})"
    return schema


def _input_schema(field: Field) -> Schema:
    """Returns the schema of a field as a client sends it, including the default."""
    schema = dict(field.json_type.schema)
    if schema.get("format") == "date-time" and not isinstance(field.kind, Maybe):
        # Any time in a reply may be null. In a request, null is valid only for a `Maybe` field.
        schema["type"] = "string"
    if field.default not in (None, {}):
        default = field.write(field.default)
        if default is not None:
            schema["default"] = default
    return schema


def _content_schemas(shape: type, name: str) -> dict[str, Schema]:
    """Returns the two properties for a payload or result: its JSON value and its Base64 form."""
    encoded: Schema = {
        "type": "string",
        "contentEncoding": "base64",
        "maxLength": (FRAME_SIZE_MAX + 2) // 3 * 4,  # four characters for every three bytes
        "description": f"`{name}` as Base64-encoded bytes",
    }
    return {name: _described({}, shape, name), f"{name}_base64": encoded}


def _schema_of_reply(shape: type, schemas: dict[str, Schema]) -> Schema:
    """Adds the schema of a reply to `schemas`, and returns a reference to it."""
    reference = {"$ref": f"#/components/schemas/{shape.__name__}"}
    if shape.__name__ in schemas:
        return reference
    schemas[shape.__name__] = {}  # a placeholder, which prevents endless recursion
    fields = fields_by_name(shape).values()
    properties = {
        field.name: _described(field.json_type.schema, shape, field.field) for field in fields
    }
    required = [field.name for field in fields]
    for name, kind in kinds_of(shape).items():
        if is_content(kind):
            properties |= _content_schemas(shape, name)
            description = f"true: `{name}_base64` is encrypted with a key of the app"
            properties[ENCRYPTED] = {"type": "boolean", "description": description}
        elif inner := record_in(kind):
            properties[name] = {"type": "array", "items": _schema_of_reply(inner, schemas)}
            required.append(name)
        elif isinstance(kind, TermTexts):
            properties[name] = {"type": "object", "properties": TERM_SCHEMAS}
    if shape is ClaimedTask:
        description = "Stands for this run in the paths below /v1/claims"
        properties["claim"] = {"type": "string", "description": description}
        required.append("claim")
    if shape is Cause:
        properties["text"] = {"type": "string", "description": "The cause as one sentence"}
    schemas[shape.__name__] = {
        "type": "object",
        "description": _description_of(shape),
        "properties": properties,
        "required": required,
    }
    return reference


def _schema_of_answers(member: type, schemas: dict[str, Schema]) -> Schema:
    """Returns the schema of the reply to a batch, whose successes have the shape `member`."""
    error = {
        "type": "object",
        "properties": {
            "ok": {"const": False},
            "error": {"$ref": "#/components/schemas/Problem"},
        },
        "required": ["ok", "error"],
    }
    success: Schema = {
        "type": "object",
        "properties": {"ok": {"const": True}},
        "required": ["ok"],
    }
    if member is not Done:
        success = {"allOf": [success, _schema_of_reply(member, schemas)]}
    answers = {"type": "array", "items": {"oneOf": [success, error]}}
    return {"type": "object", "properties": {"answers": answers}, "required": ["answers"]}
