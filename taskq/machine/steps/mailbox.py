"""Signals that start their receiver: each one reaches exactly one task of its unique key.

    the unique key is                           the signal goes to
    free                                        a new task
    free, because a workflow has died           no task: a new one would lack that one's state, and
      without closing the signal                prevent its redrive
    held by a task that takes the signal        that task
    held by one that has closed the signal,     its successor, which is made if there is none, and
      or is being cancelled                     starts when the holder has ended

Such a signal moves if it would otherwise never be read. A holder that restarts may never end, so it
takes the signals of its successor. One that completes or is replaced hands its unread ones on,
as if they had been sent a moment later. If their receiver ends before it has got them all, its own
are older, and go first. Each move leaves a receipt, by which askers follow. Most of a
long backlog moves only when it is needed (`backlog.py`).
`chaos/models/mailbox.py` shows what goes wrong without each of these rules.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.enqueue import enqueue_one, was_displaced
from taskq.machine.flow.lines.slots import keepers_from, why_no_slot
from taskq.machine.flow.repeats import look_again
from taskq.machine.flow.unique import Hold, find_hold, key_in, key_is_taken, living_hold, outlast
from taskq.machine.live.state import State
from taskq.machine.reads.queries import has_given_up
from taskq.machine.records.record import pack, unpack
from taskq.machine.rules.ending import cancel_waiting
from taskq.machine.rules.outcome import stale
from taskq.machine.steps import answers, backlog, waking
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.questions import find_key
from taskq.machine.steps.records import (
    SIGNAL,
    TIMER,
    StepsHead,
    StoredStep,
    name_key,
)
from taskq.machine.steps.runs import put_steps
from taskq.machine.steps.signals import awaits_redrive, is_closed, keep_key
from taskq.machine.store.task import BEGUN, COMPLETED, DEAD, Draft, Task, no_task, shown
from taskq.messages.flow import NewTask
from taskq.messages.mailbox import ASKER_COUNT_MAX, Deliver, DeliverFromRun
from taskq.messages.steps import SEPARATOR, FindKey, PutSteps, Signal, Signalled, Timer
from taskq.messages.terms import PAST_CAPS, REPLACE, SUBMITTER, read_terms

# In place of a signal's name, the receipt of the tasks that hand a unique key's signals on.
_HANDING: Final = ""
# A move costs as much as looking at so many steps.
_MOVE_WORK: Final = 7


def deliver(
    state: State, command: Deliver | DeliverFromRun, asked_before: bytes = b""
) -> Signalled | Refusal:
    """`asked_before`: the task that has got this signal, if the sender knows one. Refused: as a
    signal and a submit are."""
    if [command.task_id, command.start, command.unique or None].count(None) != 2:
        text = "exactly one of task_id and start is required, or else only a unique key"
        return refuse(ErrorCode.INVALID_REQUEST, text)
    signal = Signal(command.task_id or b"", command.name, command.key, command.value)
    if command.task_id is not None:
        return waking.signal(state, signal, asked=bool(command.ask))
    queue, unique = address_of(command)
    if not (queue and unique):
        text = "start: the task needs a unique key" if command.start else "unique: requires queue"
        return refuse(ErrorCode.INVALID_REQUEST, text)
    refusal = waking.why_invalid(signal) or waking.why_too_large(state, signal.value)
    if refusal is not None:
        return refusal
    key, name = key_in(queue, unique), signal.name + SEPARATOR + signal.key
    if earlier := _earlier_receiver(state, key, name):
        keep_key(state, earlier, name)
        return Signalled(_reader_of(state, queue, name, earlier), known=True)
    receiver = asked_before or _why_not_yet(state, key) or _addressee(state, command)
    if isinstance(receiver, Refusal):
        return receiver
    start = pack(*command.start) if command.start else b""
    reply = waking.signal(
        state, signal._replace(task_id=receiver), asked=bool(command.ask), start=start
    )
    if isinstance(reply, Refusal):
        return reply
    _keep_receiver(state, key, name, reply.task_id)
    return reply._replace(task_id=_reader_of(state, queue, name, reply.task_id))


def _reader_of(state: State, queue: str, name: str, task_id: bytes) -> bytes:
    """Returns the task that the sender is told of. If the signal is in a backlog, that is the
    workflow which will read it, and a receipt leads from there to the signal."""
    memory = state.memory(Workflows)
    head = memory.read_head(task_id)
    if head is None or not head.stores_for:
        return task_id
    found = memory.find(task_id, name_key(task_id, name, SIGNAL))
    if found is None or not found[1].start:
        return task_id
    answers.keep_receipt(state, head.stores_for, name, queue, task_id)
    return head.stores_for


def address_of(command: Deliver | DeliverFromRun) -> tuple[str, str]:
    """The queue and the unique key that a signal is sent to; empty if it is sent to an id."""
    if command.start is None:
        return command.queue or "", command.unique
    new = NewTask(*command.start)  # a list, as it came
    return new.queue, new.terms.get("unique", "")


def _why_not_yet(state: State, key: bytes) -> Refusal | None:
    if handing_tasks(state, key):
        text = "earlier signals are being handed on to the next task of this unique key"
        return refuse(ErrorCode.TOO_MANY_REQUESTS, text, waking.HANDING_RETRY_AFTER_MS)
    return None


def _addressee(state: State, command: Deliver | DeliverFromRun) -> bytes | Refusal:
    if command.start is not None:
        new = NewTask(*command.start)
        is_exempt = PAST_CAPS in new.terms and _may_exceed_caps(state, command)
        return _receiver(state, new, command.name, needs_room=True, exceeds_caps=is_exempt)
    holder = find_key(state, FindKey(*address_of(command)), None)
    return holder if isinstance(holder, Refusal) else holder.task_id


def _may_exceed_caps(state: State, command: Deliver | DeliverFromRun) -> bool:
    """The tasks that fill a cap may all be waiting for the slot of the sender or of an ancestor."""
    if not isinstance(command, DeliverFromRun) or state.lacks(levels.SENDS_WAIT):
        return False
    return bool(keepers_from(state, command.sender))


def _receiver(
    state: State, new: NewTask, signal: str, *, needs_room: bool, exceeds_caps: bool = False
) -> bytes | Refusal:
    """The task that is to get a new signal. Submits it if need be."""
    key = key_in(new.queue, new.terms["unique"])
    hold, draft = living_hold(state, key), Draft(list(new))
    task_id = hold and (hold.holder if _is_for_holder(state, hold, signal) else hold.successor)
    if hold and task_id:
        outlast(state, key, hold, draft)
        return task_id
    if hold is None and (refusal := _why_dead(state, key, signal)) is not None:
        return refusal
    if new.id and state.tasks.knows(new.id):
        return refuse(ErrorCode.ALREADY_EXISTS, f"id: there is a task {shown(new.id)} already")
    terms = {name: one for name, one in new.terms.items() if name not in (PAST_CAPS, SUBMITTER)}
    if exceeds_caps:
        terms[PAST_CAPS] = "1"
    made = enqueue_one(state, draft, terms, may_join=False, needs_room=needs_room)
    return made if isinstance(made, Refusal) else made.task_id


def _why_dead(state: State, key: bytes, signal: str) -> Refusal | None:
    dead = answers.dead_holder(state, key)
    if dead is None or is_closed(state, dead.id, signal):
        return None
    if dead.parent and not awaits_redrive(state, dead):  # it cannot be redriven alone
        return None
    text = f"task {shown(dead.id)} has died with this unique key; a new one would lack its state"
    advice = "redrive it, or delete it to start anew"
    return refuse(ErrorCode.WRONG_STATE, f"{text}: {advice}", waking.DEAD_RETRY_AFTER_MS)


def why_no_redrive(state: State, task: Task) -> Refusal | None:
    """A workflow that has died with an open mailbox keeps its key from earlier dead letters."""
    unique = "" if task.terms is None else task.terms.unique
    dead = answers.dead_holder(state, key_in(task.queue, unique)) if unique else None
    is_kept = dead is not None and dead.id != task.id and awaits_redrive(state, dead)
    return key_is_taken(dead.id) if dead and is_kept else None


def _is_dead(state: State, task_id: bytes) -> bool:
    task = state.tasks.load(task_id)
    return task is not None and task.state == DEAD


def _is_for_holder(state: State, hold: Hold, signal: str) -> bool:
    """`unique_for` forbids a second task, so its holder gets the signal, if only to refuse it."""
    holder = None if hold.kept_until else state.tasks.load(hold.holder)
    if holder is None:
        return True
    head = state.memory(Workflows).read_head(holder.id)
    if has_given_up(holder) or (head is not None and head.drop_from and hold.successor):
        return False  # during `take_back` the signal would overtake older ones
    unique_for_ms = 0 if holder.terms is None else holder.terms.unique_for_ms
    is_only = not hold.successor and hold.since_ms + unique_for_ms > state.elapsed
    return is_only or not is_closed(state, holder.id, signal)


# --- repeats --------------------------------------------------------------------------------------


def _keep_receiver(state: State, key: bytes, name: str, task_id: bytes) -> None:
    answers.keep_receipt(state, key, name, task_id, name, state.elapsed)


def _earlier_receiver(state: State, key: bytes, name: str) -> bytes:
    """The task of the unique key that has got this signal before, or empty bytes."""
    if (receipt := answers.find_receipt(state, key, name)) and _still_counts(state, *receipt):
        return bytes(receipt[0])
    hold = find_hold(state, key)
    tasks = [hold.holder, hold.newest] if hold else []
    return next((one for one in tasks if _knows(state, one, name)), b"")


def _knows(state: State, task_id: bytes, name: str) -> bool:
    head = state.memory(Workflows).read_head(task_id)
    return head is not None and waking.knows_signal(state, head, name)


def _still_counts(state: State, task_id: bytes, name: str, since_ms: int) -> bool:
    """Whether a repeat of a signal belongs to the task that has got it. An answer may take days, so
    the repeat window begins at the task's end. A dead task may yet be redriven. An asker is told to
    repeat, so its key counts for as long as the signal is kept."""
    if state.window_end(since_ms) > state.elapsed:
        return True
    if (task := state.tasks.load(task_id)) is None:
        return state.tasks.knows(task_id)
    has_ended = task.state >= COMPLETED and task.state != DEAD
    if has_ended and state.window_end(task.ended_ms) <= state.elapsed:
        found = state.memory(Workflows).find(task_id, name_key(task_id, name, SIGNAL))
        return found is not None and (found[1].asked or _is_leaving(state, task_id, found[1]))
    return _knows(state, task_id, name)


def _is_leaving(state: State, task_id: bytes, signal: StoredStep) -> bool:
    """Whether a signal of an ended task waits to be handed on."""
    head = state.memory(Workflows).read_head(task_id)
    return bool(signal.start and head is not None and head.handing_key)


def keep_longer(state: State, digest: bytes) -> bool:
    """An id's time is over. Gives it more if it is a receipt that counts."""
    match answers.fields_of(state, digest) if state.step_counts.is_used else []:
        case [bytes(task_id), str(name), int(since)] if _still_counts(state, task_id, name, since):
            look_again(state, digest, since)
        case [bytes(task_id), int(since)] if _is_dead(state, task_id):
            look_again(state, digest, since)
        case [list()] as receipt if _handing(state, receipt):
            look_again(state, digest, state.elapsed)
        case _:
            return False
    return True


