"""Signals that start their receiver: each one reaches exactly one task of its unique key.

    the unique key is                           the signal goes to
    free                                        a new task
    held by a task that takes the signal        that task
    held by one that has closed the signal,     its successor, which is made if there is none, and
      or is being cancelled                     starts when the holder has ended

Such a signal moves if it would otherwise never be read. A holder that restarts may never end, so it
takes the signals of its successor. One that leaves its loop and completes hands its unread ones on,
as if they had been sent a moment later. Each move leaves a receipt, by which askers follow.
`chaos/models/mailbox.py` shows what goes wrong without each of these rules.
"""

from __future__ import annotations

from typing import Any, Final

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.enqueue import enqueue_one
from taskq.machine.flow.unique import Hold, find_hold, key_in, living_hold, outlast
from taskq.machine.live.scope import KeyScope
from taskq.machine.live.state import State
from taskq.machine.reads.queries import is_stopping
from taskq.machine.records.record import pack, unpack
from taskq.machine.rules.ending import cancel_waiting
from taskq.machine.rules.outcome import stale
from taskq.machine.steps import answers, waking
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import (
    SIGNAL,
    TIMER,
    StepsHead,
    StoredStep,
    name_key,
)
from taskq.machine.steps.runs import put_steps
from taskq.machine.steps.signals import is_closed
from taskq.machine.store.task import COMPLETED, Draft, Task, no_task, shown
from taskq.messages.flow import NewTask
from taskq.messages.mailbox import ASKER_COUNT_MAX, Deliver, DeliverFromRun
from taskq.messages.steps import SEPARATOR, PutSteps, Signal, Signalled, Timer
from taskq.terms import PAST_CAPS, REPLACE, SUBMITTER

# In place of a signal's name, the receipt of the task that hands a unique key's signals on.
_HANDING: Final = ""
# A move costs as much as looking at so many steps.
_MOVE_WORK: Final = 7
_RETRY_AFTER_MS: Final = 10


def deliver(state: State, command: Deliver | DeliverFromRun) -> Signalled | Refusal:
    """Refused: as a signal and a submit are."""
    if (command.task_id is None) == (command.start is None):
        return refuse(ErrorCode.INVALID_REQUEST, "exactly one of task_id and start is required")
    signal = Signal(command.task_id or b"", command.name, command.key, command.value)
    if command.start is None:
        return waking.signal(state, signal, asked=bool(command.ask))
    new = NewTask(*command.start)  # a list, as it came
    if not new.terms.get("unique"):
        return refuse(ErrorCode.INVALID_REQUEST, "start: the task needs a unique key")
    if (refusal := waking.why_invalid(signal) or waking.why_too_large(signal.value)) is not None:
        return refusal
    key, name = key_in(new.queue, new.terms["unique"]), signal.name + SEPARATOR + signal.key
    if earlier := _earlier_receiver(state, new, key, name):
        return Signalled(earlier, known=True)
    handing = answers.find_receipt(state, key, _HANDING)
    if handing and (head := state.memory(Workflows).read_head(handing[0])) and head.hands_on:
        text = "earlier signals are being handed on to the next task of this unique key"
        return refuse(ErrorCode.TOO_MANY_REQUESTS, text, _RETRY_AFTER_MS)
    receiver = _receiver(state, new, key, signal.name)
    if isinstance(receiver, Refusal):
        return receiver
    reply = waking.signal(
        state, signal._replace(task_id=receiver), asked=bool(command.ask), start=pack(*new)
    )
    if isinstance(reply, Signalled):
        answers.keep_receipt(state, key, name, receiver)
    return reply


def _earlier_receiver(state: State, new: NewTask, key: bytes, name: str) -> bytes:
    """The task of the unique key that has got this signal before, or empty bytes."""
    if receipt := answers.find_receipt(state, key, name):
        return bytes(receipt[0])
    hold = find_hold(state, key)
    for task_id in filter(None, [new.id, *([hold.holder, hold.successor] if hold else [])]):
        head = state.memory(Workflows).read_head(task_id)
        if head is not None and waking.knows_signal(state, head, name):
            task = state.tasks.load(task_id)
            if task is not None and task.queue == new.queue:
                return task_id
    return b""


