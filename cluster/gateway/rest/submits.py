"""Handles the REST requests that submit one task or a batch of tasks.

A task's terms are its further options, such as `unique` or `tags`. Tasks with terms, and atomic
batches, need the command `Enqueue`. All others use the cheaper `SubmitTask` or `SubmitTasks`.

In this module, `key` is the request's idempotency key. It determines the task's id, and adds a
fingerprint of the request to the terms (see `repeats.py`). Functions that return `Steps` are
generators, which `Body.paced` runs in short time slices.
"""

from typing import Any

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from cluster.gateway.http.body import body_of
from cluster.gateway.http.caller import prefix_of
from cluster.gateway.rest import repeats
from cluster.gateway.rest.documents import (
    batch_response,
    command_of,
    fields_by_name,
    only_answer,
    write_reply,
)
from cluster.gateway.upstream.broker import Broker, Caller
from cluster.gateway.upstream.by_name import complete
from cluster.gateway.upstream.ids import with_ids
from taskq.commands import QueryStatus, SubmitTask, SubmitTasks
from taskq.errors import NotFound
from taskq.limits import BATCH_COUNT_MAX
from taskq.messages.flow import Enqueue, Enqueued, NewTask
from taskq.messages.keyed_ids import FINGERPRINT, keyed_id
from taskq.primitives.slices import Steps
from taskq.results import Submitted
from taskq.telemetry.trace_context import carrying, context_of


class Submits:
    """Submits tasks with the cheapest command that supports their options."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    async def answer(
        self, request: Request, caller: Caller, queue: str, properties: dict[str, object]
    ) -> Response:
        """Submits the task or batch in the request body's `properties`, and returns the response.

        Raises ValueError if the request is invalid.
        """
        # Treat null like an omitted property.
        for name in (*Enqueue._fields, "task_id"):
            if properties.get(name) is None:
                properties.pop(name, None)
        key = repeats.key_of(request)
        if "tasks" in properties:
            return await self._submit_batch(request, caller, queue, properties, key)
        if key is not None and "task_id" in properties:
            raise ValueError(f"task_id: {repeats.KEY_AND_ID}")
        return await self._submit_single(request, caller, queue, properties, key)

    async def _submit_single(
        self,
        request: Request,
        caller: Caller,
        queue: str,
        properties: dict[str, object],
        key: str | None,
    ) -> Response:
        task = await body_of(request).paced(read_task(properties, queue, key))
        task = await complete(self._broker, caller, task)
        document, status = await self.send(request, caller, task)
        return JSONResponse(document, status, location_of(request, document))

    async def send(
        self, request: Request, caller: Caller, task: NewTask
    ) -> tuple[dict[str, Any], int]:
        """Submits one task, and returns the JSON object and the HTTP status of the response.

        If the request has an idempotency key, pass the task that `repeats.with_key` returns.
        """
        has_client_terms = _has_client_terms(task)
        queue = task.queue
        # Predict the id under which the cluster will store the task.
        expected_id = task.id  # None if the task has no id yet
        if task.id and FINGERPRINT in task.terms:
            # The cluster stores a task with a fingerprint under a derived id.
            expected_id = keyed_id(queue, task.id)
        already_existed = expected_id is not None and await self._is_known(caller, expected_id)
        # Generate the id if it is missing, and attach the request's trace context.
        task = carrying(with_ids(task), context_of(request.headers.items()))
        if task.terms:
            batch_reply = await repeats.enqueue(self._broker, caller, Enqueue([task]))
            reply = Enqueued(*only_answer(batch_reply))
            own_id = expected_id or task.id  # `task.id` is always set by now
            if reply.task_id != own_id:  # an existing task has the same `unique` option
                already_existed = True
        else:
            reply = await self._broker.call(caller, _without_terms(task))
        # `Enqueued` has the additional field `joined`, which is shown only if the client set terms.
        document = write_reply(reply if has_client_terms else Submitted(reply.task_id))
        status = 200 if already_existed else 201
        return document, status

    async def _submit_batch(
        self,
        request: Request,
        caller: Caller,
        queue: str,
        properties: dict[str, object],
        key: str | None,
    ) -> Response:
        body = body_of(request)
        tasks = await body.paced(read_batch(properties, queue, key))
        atomic = fields_by_name(Enqueue)["atomic"].read(properties.get("atomic", False))
        tasks = (await complete(self._broker, caller, Enqueue(tasks))).tasks
        answer_class = Enqueued if atomic or any(map(_has_client_terms, tasks)) else Submitted
        trace_context = context_of(request.headers.items())
        if atomic or any(task.terms for task in tasks):
            reply = await repeats.enqueue(
                self._broker, caller, carrying(Enqueue(tasks, atomic), trace_context)
            )
        else:
            batch = SubmitTasks([_without_terms(task) for task in tasks])
            reply = await self._broker.call(caller, carrying(batch, trace_context))
        return await body.paced(batch_response(reply, answer_class, submits=True))

    async def _is_known(self, caller: Caller, task_id: bytes) -> bool:
        """Returns whether a task exists, according to this node's possibly outdated state."""
        try:
            await self._broker.call(caller, QueryStatus(task_id, with_result=False, stale=True))
        except NotFound:
            return False
        return True


def location_of(request: Request, document: dict[str, object]) -> dict[str, str]:
    """Returns the `Location` header with the URL of a submitted task."""
    return {"Location": f"{prefix_of(request)}/v1/tasks/{document['task_id']}"}


def read_task(properties: dict[str, object], queue: str, key: str | None) -> Steps[NewTask]:
    """Builds a task from its JSON properties.

    If the task has no id of its own and `key` is set, the id is derived from the key.
    """
    task: NewTask = yield from command_of(NewTask, properties, {"queue": queue})
    if key and task.id is None:
        return (yield from repeats.with_key(task, key))
    return task


def read_batch(properties: dict[str, object], queue: str, key: str | None) -> Steps[list[NewTask]]:
    """Builds the tasks of a batch, each with an id.

    Raises ValueError with a message that includes the index of the invalid task.
    """
    members = properties["tasks"]
    for name, value in properties.items():
        if name not in Enqueue._fields and value is not None:
            raise ValueError(f"{name[:60]}: must be set on each task, not beside `tasks`")
    if not isinstance(members, list) or not 1 <= len(members) <= BATCH_COUNT_MAX:
        raise ValueError(f"tasks: must be an array of 1 to {BATCH_COUNT_MAX} objects")
    if not all(isinstance(member, dict) for member in members):
        raise ValueError("tasks: must be an array of objects")
    tasks = []
    for index, member in enumerate(members):
        member_key = f"{key}/{index}" if key else None
        try:
            task = yield from read_task(member, queue, member_key)
            tasks.append(with_ids(task))
        except ValueError as error:
            raise ValueError(f"tasks[{index}].{error}") from None
        member.clear()  # the task has its own copy of the payload, so free this copy
        yield
    return tasks


def _has_client_terms(task: NewTask) -> bool:
    """Returns whether the client has set any terms.

    The fingerprint does not count, because the gateway adds it.
    """
    return bool(task.terms.keys() - {FINGERPRINT})


def _without_terms(task: NewTask) -> SubmitTask:
    """Converts a task to a `SubmitTask`, which is cheaper."""
    # `NewTask` begins with the same fields as `SubmitTask`.
    return SubmitTask._make(task[: len(SubmitTask._fields)])
