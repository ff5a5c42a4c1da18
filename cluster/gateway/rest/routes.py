"""Builds the routes of the REST API, and handles their requests.

`taskq.registry` lists the routes. Most handlers convert the request to one command, send the
command to the node, and convert the reply. A route's `way` selects its handler.

In the handlers, `properties` are the values from the request's body or query. `fixed` holds the
fields of the command that the route or its path determines. `Body.paced` runs long conversions in
short time slices.
"""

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
    batch_response,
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
from cluster.gateway.rest.streams import Streams, cancel_on_disconnect
from cluster.gateway.rest.submits import Submits
from cluster.gateway.rest.talking import NewSignal, location_of, status_of
from cluster.gateway.upstream.broker import Caller
from cluster.gateway.upstream.by_name import complete
from cluster.gateway.upstream.context import Context
from cluster.gateway.upstream.memory import WEIGHT
from taskq.client.display.notation import REST, converted
from taskq.commands import ClaimTask, Ping, SubmitTask
from taskq.cron.schedules import put_warnings
from taskq.errors import ConnectionFailed, ErrorCode, OutcomeUnknown, TaskqError
from taskq.messages.mailbox import Answer, Deliver, ReadAnswer
from taskq.messages.maps import Pair, SetKey
from taskq.messages.schedules import BackfillSchedule, PutSchedule
from taskq.messages.signal_keys import is_generated
from taskq.messages.steps import Signal
from taskq.registry import MESSAGE_OF, ROUTES, Route, Way
from taskq.results import BatchReply, Claimed, Done
from taskq.telemetry.trace_context import carrying, context_of

_PING_SECS = 2.0
# A claim in a URL: the id of a task, a dot, and the token that identifies the worker's lease.
_CLAIM = re.compile(r"([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})\.([0-9]{1,19})")
_TOKEN_MAX = 2**63 - 1
WARNING_HEADER = "Taskq-Warning"


class _AnyText(PathConvertor):
    """A path parameter that may contain any character, including slashes and newlines."""

    regex = r"[\s\S]+"


register_url_convertor("any", _AnyText())


def rest_routes(context: Context, streams: Streams) -> list[routing.BaseRoute]:
    """Returns all routes of the REST API, including the OpenAPI documents and `/try`."""
    handlers = _Handlers(context, streams)
    methods: dict[str, dict[str, Handler]] = {}
    for route in ROUTES:
        methods.setdefault(route.pattern, {})[route.method] = partial(handlers.answer, route)
    methods[CALL_PATTERN]["POST"] = FunctionCalls(context.broker).answer
    document = openapi(context.settings.version)
    encoded_document = {
        name: msgspec.Raw(msgspec.json.encode(part)) for name, part in document.items()
    }

    async def serve_openapi(request: Request) -> Response:
        prefix = prefix_of(request)
        servers = {"servers": [{"url": prefix}]} if prefix else {}
        return Response(msgspec.json.encode({**encoded_document, **servers}), media_type=JSON_TYPE)

    return [
        routing.Route("/openapi.json", Resource({"GET": serve_openapi})),
        routing.Route(
            DOCUMENT_PATH, Resource({"GET": partial(describe, context.broker, document)})
        ),
        routing.Route("/try", Resource({"GET": _try_page()})),
        routing.Route("/v1/events", Resource({"GET": Events(context, streams).answer})),
        *(routing.Route(path, Resource(by_method)) for path, by_method in methods.items()),
    ]


