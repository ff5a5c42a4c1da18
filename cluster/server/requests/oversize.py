"""Finds payloads and results above the cluster's limits, before their command enters the log.

The state machine would refuse them as well, but only after all nodes have written them. For many
megabytes that delays every other request, and can cost the leader its lead. The client would then
send the same request to the next leader.
"""

from typing import Any

from taskq.commands import SubmitTask, SubmitTasks, TaskResult, TaskResults
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.machine import Machine
from taskq.machine.rules.submit import why_too_large
from taskq.machine.steps import waking
from taskq.messages.flow import Enqueue
from taskq.messages.maps import SetKey
from taskq.messages.steps import Signal

BATCHES = (SubmitTasks, Enqueue, TaskResults)


def oversize_refusals(machine: Machine, command: Any) -> list[Refusal | None]:
    """Returns a refusal or None for each member of a batch, or for any other command as a whole."""
    shape = type(command)
    # The first field of a batch is the list of its members, each of which is a list of fields.
    members = command[0] if shape in BATCHES else [command]
    if shape in (SubmitTask, SubmitTasks, Enqueue):
        return [_why_not_task(machine, *member) for member in members]
    if shape in (TaskResult, TaskResults):
        return [_why_not_outcome(machine, TaskResult(*member)) for member in members]
    if shape is SetKey:
        return [_why_not_result(machine, "value", command.value, ErrorCode.PAYLOAD_TOO_LARGE)]
    if shape is Signal:
        return [waking.why_too_large(machine.state, command.value)]
    return [None]


def _why_not_task(
    machine: Machine, task_id: bytes, _queue: str, _name: str = "", payload: bytes = b"", *_: object
) -> Refusal | None:
    refusal = why_too_large(machine.state, len(payload), head_size=0)
    # A repeated submit succeeds, even if the limit has been lowered since the first attempt.
    return None if refusal is None or machine.knows(task_id) else refusal


def _why_not_outcome(machine: Machine, outcome: TaskResult) -> Refusal | None:
    if not outcome.ok or outcome.result is None:
        return None
    return _why_not_result(machine, "result", outcome.result, ErrorCode.RESULT_TOO_LARGE)


def _why_not_result(machine: Machine, field: str, value: bytes, code: ErrorCode) -> Refusal | None:
    size_max = machine.settings.result_size_max
    if len(value) <= size_max:
        return None
    return refuse(code, f"{field}: {len(value)} bytes exceed result_size_max ({size_max})")