# --- from a workflow ------------------------------------------------------------------------------


def deliver_from_run(state: State, command: DeliverFromRun) -> Signalled | Refusal:
    """Refused: STALE_TOKEN, and as `deliver` and `put_steps`."""
    lease = state.leases.valid(command.sender, command.token)
    if lease is None:
        return stale(state, command.sender)
    timer = None if command.ask is None else Timer(*command.ask)
    before = b"" if timer is None else _unanswered_receiver(state, command.sender, timer)
    asker = None if timer is None else _add_asker(state, command, timer)
    if isinstance(asker, Refusal):
        return asker
    reply = deliver(state, command, before)
    if asker:
        _note_receiver(state, asker, before if isinstance(reply, Refusal) else reply.task_id)
    if isinstance(reply, Refusal):
        # The signal was delivered, and its outcome is no longer known. So the ask times out again.
        if before and not command.task_id:
            return Signalled(before, known=True)
        return waking.with_redrive_hint(state, reply, command.sender, command.task_id or b"")
    waking.admit_receiver(state, state.leases.task_of(lease), reply.task_id)
    name = command.name + SEPARATOR + command.key
    return (_note_asker(state, reply.task_id, name, asker) if asker else None) or reply


def _unanswered_receiver(state: State, sender: bytes, timer: Timer) -> bytes:
    """The task that an earlier run has asked without an outcome, or empty bytes. A redrive after a
    time-out may come long after the repeat window, and must not start that task's work again."""
    found = state.memory(Workflows).find(sender, name_key(sender, timer.name))
    is_unanswered = found is not None and found[1].kind == TIMER and found[1].child_id is None
    return bytes.fromhex(found[1].child_name) if found and is_unanswered else b""