def _try_page() -> Handler:
    """Returns the handler for `/try`, a self-contained page for trying out requests."""
    page = files(__package__).joinpath("try.html").read_text("utf-8")

    def digest(tag: str) -> str:
        """Returns the Content-Security-Policy hash of the page's inline script or style."""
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
    """Handles the routes of the registry, with one method for each `Way`."""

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
        """Authenticates a request, reads its properties, and calls the handler for its route."""
        caller = caller_of(request)
        if route.way is Way.STREAM:
            return await self._output.answer(request, caller)
        await body_of(request).admit(caller)
        if route.in_query:
            properties = read_query(route, request)
        else:
            properties = await read_body(request)
        try:
            return await self._ways[route.way](route, request, caller, properties)
        except ValueError as error:
            raise BadRequest(str(error)) from error

    async def _plain(
        self, route: Route, request: Request, caller: Caller, properties: dict[str, Any]
    ) -> Response:
        """Handles a route that maps directly to one command."""
        # A signal is a message to a workflow. With `check`, the client asks to have it validated.
        wants_check = route.command is Signal and take_check(properties)
        names = names_in_path(request)
        command = await body_of(request).paced(
            command_of(route.command, properties, _fixed(route, names))
        )
        if route.method == "PUT" and type(command) is SetKey and command.key is None:
            # `SetKey` without a key appends a new entry to a stored map, which a PUT must not do.
            raise ValueError("key: is required")
        if wants_check:
            await self._check(request, caller, command)
        # `repeatable` derives the command's id from the header Idempotency-Key. `scope` makes the
        # same header value give different ids for different resources.
        scope = f"{request.method} {route.path.format_map(names)}"
        command = await complete(self._broker, caller, repeatable(request, scope, command))
        reply = await self._call(request, caller, command)
        response = await _response(request, route, reply)
        response.headers.update(_warning_headers(command))
        return response

    async def _signal(
        self, route: Route, request: Request, caller: Caller, properties: dict[str, Any]
    ) -> Response:
        """Sends a signal to a workflow.

        The request may also start the workflow, and may wait for the workflow's answer.
        """
        fixed = _fixed(route, names_in_path(request))
        wants_check = take_check(properties)
        if wants_check and isinstance(properties.get("start"), dict):
            # With `check`, `start` is a call of a published function, and is validated as well.
            calls = FunctionCalls(self._broker)
            fixed["start"] = await calls.start_of(request, caller, properties.pop("start"))
        # `NewSignal` has the leading fields of the command `Deliver`, followed by `wait_ms`.
        *fields, wait_ms = await body_of(request).paced(command_of(NewSignal, properties, fixed))
        command = repeatable(request, route.path, Deliver(*fields))
        if wants_check:
            await self._check(request, caller, command)
        else:  # With `check`, `start` has its function's options already.
            command = await complete(self._broker, caller, command)
        trace_context = context_of(request.headers.items())
        command = carrying(command, trace_context)
        # `ask` tells the cluster that the sender will read the workflow's answer.
        sent = await self._broker.call(caller, command._replace(ask=wait_ms is not None))
        if wait_ms is None:
            return await _response(request, route, sent)
        query = ReadAnswer(sent.task_id, command.name, command.key, wait_ms)
        try:
            answer = await self._call(request, caller, query)
        except TaskqError:
            # Report "no answer yet", because an error would make the client resend the signal.
            answer = Answer(sent.task_id)
        if not answer.outcome and is_generated(command.key):
            # The answer is pending, and the client will fetch it later by the signal's key. The
            # client chose no key, so taskq generated one. The cluster may forget a generated key
            # early, but keeps one that has arrived twice. So send the signal again. The workflow
            # still receives it only once.
            with suppress(TaskqError):
                await self._broker.call(caller, command._replace(ask=True))
        return await _answer_response(request, route, query, answer)

    async def _check(self, request: Request, caller: Caller, signal: Signal | Deliver) -> None:
        """Raises ValueError if a signal does not match the type that its workflow has published."""
        validation = await signal_check(partial(self._broker.call, caller), signal)
        await body_of(request).paced(validation)

    async def _read_answer(
        self, route: Route, request: Request, caller: Caller, properties: dict[str, Any]
    ) -> Response:
        """Responds with a workflow's answer to an earlier signal."""
        query = read_command(ReadAnswer, properties, _fixed(route, names_in_path(request)))
        answer = await self._call(request, caller, query)
        return await _answer_response(request, route, query, answer)

    async def _one_key(
        self, route: Route, request: Request, caller: Caller, properties: dict[str, Any]
    ) -> Response:
        """Responds with a single entry of a stored map."""
        path = names_in_path(request)
        key = fields_by_name(Pair)["key"].read(path.get("key") or properties.pop("key", None))
        fixed = {**_fixed(route, {"map": path["map"]}), "keys": [key]}
        reply = await self._call(request, caller, read_command(route.command, properties, fixed))
        if not reply.pairs:
            raise Problem(404, ErrorCode.NOT_FOUND, "there is no such key")
        return await _response(request, route, reply.pairs[0])

    async def _lease(
        self, route: Route, request: Request, caller: Caller, properties: dict[str, Any]
    ) -> Response:
        """Handles a worker's command about a task that it has claimed, such as its result."""
        task_id, token = _claim_in(request)
        fixed = {**route.given, "task_id": task_id, "token": token}
        command = read_command(route.command, properties, fixed)
        return await _response(request, route, await self._broker.call(caller, command))

    async def _write(
        self, _route: Route, request: Request, caller: Caller, properties: dict[str, Any]
    ) -> Response:
        """Stores the output, log lines and progress of a task that a worker has claimed."""
        command = write_command(*_claim_in(request), read_command(RunWrite, properties, {}))
        only_answer(await self._broker.call(caller, command))  # raises if the command was refused
        return Response(status_code=204)

    async def _one_of_many(
        self, route: Route, request: Request, caller: Caller, properties: dict[str, Any]
    ) -> Response:
        """Sends a batch command for the single task in the path."""
        if properties:
            raise ValueError(
                f"{next(iter(properties))[:60]}: unknown field; this request has no fields"
            )
        (field,) = fields_by_name(route.command).values()  # the list of task ids
        command = route.command(field.read([request.path_params["task_id"]]))
        only_answer(await self._broker.call(caller, command))  # raises if the command was refused
        return Response(status_code=204)

    async def _submit(
        self, route: Route, request: Request, caller: Caller, properties: dict[str, Any]
    ) -> Response:
        queue = _fixed(route, names_in_path(request))["queue"]
        return await self._submits.answer(request, caller, queue, properties)

    async def _claim(
        self, route: Route, request: Request, caller: Caller, properties: dict[str, Any]
    ) -> Response:
        """Claims tasks for a worker, and releases them if the response cannot be returned."""
        queue = fields_by_name(SubmitTask)["queue"].read(names_in_path(request)["queue"])
        fixed: dict[str, Any] = {"queues": [queue]}
        is_registered = properties.get("worker_id") is not None
        if not is_registered:
            # These are placeholders. `Claims` registers a worker on the client's behalf, and fills
            # in that worker's values.
            fixed |= {"worker_id": bytes(16), "claim_number": 1, "lowest_unanswered": 1}
        command: ClaimTask = read_command(ClaimTask, properties, fixed)
        claim = self._broker.call if is_registered else self._claims.claim
        reply: Claimed | None = None

        async def answer() -> Response:
            nonlocal reply
            try:
                reply = await claim(
                    caller, command, reservation=body_of(request).answer.reservation
                )
            except OutcomeUnknown:
                await self._refuse_if_revoked(caller)
                raise
            return await _response(request, route, reply)

        try:
            response: Response = await cancel_on_disconnect(request, answer())
        except BaseException:
            if reply is not None:
                self._broker.release(caller, reply, is_repeatable=is_registered)
            raise
        return response

    async def _refuse_if_revoked(self, caller: Caller) -> None:
        """Raises PermissionDenied if the caller's API key has been revoked.

        The node drops the calls of a revoked key without replying. That looks like an unknown
        outcome, which would wrongly tell the worker to repeat its claim.
        """
        with suppress(ConnectionFailed, OutcomeUnknown):
            await self._broker.call(caller, Ping(), _PING_SECS)

    async def _call(self, request: Request, caller: Caller, command: Any) -> Any:
        """Sends a command to the node, and cancels a long poll if the client disconnects."""
        call = self._broker.call(caller, command, reservation=body_of(request).answer.reservation)
        if getattr(command, "wait_ms", 0):
            return await cancel_on_disconnect(request, call)
        return await call