def _receiver(state: State, new: NewTask, key: bytes, signal: str) -> bytes | Refusal:
    """The task that is to get a new signal. Submits it if need be."""
    hold, draft = living_hold(state, key), Draft(list(new))
    task_id = hold and (hold.holder if _is_for_holder(state, hold, signal) else hold.successor)
    if hold and task_id:
        outlast(state, key, hold, draft)
        return task_id
    if new.id and state.tasks.knows(new.id):
        return refuse(ErrorCode.ALREADY_EXISTS, f"id: there is a task {shown(new.id)} already")
    terms = {name: one for name, one in new.terms.items() if name not in (PAST_CAPS, SUBMITTER)}
    made = enqueue_one(state, draft, terms, may_join=False)
    return made if isinstance(made, Refusal) else made.task_id


def _is_for_holder(state: State, hold: Hold, signal: str) -> bool:
    """`unique_for` forbids a second task, so its holder gets the signal, if only to refuse it."""
    holder = None if hold.kept_until else state.tasks.load(hold.holder)
    if holder is None:
        return True
    head = state.memory(Workflows).read_head(holder.id)
    if is_stopping(holder) or (head is not None and head.drop_from and hold.successor):
        return False  # during `take_back` the signal would overtake older ones
    unique_for_ms = 0 if holder.terms is None else holder.terms.unique_for_ms
    is_only = not hold.successor and hold.since_ms + unique_for_ms > state.elapsed
    return is_only or not is_closed(state, holder.id, signal)


# --- from a workflow ------------------------------------------------------------------------------


def deliver_from_run(state: State, command: DeliverFromRun) -> Signalled | Refusal:
    """Refused: STALE_TOKEN, and as `deliver` and `put_steps`."""
    lease = state.leases.valid(command.sender, command.token)
    if lease is None:
        return stale(state, command.sender)
    asker = None if command.ask is None else _add_asker(state, command, Timer(*command.ask))
    if isinstance(asker, Refusal):
        return asker
    reply = deliver(state, command)
    if isinstance(reply, Refusal):
        return reply
    waking.admit_receiver(state, state.leases.task_of(lease), reply.task_id)
    name = command.name + SEPARATOR + command.key
    return (_note_asker(state, reply.task_id, name, asker) if asker else None) or reply


def _add_asker(state: State, command: DeliverFromRun, timer: Timer) -> list[Any] | Refusal:
    """Starts the sender's timer. Returns it as one of `StoredStep.askers`; empty if it is over."""
    new = None if command.start is None else NewTask(*command.start)
    hold = new and find_hold(state, key_in(new.queue, new.terms.get("unique", "")))
    if command.sender == (hold.holder if hold else command.task_id):
        return refuse(ErrorCode.INVALID_REQUEST, "a workflow cannot ask itself")
    stored = put_steps(state, PutSteps(command.sender, command.token, timers=[timer]))
    if isinstance(stored, Refusal):
        return stored
    memory = state.memory(Workflows)
    head = memory.read_head(command.sender)
    found = memory.find(command.sender, name_key(command.sender, timer.name))
    if head is None or found is None or found[1].kind != TIMER or found[1].outcome:
        return []
    return [head.id, head.origin, found[0]]


def _note_asker(state: State, task_id: bytes, name: str, asker: list[Any]) -> Refusal | None:
    memory, answer = state.memory(Workflows), answers.find_answer(state, task_id, name)
    if isinstance(answer, Refusal) or answer.outcome:
        memory.asks.append((task_id, name, asker))
        return None
    found = memory.find(answer.task_id, name_key(answer.task_id, name, SIGNAL))
    if found is None:
        return no_task(task_id)
    others = [one for one in found[1].askers if one != asker and answers.open_ask(state, one)]
    if len(others) >= ASKER_COUNT_MAX:
        text = f"key: {ASKER_COUNT_MAX} workflows wait for the answer with this key already"
        return refuse(ErrorCode.WRONG_STATE, text)
    _set_askers(state, answer.task_id, name, [*others, asker])
    return None


