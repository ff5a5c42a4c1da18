"""What people do from the page: act on tasks and workflows, pause and resume queues, stop workers,
and steer schedules, limits, lanes and blocks.

The node writes a line of the audit log for each command of an admin. It writes none for what
programs do all day, such as a cancellation: the line for one from the page is written here.

An action on many tasks goes through them in pieces. Each answer says where to go on, so that the
page can show how far it is, and stops when it is closed.

The page decides nothing about a task: each verb is one message, the same as in REST. `on_tasks`
sends `ActOnTasks`, which needs feature level 3. `cancel`, `redrive` and `delete` send `CancelTask`,
`RedriveDead` and `DeleteDead`, which every level has.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from hashlib import sha256
from typing import Any
from uuid import UUID

import structlog

from cluster.gateway.http.problem import BadRequest, Problem, problem_from
from cluster.gateway.page.asking import Asker, command_of, cursor_of, cursor_text, id_of
from cluster.gateway.page.failures import select_group
from cluster.gateway.page.functions import new_task, paced
from cluster.gateway.page.search import filter_from
from cluster.gateway.rest.functions import signal_check
from cluster.gateway.rest.json_text import is_short, read_json, write_json
from cluster.gateway.rest.repeats import id_of_key
from taskq.app.given_options import MADE_OF_ARGUMENTS
from taskq.catalogue.function import read_function
from taskq.client.submission import task_in
from taskq.commands import (
    CancelTask,
    DeleteDead,
    DescribeTask,
    PauseQueue,
    RedriveDead,
    ResumeQueue,
)
from taskq.errors import ErrorCode, NotFound, Refusal, TaskqError, as_exception
from taskq.limits import WALL_MS_MAX
from taskq.messages.actions import Acted, ActOnTasks, SkipReason, StopWorker
from taskq.messages.catalogue import GetFunction
from taskq.messages.flow import BlockTasks, CloseLimit, Enqueue, PutLimit, UnblockTasks, WeighLane
from taskq.messages.roles import may_send
from taskq.messages.schedules import PauseSchedule, ResumeSchedule, TriggerSchedule
from taskq.messages.steps import RedriveFrom, Signal
from taskq.registry import MESSAGE_OF, Role
from taskq.results import TaskState

audit = structlog.get_logger("audit")

# Why tasks were skipped, in words that follow their count.
_REASONS: dict[str, str] = {
    SkipReason.NOT_FOUND: "no longer kept",
    SkipReason.WRONG_STATE: "not in a state that allows the action",
    SkipReason.RUNNING: "still running",
    SkipReason.CHANGED: "changed in the meantime",
    SkipReason.KEY_HELD: "another task holds the same unique key",
    SkipReason.NO_ARGUMENTS: "the arguments were not kept",
    SkipReason.LEFT_TO_PARENT: "runs again with its parent",
    SkipReason.UNDONE: "the workflow has run its undos; open the task to run it again",
}
_REASON_OF_CODE: dict[str, str] = {
    ErrorCode.NOT_FOUND: SkipReason.NOT_FOUND,
    ErrorCode.WRONG_STATE: SkipReason.WRONG_STATE,
    ErrorCode.ALREADY_EXISTS: SkipReason.KEY_HELD,
}

Asked = Mapping[str, Any]
Action = Callable[[Asker, Asked], Awaitable[dict[str, Any]]]


async def on_tasks(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Carries out `action` on the `task_ids` that have been in `state` since the time `as_of`, or
    on one page of the tasks that matched `filter` at that time. `by_id` says that a person has
    chosen a single task, which is redriven even if its parent has run its undos."""
    given, as_of = {"action": asked.get("action")}, asked.get("as_of")
    if type(as_of) is not int or not 0 < as_of <= WALL_MS_MAX:
        raise Problem(400, ErrorCode.INVALID_REQUEST, "as_of must be a time in milliseconds")
    if asked.get("task_ids") and asked.get("state"):
        given |= {"task_ids": asked["task_ids"], "if_state": asked["state"]}
        command = command_of(ActOnTasks, given, as_of_wall_ms=as_of)
    elif "task_ids" not in asked and isinstance(wanted := asked.get("filter"), dict):
        page = {"as_of_wall_ms": as_of, "after": cursor_of(asked.get("after"))}
        command = command_of(ActOnTasks, given, **filter_from(wanted)._asdict(), **page)
    else:
        raise Problem(400, ErrorCode.INVALID_REQUEST, "expected: task_ids and state, or filter")
    acted: Acted = await asker.act(command)
    is_undone = [skipped.reason for skipped in acted.skipped] == [SkipReason.UNDONE]
    if is_undone and asked.get("by_id") is True and len(command.task_ids) == 1:
        acted = await asker.act(command._replace(if_state=None))
    reasons = [(one.reason, one.message) for one in acted.skipped]
    return {
        "done": acted.done,
        "asked": acted.stopping,
        "repeated": acted.repeated,
        "skipped": _skipped(reasons, single=len(command.task_ids) == 1),
        "after": cursor_text(acted.after),
    }


