"""What people do from the page: pause and resume queues, cancel tasks, try dead ones again, delete
them, and steer schedules, limits, lanes and blocks.

The node writes a line of the audit log for each command of an admin. It writes none for what
programs do all day, such as a cancellation: the line for one from the page is written here.

An action on a group of failures goes through the dead tasks in pieces. Each answer says where to
go on, so that the page can show how far it is, and stops when it is closed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from hashlib import sha256
from typing import Any

import structlog

from cluster.gateway.http.problem import Problem, problem_from
from cluster.gateway.ids import with_ids
from cluster.gateway.page.asking import Asker, cursor_of, task_id_of
from cluster.gateway.rest.documents import read_command
from taskq.commands import (
    CancelTask,
    DeleteDead,
    ListDead,
    PauseQueue,
    RedriveDead,
    ResumeQueue,
)
from taskq.errors import ErrorCode, TaskqError
from taskq.machine.reads.failures import split_error
from taskq.messages.flow import BlockTasks, CloseLimit, PutLimit, UnblockTasks, WeighLane
from taskq.messages.schedules import PauseSchedule, ResumeSchedule, TriggerSchedule
from taskq.registry import MESSAGE_OF, Role
from taskq.results import TaskState, TaskView

audit = structlog.get_logger("audit")

# Dead tasks that one request looks at, and acts on.
PIECE_COUNT = 500

Asked = Mapping[str, Any]
Action = Callable[[Asker, Asked], Awaitable[dict[str, Any]]]


async def pause(asker: Asker, asked: Asked) -> dict[str, Any]:
    """No task of `queue` is handed out from now on."""
    await asker.act(PauseQueue(_text(asked, "queue")))
    return {}


async def resume(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Tasks of `queue` are handed out again."""
    await asker.act(ResumeQueue(_text(asked, "queue")))
    return {}


async def cancel(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Cancels `task`, or asks its worker to stop."""
    task_id = _text(asked, "task")
    reply = await _audited(asker, CancelTask(task_id_of(task_id)), {"task_id": task_id})
    return {"state": TaskState(reply.state).name.lower(), "requested": reply.requested}


async def redrive(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Makes dead tasks ready again: one `task`, or those of a `group` of failures."""
    return await _on_dead(asker, asked, RedriveDead)


async def delete(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Deletes dead tasks: one `task`, or those of a `group` of failures."""
    return await _on_dead(asker, asked, DeleteDead)


def _sending(shape: type) -> Action:
    """An action that is one command, with the fields that it has in REST."""

    async def act(asker: Asker, asked: Asked) -> dict[str, Any]:
        await _audited(asker, _command(shape, asked), asked)
        return {}

    return act


def _command(shape: type, asked: Asked) -> Any:
    try:
        return with_ids(read_command(shape, asked, {}))
    except ValueError as error:
        raise Problem(400, ErrorCode.INVALID_REQUEST, str(error)) from None


async def trigger_schedule(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Submits the task of the schedule `name`. `made` is false if another has its unique key."""
    command = _command(TriggerSchedule, asked)
    return {"made": (await _audited(asker, command, asked)).task_id == command.id}


ACTIONS: dict[str, Action] = {
    "pause": pause,
    "resume": resume,
    "cancel": cancel,
    "redrive": redrive,
    "delete": delete,
    "pause_schedule": _sending(PauseSchedule),
    "resume_schedule": _sending(ResumeSchedule),
    "trigger_schedule": trigger_schedule,
    "put_limit": _sending(PutLimit),
    "close_limit": _sending(CloseLimit),
    "weigh_lane": _sending(WeighLane),
    "block": _sending(BlockTasks),
    "unblock": _sending(UnblockTasks),
}


async def _audited(asker: Asker, command: Any, about: Asked) -> Any:
    """The reply to a command, which gets a line of the audit log: from the node, or from here."""
    row = MESSAGE_OF[type(command)]
    if row.role is Role.ADMIN:
        return await asker.act(command)
    key = asker.caller.key
    who = "anyone" if key is None else f"sha256:{sha256(key.encode()).hexdigest()[:8]}"
    told = {**about, "client": asker.caller.address, "who": who}
    try:
        reply = await asker.act(command)
    except TaskqError as error:
        problem = problem_from(error)
        audit.info(row.name, **told, outcome=problem.code, why=problem.detail)
        raise
    audit.info(row.name, **told, outcome="done")
    return reply


async def _on_dead(
    asker: Asker, asked: Asked, command: Callable[[list[bytes]], Any]
) -> dict[str, Any]:
    after = None
    if "task" in asked:
        chosen = [task_id_of(_text(asked, "task"))]
    else:
        chosen, after = await _piece(asker, asked)
    answers = (await asker.act(command(chosen))).answers if chosen else []
    refused = [answer.message for accepted, answer in answers if not accepted]
    return {"done": len(chosen) - len(refused), "refused": refused[:1], "after": after}


async def _piece(asker: Asker, asked: Asked) -> tuple[list[bytes], str | None]:
    """Ids of the next dead tasks of a group, and where to go on; None at the end.

    `until` is when the person asked for it: tasks that died later are left alone. Else one that
    fails again at once would be tried for ever."""
    queue = asked.get("queue") or None
    group = asked.get("group")
    until = asked.get("until")
    after = asked.get("after")
    if (
        not isinstance(group, list)
        or len(group) != 3
        or type(until) is not int
        or not isinstance(queue, str | None)
        or not isinstance(after, str | None)
    ):
        text = "expected: task, or group (name, error, message) and until"
        raise Problem(400, ErrorCode.INVALID_REQUEST, text)
    page = await asker.ask(ListDead(queue, cursor_of(after), PIECE_COUNT))
    views: list[TaskView] = [one for one in page.tasks if one.ended_wall_ms <= until]
    chosen = [one.task_id for one in views if [one.name, *split_error(one.reason)] == group]
    over = page.after is None or len(views) < len(page.tasks)
    return chosen, None if over else page.after.hex()


def _text(asked: Asked, name: str) -> str:
    value = asked.get(name)
    if not isinstance(value, str):
        raise Problem(400, ErrorCode.INVALID_REQUEST, f"{name} must be a string")
    return value
