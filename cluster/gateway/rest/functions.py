"""Lets REST clients call published functions, and validates signals against published types.

An app publishes a function by storing its definition in the cluster. The definition contains the
options of the function's decorator, and the types of its arguments and signals.

The gateway reads the definition with the caller's API key, and submits an ordinary task with the
same key. A definition therefore cannot create a task that the caller could not have submitted.

Functions that return `Steps` are generators, which `Body.paced` runs in short time slices.
"""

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
from cluster.gateway.rest.streams import cancel_on_disconnect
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
# The property with which a client requests the validation of its signal.
CHECK = "check"
WAIT = fields_by_name(QueryStatus)["wait"]
# The properties of the task that are added to the response if the call has `wait`.
_STATE_PROPERTIES = ("state", "reason")
OUTCOME = (*_STATE_PROPERTIES, "result", "result_base64")
# The options that a call may set, by their JSON names.
OPTION_FIELDS = {
    name: field for name, field in (fields_by_name(NewTask) | TERM_FIELDS).items() if name != "name"
}
# The options that must be unchanged when a call is repeated with the same idempotency key.
_COMPARED = (*MADE_OF_ARGUMENTS, "limits", "priority", "max_retries")


class FunctionCalls:
    """Handles the POST requests that call a published function."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._submits = Submits(broker)

    async def answer(self, request: Request) -> Response:
        """Submits a task for the call, and waits for its outcome if the request has `wait`.

        Raises Problem for an invalid request, and passes on the errors of `Broker.call`.
        """
        caller = caller_of(request)
        body = body_of(request)
        await body.admit(caller)
        properties = await read_body(request)
        try:
            idempotency_key = repeats.key_of(request)
            wait = properties.pop("wait", None)
            wait_ms = None if wait is None else WAIT.read(wait)
            function = await self._find(request, caller, names_in_path(request))
            task = await body.paced(_task_of(function, properties, idempotency_key, body.charge))
        except TooLarge as error:
            raise Problem(413, ErrorCode.PAYLOAD_TOO_LARGE, f"kwargs: {error}") from None
        except ValueError as error:
            raise BadRequest(str(error)) from error
        document, status = await self._submits.send(request, caller, task)
        document.setdefault("joined", False)
        if wait_ms is not None:
            del task  # free the payload before the long wait
            body.release()
            # The task exists now, so ignore an error during the wait. An error response would make
            # the client submit the task again.
            with suppress(TaskqError):
                document |= await self._outcome(request, caller, document["task_id"], wait_ms)
        headers = location_of(request, document)
        return Response(msgspec.json.encode(document), status, headers, JSON_TYPE)

    async def start_of(self, request: Request, caller: Caller, start: dict[str, Any]) -> NewTask:
        """Builds the task for the `start` property of a signal request.

        `start` is the function call that starts the receiving workflow, if none is running yet.

        Raises ValueError if the call is invalid.
        """
        names: dict[str, Any] = {
            name: start.pop(name) for name in ("queue", "name") if name in start
        }
        function = await self._find(request, caller, names)
        body = body_of(request)
        return await body.paced(_task_of(function, start, None, body.charge))

    async def _find(
        self, request: Request, caller: Caller, names: Mapping[str, Any]
    ) -> PublishedFunction:
        """Fetches the function that `names` identifies by its queue and name.

        Raises NotFound with a message that suggests similar names.
        """
        query = read_command(GetFunction, names, {})
        try:
            return read_function(await self._broker.call(caller, query))
        except NotFound as error:
            body = body_of(request)
            page = await self._broker.call(caller, ALL_NAMES, reservation=body.answer.reservation)
            raise await body.paced(with_similar(error, query.name, page.functions)) from None

    async def _outcome(
        self, request: Request, caller: Caller, task_id: str, wait_ms: int
    ) -> dict[str, Any]:
        """Waits up to `wait_ms` for a task to end, and returns its `OUTCOME` properties."""
        body = body_of(request)
        query = QueryStatus(UUID(task_id).bytes, wait_ms)
        view = await cancel_on_disconnect(
            request, self._broker.call(caller, query, reservation=body.answer.reservation)
        )
        text = await body.paced(reply_text(view, as_bytes=bytes_wanted(request)))
        document = msgspec.json.decode(text, type=dict[str, msgspec.Raw])
        names = OUTCOME if view.has_result else _STATE_PROPERTIES
        return {name: document[name] for name in names if name in document}


def _task_of(
    function: PublishedFunction,
    properties: dict[str, Any],
    idempotency_key: str | None,
    charge: Callable[[int], None],
) -> Steps[NewTask]:
    """Validates the arguments and options of a call, and builds its task.

    `charge` is told how much memory the parsed arguments use.
    """
    kwargs = properties.pop("kwargs", None)
    # In a long request, the arguments are still JSON text.
    if isinstance(kwargs, Written):
        kwargs = yield from JsonParser(text_of([kwargs], "utf-8"), charge).document(contents=())
    if not isinstance(kwargs, dict | None):
        raise ValueError("kwargs: must be an object")
    options = _options_of(properties, function)
    spec = yield from function.spec(kwargs or {}, options)
    task = NewTask(*spec.command())
    if "task_id" in options:
        if idempotency_key is not None:
            raise ValueError(f"task_id: {repeats.KEY_AND_ID}")
        return task
    if idempotency_key is None:
        return task._replace(id=None)  # `Submits.send` generates the id
    # `with_key` derives an id from the idempotency key, and computes a fingerprint. That is a hash
    # of the task, and must be the same each time the call is repeated. The decorator's options may
    # change with a deployment, so the hashed task gets only the caller's options.
    compared_options = {name: str(options[name]) for name in options.keys() & _COMPARED}
    call = NewTask(
        None, task.queue, task.name, task.payload, headers=task.headers, terms=compared_options
    )
    call = yield from repeats.with_key(call, idempotency_key)
    return task._replace(id=call.id, terms={**task.terms, FINGERPRINT: call.terms[FINGERPRINT]})


def _options_of(properties: dict[str, Any], function: PublishedFunction) -> dict[str, Any]:
    """Converts the options of a call from JSON to their Python values.

    A null is normally ignored, because some clients send null for every unset property.

    `function.computed` lists the options that the app computes with Python code. A REST client must
    supply those options itself, and can pass null or "" to say "no value".
    """
    rename_aliases(properties, OPTION_FIELDS)
    options: dict[str, Any] = {}
    for name, value in properties.items():
        field = OPTION_FIELDS.get(name)
        if field is None:
            advice = 'arguments are given by name, as {"kwargs": {...}}. The other fields are: wait'
            raise ValueError(f"{name[:60]}: unknown field; {advice}, {', '.join(OPTION_FIELDS)}")
        if name in function.computed and value in (None, ""):
            options[name] = [] if name == "tags" else None
        elif value is not None:
            validated = field.read(value)
            if name == "run_at":
                options[name] = datetime_of(validated)
            else:
                # Convert back from the protocol's form. Python options use the same units as JSON.
                options[name] = field.write(validated)
    return options


def take_check(properties: dict[str, Any]) -> bool:
    """Removes the property `check` from a signal request, and returns whether it was true.

    Raises ValueError if it is not a boolean.
    """
    value = properties.pop(CHECK, None)
    if not isinstance(value, bool | None):
        raise ValueError(f"{CHECK}: must be true or false")
    return bool(value)


async def signal_check(ask: Ask, signal: Signal | Deliver) -> Steps[None]:
    """Looks up the published type of a signal, and returns a generator that validates the signal.

    `ask` sends a query to the node. The generator raises ValueError if the value does not match.
    Encrypted values, and signals to unpublished workflows, are not validated.
    """
    # The receiver is the task that the signal would start, or else the task that it addresses.
    receiver = signal.start if isinstance(signal, Deliver) else None
    if receiver is None and signal.task_id is not None:
        receiver = await ask(QueryStatus(signal.task_id, with_result=False))
    function = None
    if receiver:
        function = await find_function(ask, receiver.queue, receiver.name)

    def check() -> Steps[None]:
        if not function or sealed.key_id_of(signal.value):
            return
        if function.refuses_clear:  # the function accepts only encrypted values
            raise ValueError(f"{function.name} is encrypted: use taskq signal --app")
        if signal.name in function.signals:
            parser = JsonParser(text_of([signal.value or b"null"], "utf-8"))
            value = yield from parser.document(contents=())
            yield from function.check_signal(signal.name, value)

    return check()
