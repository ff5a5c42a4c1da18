"""Suspending a task, and what wakes it: signals, timers and the request to cancel it.

LEASED --Wait--> SCHEDULED without a time, SUSPENDED --a count is reached--> READY, in its place
       --Wait with a backoff--> RETRYING until its timer --a count is reached--> READY
"""

from __future__ import annotations

from typing import Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.lines.traffic import let_go
from taskq.machine.live.state import State
from taskq.machine.live.value_limit import value_size_max
from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.rules.ending import begin_if_workflow
from taskq.machine.rules.outcome import stale
from taskq.machine.rules.schedule import end_wait, wait_until
from taskq.machine.rules.submit import RETRY_AFTER_MS
from taskq.machine.steps import backlog
from taskq.machine.steps.lingering import notify_run
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import (
    CANCEL,
    KNOWN,
    OK,
    SEARCHING,
    SIGNAL,
    SPARING,
    TIMER,
    StepsHead,
    StoredStep,
    name_key,
    size_of,
    timer_rest,
)
from taskq.machine.steps.signals import awaits_redrive, is_closed, keep_key, may_expire, was_dropped
from taskq.machine.store.task import (
    BY_ELAPSED,
    BY_WALL,
    CANCEL_STORED,
    COMPLETED,
    DEAD,
    DID_WAIT,
    EARLY,
    LEASED,
    NO_DUE,
    OPEN,
    RETRYING,
    SCHEDULED,
    SUSPENDED,
    Task,
    no_task,
    shown,
)
from taskq.messages import steps
from taskq.messages.steps import (
    SEPARATOR,
    SendSignal,
    Signal,
    Signalled,
)
from taskq.results import TaskState

# Any hint tells the outbox that its row should wait.
DEAD_RETRY_AFTER_MS: Final = 60_000
# Signals are handed on within a few entries.
HANDING_RETRY_AFTER_MS: Final = 10


def suspend(state: State, task: Task, pause_ms: int = 0) -> None:
    """A task that neither runs nor is ready any more is suspended. The caller saves it."""
    if state.watch(task):
        state.flow.suspended(state, task)
    task.steps |= SUSPENDED
    wait_until(state, task, SCHEDULED, BY_ELAPSED if pause_ms else NO_DUE, state.elapsed + pause_ms)


def back_off(state: State, task: Task, timer: StoredStep, pause_ms: int) -> None:
    """A task whose run has ended with a wait is retrying until the timer of a step's retry. The
    caller saves it."""
    clock, due_ms = timer.due_clock, timer.due_ms
    if 0 < pause_ms < due_ms - (state.wall if clock == BY_WALL else state.elapsed):
        clock, due_ms = BY_ELAPSED, state.elapsed + pause_ms
    task.give_up_place()  # as after a failed run
    wait_until(state, task, RETRYING, clock, due_ms)


def is_backing_off(task: Task) -> bool:
    """Whether a task is retrying after a wait, and not after a failed run."""
    return task.state == RETRYING and task.outcome == DID_WAIT


def open_timer(state: State, head: StepsHead) -> StoredStep | None:
    """The timer that ends the last wait at the latest, if it has no result yet."""
    step = state.memory(Workflows).step_at(head.id, head.until) if head.until else None
    return step if step is not None and step.kind == TIMER and not step.outcome else None


def end_backoff(state: State, task: Task) -> None:
    """An operator runs a task now. If it waits for the retry of a step, that timer fires: its next
    run would otherwise only wait for it again.
    """
    if not is_backing_off(task):
        return
    memory = state.memory(Workflows)
    head = memory.head_of(state, task)
    if (timer := open_timer(state, head)) is not None:
        memory.timers[timer.due_clock].remove(timer.due_ms, timer_rest(head.id, timer))
        _fire(state, head, timer)
    head.wanted_told = 0


def is_reached(head: StepsHead) -> bool:
    """Whether the task waits for a count that is reached."""
    if not head.wanted_told:
        return False
    return head.told >= head.wanted_told or 0 < head.wanted_ended <= head.ended


def wake_if_reached(state: State, head: StepsHead) -> None:
    """A count has grown."""
    notify_run(state, head)
    if is_reached(head):
        wake(state, head)


def wake(state: State, head: StepsHead) -> None:
    """Makes a task ready if it waits for its steps. The caller must not hold a copy of the task."""
    head.wanted_told = 0
    task = state.tasks.load(head.id)
    if task is not None and (task.steps & SUSPENDED or is_backing_off(task)):
        end_wait(state, task)


def save_task(state: State, task: Task) -> None:
    """Saves a task whose `steps` have changed, whether it runs or not."""
    if task.state == LEASED:
        state.tasks.save_progress(task)
    else:
        state.tasks.save(task)


