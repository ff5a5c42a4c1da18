"""REST: a resource for each path of the registry's routes, and what answers its requests."""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from hashlib import sha256
from importlib.resources import files
from typing import Any
from urllib.parse import quote, urlencode
from uuid import UUID

import msgspec
from starlette import routing
from starlette.convertors import PathConvertor, register_url_convertor
from starlette.requests import Request
from starlette.responses import Response

from cluster.gateway.http.application import Handler, Resource
from cluster.gateway.http.body import body_of
from cluster.gateway.http.caller import caller_of, prefix_of
from cluster.gateway.http.problem import JSON_TYPE, BadRequest, Problem
from cluster.gateway.rest.claims import Claims
from cluster.gateway.rest.documents import (
    answers_text,
    command_of,
    fields_by_name,
    only_answer,
    read_command,
    reply_text,
)
from cluster.gateway.rest.events import Events
from cluster.gateway.rest.functions import (
    CALL_PATTERN,
    DOCUMENT_PATH,
    FunctionCalls,
    signal_check,
    take_check,
)
from cluster.gateway.rest.functions_openapi import describe
from cluster.gateway.rest.openapi import openapi
from cluster.gateway.rest.output import Output, RunWrite, write_command
from cluster.gateway.rest.repeats import repeatable
from cluster.gateway.rest.requests import (
    bytes_wanted,
    names_in_path,
    read_body,
    read_query,
    value_of,
)
from cluster.gateway.rest.streams import Streams, unless_gone
from cluster.gateway.rest.submits import Submits
from cluster.gateway.rest.talking import NewSignal, location_of, status_of
from cluster.gateway.upstream.broker import Caller
from cluster.gateway.upstream.context import Context
from cluster.gateway.upstream.memory import WEIGHT
from taskq.client.display.notation import REST, converted
from taskq.commands import ClaimTask, Ping, SubmitTask
from taskq.cron.schedules import put_warnings
from taskq.errors import ConnectionFailed, ErrorCode, OutcomeUnknown, TaskqError
from taskq.messages.flow import PutLimit
from taskq.messages.mailbox import Answer, Deliver, ReadAnswer
from taskq.messages.maps import Pair, SetKey
from taskq.messages.schedules import PutSchedule
from taskq.messages.signal_keys import is_generated
from taskq.messages.steps import Signal
from taskq.registry import MESSAGE_OF, ROUTES, Route, Way
from taskq.results import BatchReply, Claimed, Done
from taskq.telemetry.trace_context import carrying, context_of
from taskq.text.duration import duration_warning

_PING_SECS = 2.0
_CLAIM = re.compile(r"([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})\.([0-9]{1,19})")
WARNING_HEADER = "Taskq-Warning"


class _AnyText(PathConvertor):
    regex = r"[\s\S]+"


register_url_convertor("any", _AnyText())


def rest_routes(context: Context, streams: Streams) -> list[routing.BaseRoute]:
    """The resources, in the order of `ROUTES`."""
    handlers = _Handlers(context, streams)
    methods: dict[str, dict[str, Handler]] = {}
    for route in ROUTES:
        methods.setdefault(route.pattern, {})[route.method] = partial(handlers.answer, route)
    methods[CALL_PATTERN]["POST"] = FunctionCalls(context.broker).answer
    parts = openapi(context.settings.version)
    document = {name: msgspec.Raw(msgspec.json.encode(part)) for name, part in parts.items()}

    async def described(request: Request) -> Response:
        servers = {"servers": [{"url": prefix}]} if (prefix := prefix_of(request)) else {}
        return Response(msgspec.json.encode({**document, **servers}), media_type=JSON_TYPE)

    return [
        routing.Route("/openapi.json", Resource({"GET": described})),
        routing.Route(DOCUMENT_PATH, Resource({"GET": partial(describe, context.broker, parts)})),
        routing.Route("/try", Resource({"GET": _try_page()})),
        routing.Route("/v1/events", Resource({"GET": Events(context, streams).answer})),
        *(routing.Route(path, Resource(found)) for path, found in methods.items()),
    ]


def _try_page() -> Handler:
    """Serves the page on which requests can be tried. It loads nothing from elsewhere."""
    page = files(__package__).joinpath("try.html").read_text("utf-8")

    def digest(tag: str) -> str:
        """The hash by which a browser knows the only script, or style, that may run."""
        content = page.partition(f"<{tag}>")[2].partition(f"</{tag}>")[0]
        return f"'sha256-{b64encode(sha256(content.encode()).digest()).decode()}'"

    policy = (
        f"default-src 'none'; connect-src 'self'; script-src {digest('script')};"
        f" style-src {digest('style')}; base-uri 'none'; form-action 'none';"
        " frame-ancestors 'none'"
    )
    headers = {"Content-Security-Policy": policy, "Referrer-Policy": "no-referrer"}

    async def answer(_: Request) -> Response:
        return Response(page, media_type="text/html", headers=headers)

    return answer


