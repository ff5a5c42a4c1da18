"""Signals from a running task. A worker's key may send them only while it holds a lease, and only
to the queues in which it could make children."""

from __future__ import annotations

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.traffic import let_go
from taskq.machine.live.feature import Limit
from taskq.machine.live.state import State
from taskq.machine.rules.outcome import stale
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.questions import find_key
from taskq.machine.steps.waking import signal
from taskq.machine.store.task import EARLY, OPEN, no_task
from taskq.messages.steps import FindKey, FindReceiver, KeyHolder, SendSignal, Signal, Signalled


def send_signal(state: State, command: SendSignal) -> Signalled | Refusal:
    """Refused: STALE_TOKEN, and as `signal`."""
    lease = state.leases.valid(command.task_id, command.token)
    if lease is None:
        return stale(state, command.task_id)
    answer = signal(state, Signal(command.to, command.name, command.key, command.value))
    memory = state.memory(Workflows)
    head = memory.read_head(command.to)
    if head and head.phase == EARLY and state.steps.is_workflow(state, state.leases.task_of(lease)):
        # The sender may wait for an answer, so the receiver is not held at `steps_max_bytes`.
        receiver = state.tasks.load(command.to)
        assert receiver is not None, "signals without their task"
        memory.set_phase(state, memory.head_of(state, receiver), OPEN)
        let_go(state, receiver)
    return answer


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