def signal(
    state: State,
    command: Signal,
    *,
    asked: bool = False,
    start: bytes = b"",
    moved: StoredStep | None = None,
) -> Signalled | Refusal:
    """Gives a task a signal. If that is `moved` from another task, it was accepted earlier, so a
    task that awaits its redrive takes it. The reply names the task that stores the signal.

    Refused: INVALID_REQUEST, NOT_FOUND, WRONG_STATE, PAYLOAD_TOO_LARGE, QUEUE_FULL,
    TOO_MANY_REQUESTS."""
    if (refusal := why_invalid(command)) is not None:
        return refusal
    task = state.tasks.load(command.task_id)
    if task is None:
        return no_task(command.task_id)
    memory, name = state.memory(Workflows), command.name + SEPARATOR + command.key
    if task.state == LEASED and task.cancel_requested:  # the signal must not overtake the cancel
        begin_if_workflow(state, task)
    head = memory.read_head(task.id) if task.steps else None
    if head is not None and knows_signal(state, head, name):
        if moved is None or not moved.key_expires:
            keep_key(state, task.id, name)
        return Signalled(task.id, known=True)
    made = 1 if head is None else head.last + 1
    step = StoredStep(
        name, SIGNAL, made, state.wall, OK, state.wall, command.value, asked=asked, start=start
    )
    if may_expire(state, command.key) if moved is None else moved.key_expires:
        step = step._replace(key_expires=True)
    # A workflow gets its own backlog however it has ended, because it may be redriven.
    is_own = head is not None and bool(head.backlog) and _is_from_backlog(state, head, moved)
    refusal = None if is_own else _why_ended(state, task, moved is not None)
    refusal = refusal or _why_no_room(state, task, head, step)
    if refusal is not None:
        return refusal
    if head is not None and is_closed(state, task.id, command.name):
        text = f'task {shown(task.id)} has closed the signal "{command.name}"'
        return refuse(ErrorCode.WRONG_STATE, text)
    if head is not None and head.backlog and not is_own:
        return _add_to_backlog(state, memory.head_of(state, task), step, moved is not None)
    is_first = head is None
    head = memory.head_of(state, task)
    if is_first:
        if state.runs(levels.HELD_WORKFLOWS):
            head.phase = EARLY
        save_task(state, task)
    if not head.signal_count and head.reads != SEARCHING and state.runs(levels.UNREAD_SIGNALS):
        head.reads = KNOWN
    memory.add(state, head, step)
    head.has_mailbox |= bool(start)
    head.told += 1
    state.step_counts.signals += 1
    if is_own and task.state >= COMPLETED and not task.is_dead_with_undos and head.reads == KNOWN:
        state.step_counts.unread_signals += 1
    wake_if_reached(state, head)
    return Signalled(task.id, known=False)


def _is_from_backlog(state: State, head: StepsHead, moved: StoredStep | None) -> bool:
    if moved is None:
        return False
    return state.view.get(name_key(head.backlog[-1], moved.name, SIGNAL)) is not None


def _add_to_backlog(
    state: State, head: StepsHead, step: StoredStep, is_moved: bool
) -> Signalled | Refusal:
    """No signal may overtake a backlog. One without `start` must stay with its receiver, so it has
    to wait until that has got all others."""
    memory = state.memory(Workflows)
    if not step.start or (head.backlog_wanted == backlog.EVERYTHING and not is_moved):
        backlog.request_all(state, head)
        text = f"earlier signals are being handed on to task {shown(head.id)}"
        return refuse(ErrorCode.TOO_MANY_REQUESTS, text, HANDING_RETRY_AFTER_MS)
    if (refusal := _why_backlog_is_full(state, head, size_of(step))) is not None:
        return refusal
    store = backlog.changed_store(state, head.backlog[0])
    if knows_signal(state, store, step.name):
        return Signalled(store.id, known=True)
    memory.add(state, store, step._replace(made=store.last + 1))
    state.step_counts.signals += 1
    backlog.refill(state, head)
    return Signalled(store.id, known=False)


def send_signal(state: State, command: SendSignal) -> Signalled | Refusal:
    """A signal from a running task. A worker's key may send one only while it holds a lease, and
    only to the queues in which it could make children. Refused: STALE_TOKEN, and as `signal`.
    """
    lease = state.leases.valid(command.task_id, command.token)
    if lease is None:
        return stale(state, command.task_id)
    answer = signal(state, Signal(command.to, command.name, command.key, command.value))
    admit_receiver(state, state.leases.task_of(lease), command.to)
    if isinstance(answer, Refusal):
        return with_redrive_hint(state, answer, command.task_id, command.to)
    return answer


def with_redrive_hint(state: State, refusal: Refusal, sender: bytes, task_id: bytes) -> Refusal:
    """Tells a workflow to try again if its signal was refused because the receiver is dead. Its own
    child is an exception, because that cannot be redriven while the workflow waits."""
    if refusal.code != ErrorCode.WRONG_STATE or state.lacks(levels.SENDS_WAIT):
        return refusal
    receiver = state.tasks.load(task_id)
    if receiver is None or receiver.state != DEAD or receiver.parent == sender:
        return refusal
    return refusal._replace(retry_after_ms=DEAD_RETRY_AFTER_MS)


def admit_receiver(state: State, sender: Task, task_id: bytes) -> None:
    """A workflow may wait for an answer, so its receiver is not held at `steps_max_bytes`."""
    memory = state.memory(Workflows)
    head = memory.read_head(task_id)
    if head and head.phase == EARLY and state.steps.is_workflow(state, sender):
        receiver = state.tasks.load(task_id)
        assert receiver is not None, "signals without their task"
        memory.set_phase(state, memory.head_of(state, receiver), OPEN)
        let_go(state, receiver)


