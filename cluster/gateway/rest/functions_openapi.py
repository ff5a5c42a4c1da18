"""The OpenAPI document of the functions that a key may call, for generators of typed clients.

It has a path for each function and each signal, and those of the node's own document by which a
caller follows a task. The schemas of a function begin with its name: `ShopCharge_Result`.
"""

from __future__ import annotations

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
_GENERAL = [_TASK + one for one in ("", "/cancel", "/output", "/stream", "/values", "/answer")]
_GENERAL.append("/v1/signals/{name}")
# Of one function, so many signals get a path.
_SIGNAL_COUNT_MAX = 50


async def describe(broker: Broker, general: dict[str, Any], request: Request) -> Response:
    """Answers the request for the document. `general` is that of the node."""
    caller, body = caller_of(request), body_of(request)
    await body.admit(caller)
    check_accept(request)
    try:
        fixed = {"after": None, "limit": 100, "names_only": False, "stale": False}
        question = read_command(ListFunctions, request.query_params, fixed)
    except ValueError as error:
        raise BadRequest(str(error)) from error
    document = Document(general, body.charge)
    while True:
        page = await broker.call(caller, question, room=body.answer.room)
        await body.paced(document.add(page.functions))
        if page.after is None:
            text = await body.paced(document.text(prefix_of(request)))
            return Response(text, media_type=JSON_TYPE)
        question = question._replace(after=page.after)