async def stop_worker(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Asks the worker `worker_id` to finish its tasks and to exit."""
    await asker.act(StopWorker(id_of(_text(asked, "worker_id"), "worker")))
    return {}


async def cancel(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Cancels `task`, or asks it to stop; with `force` it ends at once."""
    task_id, force = _text(asked, "task"), asked.get("force") is True
    about = {"task_id": task_id, "force": True} if force else {"task_id": task_id}
    reply = await _audited(asker, CancelTask(id_of(task_id), force), about)
    return {"state": TaskState(reply.state).name.lower(), "requested": reply.requested}


async def signal(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Sends `task` the signal `name`. Its `value` is a text of JSON, and is not logged."""
    about = {"task_id": _text(asked, "task"), "name": asked.get("name"), "key": asked.get("key")}
    data = _text({"value": "null", **asked}, "value").encode()
    if not is_short(data):
        raise Problem(400, ErrorCode.INVALID_REQUEST, "the value is too long: use `taskq signal`")
    try:
        value = write_json(read_json(data))
    except ValueError:
        text = 'the value must be JSON, such as "Ann" with its quotes, 17 or {"by": "Ann"}'
        raise Problem(400, ErrorCode.INVALID_REQUEST, text) from None
    command = command_of(Signal, about, value=value)
    try:
        await paced(await signal_check(asker.act, command))
    except ValueError as error:
        raise BadRequest(f"the signal was not sent ({error})") from None
    except NotFound:
        pass  # the send tells that, and is audited
    return {"known": (await _audited(asker, command, about)).known}


async def run_again(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Calls the function of `task` with the fields of `again_form`, once for each `key`."""
    if (role := (await asker.rights())[0]) and not may_send(role, MESSAGE_OF[Enqueue]):
        raise Problem(403, ErrorCode.PERMISSION_DENIED, "a submit needs the role producer")
    details = await asker.act(DescribeTask(id_of(_text(asked, "task"))))
    old = details.tasks[0]
    function = read_function(
        await asker.act(command_of(GetFunction, {"queue": old.queue, "name": old.name}))
    )
    form = {name: _text(asked, name) for name in ("kwargs", *asked.keys() & MADE_OF_ARGUMENTS)}
    try:
        task = await paced(new_task(function, details, form))
    except ValueError as error:
        raise BadRequest(f"the arguments are not valid ({error})") from None
    command = Enqueue([task._replace(id=id_of_key(old.queue, _text(asked, "key")))], True)
    task_id, joined = task_in(await _audited(asker, command, {"again": asked["task"]}))
    return {"id": str(UUID(bytes=task_id)), "joined": joined}


async def redrive(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Makes dead tasks ready again: one `task`, or those of a `group` of failures."""
    return await _on_dead(asker, asked, RedriveDead)


async def delete(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Deletes dead tasks: one `task`, or those of a `group` of failures."""
    return await _on_dead(asker, asked, DeleteDead)


def _sending(shape: type) -> Action:
    """An action that is one command, with the fields that it has in REST."""

    async def act(asker: Asker, asked: Asked) -> dict[str, Any]:
        await _audited(asker, command_of(shape, asked), asked)
        return {}

    return act


async def trigger_schedule(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Submits the task of the schedule `name`. `made` is false if another has its unique key."""
    command = command_of(TriggerSchedule, asked)
    return {"made": (await _audited(asker, command, asked)).task_id == command.id}


ACTIONS: dict[str, Action] = {
    "tasks": on_tasks,
    "stop_worker": stop_worker,
    "pause": _sending(PauseQueue),
    "resume": _sending(ResumeQueue),
    "cancel": cancel,
    "redrive": redrive,
    "delete": delete,
    "signal": signal,
    "run_again": run_again,
    "redrive_from": _sending(RedriveFrom),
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
    fields = {**about, "client": asker.caller.address, "who": who}
    try:
        reply = await asker.act(command)
    except TaskqError as error:
        problem = problem_from(error)
        audit.info(row.name, **fields, outcome=problem.code, why=problem.detail)
        raise
    audit.info(row.name, **fields, outcome="done")
    return reply


async def _on_dead(
    asker: Asker, asked: Asked, command: Callable[[list[bytes]], Any]
) -> dict[str, Any]:
    after = None
    if "task" in asked:
        chosen = [id_of(_text(asked, "task"))]
    else:
        chosen, _, after = await select_group(asker, asked)
    answers = (await asker.act(command(chosen))).answers if chosen else []
    refusals = [Refusal(*fields) for accepted, fields in answers if not accepted]
    if refusals and "task" in asked:
        raise as_exception(refusals[0])
    reasons = [(_REASON_OF_CODE.get(one.code, one.code), one.message) for one in refusals]
    skipped = _skipped(reasons, single=False)
    return {"done": len(chosen) - len(refusals), "skipped": skipped, "after": after}


def _skipped(reasons: Sequence[tuple[str, str]], *, single: bool) -> list[tuple[str, int]]:
    """How many tasks were skipped for each reason. A single task gets the node's own message, and
    so do reasons of later versions."""
    texts = (text if single else _REASONS.get(reason, text) for reason, text in reasons)
    return list(Counter(texts).items())


def _text(asked: Asked, name: str) -> str:
    value = asked.get(name)
    if not isinstance(value, str):
        raise Problem(400, ErrorCode.INVALID_REQUEST, f"{name} must be a string")
    return value