def _set_askers(state: State, task_id: bytes, name: str, askers: list[Any]) -> None:
    memory = state.memory(Workflows)
    found = memory.find(task_id, name_key(task_id, name, SIGNAL))
    if askers and found and (head := memory.find_head(state, task_id)):
        head.has_askers = True
        memory.change(state, head, found[1], askers=askers)


def why_out_of_scope(state: State, command: Any, scope: KeyScope) -> Refusal | None:
    """A limited key must cover the sender and the receiver."""
    for task_id in filter(None, (getattr(command, "sender", None), command.task_id)):
        task = state.tasks.load(task_id)
        if task is None or not scope.covers(task.queue):
            return no_task(task_id)
    if command.start is None or scope.covers(queue := NewTask(*command.start).queue):
        return None
    text = f"the key is limited to the queues {scope.pattern}, which does not include {queue}"
    return refuse(ErrorCode.PERMISSION_DENIED, text)


# --- moving signals -------------------------------------------------------------------------------


def successor_with_signals(state: State, head: StepsHead) -> Task | None:
    """The successor of a task that takes signals again, if it has got some meanwhile."""
    task = None if head.cancel else state.tasks.load(head.id)
    if task is None or task.terms is None or not task.terms.unique:
        return None
    hold = find_hold(state, key_in(task.queue, task.terms.unique))
    successor = state.tasks.load(hold.successor) if hold and hold.successor else None
    return successor if hold and hold.holder == task.id and successor and successor.steps else None


def take_back(state: State, head: StepsHead, successor: Task, signal: StoredStep) -> bool:
    """Moves a signal from the successor to the holder of its key. Returns False if that has no
    room. A successor that was made only for its signals is cancelled with the last one."""
    if not signal.start:  # it was sent to that very task
        return True
    origin, terms = state.memory(Workflows).head_of(state, successor), successor.terms
    if not _move(state, origin, signal, head.id):
        return False
    is_wanted = terms is not None and (terms.debounce_ms or terms.on_conflict == REPLACE)
    if not (origin.signal_count or is_wanted):
        cancel_waiting(state, successor, f"task {shown(head.id)} has restarted with its signals")
    return True


def begin_handing_on(state: State, task: Task, head: StepsHead) -> None:
    """A task has ended. Only one whose loop has read a signal hands on, or it might never stop."""
    if task.state == COMPLETED and head.start_count and head.has_looped and task.terms:
        head.hands_on, head.kept_to = True, 0
        answers.keep_receipt(state, key_in(task.queue, task.terms.unique), _HANDING, task.id)
        state.memory(Workflows).add_chore(state, head)


def hand_on(state: State, head: StepsHead, signal: StoredStep) -> None:
    """Sends a signal of a completed task anew. If that is refused, it stays there, unread."""
    new, name = NewTask(*unpack(signal.start)), signal.name.partition(SEPARATOR)[0]
    receiver = _receiver(state, new, key_in(new.queue, new.terms["unique"]), name)
    if (
        isinstance(receiver, Refusal)
        or receiver == head.id
        or not _move(state, head, signal, receiver)
    ):
        state.memory(Workflows).change(state, head, signal, start=b"")
        answers.note_outcome(state, head.id, signal)


def _move(state: State, origin: StepsHead, signal: StoredStep, receiver: bytes) -> bool:
    """Returns whether the receiver has taken the signal."""
    name, _, key = signal.name.partition(SEPARATOR)
    again = Signal(receiver, name, key, signal.value or b"")
    if isinstance(waking.signal(state, again, asked=signal.asked, start=signal.start), Refusal):
        return False
    memory, new = state.memory(Workflows), NewTask(*unpack(signal.start))
    memory.work_left -= _MOVE_WORK
    memory.remove(state, origin, signal.made, signal)
    _set_askers(state, receiver, signal.name, list(signal.askers))
    answers.keep_receipt(state, key_in(new.queue, new.terms["unique"]), signal.name, receiver)
    answers.keep_receipt(state, origin.id, signal.name, new.queue, receiver)
    answers.note_outcome(state, origin.id, signal)
    return True