def why_invalid(command: Signal) -> Refusal | None:
    """Refuses the name or the key of a signal."""
    if SEPARATOR in command.name:
        return refuse(ErrorCode.INVALID_REQUEST, f'name: must not contain "{SEPARATOR}"')
    return None if command.key else refuse(ErrorCode.INVALID_REQUEST, "key: is required")


def why_too_large(state: State, value: bytes) -> Refusal | None:
    """Refuses the value of a signal."""
    size_max = value_size_max(state)
    if len(value) <= size_max:
        return None
    text = f"value: {len(value)} bytes; a signal may have at most {size_max}"
    return refuse(ErrorCode.PAYLOAD_TOO_LARGE, text)


def knows_signal(state: State, head: StepsHead, name: str) -> bool:
    """Whether a task has had the signal `name/key`."""
    is_kept = state.view.get(name_key(head.id, name, SIGNAL)) is not None
    return is_kept or was_dropped(state, head, name)


def _why_ended(state: State, task: Task, is_moved: bool) -> Refusal | None:
    if task.is_dead_with_undos:
        return None
    if is_moved and task.state == DEAD and state.runs(levels.BACKLOG_STAYS):
        return None
    if awaits_redrive(state, task):
        text = f"task {shown(task.id)} is dead: it takes no signals until it is redriven"
        return None if is_moved else refuse(ErrorCode.WRONG_STATE, text, DEAD_RETRY_AFTER_MS)
    if task.state >= COMPLETED:
        text = f"task {shown(task.id)} is {TaskState(task.state).name.lower()}: it takes no signals"
        return refuse(ErrorCode.WRONG_STATE, text)
    return None


def _why_no_room(
    state: State, task: Task, head: StepsHead | None, step: StoredStep
) -> Refusal | None:
    refusal = why_too_large(state, step.value or b"")
    if refusal is not None or head is None:
        return refusal
    count_max, size_max = steps.STEP_COUNT_MAX, steps.STEPS_SIZE_MAX
    if head.signal_count >= count_max // 2 or head.signal_size + size_of(step) > size_max // 2:
        text = _signal_limits()
    elif head.step_count >= count_max or head.size + size_of(step) > size_max:
        text = f"a task may have {count_max} steps and signals of {size_max} bytes in all"
    else:
        return None
    return _no_room(task.id, text)


def _why_backlog_is_full(state: State, head: StepsHead, size: int) -> Refusal | None:
    """Refuses a new signal of this size if a task could not keep it together with its backlog."""
    stores = backlog.stores_of(state, head.backlog)
    count = head.signal_count + sum([store.start_count for store in stores])
    size += head.signal_size + sum([store.start_size for store in stores])
    if count < steps.STEP_COUNT_MAX // 2 and size <= steps.STEPS_SIZE_MAX // 2:
        return None
    return _no_room(head.id, _signal_limits())


def _signal_limits() -> str:
    count_max = steps.STEP_COUNT_MAX // 2
    return f"a task may keep {count_max} signals of {steps.STEPS_SIZE_MAX // 2} bytes in all"


def _no_room(task_id: bytes, limits: str) -> Refusal:
    text = f"task {shown(task_id)} has no room for this signal until it restarts: {limits}"
    return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS)


def store_cancel(state: State, task: Task) -> None:
    """Tells a task with steps, and its open children, that it is to be cancelled. Saves it."""
    if task.steps & CANCEL_STORED:
        return
    memory = state.memory(Workflows)
    head = memory.head_of(state, task)
    memory.add(state, head, StoredStep("", CANCEL, head.last + 1, state.wall, OK, state.wall))
    head.cancel, head.wanted_told = head.last, 0
    head.told += 1
    notify_run(state, head)
    memory.add_sweep(state, head, SPARING)
    task.steps |= CANCEL_STORED
    if task.state in (SCHEDULED, RETRYING) and not head.drop_from:
        end_wait(state, task)
    else:
        save_task(state, task)


def fire_timers(state: State, limit: int) -> int:
    """Gives at most `limit` due timers their results; returns how many it were."""
    memory, count = state.memory(Workflows), 0
    for clock, now in ((BY_ELAPSED, state.elapsed), (BY_WALL, state.wall)):
        index = memory.timers[clock]
        for due in index.take(now, limit - count) if index.next() <= now else ():
            head = memory.find_head(state, due.rest[:ID_SIZE])
            assert head is not None, "a timer without a task"
            step = memory.step_at(head.id, keys.from_u64(due.rest[ID_SIZE:]))
            assert step is not None, "a timer without its step"
            _fire(state, head, step)
            wake_if_reached(state, head)
            count += 1
    return count


def _fire(state: State, head: StepsHead, timer: StoredStep) -> None:
    """Gives a timer that has left its index its result."""
    fired = timer._replace(outcome=OK, ended_wall=state.wall)
    state.memory(Workflows).resolve(state, head, timer, fired)
    head.told += 1
