"""The body of a submit as a command: one task or many, with or without terms. Pure."""

from __future__ import annotations

from hashlib import sha256
from typing import Any

from cluster.gateway.ids import with_ids
from cluster.gateway.rest.documents import fields_by_name, read_command
from taskq.commands import SubmitTask, SubmitTasks
from taskq.limits import BATCH_COUNT_MAX
from taskq.messages.flow import Enqueue, NewTask


def read_task(given: dict[str, Any], queue: str, key: str | None) -> NewTask:
    """`key` gives the id, unless the task has one. Raises ValueError."""
    task: NewTask = read_command(NewTask, given, {"queue": queue})
    return task._replace(id=id_of_key(queue, key)) if key and task.id is None else task


def read_batch(given: dict[str, Any], queue: str, key: str | None) -> Enqueue | SubmitTasks:
    """Raises ValueError, naming the place."""
    members = given["tasks"]
    for name in given:
        if name not in Enqueue._fields:
            raise ValueError(f"{name[:60]}: must be set on each task, not beside `tasks`")
    if not isinstance(members, list) or not all(isinstance(one, dict) for one in members):
        raise ValueError("tasks: must be an array of objects")
    if not 1 <= len(members) <= BATCH_COUNT_MAX:
        raise ValueError(f"tasks: must be an array of 1 to {BATCH_COUNT_MAX} objects")
    tasks = []
    for place, member in enumerate(members):
        try:
            tasks.append(with_ids(read_task(member, queue, key and f"{key}/{place}")))
        except ValueError as error:
            raise ValueError(f"tasks[{place}].{error}") from None
    atomic = fields_by_name(Enqueue)["atomic"].read(given.get("atomic", False))
    if atomic or any(task.terms for task in tasks):
        return Enqueue(tasks, atomic)
    return SubmitTasks([without_terms(task) for task in tasks])


def without_terms(task: NewTask) -> SubmitTask:
    """The command that costs less, and that every feature level takes."""
    return SubmitTask._make(task[: len(SubmitTask._fields)])


def id_of_key(place: str, key: str) -> bytes:
    """The id that an idempotency key stands for, always the same: a UUIDv8 (RFC 9562, section 5.8).
    In another `place`, a queue or a resource, it is another one."""
    value = int.from_bytes(sha256(f"{place}\n{key}".encode()).digest()[:16])
    value = value & ~(0xF << 76) | 0x8 << 76
    value = value & ~(0b11 << 62) | 0b10 << 62
    return value.to_bytes(16)
