"""Restarting a workflow: it runs again from the top, with other arguments and without steps."""

from __future__ import annotations

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.state import State
from taskq.machine.rules.outcome import repeated
from taskq.machine.rules.submit import why_too_large
from taskq.machine.steps.rewinding import begin_drop, forget_cancel
from taskq.machine.steps.runs import begin, end_run, why_no_workflow
from taskq.machine.store.task import (
    DID_WAIT,
)
from taskq.messages import sealed
from taskq.messages.steps import GRAPH_NAME, Restart
from taskq.results import OutcomeReply


def restart(state: State, command: Restart) -> OutcomeReply | Refusal:
    """Refused: NOT_FOUND, STALE_TOKEN, INVALID_REQUEST, PAYLOAD_TOO_LARGE."""
    lease = state.leases.valid(command.task_id, command.token)
    if lease is None:
        return repeated(state, command.task_id, command.token, DID_WAIT)
    task = state.leases.task_of(lease)
    if task.name.startswith(GRAPH_NAME):  # the new plan would have the rights of the old one
        return refuse(ErrorCode.INVALID_REQUEST, "a graph cannot restart")
    headers, head_size = task.headers, task.head_size
    if state.runs(sealed.RESTART_LEVEL) and (key_id := sealed.key_id_of(command.payload)):
        headers = sealed.with_key(headers, key_id)
        head_size += _size_of(headers) - _size_of(task.headers)
    refusal = why_no_workflow(task) or why_too_large(state, len(command.payload), head_size)
    if refusal is not None:
        return refusal
    head = begin(state, task)
    end_run(state, task, lease)
    state.tasks.replace_payload(task, command.payload)
    task.headers, task.head_size = headers, head_size
    if task.has_output:
        state.output.restarted(state, task)
    if head.cancel_point:
        forget_cancel(state, task, head)
    head.read_signals = command.read
    head.has_restarted = bool(task.parent) and state.runs(levels.MAILBOX)
    begin_drop(state, task, head, 1)
    task.outcome_state = task.state
    state.tasks.save(task)
    return OutcomeReply(task.state)


def _size_of(headers: dict[str, str]) -> int:
    return sum([len(key.encode()) + len(value.encode()) for key, value in headers.items()])
