"""Stores the answers to signals, and delivers them to the senders.

A signal is identified as `name/key`. The receiver stores the answer as the step `name/(answer N)`,
where N is the position of the signal's own step.

A receiver that restarts deletes its steps, so the answer is also copied to a *receipt*. A receipt
is a small record that lasts for the repeat window.

An ordinary program waits for an answer with the query `ReadAnswer`. A workflow waits with a timer,
which is listed in the signal's `askers`. The timer's result is the answer, or the reason why there
is none.

An asking workflow keeps waiting while the receiver is dead. Giving up would be unsafe: a redriven
receiver could perform the request after the asker had already run its compensation.

A signal may carry `start`, a task to submit if the signal has no receiver. If a workflow completes
without reading such a signal, it *hands on* the signal to the next task with the same unique key.

An `Answer` without an outcome means that the sender must keep waiting.
"""

import re
from typing import Any, Final

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.record import pack, unpack
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import SIGNAL, StepsHead, StoredStep, name_key, timer_key_suffix
from taskq.machine.steps.signals import awaits_redrive, is_unread, was_dropped
from taskq.machine.steps.waking import wake_if_reached
from taskq.machine.store.task import COMPLETED, DEAD, Task, no_task, shown
from taskq.messages import steps
from taskq.messages.keyed_ids import keyed_id
from taskq.messages.mailbox import RECEIVER_DEAD, Answer, ReadAnswer
from taskq.messages.steps import SEPARATOR, StepOutcome, answer_name
from taskq.results import TaskState

# A workflow that waits for an answer, stored as [task id, origin, position of the timer]. The
# origin distinguishes the workflow from earlier tasks with the same id.
Asker = list[Any]

FAILED: Final[str] = StepOutcome.FAILED.value
# The name of a special receipt, which records which workflow died while holding a unique key. No
# signal can have the bare separator as its name.
DIED: Final = SEPARATOR

# Signals can move between tasks (`mailbox.py`). One query follows at most this many moves, and the
# caller continues from the task that the reply names.
_MOVE_COUNT_MAX: Final = 16
# Extracts N from the step name `name/(answer N)`.
_SIGNAL_POSITION: Final = re.compile(r"([0-9]{1,18})\)\Z")


# --- receipts -------------------------------------------------------------------------------------


def keep_receipt(state: State, owner: bytes, name: str, *fields: object) -> None:
    """Creates or updates the receipt for the signal `name`. `owner` is a task id or a unique key.

    Receipts are stored in the table of deleted tasks' ids, whose entries also expire after the
    repeat window. Each entry has an id and some bytes, called its *note*. A receipt's id is a hash
    of `owner` and `name`. The note repeats that id, which distinguishes a receipt from other
    entries.
    """
    digest = _digest(owner, name)
    ids = state.tasks.forgotten_ids
    if ids.note_of(digest).startswith(digest):
        ids.change_note(digest, digest + pack(*fields))
    elif not state.tasks.knows(digest):
        ids.add(digest, state.window_end(state.elapsed), digest + pack(*fields))


def find_receipt(state: State, owner: bytes, name: str) -> list[Any]:
    """Returns the fields that `keep_receipt` has stored, or an empty list."""
    return fields_of(state, _digest(owner, name))


def fields_of(state: State, digest: bytes) -> list[Any]:
    """Returns the fields of the receipt with the id `digest`, or an empty list."""
    note = state.tasks.forgotten_ids.note_of(digest)
    return unpack(note[ID_SIZE:]) if note.startswith(digest) else []


def dead_holder(state: State, key: bytes) -> Task | None:
    """Returns the last workflow that held a unique key, if that workflow is dead."""
    receipt = find_receipt(state, key, DIED)
    if not receipt:
        return None
    task_id = receipt[0]
    task = state.tasks.load(task_id)
    if task is None or task.state != DEAD:
        return None
    return task


def _digest(owner: bytes, name: str) -> bytes:
    """Returns the id of a receipt."""
    return keyed_id(name, pack("signal", owner))


# --- reading --------------------------------------------------------------------------------------


def read_answer(state: State, query: ReadAnswer, scope: KeyScope | None) -> Answer | Refusal:
    """Handles the query `ReadAnswer`. Refuses an unknown task or signal with NOT_FOUND."""
    return find_answer(state, query.task_id, query.name + SEPARATOR + query.key, scope)


