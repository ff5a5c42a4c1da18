"""REST: a resource for each path of the registry's routes, and what answers its requests."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any
from urllib.parse import quote, urlencode
from uuid import UUID

from starlette import routing
from starlette.convertors import PathConvertor, register_url_convertor
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response

from cluster.gateway.broker import Caller
from cluster.gateway.http.application import Handler, Resource
from cluster.gateway.http.caller import caller_of
from cluster.gateway.http.problem import Problem, problem_from
from cluster.gateway.ids import id_field_of, with_ids
from cluster.gateway.interface import Context
from cluster.gateway.rest.claims import Claims
from cluster.gateway.rest.documents import (
    fields_by_name,
    read_command,
    write_answers,
    write_reply,
)
from cluster.gateway.rest.events import Events
from cluster.gateway.rest.openapi import openapi
from cluster.gateway.rest.requests import JSON_TYPE, bytes_wanted, read_body, read_query, value_of
from cluster.gateway.rest.submits import id_of_key, read_batch, read_task, without_terms
from cluster.gateway.rest.try_page import TRY_HEADERS, TRY_PAGE
from cluster.gateway.rest.warnings import warning_headers
from taskq.client.forms import REST, name_in
from taskq.commands import ClaimTask, QueryStatus
from taskq.errors import ErrorCode, NotFound, Refusal, as_exception
from taskq.messages.flow import Enqueue, Enqueued
from taskq.messages.maps import Pair
from taskq.registry import MESSAGE_OF, ROUTES, Route, Way
from taskq.results import BatchReply, Claimed, Done
from taskq.telemetry.trace_context import carrying, context_of

_CLAIM = re.compile(r"([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})\.([0-9]{1,19})")
IDEMPOTENCY_KEY_SIZE_MAX = 255
_KEY_AND_ID = "cannot be combined with the header Idempotency-Key"


class _AnyText(PathConvertor):
    regex = r"[\s\S]+"


register_url_convertor("any", _AnyText())


def rest_routes(context: Context) -> list[routing.BaseRoute]:
    """The resources, in the order of `ROUTES`."""
    answers = _Answers(context)
    methods: dict[str, dict[str, Handler]] = {}
    for route in ROUTES:
        methods.setdefault(route.pattern, {})[route.method] = partial(answers.answer, route)
    document = JSONResponse(openapi(context.settings.version)).body

    async def described(_: Request) -> Response:
        return Response(document, media_type=JSON_TYPE)

    async def tried(_: Request) -> Response:
        return Response(TRY_PAGE, media_type="text/html", headers=TRY_HEADERS)

    return [
        routing.Route("/openapi.json", Resource({"GET": described})),
        routing.Route("/try", Resource({"GET": tried})),
        routing.Route("/v1/events", Resource({"GET": Events(context).answer})),
        *(routing.Route(path, Resource(found)) for path, found in methods.items()),
    ]


class _Answers:
    """Makes commands of requests, and answers of replies."""

    def __init__(self, context: Context) -> None:
        self._broker = context.broker
        self._claims = Claims(context.broker, f"rest@{context.settings.node_id}")
        self._ways: dict[Way, Callable[..., Awaitable[Response]]] = {
            Way.PLAIN: self._plain,
            Way.SUBMIT: self._submit,
            Way.CLAIM: self._claim,
            Way.LEASE: self._lease,
            Way.ONE_OF_MANY: self._one_of_many,
            Way.ONE_KEY: self._one_key,
        }

    async def answer(self, route: Route, request: Request) -> Response:
        """Answers a request for a route."""
        caller = caller_of(request)
        given = read_query(route, request) if route.in_query else await read_body(request)
        try:
            return await self._ways[route.way](route, request, caller, given)
        except ValueError as error:
            raise Problem(400, ErrorCode.INVALID_REQUEST, str(error)) from error

    async def _plain(
        self, route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        rate = given.get("rate")
        command = read_command(route.command, given, _fixed(route, request.path_params))
        reply = await self._call(request, caller, _repeatable(request, command))
        response = _response(request, route, reply)
        response.headers.update(warning_headers(command, rate))
        return response

    async def _one_key(
        self, route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        path = request.path_params
        key = fields_by_name(Pair)["key"].read(path["key"])
        fixed = {**_fixed(route, {"map": path["map"]}), "keys": [key]}
        reply = await self._call(request, caller, read_command(route.command, given, fixed))
        if not reply.pairs:
            raise Problem(404, ErrorCode.NOT_FOUND, "there is no such key")
        return _response(request, route, reply.pairs[0])

    async def _lease(
        self, route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        found = _CLAIM.fullmatch(request.path_params["claim"])
        if found is None or int(found[2]) >> 63:
            raise Problem(404, ErrorCode.NOT_FOUND, "there is no such claim")
        fixed = {**route.given, "task_id": UUID(found[1]).bytes, "token": int(found[2])}
        command = read_command(route.command, given, fixed)
        return _response(request, route, await self._broker.call(caller, command))

    async def _one_of_many(
        self, route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        if given:
            raise ValueError(f"{next(iter(given))[:60]}: unknown field; this request has no fields")
        (field,) = fields_by_name(route.command).values()
        command = route.command(field.read([request.path_params["task_id"]]))
        _only_answer(await self._broker.call(caller, command))
        return Response(status_code=204)

    async def _submit(
        self, route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        queue = _fixed(route, request.path_params)["queue"]
        key = _idempotency_key(request)
        traced = context_of(request.headers.items())
        if "tasks" in given:
            batch = read_batch(given, queue, key)
            reply = await self._broker.call(caller, carrying(batch, traced))
            return JSONResponse(write_answers(reply, _member_of(type(batch))))
        if key is not None and "task_id" in given:
            raise ValueError(f"task_id: {_KEY_AND_ID}")
        task = read_task(given, queue, key)
        known = task.id is not None and await self._is_known(caller, task.id)
        task = carrying(with_ids(task), traced)
        if task.terms:
            reply = Enqueued(*_only_answer(await self._broker.call(caller, Enqueue([task]))))
            known = known or reply.joined
        else:
            reply = await self._broker.call(caller, without_terms(task))
        document = write_reply(reply)
        where = {"Location": f"/v1/tasks/{document['task_id']}"}
        return JSONResponse(document, 200 if known else 201, where)

    async def _is_known(self, caller: Caller, task_id: bytes) -> bool:
        """Whether there is such a task, as far as this node has heard."""
        try:
            await self._broker.call(caller, QueryStatus(task_id, 0, False, True))
        except NotFound:
            return False
        return True

    async def _claim(
        self, route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        queue = request.path_params["queue"]
        fixed: dict[str, Any] = {"queues": [queue]}
        registered = "worker_id" in given
        if not registered:
            fixed |= {"worker_id": bytes(16), "claim_number": 1, "lowest_unanswered": 1}
        command: ClaimTask = read_command(ClaimTask, given, fixed)
        if registered:
            reply = await self._call(request, caller, command)
        else:
            reply = await _unless_gone(request, self._claims.claim(caller, command))
        return _response(request, route, reply)

    async def _call(self, request: Request, caller: Caller, command: Any) -> Any:
        call = self._broker.call(caller, command)
        if getattr(command, "wait_ms", 0):
            return await _unless_gone(request, call)
        return await call


async def _unless_gone(request: Request, call: Any) -> Any:
    """What the call gives, unless the client hangs up before. Then the call is cancelled."""
    answer = asyncio.ensure_future(call)
    gone = asyncio.ensure_future(_hung_up(request))
    try:
        await asyncio.wait({answer, gone}, return_when=asyncio.FIRST_COMPLETED)
        if not answer.done():
            raise ClientDisconnect
        return answer.result()
    finally:
        for task in (answer, gone):
            task.cancel()
        await asyncio.gather(answer, gone, return_exceptions=True)


async def _hung_up(request: Request) -> None:
    while (await request.receive())["type"] != "http.disconnect":
        pass


def _fixed(route: Route, path: Mapping[str, str]) -> dict[str, Any]:
    """The fields that the path gives. Raises ValueError."""
    fixed = dict(route.given)
    fields = fields_by_name(route.command)
    for name, value in path.items():
        field = fields[name]
        fixed[field.field] = field.read(value_of(field, value))
    return fixed


def _idempotency_key(request: Request) -> str | None:
    key = request.headers.get("idempotency-key")
    if key is not None and not 1 <= len(key) <= IDEMPOTENCY_KEY_SIZE_MAX:
        raise ValueError(f"Idempotency-Key: must have 1 to {IDEMPOTENCY_KEY_SIZE_MAX} characters")
    return key


def _repeatable(request: Request, command: Any) -> Any:
    """The command with its id, if it has such a field: from Idempotency-Key, or a new one."""
    name = id_field_of(command.__class__)
    key = None if name is None else _idempotency_key(request)
    if name is None or key is None:
        return with_ids(command)
    if getattr(command, name) is not None:
        raise ValueError(f"{name_in(REST, type(command), name)}: {_KEY_AND_ID}")
    return command._replace(**{name: id_of_key(f"{request.method} {request.scope['path']}", key)})


def _only_answer(reply: BatchReply) -> Any:
    """The fields of the answer to a batch of one. Raises Problem if it was refused."""
    accepted, fields = reply.answers[0]
    if not accepted:
        raise problem_from(as_exception(Refusal(*fields)))
    return fields


def _member_of(command: type) -> type:
    member = MESSAGE_OF[command].member
    assert member is not None, "only batches are asked for"
    return member


def _response(request: Request, route: Route, reply: Any) -> Response:
    """A reply as the answer to a request."""
    if type(reply) is Done:
        return Response(status_code=204)
    if type(reply) is BatchReply:
        return JSONResponse(write_answers(reply, _member_of(route.command)))
    document = write_reply(reply, as_bytes=bytes_wanted(request))
    if type(reply) is Claimed:
        for task in document["tasks"]:
            task["claim"] = f"{task['task_id']}.{task['token']}"
    headers = {}
    if route.method == "GET" and (after := document.get("after")) is not None:
        query = [pair for pair in request.query_params.multi_items() if pair[0] != "after"]
        path = quote(request.scope["path"])
        headers["Link"] = f'<{path}?{urlencode([*query, ("after", after)])}>; rel="next"'
    return JSONResponse(document, headers=headers)