class _Handlers:
    """Makes commands of requests, and answers of replies."""

    def __init__(self, context: Context, streams: Streams) -> None:
        self._broker = context.broker
        self._claims = Claims(context.broker, context.settings.node_id)
        self._submits = Submits(context.broker)
        self._output = Output(context.broker, streams)
        self._ways: dict[Way, Callable[..., Awaitable[Response]]] = {
            Way.PLAIN: self._plain,
            Way.SUBMIT: self._submit,
            Way.CLAIM: self._claim,
            Way.LEASE: self._lease,
            Way.WRITE: self._write,
            Way.SIGNAL: self._signal,
            Way.ANSWER: self._read_answer,
            Way.ONE_OF_MANY: self._one_of_many,
            Way.ONE_KEY: self._one_key,
        }

    async def answer(self, route: Route, request: Request) -> Response:
        """Answers a request for a route."""
        caller = caller_of(request)
        if route.way is Way.STREAM:
            return await self._output.answer(request, caller)
        await body_of(request).admit(caller)
        given = read_query(route, request) if route.in_query else await read_body(request)
        try:
            return await self._ways[route.way](route, request, caller, given)
        except ValueError as error:
            raise BadRequest(str(error)) from error

    async def _plain(
        self, route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        rate = given.get("rate")
        is_checked = route.command is Signal and take_check(given)
        names = names_in_path(request)
        command = await body_of(request).paced(
            command_of(route.command, given, _fixed(route, names))
        )
        if route.method == "PUT" and type(command) is SetKey and command.key is None:
            raise ValueError("key: is required")  # without one the value would be appended
        if is_checked:
            await self._check(request, caller, command)
        place = f"{request.method} {route.path.format_map(names)}"
        reply = await self._call(request, caller, repeatable(request, place, command))
        response = await _response(request, route, reply)
        response.headers.update(_warning_headers(command, rate))
        return response

    async def _signal(
        self, route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        fixed = _fixed(route, names_in_path(request))
        if (is_checked := take_check(given)) and isinstance(given.get("start"), dict):
            calls = FunctionCalls(self._broker)
            fixed = {**fixed, "start": await calls.start_of(request, caller, given.pop("start"))}
        *fields, wait_ms = await body_of(request).paced(command_of(NewSignal, given, fixed))
        command = repeatable(request, route.path, Deliver(*fields))
        if is_checked:
            await self._check(request, caller, command)
        command = carrying(command, context_of(request.headers.items()))
        sent = await self._broker.call(caller, command._replace(ask=wait_ms is not None))
        if wait_ms is None:
            return await _response(request, route, sent)
        question = ReadAnswer(sent.task_id, command.name, command.key, wait_ms)
        try:
            answer = await self._call(request, caller, question)
        except TaskqError:  # an error would make the client send the signal again
            answer = Answer(sent.task_id)
        if not answer.outcome and is_generated(command.key):
            with suppress(TaskqError):  # The response names the key, and a repeat has it kept.
                await self._broker.call(caller, command._replace(ask=True))
        return await _answer_response(request, route, question, answer)

    async def _check(self, request: Request, caller: Caller, signal: Signal | Deliver) -> None:
        await body_of(request).paced(await signal_check(partial(self._broker.call, caller), signal))

    async def _read_answer(
        self, route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        question = read_command(ReadAnswer, given, _fixed(route, names_in_path(request)))
        answer = await self._call(request, caller, question)
        return await _answer_response(request, route, question, answer)

    async def _one_key(
        self, route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        path = names_in_path(request)
        key = fields_by_name(Pair)["key"].read(path.get("key") or given.pop("key", None))
        fixed = {**_fixed(route, {"map": path["map"]}), "keys": [key]}
        reply = await self._call(request, caller, read_command(route.command, given, fixed))
        if not reply.pairs:
            raise Problem(404, ErrorCode.NOT_FOUND, "there is no such key")
        return await _response(request, route, reply.pairs[0])

    async def _lease(
        self, route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        task_id, token = _claim_in(request)
        fixed = {**route.given, "task_id": task_id, "token": token}
        command = read_command(route.command, given, fixed)
        return await _response(request, route, await self._broker.call(caller, command))

    async def _write(
        self, _route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        command = write_command(*_claim_in(request), read_command(RunWrite, given, {}))
        only_answer(await self._broker.call(caller, command))
        return Response(status_code=204)

    async def _one_of_many(
        self, route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        if given:
            raise ValueError(f"{next(iter(given))[:60]}: unknown field; this request has no fields")
        (field,) = fields_by_name(route.command).values()
        command = route.command(field.read([request.path_params["task_id"]]))
        only_answer(await self._broker.call(caller, command))
        return Response(status_code=204)

    async def _submit(
        self, route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        queue = _fixed(route, names_in_path(request))["queue"]
        return await self._submits.answer(request, caller, queue, given)

    async def _claim(
        self, route: Route, request: Request, caller: Caller, given: dict[str, Any]
    ) -> Response:
        queue = fields_by_name(SubmitTask)["queue"].read(names_in_path(request)["queue"])
        fixed: dict[str, Any] = {"queues": [queue]}
        registered = given.get("worker_id") is not None
        if not registered:
            fixed |= {"worker_id": bytes(16), "claim_number": 1, "lowest_unanswered": 1}
        command: ClaimTask = read_command(ClaimTask, given, fixed)
        claim = self._broker.call if registered else self._claims.claim
        reply: Claimed | None = None

        async def answer() -> Response:
            nonlocal reply
            try:
                reply = await claim(caller, command, room=body_of(request).answer.room)
            except OutcomeUnknown:
                await self._refuse_if_revoked(caller)
                raise
            return await _response(request, route, reply)

        try:
            response: Response = await unless_gone(request, answer())
        except BaseException:
            if reply is not None:
                self._broker.release(caller, reply)
            raise
        return response

    async def _refuse_if_revoked(self, caller: Caller) -> None:
        """The node drops the calls of a revoked key without an answer. An error that asks the
        worker to send its claim again would be misleading."""
        with suppress(ConnectionFailed, OutcomeUnknown):
            await self._broker.call(caller, Ping(), _PING_SECS)

    async def _call(self, request: Request, caller: Caller, command: Any) -> Any:
        call = self._broker.call(caller, command, room=body_of(request).answer.room)
        if getattr(command, "wait_ms", 0):
            return await unless_gone(request, call)
        return await call


def _claim_in(request: Request) -> tuple[bytes, int]:
    """The task id and the token that the path's `claim` stands for. Raises Problem."""
    found = _CLAIM.fullmatch(request.path_params["claim"])
    if found is None or int(found[2]) >> 63:
        raise Problem(404, ErrorCode.NOT_FOUND, "there is no such claim")
    return UUID(found[1]).bytes, int(found[2])


def _fixed(route: Route, path: Mapping[str, str]) -> dict[str, Any]:
    """The fields that the path gives. Raises ValueError."""
    fixed = dict(route.given)
    fields = fields_by_name(route.command)
    for name, value in path.items():
        field = fields[name]
        fixed[field.field] = field.read(value_of(field, value))
    return fixed


async def _response(request: Request, route: Route, reply: Any) -> Response:
    """A reply as the answer to a request."""
    if type(reply) is Done:
        return Response(status_code=204)
    body, headers = body_of(request), {}
    if type(reply) is BatchReply:
        text = await body.paced(answers_text(reply, MESSAGE_OF[route.command].member))
        return Response(text, media_type=JSON_TYPE)
    size = body.answer.room.size // WEIGHT
    text = await body.paced(reply_text(reply, as_bytes=bytes_wanted(request)), size)
    if route.method == "GET" and getattr(reply, "after", None) is not None:
        query = [pair for pair in request.query_params.multi_items() if pair[0] != "after"]
        query.append(("after", converted(reply, REST)["after"]))
        path = prefix_of(request) + quote(request.scope["path"], safe="/%")
        headers["Link"] = f'<{path}?{urlencode(query)}>; rel="next"'
    return Response(text, headers=headers, media_type=JSON_TYPE)


async def _answer_response(
    request: Request, route: Route, question: ReadAnswer, answer: Answer
) -> Response:
    response = await _response(request, route, answer)
    response.status_code = status_of(answer, question.name)
    if not answer.outcome:
        response.headers["Location"] = location_of(
            request, question._replace(task_id=answer.task_id)
        )
    return response


def _warning_headers(command: Any, rate: Any) -> dict[str, str]:
    """Warnings go into a header, because these answers have no body.

    `rate` is that field as the request wrote it.
    """
    text = ""
    if type(command) is PutSchedule:
        text = " ".join(put_warnings(command))
    elif type(command) is PutLimit and isinstance(rate, str):
        text = duration_warning(rate)
    return {WARNING_HEADER: text.encode("ascii", "backslashreplace").decode()} if text else {}
