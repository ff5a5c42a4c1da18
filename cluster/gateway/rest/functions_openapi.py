"""Builds an OpenAPI document of the published functions, for generating typed clients.

An app publishes a function by storing its options and types in the cluster. The document has one
path for each function that the API key may call, and one for each signal that these functions
receive. The names of a function's schemas begin with the function's queue and name, as in
`ShopCharge_Result`.

The "general" document is the OpenAPI document of the whole REST API (see `openapi.py`). It supplies
the templates for the paths of functions and signals. A few other paths, such as the one that
cancels a task, are copied from the general document unchanged.

Methods that return `Steps` are generators, which `Body.paced` runs in short time slices.
"""

import re
from collections import deque
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from cluster.gateway.http.body import body_of
from cluster.gateway.http.caller import caller_of, prefix_of
from cluster.gateway.http.problem import JSON_TYPE, BadRequest
from cluster.gateway.rest.documents import read_command
from cluster.gateway.rest.functions import CALL_PATH, CHECK
from cluster.gateway.rest.requests import check_accept
from cluster.gateway.upstream.broker import Broker
from taskq.catalogue.function import PublishedFunction, read_function
from taskq.errors import RequestRefused
from taskq.messages.catalogue import Function, ListFunctions
from taskq.primitives.slices import Steps
from taskq.typed.schemas import ACCEPTS, JsonSchema, cleaned, record

_SCHEMAS = "#/components/schemas/"
_TASK = "/v1/tasks/{task_id}"
_SIGNAL = _TASK + "/signals/{name}"
# The paths that are copied from the general document.
_GENERAL_PATHS = [
    _TASK + suffix for suffix in ("", "/cancel", "/output", "/stream", "/values", "/answer")
]
_GENERAL_PATHS.append("/v1/signals/{name}")
# The maximum number of signals of one function that get a path.
_SIGNAL_COUNT_MAX = 50


async def describe(broker: Broker, general: dict[str, Any], request: Request) -> Response:
    """Responds with the OpenAPI document of the functions that the caller may call."""
    caller = caller_of(request)
    body = body_of(request)
    await body.admit(caller)
    check_accept(request)
    try:
        fixed = {"after": None, "limit": 100, "names_only": False, "stale": False}
        query = read_command(ListFunctions, request.query_params, fixed)
    except ValueError as error:
        raise BadRequest(str(error)) from error
    document = Document(general, body.charge)
    while True:
        page = await broker.call(caller, query, reservation=body.answer.reservation)
        await body.paced(document.add(page.functions))
        if page.after is None:
            text = await body.paced(document.text(prefix_of(request)))
            return Response(text, media_type=JSON_TYPE)
        query = query._replace(after=page.after)


