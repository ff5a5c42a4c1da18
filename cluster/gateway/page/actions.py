"""Carries out the actions that users take in the web UI, such as cancelling a task.

`ACTIONS` lists them. Each action takes an `Asker`, which sends commands with the user's API key,
and the JSON parameters of the request. Actions send the same commands as the REST API, so the
cluster decides what is allowed.

A task is called dead if it has failed permanently. Redriving a task that has ended queues it to
run again.

An action on many tasks handles one page per request, and returns a cursor for the next page. The
browser can therefore show the progress, and closing the browser stops the action.

The node writes admin commands to the audit log, but not everyday commands such as a cancellation.
This module logs the everyday commands that come from the web UI.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from hashlib import sha256
from typing import Any
from uuid import UUID

import structlog

from cluster.gateway.http.problem import BadRequest, Problem, problem_from
from cluster.gateway.page.asking import Asker, command_of, cursor_of, cursor_text, id_of
from cluster.gateway.page.functions import EDITED_LENGTH_MAX, new_task, paced
from cluster.gateway.page.search import filter_from
from cluster.gateway.rest.functions import signal_check
from cluster.gateway.rest.json_text import is_short, read_json, write_json
from cluster.gateway.rest.repeats import id_of_key
from taskq.app.given_options import MADE_OF_ARGUMENTS
from taskq.catalogue.function import read_function
from taskq.client.submission import task_in
from taskq.commands import (
    CancelTask,
    DescribeTask,
    PauseQueue,
    ResumeQueue,
)
from taskq.errors import ErrorCode, NotFound, TaskqError
from taskq.limits import WALL_MS_MAX
from taskq.messages.actions import Acted, ActOnTasks, SkipReason, StopWorker
from taskq.messages.catalogue import GetFunction
from taskq.messages.child_marks import MARKS
from taskq.messages.flow import BlockTasks, CloseLimit, Enqueue, PutLimit, UnblockTasks, WeighLane
from taskq.messages.schedules import PauseSchedule, ResumeSchedule, TriggerSchedule
from taskq.messages.steps import RedriveFrom, RedriveKeepingKeys, Signal
from taskq.registry import MESSAGE_OF, Role
from taskq.results import TaskState

audit = structlog.get_logger("audit")

# The reasons for skipping tasks. The web UI shows each text after the number of tasks.
_REASONS: dict[str, str] = {
    SkipReason.NOT_FOUND: "no longer kept",
    SkipReason.WRONG_STATE: "not in a state that allows the action",
    SkipReason.RUNNING: "still running",
    SkipReason.CHANGED: "changed in the meantime",
    SkipReason.KEY_HELD: "another task holds the same unique key",
    SkipReason.NO_ARGUMENTS: "the arguments were not kept",
    SkipReason.LEFT_TO_PARENT: "runs again with its parent",
    SkipReason.UNDONE: "the workflow has run undos or timed out; open the task to run it again",
    SkipReason.HANDLED: "the workflow has handled the failure; open the task to run it anyway",
}

# The JSON parameters of a request.
Params = Mapping[str, Any]
Action = Callable[[Asker, Params], Awaitable[dict[str, object]]]


async def on_tasks(asker: Asker, params: Params) -> dict[str, object]:
    """Applies an action to selected tasks, or to one page of the tasks that match a filter.

    The parameters are:

    - `action`: what to do with the tasks.
    - `as_of`: the time at which the user saw the tasks.
    - `task_ids` and `state`: select these tasks, if they have been in that state since `as_of`.
    - `filter` and `after`: alternatively, select the next page of tasks that matched at `as_of`.
    - `by_id`: true if the user chose a single task. A redrive normally skips a child whose workflow
      has dealt with its failure (`child_marks.py`). With `by_id`, the child is redriven.
    """
    fields = {"action": params.get("action")}
    as_of = params.get("as_of")
    if type(as_of) is not int or not 0 < as_of <= WALL_MS_MAX:
        raise Problem(400, ErrorCode.INVALID_REQUEST, "as_of must be a time in milliseconds")
    if params.get("task_ids") and params.get("state"):
        fields |= {"task_ids": params["task_ids"], "if_state": params["state"]}
        command = command_of(ActOnTasks, fields, as_of_wall_ms=as_of)
    elif "task_ids" not in params and isinstance(params.get("filter"), dict):
        page = {"as_of_wall_ms": as_of, "after": cursor_of(params.get("after"))}
        conditions = filter_from(params["filter"])._asdict()
        command = command_of(ActOnTasks, fields, **conditions, **page)
    else:
        raise Problem(400, ErrorCode.INVALID_REQUEST, "expected: task_ids and state, or filter")
    acted: Acted = await asker.act(command)
    skip_reasons = {skipped.reason for skipped in acted.skipped}
    is_marked = any(mark.skip_reason in skip_reasons for mark in MARKS)
    if is_marked and params.get("by_id") is True and len(command.task_ids) == 1:
        # Repeat the command without `if_state`. The node then treats the task as explicitly chosen,
        # and no longer skips it.
        acted = await asker.act(command._replace(if_state=None))
    reasons = [(skipped.reason, skipped.message) for skipped in acted.skipped]
    return {
        "done": acted.done,
        "asked": acted.stopping,  # running tasks that were asked to stop
        "repeated": acted.repeated,
        "skipped": _skipped(reasons, single=len(command.task_ids) == 1),
        "after": cursor_text(acted.after),
    }


async def stop_worker(asker: Asker, params: Params) -> dict[str, object]:
    """Asks the worker `worker_id` to finish its tasks and to exit."""
    await asker.act(StopWorker(id_of(_text(params, "worker_id"), "worker")))
    return {}


async def cancel(asker: Asker, params: Params) -> dict[str, object]:
    """Cancels `task`.

    A running task is asked to stop, or is ended immediately if `force` is true.
    """
    task_id = _text(params, "task")
    force = params.get("force") is True
    audit_fields: dict[str, object] = {"task_id": task_id}
    if force:
        audit_fields["force"] = True
    reply = await _audited(asker, CancelTask(id_of(task_id), force), audit_fields)
    return {"state": TaskState(reply.state).name.lower(), "requested": reply.requested}


async def signal(asker: Asker, params: Params) -> dict[str, object]:
    """Sends the signal `name` to `task`.

    `value` is JSON text, and is not written to the audit log.
    """
    audit_fields = {
        "task_id": _text(params, "task"),
        "name": params.get("name"),
        "key": params.get("key"),
    }
    data = _text(params, "value").encode() if "value" in params else b"null"
    if not is_short(data):
        raise Problem(400, ErrorCode.INVALID_REQUEST, "the value is too long: use `taskq signal`")
    try:
        value = write_json(read_json(data))
    except ValueError:
        text = 'the value must be JSON, such as "Ann" with its quotes, 17 or {"by": "Ann"}'
        raise Problem(400, ErrorCode.INVALID_REQUEST, text) from None
    command = command_of(Signal, audit_fields, value=value)
    try:
        # Validate the value against the type that the workflow has published for this signal.
        await paced(await signal_check(asker.act, command))
    except ValueError as error:
        raise BadRequest(f"the signal was not sent ({error})") from None
    except NotFound:
        pass  # `_audited` below raises the same error, and also records it in the audit log
    reply = await _audited(asker, command, audit_fields)
    return {"known": reply.known}


async def run_again(asker: Asker, params: Params) -> dict[str, object]:
    """Submits a new call of the function of `task`, with the arguments that the user edited.

    The parameters include the fields from `functions.again_form`. `key` is an idempotency key, so a
    repeated request submits no second task.
    """
    role, _ = await asker.rights()  # the role is empty if authentication is off
    if role not in ("", "producer", "admin"):
        raise Problem(403, ErrorCode.PERMISSION_DENIED, "a submit needs the role producer")
    details = await asker.act(DescribeTask(id_of(_text(params, "task")), EDITED_LENGTH_MAX))
    original = details.tasks[0]
    function = read_function(
        await asker.act(command_of(GetFunction, {"queue": original.queue, "name": original.name}))
    )
    # The form may also set the options that can depend on the arguments: unique, lane and tags.
    option_names = params.keys() & MADE_OF_ARGUMENTS
    form = {name: _text(params, name) for name in ("kwargs", *option_names)}
    try:
        task = await paced(new_task(function, details, form))
    except ValueError as error:
        raise BadRequest(f"the arguments are not valid ({error})") from None
    new_id = id_of_key(original.queue, _text(params, "key"))
    command = Enqueue([task._replace(id=new_id)], atomic=True)
    # If an existing task has the same unique key, `task_id` is that task's id and `joined` is true.
    task_id, joined = task_in(await _audited(asker, command, {"again": params["task"]}))
    return {"id": str(UUID(bytes=task_id)), "joined": joined}


def _command_action(shape: type) -> Action:
    """Returns an action that sends one command of the class `shape`.

    The action's parameters are the same as in the REST API.
    """

    async def act(asker: Asker, params: Params) -> dict[str, object]:
        await _audited(asker, command_of(shape, params), params)
        return {}

    return act


async def trigger_schedule(asker: Asker, params: Params) -> dict[str, object]:
    """Submits the task of the schedule `name` now.

    In the result, `made` is false if an existing task already holds the task's unique key.
    """
    command = command_of(TriggerSchedule, params)
    reply = await _audited(asker, command, params)
    return {"made": reply.task_id == command.id}


ACTIONS: dict[str, Action] = {
    "tasks": on_tasks,
    "stop_worker": stop_worker,
    "pause": _command_action(PauseQueue),
    "resume": _command_action(ResumeQueue),
    "cancel": cancel,
    "signal": signal,
    "run_again": run_again,
    "redrive_from": _command_action(RedriveFrom),
    "redrive_keeping_keys": _command_action(RedriveKeepingKeys),
    "pause_schedule": _command_action(PauseSchedule),
    "resume_schedule": _command_action(ResumeSchedule),
    "trigger_schedule": trigger_schedule,
    "put_limit": _command_action(PutLimit),
    "close_limit": _command_action(CloseLimit),
    "weigh_lane": _command_action(WeighLane),
    "block": _command_action(BlockTasks),
    "unblock": _command_action(UnblockTasks),
}


async def _audited(asker: Asker, command: Any, audit_fields: Params) -> Any:
    """Sends a command and returns its reply, making sure that it appears in the audit log."""
    command_info = MESSAGE_OF[type(command)]
    if command_info.role is Role.ADMIN:  # the node logs admin commands itself
        return await asker.act(command)
    key = asker.caller.key
    who = "anyone" if key is None else f"sha256:{sha256(key.encode()).hexdigest()[:8]}"
    fields = {**audit_fields, "client": asker.caller.address, "who": who}
    try:
        reply = await asker.act(command)
    except TaskqError as error:
        problem = problem_from(error)
        audit.info(command_info.name, **fields, outcome=problem.code, why=problem.detail)
        raise
    audit.info(command_info.name, **fields, outcome="done")
    return reply


def _skipped(reasons: Sequence[tuple[str, str]], *, single: bool) -> list[tuple[str, int]]:
    """Returns each explanation for skipping tasks, with the number of tasks that it applies to.

    `reasons` has a reason code and the node's message for each task. The explanation normally comes
    from `_REASONS`. The node's message is used for a `single` task, and for an unknown code.
    """
    texts = (text if single else _REASONS.get(reason, text) for reason, text in reasons)
    return list(Counter(texts).items())


def _text(params: Params, name: str) -> str:
    """Returns the parameter `name`, or raises Problem if it is not a string."""
    value = params.get(name)
    if not isinstance(value, str):
        raise Problem(400, ErrorCode.INVALID_REQUEST, f"{name} must be a string")
    return value
