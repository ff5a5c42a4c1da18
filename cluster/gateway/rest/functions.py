"""Calls of published functions, and the check of a signal against its published type.

The gateway reads the definition with the caller's key, and submits an ordinary task with that key.
So a definition can make no task that its caller could not have submitted.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any
from uuid import UUID

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from cluster.gateway.http.body import body_of
from cluster.gateway.http.caller import caller_of
from cluster.gateway.http.problem import JSON_TYPE, BadRequest, Problem
from cluster.gateway.rest import repeats
from cluster.gateway.rest.documents import fields_by_name, read_command, reply_text
from cluster.gateway.rest.fields import TERM_FIELDS, rename_aliases
from cluster.gateway.rest.json_text import JsonParser, TooLarge, Written, text_of
from cluster.gateway.rest.requests import bytes_wanted, names_in_path, read_body
from cluster.gateway.rest.streams import unless_gone
from cluster.gateway.rest.submits import Submits, location_of
from cluster.gateway.upstream.broker import Broker, Caller
from taskq.app.given_options import MADE_OF_ARGUMENTS
from taskq.catalogue.function import (
    ALL_NAMES,
    Ask,
    PublishedFunction,
    find_function,
    read_function,
    with_similar,
)
from taskq.client.calls.moment import datetime_of
from taskq.commands import QueryStatus
from taskq.errors import ErrorCode, NotFound, TaskqError
from taskq.messages import sealed
from taskq.messages.catalogue import GetFunction
from taskq.messages.flow import NewTask
from taskq.messages.keyed_ids import FINGERPRINT
from taskq.messages.mailbox import Deliver
from taskq.messages.steps import Signal
from taskq.primitives.slices import Steps

CALL_PATTERN = "/v1/queues/{queue}/functions/{name:any}"
CALL_PATH = CALL_PATTERN.replace(":any", "")
DOCUMENT_PATH = "/v1/functions/openapi.json"
# The property of a signal that asks for its check.
CHECK = "check"
WAIT = fields_by_name(QueryStatus)["wait"]
# What a call with `wait` tells of its task.
OUTCOME = ("state", "reason", "result", "result_base64")
OPTION_FIELDS = {
    name: field for name, field in (fields_by_name(NewTask) | TERM_FIELDS).items() if name != "name"
}
_COMPARED = (*MADE_OF_ARGUMENTS, "limits", "priority", "max_retries")


class FunctionCalls:
    """Answers `POST` for a function."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._submits = Submits(broker)

    async def answer(self, request: Request) -> Response:
        """Raises Problem, or what `Broker.call` raises."""
        caller, body = caller_of(request), body_of(request)
        await body.admit(caller)
        given = await read_body(request)
        try:
            key, wait = repeats.key_of(request), given.pop("wait", None)
            wait_ms = None if wait is None else WAIT.read(wait)
            function = await self._find(request, caller, names_in_path(request))
            task = await body.paced(_task_of(function, given, key, body.charge))
        except TooLarge as error:
            raise Problem(413, ErrorCode.PAYLOAD_TOO_LARGE, f"kwargs: {error}") from None
        except ValueError as error:
            raise BadRequest(str(error)) from error
        document, status = await self._submits.send(request, caller, task, key)
        document.setdefault("joined", False)
        if wait_ms is not None:
            del task
            body.release()
            with suppress(TaskqError):  # an error would make the client call again
                document |= await self._outcome(request, caller, document["task_id"], wait_ms)
        where = location_of(request, document)
        return Response(msgspec.json.encode(document), status, where, JSON_TYPE)

    async def start_of(self, request: Request, caller: Caller, start: dict[str, Any]) -> NewTask:
        """The `start` of a signal as the call of a function. Raises ValueError."""
        names: dict[str, Any] = {
            name: start.pop(name) for name in ("queue", "name") if name in start
        }
        function, body = await self._find(request, caller, names), body_of(request)
        return await body.paced(_task_of(function, start, None, body.charge))

    async def _find(
        self, request: Request, caller: Caller, names: Mapping[str, Any]
    ) -> PublishedFunction:
        question = read_command(GetFunction, names, {})
        try:
            return read_function(await self._broker.call(caller, question))
        except NotFound as error:
            body = body_of(request)
            page = await self._broker.call(caller, ALL_NAMES, room=body.answer.room)
            raise await body.paced(with_similar(error, question.name, page.functions)) from None

    async def _outcome(
        self, request: Request, caller: Caller, task_id: str, wait_ms: int
    ) -> dict[str, Any]:
        body, question = body_of(request), QueryStatus(UUID(task_id).bytes, wait_ms)
        view = await unless_gone(
            request, self._broker.call(caller, question, room=body.answer.room)
        )
        text = await body.paced(reply_text(view, as_bytes=bytes_wanted(request)))
        shown = msgspec.json.decode(text, type=dict[str, msgspec.Raw])
        return {
            name: shown[name]
            for name in (OUTCOME if view.has_result else OUTCOME[:2])
            if name in shown
        }