def awaited(state: State, query: ReadAnswer) -> list[bytes]:
    """Returns what a waiting query watches for changes: a task id and the signal's storage key.

    An empty list means that the query should be answered immediately.
    """
    answer = read_answer(state, query, scope=None)
    if isinstance(answer, Refusal) or answer.outcome:
        return []
    name = query.name + SEPARATOR + query.key
    key = name_key(answer.task_id, name, SIGNAL)
    return [] if state.view.get(key) is None else [answer.task_id, key]


def find_answer(
    state: State, task_id: bytes, name: str, scope: KeyScope | None = None
) -> Answer | Refusal:
    """Returns the current outcome of a signal, following the signal if it has moved."""
    answer = _own_answer(state, task_id, name, scope)
    for _ in range(_MOVE_COUNT_MAX):
        if isinstance(answer, Refusal) or answer.task_id == task_id:
            break
        task_id = answer.task_id
        answer = _own_answer(state, task_id, name, scope)
    return answer


def _own_answer(
    state: State, task_id: bytes, name: str, scope: KeyScope | None
) -> Answer | Refusal:
    """Looks up a signal's outcome in one task. If it has moved, the answer names the new task."""
    memory = state.memory(Workflows)
    task = state.tasks.load(task_id)
    if task is not None and not covers(scope, task.queue):
        return no_task(task_id)
    if task is None and _awaits_handing_on(state, task_id, name, scope):
        return Answer(task_id)
    head = None if task is None else memory.read_head(task_id)
    if task and head:
        position = memory.position_at(name_key(task_id, name, SIGNAL))
        if position:
            answer_step = memory.find_step(task_id, name_key(task_id, answer_name(name, position)))
            if answer_step is not None:
                return _answer_in(task_id, answer_step)
            return _without_answer(state, task, head, name, position)
    # The task does not store the signal, but a receipt may still have the outcome.
    receipt = find_receipt(state, task_id, name)
    if receipt:
        queue, *answer_fields = receipt
        if covers(scope, queue):
            return Answer(*answer_fields)
    if head is not None and was_dropped(state, head, name):
        text = "it has restarted without answering, or its answer is no longer kept"
        return Answer(task_id, FAILED, error=text)
    if task is None:
        return no_task(task_id)
    return refuse(ErrorCode.NOT_FOUND, f'task {shown(task_id)} has no signal "{name}"')


def _awaits_handing_on(state: State, task_id: bytes, name: str, scope: KeyScope | None) -> bool:
    """Returns whether a deleted task still stores this signal for a later workflow."""
    memory = state.memory(Workflows)
    head = memory.read_head(task_id)
    if head is None or not head.handing_key:
        return False
    # The key consists of the queue's name, a zero byte and the unique key.
    queue = head.handing_key.partition(b"\0")[0].decode()
    signal = memory.find_step(task_id, name_key(task_id, name, SIGNAL))
    return covers(scope, queue) and signal is not None and bool(signal.start)


def awaited_receiver(state: State, timer: StoredStep) -> bytes:
    """Returns the id of the workflow whose answer a timer awaits, or empty bytes if unknown."""
    if not timer.receiver:
        return b""
    head = state.memory(Workflows).read_head(timer.receiver)
    if head is None:
        return b""
    # An ended task may store the signal on behalf of a later workflow.
    return head.stores_for or head.id


def is_final(state: State, answer: Answer, asker_id: bytes) -> bool:
    """Returns whether an asking workflow should stop waiting.

    A dead receiver may still answer after a redrive, so the asker normally keeps waiting. The
    exception is a receiver that is the asker's own child. While its parent waits, a child can be
    redriven only if `awaits_redrive` is true. For any other child, the asker stops waiting.
    """
    if answer.outcome != RECEIVER_DEAD:
        return bool(answer.outcome)
    receiver = state.tasks.load(answer.task_id)
    return bool(receiver and receiver.parent == asker_id and not awaits_redrive(state, receiver))


def _answer_in(task_id: bytes, step: StoredStep) -> Answer:
    return Answer(task_id, step.outcome, step.value, step.error, step.name)


