"""Answers to signals: where they are kept, and how they reach their askers.

An answer is a step of the receiver, `signal/(answer N)`, where N is the number of the signal. A
restart may drop it in the next entry, so it also leaves a *receipt* for the repeat window.

A program waits with `ReadAnswer`. A workflow waits with a timer, which is noted in the signal
(`StoredStep.askers`). That timer gets the answer as its result, or the reason why there is none.
It goes on waiting while the receiver is dead: an undo would be wrong after that one's redrive.
"""

from __future__ import annotations

import re
from typing import Any, Final

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.record import pack, unpack
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import SIGNAL, StepsHead, StoredStep, name_key, timer_rest
from taskq.machine.steps.signals import awaits_redrive, is_unread, was_dropped
from taskq.machine.steps.waking import wake_if_reached
from taskq.machine.store.task import COMPLETED, DEAD, Task, no_task, shown
from taskq.messages import steps
from taskq.messages.keyed_ids import keyed_id
from taskq.messages.mailbox import RECEIVER_DEAD, Answer, ReadAnswer
from taskq.messages.steps import SEPARATOR, StepOutcome, answer_name
from taskq.results import TaskState

FAILED: Final[str] = StepOutcome.FAILED.value
# In place of a signal's name, the receipt of the workflow that has died with a unique key.
DIED: Final = SEPARATOR

# A question follows so many moves of a signal (`mailbox.py`). Its asker then goes on from there.
_MOVE_COUNT_MAX: Final = 16
_NUMBER: Final = re.compile(r"([0-9]{1,18})\)\Z")


# --- receipts -------------------------------------------------------------------------------------


def keep_receipt(state: State, owner: bytes, name: str, *fields: Any) -> None:
    """Notes something about the signal `name/key` of a task or a unique key, for the repeat window.
    A receipt is an id without a task, whose note begins with that id."""
    digest, ids = _digest(owner, name), state.tasks.forgotten_ids
    if ids.note_of(digest).startswith(digest):
        ids.change_note(digest, digest + pack(*fields))
    elif not state.tasks.knows(digest):
        ids.add(digest, state.window_end(state.elapsed), digest + pack(*fields))


def find_receipt(state: State, owner: bytes, name: str) -> list[Any]:
    """The fields that `keep_receipt` has noted; empty without a receipt."""
    return fields_of(state, _digest(owner, name))


def fields_of(state: State, digest: bytes) -> list[Any]:
    """The same by the id of the receipt."""
    note = state.tasks.forgotten_ids.note_of(digest)
    return unpack(note[ID_SIZE:]) if note.startswith(digest) else []


def dead_holder(state: State, key: bytes) -> Task | None:
    """The last workflow of a unique key, if it is a dead letter."""
    died = find_receipt(state, key, DIED)
    task = state.tasks.load(died[0]) if died else None
    return task if task is not None and task.state == DEAD else None


def _digest(owner: bytes, name: str) -> bytes:
    return keyed_id(name, pack("signal", owner))


# --- reading --------------------------------------------------------------------------------------


def read_answer(state: State, question: ReadAnswer, scope: KeyScope | None) -> Answer | Refusal:
    """Refused: NOT_FOUND."""
    return find_answer(state, question.task_id, question.name + SEPARATOR + question.key, scope)


def awaited(state: State, question: ReadAnswer) -> list[bytes]:
    """What must be written or end before a signal has an outcome; empty if it has one now."""
    answer = read_answer(state, question, None)
    if isinstance(answer, Refusal) or answer.outcome:
        return []
    name = question.name + SEPARATOR + question.key
    key = name_key(answer.task_id, name, SIGNAL)
    return [] if state.view.get(key) is None else [answer.task_id, key]


def find_answer(
    state: State, task_id: bytes, name: str, scope: KeyScope | None = None
) -> Answer | Refusal:
    """What has become of the signal `name/key` that a task has got."""
    answer = _own_answer(state, task_id, name, scope)
    for _ in range(_MOVE_COUNT_MAX):
        if isinstance(answer, Refusal) or answer.task_id == task_id:
            break
        task_id, answer = answer.task_id, _own_answer(state, answer.task_id, name, scope)
    return answer


def _own_answer(
    state: State, task_id: bytes, name: str, scope: KeyScope | None
) -> Answer | Refusal:
    memory, task = state.memory(Workflows), state.tasks.load(task_id)
    if task is not None and not covers(scope, task.queue):
        return no_task(task_id)
    if task is None and _awaits_handing_on(state, task_id, name, scope):
        return Answer(task_id)
    head = None if task is None else memory.read_head(task_id)
    if task and head and (number := memory.position_at(name_key(task_id, name, SIGNAL))):
        if found := memory.find(task_id, name_key(task_id, answer_name(name, number))):
            return _answer_in(task_id, found[1])
        return _without_answer(state, task, head, name, number)
    if (receipt := find_receipt(state, task_id, name)) and covers(scope, receipt[0]):
        return Answer(*receipt[1:])
    if head is not None and was_dropped(state, head, name):
        text = "it has restarted without answering, or its answer is no longer kept"
        return Answer(task_id, FAILED, error=text)
    if task is None:
        return no_task(task_id)
    return refuse(ErrorCode.NOT_FOUND, f'task {shown(task_id)} has no signal "{name}"')


