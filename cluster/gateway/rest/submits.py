"""Answers a submit: of one task or many, with or without terms or an idempotency key."""

from __future__ import annotations

from typing import Any

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from cluster.gateway.http.body import body_of
from cluster.gateway.http.caller import prefix_of
from cluster.gateway.http.problem import JSON_TYPE
from cluster.gateway.rest import repeats
from cluster.gateway.rest.documents import (
    answers_text,
    command_of,
    fields_by_name,
    only_answer,
    write_reply,
)
from cluster.gateway.upstream.broker import Broker, Caller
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
    """Picks the cheapest command that can carry a submit. Raises ValueError if it is invalid."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._repeats = repeats.Repeats(broker)

    async def answer(
        self, request: Request, caller: Caller, queue: str, given: dict[str, Any]
    ) -> Response:
        """`given`: the properties of the body."""
        for name in (*Enqueue._fields, "task_id"):
            if given.get(name) is None:
                given.pop(name, None)
        key = repeats.key_of(request)
        if "tasks" in given:
            return await self._many(request, caller, queue, given, key)
        if key is not None and "task_id" in given:
            raise ValueError(f"task_id: {repeats.KEY_AND_ID}")
        return await self._one(request, caller, queue, given, key)

    async def _one(
        self, request: Request, caller: Caller, queue: str, given: dict[str, Any], key: str | None
    ) -> Response:
        task = await body_of(request).paced(read_task(given, queue, key))
        document, status = await self.send(request, caller, task, key)
        return JSONResponse(document, status, location_of(request, document))

    async def send(
        self, request: Request, caller: Caller, task: NewTask, key: str | None
    ) -> tuple[dict[str, Any], int]:
        """Submits one task, which has the id of `key`. Returns the answer and its status."""
        has_terms, queue = _has_terms(task), task.queue
        if key is not None:
            (task,) = await self._repeats.checked([task])
        new_id = keyed_id(queue, task.id) if task.id and FINGERPRINT in task.terms else task.id
        known = new_id is not None and await self._is_known(caller, new_id)
        task = carrying(with_ids(task), context_of(request.headers.items()))
        if task.terms:
            reply = Enqueued(*only_answer(await self._repeats.enqueue(caller, Enqueue([task]))))
            known = known or reply.task_id != (new_id or task.id)
        else:
            reply = await self._broker.call(caller, _without_terms(task))
        document = write_reply(reply if has_terms else Submitted(reply.task_id))
        return document, 200 if known else 201

    async def _many(
        self, request: Request, caller: Caller, queue: str, given: dict[str, Any], key: str | None
    ) -> Response:
        body = body_of(request)
        tasks = await body.paced(read_batch(given, queue, key))
        atomic = fields_by_name(Enqueue)["atomic"].read(given.get("atomic", False))
        member = Enqueued if atomic or any(map(_has_terms, tasks)) else Submitted
        if key is not None:
            tasks = await self._repeats.checked(tasks)
        traced = context_of(request.headers.items())
        if atomic or any(task.terms for task in tasks):
            reply = await self._repeats.enqueue(caller, carrying(Enqueue(tasks, atomic), traced))
        else:
            batch = SubmitTasks([_without_terms(task) for task in tasks])
            reply = await self._broker.call(caller, carrying(batch, traced))
        return Response(await body.paced(answers_text(reply, member)), media_type=JSON_TYPE)

    async def _is_known(self, caller: Caller, task_id: bytes) -> bool:
        """Whether there is such a task, as far as this node has heard."""
        try:
            await self._broker.call(caller, QueryStatus(task_id, 0, False, True))
        except NotFound:
            return False
        return True


def location_of(request: Request, document: dict[str, Any]) -> dict[str, str]:
    """The header that names a submitted task."""
    return {"Location": f"{prefix_of(request)}/v1/tasks/{document['task_id']}"}


def read_task(given: dict[str, Any], queue: str, key: str | None) -> Steps[NewTask]:
    """`key` gives the id, unless the task has one."""
    task: NewTask = yield from command_of(NewTask, given, {"queue": queue})
    return (yield from repeats.with_key(task, key)) if key and task.id is None else task


def read_batch(given: dict[str, Any], queue: str, key: str | None) -> Steps[list[NewTask]]:
    """The tasks, each with an id. Errors name the place."""
    members = given["tasks"]
    for name, value in given.items():
        if name not in Enqueue._fields and value is not None:
            raise ValueError(f"{name[:60]}: must be set on each task, not beside `tasks`")
    if not isinstance(members, list) or not 1 <= len(members) <= BATCH_COUNT_MAX:
        raise ValueError(f"tasks: must be an array of 1 to {BATCH_COUNT_MAX} objects")
    if not all(isinstance(one, dict) for one in members):
        raise ValueError("tasks: must be an array of objects")
    tasks = []
    for place, member in enumerate(members):
        try:
            tasks.append(with_ids((yield from read_task(member, queue, key and f"{key}/{place}"))))
        except ValueError as error:
            raise ValueError(f"tasks[{place}].{error}") from None
        member.clear()  # frees the first copy of its payload
        yield
    return tasks


def _has_terms(task: NewTask) -> bool:
    return bool(task.terms.keys() - {FINGERPRINT})


def _without_terms(task: NewTask) -> SubmitTask:
    """The command that costs less, and that every feature level takes."""
    return SubmitTask._make(task[: len(SubmitTask._fields)])