def _without_answer(state: State, task: Task, head: StepsHead, name: str, position: int) -> Answer:
    """Returns the outcome of a signal that the task has not answered."""
    signal = state.memory(Workflows).step_at(task.id, position) if head.hands_on else None
    will_move = signal is not None and bool(signal.start)
    if task.state < COMPLETED or will_move:
        return Answer(task.id)
    if task.state == DEAD:
        return Answer(task.id, RECEIVER_DEAD, error="it has died, and may answer after a redrive")
    missed = "reading the signal" if is_unread(state, head, name) else "answering"
    text = f"it has ended as {TaskState(task.state).name.lower()} without {missed}"
    return Answer(task.id, FAILED, error=text)


# --- notifying askers -----------------------------------------------------------------------------


def answered(state: State, task: Task, result: StoredStep) -> None:
    """Writes the receipt for a new answer, and notifies the askers."""
    memory = state.memory(Workflows)
    match = _SIGNAL_POSITION.search(result.name)
    if match is None:
        return
    signal = memory.step_at(task.id, int(match[1]))
    # Check that the step really answers this signal. `made` is the signal's position.
    if signal and signal.kind == SIGNAL and result.name == answer_name(signal.name, signal.made):
        keep_receipt(state, task.id, signal.name, task.queue, *_answer_in(task.id, result))
        note_outcome(state, task.id, signal)
        if signal.start:
            # The workflow has rejected the signal without reading it. Clear `start`, so that the
            # signal does not start another workflow later.
            memory.change(state, memory.head_of(state, task), signal, start=b"")


def note_outcome(state: State, task_id: bytes, signal: StoredStep) -> None:
    """Schedules a notification for everyone who waits for a signal's outcome.

    Asking workflows are notified at the end of the log entry, by `notify_askers`. Changing their
    tasks now would be unsafe, because the calling code may have loaded one of those tasks, and
    could overwrite the change.
    """
    state.written.add(name_key(task_id, signal.name, SIGNAL))
    state.memory(Workflows).asks += [(task_id, signal.name, asker) for asker in signal.askers]


def open_ask(state: State, asker: Asker) -> StoredStep | None:
    """Returns an asker's timer, or None if the asker is no longer waiting."""
    task_id, origin, position = asker
    memory = state.memory(Workflows)
    head = memory.read_head(task_id)
    if head is None or head.origin != origin:
        return None
    return memory.step_at(task_id, position)


def notify_askers(state: State) -> None:
    """Stores final outcomes in the timers of the asking workflows, and resumes those workflows."""
    memory = state.memory(Workflows)
    asks = memory.asks
    memory.asks = []
    for task_id, name, asker in asks:
        timer = open_ask(state, asker)
        if timer is None:
            continue
        answer = find_answer(state, task_id, name)
        if isinstance(answer, Refusal):
            answer = Answer(task_id, FAILED, error="it was deleted")
        asker_id, _, _ = asker
        if not is_final(state, answer, asker_id):
            continue
        head = memory.find_head(state, asker_id)
        if head is not None:
            memory.timers[timer.due_clock].remove(timer.due_ms, timer_key_suffix(head.id, timer))
            memory.resolve(state, head, timer, _with_answer(state, head, timer, answer))
            # `told` counts the events that a workflow has received, including finished timers.
            head.told += 1
            wake_if_reached(state, head)


def _with_answer(state: State, head: StepsHead, timer: StoredStep, answer: Answer) -> StoredStep:
    """Returns a copy of the timer with the answer as its result.

    A step has no fields for the source of an answer. `child_id` is therefore reused for the
    receiver, and `child_name` for the "(answer N)" part of the answer's step name.
    """
    if answer.value and head.size + len(answer.value) > steps.STEPS_SIZE_MAX:
        text = f"its answer does not fit: the steps of a task may have {steps.STEPS_SIZE_MAX} bytes"
        answer = Answer(answer.task_id, FAILED, error=text)
    return timer._replace(
        outcome=FAILED if answer.outcome == RECEIVER_DEAD else answer.outcome,
        ended_wall=state.wall,
        value=answer.value,
        error=answer.error,
        child_id=answer.task_id,
        child_name=answer.step.partition(SEPARATOR)[2],
    )