def _awaits_handing_on(state: State, task_id: bytes, name: str, scope: KeyScope | None) -> bool:
    """Whether a deleted task still has this signal for the next workflow of its unique key."""
    memory = state.memory(Workflows)
    head = memory.read_head(task_id)
    if head is None or not head.handing_key:
        return False
    queue = head.handing_key.partition(b"\0")[0].decode()
    found = memory.find(task_id, name_key(task_id, name, SIGNAL))
    return covers(scope, queue) and found is not None and bool(found[1].start)


def awaited_receiver(state: State, timer: StoredStep) -> bytes:
    """Returns the workflow that has to answer the ask with this open timer; empty if not known."""
    if not timer.receiver:
        return b""
    head = state.memory(Workflows).read_head(timer.receiver)
    return b"" if head is None else head.stores_for or head.id


def is_final(state: State, answer: Answer, asker_id: bytes) -> bool:
    """Whether a workflow that has asked is to wait no longer. Most dead children cannot be redriven
    while their parent waits."""
    if answer.outcome != RECEIVER_DEAD:
        return bool(answer.outcome)
    receiver = state.tasks.load(answer.task_id)
    return bool(receiver and receiver.parent == asker_id and not awaits_redrive(state, receiver))


def _answer_in(task_id: bytes, step: StoredStep) -> Answer:
    return Answer(task_id, step.outcome, step.value, step.error, step.name)


def _without_answer(state: State, task: Task, head: StepsHead, name: str, number: int) -> Answer:
    leaving = state.memory(Workflows).step_at(task.id, number) if head.hands_on else None
    if task.state < COMPLETED or (leaving and leaving.start):
        return Answer(task.id)
    if task.state == DEAD:
        return Answer(task.id, RECEIVER_DEAD, error="it has died, and may answer after a redrive")
    missed = "reading the signal" if is_unread(state, head, name) else "answering"
    text = f"it has ended as {TaskState(task.state).name.lower()} without {missed}"
    return Answer(task.id, FAILED, error=text)


# --- telling --------------------------------------------------------------------------------------


def answered(state: State, task: Task, result: StoredStep) -> None:
    """A run has stored a result of the kind `answer`. If it has refused a signal without reading
    it, no further workflow is started for that."""
    memory, number = state.memory(Workflows), _NUMBER.search(result.name)
    signal = memory.step_at(task.id, int(number[1])) if number else None
    if signal and signal.kind == SIGNAL and result.name == answer_name(signal.name, signal.made):
        keep_receipt(state, task.id, signal.name, task.queue, *_answer_in(task.id, result))
        note_outcome(state, task.id, signal)
        if signal.start:
            memory.change(state, memory.head_of(state, task), signal, start=b"")


def note_outcome(state: State, task_id: bytes, signal: StoredStep) -> None:
    """A signal may have got an outcome. Workflows are told at the end of the entry, because a rule
    that is under way may hold a copy of their tasks."""
    state.written.add(name_key(task_id, signal.name, SIGNAL))
    state.memory(Workflows).asks += [(task_id, signal.name, asker) for asker in signal.askers]


def open_ask(state: State, asker: Any) -> StoredStep | None:
    """The timer of one of `StoredStep.askers`, if it still waits."""
    (task_id, origin, position), memory = asker, state.memory(Workflows)
    head = memory.read_head(task_id)
    return memory.step_at(task_id, position) if head and head.origin == origin else None


def tell_askers(state: State) -> None:
    """Gives the timers of asking workflows their answers, and wakes those workflows."""
    memory = state.memory(Workflows)
    asks, memory.asks = memory.asks, []
    for task_id, name, asker in asks:
        if (timer := open_ask(state, asker)) is None:
            continue
        answer = find_answer(state, task_id, name)
        if isinstance(answer, Refusal):
            answer = Answer(task_id, FAILED, error="it was deleted")
        if is_final(state, answer, asker[0]) and (head := memory.find_head(state, asker[0])):
            memory.timers[timer.due_clock].remove(timer.due_ms, timer_rest(head.id, timer))
            memory.resolve(state, head, timer, _with_answer(state, head, timer, answer))
            head.told += 1
            wake_if_reached(state, head)


def _with_answer(state: State, head: StepsHead, timer: StoredStep, answer: Answer) -> StoredStep:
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