def _note_receiver(state: State, asker: list[Any], receiver: bytes) -> None:
    """Until the timer of an ask has an answer, its `child_name` is free for the receiver's id."""
    _change_timer(state, asker, child_name=receiver.hex())


def _change_timer(state: State, asker: list[Any], **fields: Any) -> None:
    memory = state.memory(Workflows)
    timer = answers.open_ask(state, asker)
    if timer is not None and (head := memory.find_head(state, asker[0])):
        memory.change(state, head, timer, **fields)


def _add_asker(state: State, command: DeliverFromRun, timer: Timer) -> list[Any] | Refusal:
    """Starts the sender's timer. Returns it as one of `StoredStep.askers`; empty if it is over."""
    if (refusal := _why_deadlock(state, command)) is not None:
        return refusal
    stored = put_steps(state, PutSteps(command.sender, command.token, timers=[timer]))
    if isinstance(stored, Refusal):
        return stored
    memory = state.memory(Workflows)
    head = memory.read_head(command.sender)
    found = memory.find(command.sender, name_key(command.sender, timer.name))
    if head is None or found is None or found[1].kind != TIMER or found[1].outcome:
        return []
    return [head.id, head.origin, found[0]]


def _why_deadlock(state: State, command: DeliverFromRun) -> Refusal | None:
    """A workflow waits for its receiver as for a child."""
    queue, unique = address_of(command)
    hold = find_hold(state, key_in(queue, unique)) if queue and unique else None
    task_id = hold.holder if hold else command.task_id
    if command.sender == task_id:
        return refuse(ErrorCode.INVALID_REQUEST, "a workflow cannot ask itself")
    if task_id and (task := state.tasks.load(task_id)) and task.terms:
        has_slot = task.terms.until_end and task.steps & BEGUN
        return None if has_slot else why_no_slot(state, command.sender, task.queue, task.terms)
    with suppress(ValueError):  # the submit says what is wrong
        terms = read_terms(NewTask(*command.start).terms if command.start else {})
        return why_no_slot(state, command.sender, queue, terms)
    return None


