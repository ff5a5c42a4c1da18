"""Signals from a running task. A worker's key may send them only while it holds a lease, and only
to the queues in which it could make children."""

from __future__ import annotations

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.feature import Limit
from taskq.machine.live.state import State
from taskq.machine.rules.outcome import stale
from taskq.machine.steps.questions import find_key
from taskq.machine.steps.waking import signal
from taskq.machine.store.task import no_task
from taskq.messages.steps import FindKey, FindReceiver, KeyHolder, SendSignal, Signal, Signalled


def send_signal(state: State, command: SendSignal) -> Signalled | Refusal:
    """Refused: STALE_TOKEN, and as `signal`."""
    if state.leases.valid(command.task_id, command.token) is None:
        return stale(state, command.task_id)
    return signal(state, Signal(command.to, command.name, command.key, command.value))


def find_receiver(state: State, question: FindReceiver, limit: Limit | None) -> KeyHolder | Refusal:
    """Refused: STALE_TOKEN, NOT_FOUND."""
    if state.leases.valid(question.task_id, question.token) is None:
        return stale(state, question.task_id)
    return find_key(state, FindKey(question.queue, question.unique), limit)


def by_both_tasks(state: State, message: SendSignal | FindReceiver, scope: Limit) -> Refusal | None:
    """The key must cover the sender and the receiver."""
    ids = [message.task_id, message.to] if isinstance(message, SendSignal) else [message.task_id]
    for task_id in ids:
        task = state.tasks.load(task_id)
        if task is None or not scope.covers(task.queue):
            return no_task(task_id)
    if isinstance(message, FindReceiver) and not scope.covers(message.queue):
        text = f"the key is limited to the queues {scope.pattern}, which does not include"
        return refuse(ErrorCode.PERMISSION_DENIED, f"{text} {message.queue}")
    return None