class Document:
    """Builds the document, one function at a time.

    Finished parts are stored as JSON text. `charge` is called with the size of each part, so that
    it counts against the request's memory.
    """

    def __init__(self, general: dict[str, Any], charge: Callable[[int], None]) -> None:
        self._general = general
        self._charge = charge
        self._paths: dict[str, msgspec.Raw] = {}
        self._schemas: dict[str, msgspec.Raw] = {}
        # Signal name -> one schema for each workflow that receives the signal.
        self._signals: dict[str, list[JsonSchema]] = {}
        self._titles: set[str] = set()  # the names in use, in lower case and without underscores

    def add(self, functions: list[Function]) -> Steps[None]:
        """Adds functions to the document, but skips those that are invalid or encrypted."""
        for stored in functions:
            yield
            try:
                function = read_function(stored)
            except RequestRefused:
                continue
            if not function.is_encrypted:
                yield from self._add(function)

    def text(self, prefix: str) -> Steps[bytes]:
        """Returns the finished document as JSON.

        `prefix` is the path prefix under which a proxy serves the API.
        """
        general = self._general
        for name, types in self._signals.items():
            path = _SIGNAL.replace("{name}", quote(name, safe=""))
            self._paths[path] = self._encode_part({"post": self._signal(name, types)})
            yield
        paths = {path: general["paths"][path] for path in _GENERAL_PATHS}
        components = general["components"]
        used = [paths, general["paths"][_SIGNAL], general["paths"][CALL_PATH]["post"]]
        schemas = _referenced_schemas([*used, components["responses"]], components["schemas"])
        schemas |= self._schemas
        overrides = {
            "info": general["info"] | {"title": "taskq functions"},
            "paths": self._paths | paths,
            "components": components | {"schemas": schemas},
        }
        if prefix:
            overrides["servers"] = [{"url": prefix}]
        return msgspec.json.encode(general | overrides)

    def _encode_part(self, part: object) -> msgspec.Raw:
        """Encodes a finished part as JSON, and charges for its memory."""
        text = msgspec.json.encode(part)
        self._charge(len(text))
        return msgspec.Raw(text)

    def _title(self, owner: str, name: str) -> str:
        """Returns a unique CamelCase form of `name`, with `owner` as its prefix.

        Uniqueness ignores case and underscores, because code generators do not preserve them.
        """
        parts = re.findall("[A-Za-z0-9]+", name[:100])
        camel_case = "".join(part[0].upper() + part[1:] for part in parts)
        if owner:
            title = f"{owner}_{camel_case}"
        elif camel_case[:1].isalpha():
            title = camel_case
        else:  # a title must begin with a letter
            title = f"Call{camel_case}"
        while _normalized(title) in self._titles:
            title += str(len(self._titles))
        self._titles.add(_normalized(title))
        return title

    def _add(self, function: PublishedFunction) -> Steps[None]:
        """Adds the path, the signals and the schemas of one function."""
        # The title includes the queue, because other queues may have a function of the same name.
        # Avoid naming the queue twice, as for the function "shop.charge" in the queue "shop".
        short_name = function.name.removeprefix(f"{function.queue}.")
        title = self._title("", f"{function.queue} {short_name}")
        pending_schemas: deque[tuple[str, JsonSchema]] = deque()
        references: dict[str, JsonSchema] = {}

        def add_schema(name: str, schema: JsonSchema) -> JsonSchema:
            """Appends a schema to `pending_schemas`, and returns a reference to the schema."""
            schema_title = self._title(title, name)
            pending_schemas.append((schema_title, schema))
            return {"$ref": _SCHEMAS + schema_title}

        def refer(name: str) -> JsonSchema:
            """Returns a reference to a type that the function defines, and adds it on first use."""
            if name not in references and name in function.definitions:
                references[name] = add_schema(name, function.definitions[name])
            return references.get(name, {})

        def clean(schema: JsonSchema) -> JsonSchema:
            """Returns a schema without unsupported keywords, and without taskq's own `ACCEPTS`."""
            return cleaned(schema, refer, without=ACCEPTS)

        arguments = add_schema("Arguments", _arguments_of(function))
        call = self._call(function, title, arguments, clean(function.result))
        path = CALL_PATH.format(queue=function.queue, name=quote(function.name, safe=""))
        self._paths[path] = self._encode_part({"post": call})
        for name, schema in list(function.signals.items())[:_SIGNAL_COUNT_MAX]:
            self._signals.setdefault(name, []).append(clean(schema))
        add_schema("Result", function.result)
        for name, parts in (("Answers", function.answers), ("Values", function.values)):
            if parts:
                add_schema(name, record(parts, []))
        # `clean` can extend `pending_schemas`, when a schema refers to further types.
        while pending_schemas:
            schema_title, schema = pending_schemas.popleft()
            self._schemas[schema_title] = self._encode_part(clean(schema))
            yield

    def _call(
        self, function: PublishedFunction, title: str, arguments: JsonSchema, result: JsonSchema
    ) -> dict[str, Any]:
        """Returns the OpenAPI operation that calls a function."""
        template: dict[str, Any] = self._general["paths"][CALL_PATH]["post"]
        options = self._general["components"]["schemas"]["CallOptions"]["properties"]
        # The app computes some options with Python code, which the gateway cannot run. A REST
        # client must therefore supply those options.
        computed_options = {name: options[name] for name in function.computed}
        body_properties = {"kwargs": arguments} | computed_options
        if function.carried:  # context variables that the app passes to its tasks in headers
            carried = {"type": "string", "description": "a carried variable, as JSON"}
            body_properties["headers"] = record(dict.fromkeys(function.carried, carried), [])
        required = list(function.computed)
        if any(argument.required for argument in function.arguments.values()):
            required.insert(0, "kwargs")
        body = {"allOf": [{"$ref": _SCHEMAS + "CallOptions"}, record(body_properties, required)]}
        responses = dict(template["responses"])
        name = self._title(title, "Task")
        answer = responses["201"]["content"][JSON_TYPE]["schema"]
        properties = answer["properties"] | {"result": result}
        self._schemas[name] = self._encode_part(answer | {"properties": properties})
        for status in ("200", "201"):
            responses[status] = responses[status] | _json({"$ref": _SCHEMAS + name})
        return template | {
            "operationId": title[0].lower() + title[1:],
            "summary": function.name,
            "description": function.summary,
            "tags": [function.queue],
            "parameters": [
                parameter for parameter in template["parameters"] if parameter["in"] != "path"
            ],
            "requestBody": {"required": bool(required), **_json(body)},
            "responses": responses,
        }

    def _signal(self, name: str, schemas: list[JsonSchema]) -> dict[str, Any]:
        """Returns the operation that sends a signal whose value matches any of `schemas`."""
        template: dict[str, Any] = self._general["paths"][_SIGNAL]["post"]
        fields = template["requestBody"]["content"][JSON_TYPE]["schema"]["properties"]
        distinct = list({repr(schema): schema for schema in schemas}.values())
        value = distinct[0] if len(distinct) == 1 else {"anyOf": distinct}
        body = record({"value": value, "key": fields["key"], CHECK: fields[CHECK]}, ["value"])
        return template | {
            "operationId": self._title("signal", name),
            "summary": f"Send the signal {name}",
            "parameters": [
                parameter for parameter in template["parameters"] if parameter["name"] != "name"
            ],
            "requestBody": {"required": True, **_json(body)},
        }


def _normalized(title: str) -> str:
    return title.replace("_", "").lower()


def _arguments_of(function: PublishedFunction) -> JsonSchema:
    """Returns the schema of a function's keyword arguments.

    Defaults appear only in descriptions, because some generated clients would always send a
    declared default.
    """
    fields = {}
    for name, argument in function.arguments.items():
        fields[name] = dict(argument.schema)
        default = argument.parameter.default
        if default is not argument.parameter.empty:
            fields[name]["description"] = f"default: {msgspec.json.encode(default).decode()}"
    required = [name for name, argument in function.arguments.items() if argument.required]
    further: JsonSchema | bool = False
    if function.further is not None:  # the function takes **kwargs
        further = function.further.schema or True  # True allows values of any type
    return record(fields, required) | {"additionalProperties": further}


def _json(schema: JsonSchema) -> dict[str, object]:
    return {"content": {JSON_TYPE: {"schema": schema}}}


def _referenced_schemas(parts: list[Any], schemas: dict[str, JsonSchema]) -> dict[str, Any]:
    """Returns the schemas that `parts` refer to, directly or indirectly."""
    referenced = {}
    for part in parts:
        for name in re.findall(_SCHEMAS + r"(\w+)", msgspec.json.encode(part).decode()):
            if name not in referenced:
                referenced[name] = schemas[name]
                parts.append(schemas[name])  # the outer loop will search this schema too
    return referenced