def _note_asker(state: State, task_id: bytes, name: str, asker: list[Any]) -> Refusal | None:
    memory, answer = state.memory(Workflows), answers.find_answer(state, task_id, name)
    if isinstance(answer, Refusal) or answers.is_final(state, answer, asker[0]):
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
        for asker in askers if state.runs(levels.WORKFLOW_DEADLOCKS) else ():
            _change_timer(state, asker, receiver=task_id)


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


def note_end(state: State, task: Task, head: StepsHead) -> None:
    """A task with steps has ended, and has given up its unique key, if it had one."""
    if task.terms is None or not task.terms.unique or state.lacks(levels.MAILBOX):
        return
    key = key_in(task.queue, task.terms.unique)
    if task.state == DEAD and not head.cancel:
        answers.keep_receipt(state, key, answers.DIED, task.id, state.elapsed)
    elif answers.find_receipt(state, key, answers.DIED):
        answers.keep_receipt(state, key, answers.DIED)
    if (head.start_count or head.backlog) and (task.state == COMPLETED or was_displaced(task)):
        _begin_handing_on(state, key, task, head)


def _begin_handing_on(state: State, key: bytes, task: Task, head: StepsHead) -> None:
    """The signal that has started a task starts no other, so handing on comes to an end even if no
    task reads a signal. What stays unread is known at once: the worker is about to be told."""
    memory, hold = state.memory(Workflows), find_hold(state, key)
    first = memory.step_at(head.id, 1) if task.state == COMPLETED and not hold else None
    if first and first.start and NewTask(*unpack(first.start)).id == head.id:
        memory.change(state, head, first, start=b"")
    if hold and hold.kept_until:
        return
    task_ids = backlog.release(state, head)
    if head.start_count:
        head.hands_on = True
        if state.runs(levels.BACKLOG_STAYS):
            head.handing_key = key
        task_ids.append(head.id)
    if task_ids:
        set_handing_tasks(state, key, [*handing_tasks(state, key), *task_ids])
    if head.start_count:
        memory.add_chore(state, head)
    elif task_ids:
        backlog.resume(state, task_ids[-1])