def _claim_in(request: Request) -> tuple[bytes, int]:
    """Returns the task id and the lease token in the path, or raises Problem."""
    match = _CLAIM.fullmatch(request.path_params["claim"])
    if match is None or int(match[2]) > _TOKEN_MAX:
        raise Problem(404, ErrorCode.NOT_FOUND, "there is no such claim")
    return UUID(match[1]).bytes, int(match[2])


def _fixed(route: Route, path: Mapping[str, str]) -> dict[str, Any]:
    """Returns the fields of the command that the route and its path parameters determine.

    Raises ValueError if a parameter is invalid.
    """
    fixed = dict(route.given)
    fields = fields_by_name(route.command)
    for name, value in path.items():
        field = fields[name]
        fixed[field.field] = field.read(value_of(field, value))
    return fixed


async def _response(request: Request, route: Route, reply: Any) -> Response:
    """Converts a reply to an HTTP response, with a link to the next page if there is one."""
    if type(reply) is Done:
        return Response(status_code=204)
    body = body_of(request)
    headers = {}
    if type(reply) is BatchReply:
        member = MESSAGE_OF[route.command].member
        submits = route.command is BackfillSchedule
        return await body.paced(batch_response(reply, member, submits=submits))
    # The memory that was reserved for the reply is `WEIGHT` times the reply's size.
    reply_size = body.answer.reservation.size // WEIGHT
    text = await body.paced(reply_text(reply, as_bytes=bytes_wanted(request)), reply_size)
    if route.method == "GET" and getattr(reply, "after", None) is not None:
        query = [
            (name, value) for name, value in request.query_params.multi_items() if name != "after"
        ]
        query.append(("after", converted(reply, REST)["after"]))
        path = prefix_of(request) + quote(request.scope["path"], safe="/%")
        headers["Link"] = f'<{path}?{urlencode(query)}>; rel="next"'
    return Response(text, headers=headers, media_type=JSON_TYPE)


async def _answer_response(
    request: Request, route: Route, query: ReadAnswer, answer: Answer
) -> Response:
    """Returns the response for a signal's answer, with the URL to poll if it is still pending."""
    response = await _response(request, route, answer)
    response.status_code = status_of(answer, query.name)
    if not answer.outcome:
        response.headers["Location"] = location_of(request, query._replace(task_id=answer.task_id))
    return response


def _warning_headers(command: Any) -> dict[str, str]:
    """Returns the header that warns about a questionable schedule, whose response has no body."""
    text = " ".join(put_warnings(command)) if type(command) is PutSchedule else ""
    if not text:
        return {}
    return {WARNING_HEADER: text.encode("ascii", "backslashreplace").decode()}