class Document:
    """Grows function by function. Finished parts are kept as text; `charge` hears of their size."""

    def __init__(self, general: dict[str, Any], charge: Callable[[int], None]) -> None:
        self._general, self._charge = general, charge
        self._paths: dict[str, msgspec.Raw] = {}
        self._schemas: dict[str, msgspec.Raw] = {}
        # The name of a signal -> its schema in each workflow that has it.
        self._signals: dict[str, list[JsonSchema]] = {}
        self._titles: set[str] = set()

    def add(self, functions: list[Function]) -> Steps[None]:
        """A function that cannot be called is left out, and spoils nothing for the others."""
        for one in functions:
            yield
            try:
                function = read_function(one)
            except RequestRefused:
                continue
            if not function.is_encrypted:
                yield from self._add(function)

    def text(self, prefix: str) -> Steps[bytes]:
        """The whole document. `prefix` is the sub-path of a proxy."""
        general = self._general
        for name, types in self._signals.items():
            path = _SIGNAL.replace("{name}", quote(name, safe=""))
            self._paths[path] = self._kept({"post": self._signal(name, types)})
            yield
        paths = {path: general["paths"][path] for path in _GENERAL}
        components = general["components"]
        used = [paths, general["paths"][_SIGNAL], general["paths"][CALL_PATH]["post"]]
        schemas = _needed([*used, components["responses"]], components["schemas"]) | self._schemas
        own = {
            "info": general["info"] | {"title": "taskq functions"},
            "paths": self._paths | paths,
            "components": components | {"schemas": schemas},
        }
        return msgspec.json.encode(
            general | own | ({"servers": [{"url": prefix}]} if prefix else {})
        )

    def _kept(self, part: Any) -> msgspec.Raw:
        text = msgspec.json.encode(part)
        self._charge(len(text))
        return msgspec.Raw(text)

    def _title(self, owner: str, name: str) -> str:
        """A new name in CamelCase. Generators tell names apart only by their letters and digits."""
        words = "".join(one[0].upper() + one[1:] for one in re.findall("[A-Za-z0-9]+", name[:100]))
        title = f"{owner}_{words}" if owner else words if words[:1].isalpha() else f"Call{words}"
        while (key := title.replace("_", "").lower()) in self._titles:
            title += str(len(self._titles))
        self._titles.add(key)
        return title

    def _add(self, function: PublishedFunction) -> Steps[None]:
        # With the queue, so that the same function in another one never takes this name.
        name = function.name.removeprefix(f"{function.queue}.")
        title = self._title("", f"{function.queue} {name}")
        waiting: deque[tuple[str, JsonSchema]] = deque()
        references: dict[str, JsonSchema] = {}

        def named(name: str, schema: JsonSchema) -> JsonSchema:
            waiting.append((self._title(title, name), schema))
            return {"$ref": _SCHEMAS + waiting[-1][0]}

        def refer(name: str) -> JsonSchema:
            if name not in references and name in function.definitions:
                references[name] = named(name, function.definitions[name])
            return references.get(name, {})

        def shown(schema: JsonSchema) -> JsonSchema:
            return cleaned(schema, refer, without=ACCEPTS)

        arguments = named("Arguments", _arguments_of(function))
        call = self._call(function, title, arguments, shown(function.result))
        path = CALL_PATH.format(queue=function.queue, name=quote(function.name, safe=""))
        self._paths[path] = self._kept({"post": call})
        for name, schema in list(function.signals.items())[:_SIGNAL_COUNT_MAX]:
            self._signals.setdefault(name, []).append(shown(schema))
        named("Result", function.result)
        for name, parts in (("Answers", function.answers), ("Values", function.values)):
            if parts:
                named(name, record(parts, []))
        while waiting:
            name, schema = waiting.popleft()
            self._schemas[name] = self._kept(shown(schema))
            yield

    def _call(
        self, function: PublishedFunction, title: str, arguments: JsonSchema, result: JsonSchema
    ) -> dict[str, Any]:
        general: dict[str, Any] = self._general["paths"][CALL_PATH]["post"]
        options = self._general["components"]["schemas"]["CallOptions"]["properties"]
        own = {"kwargs": arguments} | {name: options[name] for name in function.computed}
        if function.carried:
            carried = {"type": "string", "description": "a carried variable, as JSON"}
            own["headers"] = record(dict.fromkeys(function.carried, carried), [])
        is_needed = any(one.required for one in function.arguments.values())
        required = ["kwargs"] * is_needed + function.computed
        body = {"allOf": [{"$ref": _SCHEMAS + "CallOptions"}, record(own, required)]}
        responses, name = dict(general["responses"]), self._title(title, "Task")
        answer = responses["201"]["content"][JSON_TYPE]["schema"]
        properties = answer["properties"] | {"result": result}
        self._schemas[name] = self._kept(answer | {"properties": properties})
        for status in ("200", "201"):
            responses[status] = responses[status] | _json({"$ref": _SCHEMAS + name})
        return general | {
            "operationId": title[0].lower() + title[1:],
            "summary": function.name,
            "description": function.summary,
            "tags": [function.queue],
            "parameters": [one for one in general["parameters"] if one["in"] != "path"],
            "requestBody": {"required": bool(required), **_json(body)},
            "responses": responses,
        }

    def _signal(self, name: str, schemas: list[JsonSchema]) -> dict[str, Any]:
        general: dict[str, Any] = self._general["paths"][_SIGNAL]["post"]
        fields = general["requestBody"]["content"][JSON_TYPE]["schema"]["properties"]
        distinct = list({repr(one): one for one in schemas}.values())
        value = distinct[0] if len(distinct) == 1 else {"anyOf": distinct}
        body = record({"value": value, "key": fields["key"], CHECK: fields[CHECK]}, ["value"])
        return general | {
            "operationId": self._title("signal", name),
            "summary": f"Send the signal {name}",
            "parameters": [one for one in general["parameters"] if one["name"] != "name"],
            "requestBody": {"required": True, **_json(body)},
        }


def _arguments_of(function: PublishedFunction) -> JsonSchema:
    """A default is only described, because some generators would always send it."""
    fields = {}
    for name, one in function.arguments.items():
        fields[name] = dict(one.schema)
        if (default := one.parameter.default) is not one.parameter.empty:
            fields[name]["description"] = f"default: {msgspec.json.encode(default).decode()}"
    required = [name for name, one in function.arguments.items() if one.required]
    further = function.further is not None and (function.further.schema or True)
    return record(fields, required) | {"additionalProperties": further}


def _json(schema: JsonSchema) -> dict[str, Any]:
    return {"content": {JSON_TYPE: {"schema": schema}}}


def _needed(parts: list[Any], schemas: dict[str, JsonSchema]) -> dict[str, Any]:
    """The schemas that these parts refer to, also through others."""
    found = {}
    for part in parts:
        for name in re.findall(_SCHEMAS + r"(\w+)", msgspec.json.encode(part).decode()):
            if name not in found:
                found[name] = schemas[name]
                parts.append(schemas[name])
    return found