def handing_tasks(state: State, key: bytes) -> list[bytes]:
    """Returns the tasks that hand on signals of a unique key, and are no workflow's backlog. The
    last one has the oldest signals."""
    return _handing(state, answers.find_receipt(state, key, _HANDING))


def set_handing_tasks(state: State, key: bytes, task_ids: list[bytes]) -> None:
    """Stores that list."""
    answers.keep_receipt(state, key, _HANDING, task_ids)


def _handing(state: State, receipt: list[Any]) -> list[bytes]:
    """The tasks of a `_HANDING` receipt that still have signals. The last one has the oldest."""
    heads = map(state.memory(Workflows).read_head, receipt[0] if receipt else [])
    return [head.id for head in heads if head is not None and head.hands_on]


def awaits_its_turn(state: State, head: StepsHead) -> bool:
    """Whether a task cannot hand its signals on yet, because another one has older ones."""
    task = state.tasks.load(head.id) if head.hands_on else None
    if task is None or task.terms is None:
        return False
    return head.id in handing_tasks(state, key_in(task.queue, task.terms.unique))[:-1]


def hand_on(state: State, head: StepsHead, signal: StoredStep) -> bool:
    """Sends a signal of an ended task anew. The next task takes the room of that one. If it has
    died meanwhile, it gets the signal for its redrive. A refused signal stays where it is.
    Returns whether it has moved."""
    new, name = NewTask(*unpack(signal.start)), signal.name.partition(SEPARATOR)[0]
    receiver = head.stores_for or _receiver(state, new, name, needs_room=False)
    if isinstance(receiver, Refusal) and receiver.code == ErrorCode.WRONG_STATE:
        dead = answers.dead_holder(state, key_in(new.queue, new.terms["unique"]))
        receiver = receiver if dead is None else dead.id
    if (
        isinstance(receiver, Refusal)
        or receiver == head.id
        or not _move(state, head, signal, receiver)
    ):
        state.memory(Workflows).change(state, head, signal, start=b"")
        answers.note_outcome(state, head.id, signal)
        return False
    return True


def _move(state: State, origin: StepsHead, signal: StoredStep, receiver: bytes) -> bool:
    """Returns whether the receiver has taken the signal."""
    name, _, key = signal.name.partition(SEPARATOR)
    again = Signal(receiver, name, key, signal.value or b"")
    reply = waking.signal(state, again, asked=signal.asked, start=signal.start, moved=signal)
    if isinstance(reply, Refusal):
        return False
    receiver = reply.task_id
    memory, new = state.memory(Workflows), NewTask(*unpack(signal.start))
    memory.work_left -= _MOVE_WORK
    memory.remove(state, origin, signal.made, signal)
    _set_askers(state, receiver, signal.name, list(signal.askers))
    _keep_receiver(state, key_in(new.queue, new.terms["unique"]), signal.name, receiver)
    answers.keep_receipt(state, origin.id, signal.name, new.queue, receiver)
    answers.note_outcome(state, origin.id, signal)
    return True