def _task_of(
    function: PublishedFunction,
    given: dict[str, Any],
    key: str | None,
    charge: Callable[[int], None],
) -> Steps[NewTask]:
    named = given.pop("kwargs", None)
    if isinstance(named, Written):
        named = yield from JsonParser(text_of([named], "utf-8"), charge).document(())
    if not isinstance(named, dict | None):
        raise ValueError("kwargs: must be an object")
    options = _options_of(given, function)
    spec = yield from function.spec(named or {}, options)
    task = NewTask(*spec.command())
    if "task_id" in options:
        if key is not None:
            raise ValueError(f"task_id: {repeats.KEY_AND_ID}")
        return task
    if key is None:
        return task._replace(id=None)
    # A repeat is compared without the decorator's options, which a deploy may have changed.
    said = {name: str(options[name]) for name in options.keys() & _COMPARED}
    call = NewTask(None, task.queue, task.name, task.payload, headers=task.headers, terms=said)
    call = yield from repeats.with_key(call, key)
    return task._replace(id=call.id, terms={**task.terms, FINGERPRINT: call.terms[FINGERPRINT]})


def _options_of(given: dict[str, Any], function: PublishedFunction) -> dict[str, Any]:
    """The options as Python has them. Some clients send null for all that they do not set, so null
    never takes away an option that the node could apply."""
    rename_aliases(given, OPTION_FIELDS)
    options: dict[str, Any] = {}
    for name, value in given.items():
        if (field := OPTION_FIELDS.get(name)) is None:
            advice = 'arguments are given by name, as {"kwargs": {...}}. The other fields are: wait'
            raise ValueError(f"{name[:60]}: unknown field; {advice}, {', '.join(OPTION_FIELDS)}")
        if name in function.computed and value in (None, ""):
            options[name] = [] if name == "tags" else None
        elif value is not None:
            read = field.read(value)
            options[name] = datetime_of(read) if name == "run_at" else field.write(read)
    return options


def take_check(given: dict[str, Any]) -> bool:
    """Takes `CHECK` out of the properties of a signal. Raises ValueError."""
    if not isinstance(value := given.pop(CHECK, None), bool | None):
        raise ValueError(f"{CHECK}: must be true or false")
    return bool(value)


async def signal_check(ask: Ask, signal: Signal | Deliver) -> Steps[None]:
    """The work that raises ValueError if the signal does not fit the type that its receiver has."""
    receiver = signal.start if isinstance(signal, Deliver) else None
    if receiver is None and signal.task_id is not None:
        receiver = await ask(QueryStatus(signal.task_id, 0, False))
    function = receiver and await find_function(ask, receiver.queue, receiver.name)

    def check() -> Steps[None]:
        if not function or sealed.key_id_of(signal.value):
            return
        if function.refuses_clear:
            raise ValueError(f"{function.name} is encrypted: use taskq signal --app")
        if signal.name in function.signals:
            value = yield from JsonParser(text_of([signal.value or b"null"], "utf-8")).document(())
            yield from function.check_signal(signal.name, value)

    return check()
