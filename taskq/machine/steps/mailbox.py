"""Delivers signals that start their receiver if necessary, and signals that expect an answer.

A signal can be addressed to a unique key. `flow/unique.py` explains the key's holder and successor.
A workflow can *close* a signal name to stop receiving such signals.

A signal with `start` carries the task to submit if there is no receiver. It reaches exactly one
task:

- If the key is free, a new task receives the signal.
- If the holder accepts the signal, the holder receives it.
- If the holder has closed the name or is being cancelled, the successor receives the signal. The
  successor is created if necessary.
- If the last holder died without closing the name, the signal is refused. A new task would lack the
  dead workflow's state, and would prevent its redrive.

Such a signal moves to another task if it would otherwise never be read:

- A holder that restarts itself may never end, so its successor might never run. The holder
  therefore takes the successor's signals.
- A holder that completes or is replaced *hands on* its unread signals to the next task with the
  key. If the next task also ends during the move, both tasks have signals to hand on. The signals
  that had already moved are the oldest, so they go first.
- If there are many signals, most stay with the ended task until the next task needs them. They are
  called the next task's *backlog* (`backlog.py`).

Each move leaves a *receipt*, a temporary record that points to the new task (`answers.py`). A
sender that waits for an answer follows the receipts.

`chaos/models/mailbox.py` shows what goes wrong without each of these rules.
"""

from contextlib import suppress
from typing import Any, Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.enqueue import enqueue_one, was_displaced
from taskq.machine.flow.lines.slots import keepers_from, why_no_slot
from taskq.machine.flow.repeats import schedule_check
from taskq.machine.flow.unique import (
    Hold,
    extend_ttl,
    find_hold,
    key_in,
    key_is_taken,
    unexpired_hold,
)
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

# A reserved receipt name. This receipt lists the tasks that are handing on a unique key's signals.
_HANDING: Final = ""
# Moving a signal uses as much of a log entry's work budget as scanning this many steps.
_MOVE_WORK: Final = 7


def deliver(
    state: State, command: Deliver | DeliverFromRun, asked_before: bytes = b""
) -> Signalled | Refusal:
    """Delivers a signal to a task id or a unique key. A duplicate is delivered only once.

    `asked_before` is the id of the task that received this signal earlier, if the sender knows it.
    The possible refusals are those of sending a signal and of submitting a task.
    """
    has_address = [command.task_id is not None, command.start is not None, bool(command.unique)]
    if has_address.count(True) != 1:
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
    key = key_in(queue, unique)
    # `signal.key` is unrelated to the unique key. It identifies duplicates of this signal.
    name = signal.name + SEPARATOR + signal.key
    earlier = _earlier_receiver(state, key, name)
    if earlier:
        keep_key(state, earlier, name)
        return Signalled(_reader_of(state, queue, name, earlier), known=True)
    receiver: bytes | Refusal = asked_before
    if not asked_before:
        refusal = _why_not_yet(state, key)
        if refusal is not None:
            return refusal
        receiver = _addressee(state, command)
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
    """Returns the id to report to the sender of a signal that is stored in `task_id`.

    An ended task may store the signal on behalf of a later workflow. In that case, this returns the
    later workflow, and writes a receipt that points from there to the ended task.
    """
    memory = state.memory(Workflows)
    head = memory.read_head(task_id)
    if head is None or not head.stores_for:
        return task_id
    signal = memory.find_step(task_id, name_key(task_id, name, SIGNAL))
    if signal is None or not signal.start:
        return task_id
    answers.keep_receipt(state, head.stores_for, name, queue, task_id)
    return head.stores_for


def address_of(command: Deliver | DeliverFromRun) -> tuple[str, str]:
    """Returns the queue and unique key of the receiver. Both are empty for a signal to an id."""
    if command.start is None:
        return command.queue or "", command.unique
    new_task = NewTask(*command.start)  # Nested records arrive as plain lists.
    return new_task.queue, new_task.terms.get("unique", "")


def _why_not_yet(state: State, key: bytes) -> Refusal | None:
    """Refuses a new signal while older signals are moving, so that it cannot overtake them."""
    if handing_tasks(state, key):
        text = "earlier signals are being handed on to the next task of this unique key"
        return refuse(ErrorCode.TOO_MANY_REQUESTS, text, waking.HANDING_RETRY_AFTER_MS)
    return None


def _addressee(state: State, command: Deliver | DeliverFromRun) -> bytes | Refusal:
    """Returns the id of the receiver of a signal that is addressed to a unique key."""
    if command.start is not None:
        new_task = NewTask(*command.start)
        is_exempt = PAST_CAPS in new_task.terms and _may_exceed_caps(state, command)
        return _receiver(state, new_task, command.name, needs_room=True, exceeds_caps=is_exempt)
    holder = find_key(state, FindKey(*address_of(command)), scope=None)
    return holder if isinstance(holder, Refusal) else holder.task_id


def _may_exceed_caps(state: State, command: Deliver | DeliverFromRun) -> bool:
    """Returns whether the new receiver is exempt from the caps on waiting tasks.

    It is exempt if the sender or an ancestor keeps a concurrency slot. All waiting tasks might need
    that slot, so enforcing the cap could cause a deadlock.
    """
    if not isinstance(command, DeliverFromRun) or state.lacks(levels.SENDS_WAIT):
        return False
    return bool(keepers_from(state, command.sender))


def _receiver(
    state: State,
    new_task: NewTask,
    signal_name: str,
    *,
    needs_room: bool,
    exceeds_caps: bool = False,
) -> bytes | Refusal:
    """Returns the id of the task that should receive a signal, submitting `new_task` if needed.

    - `needs_room`: whether to check the capacity of the queue.
    - `exceeds_caps`: whether the new task is exempt from the caps on waiting tasks.
    """
    key = key_in(new_task.queue, new_task.terms["unique"])
    hold = unexpired_hold(state, key)
    draft = Draft(list(new_task))
    if hold is not None:
        task_id = hold.holder if _is_for_holder(state, hold, signal_name) else hold.successor
        if task_id:
            extend_ttl(state, key, hold, draft)
            return task_id
    else:
        refusal = _why_dead(state, key, signal_name)
        if refusal is not None:
            return refusal
    if new_task.id and state.tasks.knows(new_task.id):
        return refuse(ErrorCode.ALREADY_EXISTS, f"id: there is a task {shown(new_task.id)} already")
    # Ignore these two options of the sender. Only `exceeds_caps` can exempt the task from caps.
    terms = {
        name: value for name, value in new_task.terms.items() if name not in (PAST_CAPS, SUBMITTER)
    }
    if exceeds_caps:
        terms[PAST_CAPS] = "1"
    reply = enqueue_one(state, draft, terms, may_join=False, needs_room=needs_room)
    return reply if isinstance(reply, Refusal) else reply.task_id


def _why_dead(state: State, key: bytes, signal_name: str) -> Refusal | None:
    """Refuses a signal if the key's last holder has died and should be redriven first."""
    dead = answers.dead_holder(state, key)
    if dead is None or is_closed(state, dead.id, signal_name):
        return None
    if dead.parent and not awaits_redrive(state, dead):  # This child cannot be redriven by itself.
        return None
    text = f"task {shown(dead.id)} has died with this unique key; a new one would lack its state"
    advice = "redrive it, or delete it to start anew"
    return refuse(ErrorCode.WRONG_STATE, f"{text}: {advice}", waking.DEAD_RETRY_AFTER_MS)


def why_no_redrive(state: State, task: Task) -> Refusal | None:
    """Refuses a redrive if the task's unique key is reserved for a workflow that died later."""
    if task.terms is None or not task.terms.unique:
        return None
    dead = answers.dead_holder(state, key_in(task.queue, task.terms.unique))
    if dead is not None and dead.id != task.id and awaits_redrive(state, dead):
        return key_is_taken(dead.id)
    return None


def _is_dead(state: State, task_id: bytes) -> bool:
    task = state.tasks.load(task_id)
    return task is not None and task.state == DEAD


def _is_for_holder(state: State, hold: Hold, signal_name: str) -> bool:
    """Returns whether a signal should go to the key's holder rather than to a successor.

    While the option `unique_for` forbids a second task, the signal goes to the holder even if the
    holder will refuse it.
    """
    # `kept_until` means that the holder has completed, but keeps the key because of `unique_for`.
    holder = None if hold.kept_until else state.tasks.load(hold.holder)
    if holder is None:
        return True
    head = state.memory(Workflows).read_head(holder.id)
    if has_given_up(holder):
        return False
    if head is not None and head.drop_from and hold.successor:
        # The holder is restarting, and is about to take back the successor's signals. A signal that
        # went directly to the holder would overtake them.
        return False
    unique_for_ms = 0 if holder.terms is None else holder.terms.unique_for_ms
    forbids_successor = not hold.successor and hold.since_ms + unique_for_ms > state.elapsed
    return forbids_successor or not is_closed(state, holder.id, signal_name)


# --- repeats --------------------------------------------------------------------------------------


def _keep_receiver(state: State, key: bytes, name: str, task_id: bytes) -> None:
    """Records which task has received a signal, so that duplicates can be recognized."""
    answers.keep_receipt(state, key, name, task_id, name, state.elapsed)


def _earlier_receiver(state: State, key: bytes, name: str) -> bytes:
    """Returns the id of the task that has already received this signal, or empty bytes."""
    receipt = answers.find_receipt(state, key, name)
    if receipt and _is_duplicate(state, *receipt):
        receiver_id, _, _ = receipt
        return bytes(receiver_id)
    hold = find_hold(state, key)
    if hold is not None:
        for task_id in (hold.holder, hold.newest):
            if _knows(state, task_id, name):
                return task_id
    return b""


def _knows(state: State, task_id: bytes, name: str) -> bool:
    """Returns whether a task remembers receiving the signal `name`."""
    head = state.memory(Workflows).read_head(task_id)
    return head is not None and waking.knows_signal(state, head, name)


def _is_duplicate(state: State, task_id: bytes, name: str, since_ms: int) -> bool:
    """Returns whether sending a signal again still counts as a duplicate.

    The *repeat window* is the length of time for which a client may retry a request. A duplicate is
    recognized in each of these periods:

    - For one window after the delivery, which happened at `since_ms`.
    - Until one window after the receiver has ended, because an answer may take days. A dead
      receiver does not count as ended, because it may be redriven.
    - For as long as the receiver stores a signal that expects an answer or has yet to be handed on.
    """
    if state.window_end(since_ms) > state.elapsed:
        return True
    task = state.tasks.load(task_id)
    if task is None:
        return state.tasks.knows(task_id)  # The id of a deleted task is remembered for a while.
    has_ended = task.state >= COMPLETED and task.state != DEAD
    if has_ended and state.window_end(task.ended_ms) <= state.elapsed:
        signal = state.memory(Workflows).find_step(task_id, name_key(task_id, name, SIGNAL))
        return signal is not None and (signal.asked or _is_leaving(state, task_id, signal))
    return _knows(state, task_id, name)


def _is_leaving(state: State, task_id: bytes, signal: StoredStep) -> bool:
    """Returns whether a signal of an ended task has yet to be handed on."""
    head = state.memory(Workflows).read_head(task_id)
    return bool(signal.start and head is not None and head.handing_key)


def keep_longer(state: State, digest: bytes) -> bool:
    """Renews the expired receipt with this id if it is still needed. Returns whether it is."""
    if not state.step_counts.is_used:
        return False
    # The cases are the receipts of `_keep_receiver`, `note_end` and `set_handing_tasks`.
    match answers.fields_of(state, digest):
        case [bytes(task_id), str(name), int(since)] if _is_duplicate(state, task_id, name, since):
            schedule_check(state, digest, since)
        case [bytes(task_id), int(since)] if _is_dead(state, task_id):
            schedule_check(state, digest, since)
        case [list()] as receipt if _handing(state, receipt):
            schedule_check(state, digest, state.elapsed)
        case _:
            return False
    return True


# --- from a workflow ------------------------------------------------------------------------------


def deliver_from_run(state: State, command: DeliverFromRun) -> Signalled | Refusal:
    """Delivers a signal from a running task, and registers the sender if it expects an answer.

    A signal that expects an answer is an *ask*. The sender waits with a timer step, which either
    receives the answer or times out.

    The possible refusals are STALE_TOKEN and those of `deliver` and `put_steps`.
    """
    lease = state.leases.valid(command.sender, command.token)
    if lease is None:
        return stale(state, command.sender)
    earlier_receiver = b""
    # Identifies the sender's timer. The list is empty if the sender does not wait for an answer.
    asker: answers.Asker | Refusal = []
    if command.ask is not None:
        timer = Timer(*command.ask)
        earlier_receiver = _unanswered_receiver(state, command.sender, timer)
        asker = _start_ask_timer(state, command, timer)
    if isinstance(asker, Refusal):
        return asker
    reply = deliver(state, command, earlier_receiver)
    if asker:
        receiver = earlier_receiver if isinstance(reply, Refusal) else reply.task_id
        _note_receiver(state, asker, receiver)
    if isinstance(reply, Refusal):
        if earlier_receiver and not command.task_id:
            # The task that was asked earlier refuses the repeated signal, but may have acted on the
            # original. Report a duplicate instead of an error, so that the ask times out again.
            return Signalled(earlier_receiver, known=True)
        return waking.with_redrive_hint(state, reply, command.sender, command.task_id or b"")
    waking.admit_receiver(state, state.leases.task_of(lease), reply.task_id)
    if asker:
        name = command.name + SEPARATOR + command.key
        refusal = _register_asker(state, reply.task_id, name, asker)
        if refusal is not None:
            return refusal
    return reply


def _unanswered_receiver(state: State, sender: bytes, timer: Timer) -> bytes:
    """Returns the task that the sender asked earlier without getting an answer, or empty bytes.

    A sender that timed out may be redriven long after the receipt has expired. Asking again must
    not start the receiver's work a second time.
    """
    step = state.memory(Workflows).find_step(sender, name_key(sender, timer.name))
    # A timer gets a `child_id` when it receives an answer.
    if step is None or step.kind != TIMER or step.child_id is not None:
        return b""
    return bytes.fromhex(step.child_name)  # See `_note_receiver`.


def _note_receiver(state: State, asker: answers.Asker, receiver: bytes) -> None:
    """Stores the receiver's id in the asker's timer, whose `child_name` is still unused."""
    _change_timer(state, asker, child_name=receiver.hex())


def _change_timer(state: State, asker: answers.Asker, **fields: object) -> None:
    """Updates fields of an asker's timer, if the timer is still waiting."""
    memory = state.memory(Workflows)
    timer = answers.open_ask(state, asker)
    if timer is None:
        return
    asker_id, _, _ = asker
    head = memory.find_head(state, asker_id)
    if head is not None:
        memory.change(state, head, timer, **fields)


def _start_ask_timer(
    state: State, command: DeliverFromRun, timer: Timer
) -> answers.Asker | Refusal:
    """Starts the timer with which the sender waits for an answer.

    Returns an element for `StoredStep.askers`, or an empty list if the timer has already ended.
    """
    refusal = _why_deadlock(state, command)
    if refusal is not None:
        return refusal
    stored = put_steps(state, PutSteps(command.sender, command.token, timers=[timer]))
    if isinstance(stored, Refusal):
        return stored
    memory = state.memory(Workflows)
    head = memory.read_head(command.sender)
    found = memory.find(command.sender, name_key(command.sender, timer.name))
    if head is None or found is None:
        return []
    position, step = found
    if step.kind != TIMER or step.outcome:
        return []
    return [head.id, head.origin, position]


def _why_deadlock(state: State, command: DeliverFromRun) -> Refusal | None:
    """Refuses an ask whose receiver could never run while the sender waits."""
    queue, unique = address_of(command)
    hold = find_hold(state, key_in(queue, unique)) if queue and unique else None
    task_id = hold.holder if hold else command.task_id
    if command.sender == task_id:
        return refuse(ErrorCode.INVALID_REQUEST, "a workflow cannot ask itself")
    task = state.tasks.load(task_id) if task_id else None
    if task and task.terms:
        # The receiver exists. With `until_end`, it keeps its concurrency slot once it has begun.
        has_slot = task.terms.until_end and task.steps & BEGUN
        return None if has_slot else why_no_slot(state, command.sender, task.queue, task.terms)
    with suppress(ValueError):  # Invalid terms are reported when the task is submitted.
        terms = read_terms(NewTask(*command.start).terms if command.start else {})
        return why_no_slot(state, command.sender, queue, terms)
    return None


def _register_asker(
    state: State, task_id: bytes, name: str, asker: answers.Asker
) -> Refusal | None:
    """Adds an asker to a signal, or schedules its notification if the outcome is already final."""
    memory = state.memory(Workflows)
    answer = answers.find_answer(state, task_id, name)
    asker_id, _, _ = asker
    if isinstance(answer, Refusal) or answers.is_final(state, answer, asker_id):
        memory.asks.append((task_id, name, asker))
        return None
    signal = memory.find_step(answer.task_id, name_key(answer.task_id, name, SIGNAL))
    if signal is None:
        return no_task(task_id)
    others = [other for other in signal.askers if other != asker and answers.open_ask(state, other)]
    if len(others) >= ASKER_COUNT_MAX:
        text = f"key: {ASKER_COUNT_MAX} workflows wait for the answer with this key already"
        return refuse(ErrorCode.WRONG_STATE, text)
    _set_askers(state, answer.task_id, name, [*others, asker])
    return None


def _set_askers(state: State, task_id: bytes, name: str, askers: list[answers.Asker]) -> None:
    """Stores a signal's askers, and points their timers to the task that has the signal."""
    memory = state.memory(Workflows)
    signal = memory.find_step(task_id, name_key(task_id, name, SIGNAL))
    if not askers or signal is None:
        return
    head = memory.find_head(state, task_id)
    if head is None:
        return
    head.has_askers = True
    memory.change(state, head, signal, askers=askers)
    if state.runs(levels.WORKFLOW_DEADLOCKS):
        for asker in askers:
            _change_timer(state, asker, receiver=task_id)


# --- moving signals -------------------------------------------------------------------------------


def successor_with_signals(state: State, head: StepsHead) -> Task | None:
    """Returns a holder's successor if it has received signals that the holder can take back."""
    task = None if head.cancel else state.tasks.load(head.id)
    if task is None or task.terms is None or not task.terms.unique:
        return None
    hold = find_hold(state, key_in(task.queue, task.terms.unique))
    if hold is None or not hold.successor:
        return None
    successor = state.tasks.load(hold.successor)
    if hold.holder == task.id and successor and successor.steps:
        return successor
    return None


def take_back(state: State, head: StepsHead, successor: Task, signal: StoredStep) -> bool:
    """Moves a signal from the successor to the holder. Returns False if the holder refuses it.

    A successor that was created only to receive signals is cancelled when it has none left.
    """
    if not signal.start:  # The signal was addressed to the successor itself.
        return True
    successor_head = state.memory(Workflows).head_of(state, successor)
    terms = successor.terms
    if not _move(state, successor_head, signal, head.id):
        return False
    # With these options, the successor may also stand for an ordinary submit that has to run.
    has_own_work = terms is not None and (terms.debounce_ms or terms.on_conflict == REPLACE)
    if not (successor_head.signal_count or has_own_work):
        cancel_waiting(state, successor, f"task {shown(head.id)} has restarted with its signals")
    return True


def note_end(state: State, task: Task, head: StepsHead) -> None:
    """Records whether a key's holder has died, and starts handing on its signals if appropriate.

    The task has ended, and has already released its unique key.
    """
    if task.terms is None or not task.terms.unique or state.lacks(levels.MAILBOX):
        return
    key = key_in(task.queue, task.terms.unique)
    if task.state == DEAD and not head.cancel:
        answers.keep_receipt(state, key, answers.DIED, task.id, state.elapsed)
    elif answers.find_receipt(state, key, answers.DIED):
        answers.keep_receipt(state, key, answers.DIED)  # Storing no fields clears the receipt.
    has_signals_to_move = head.start_count or head.backlog
    if has_signals_to_move and (task.state == COMPLETED or was_displaced(task)):
        _begin_handing_on(state, key, task, head)


def _begin_handing_on(state: State, key: bytes, task: Task, head: StepsHead) -> None:
    """Schedules the move of an ended task's unread signals.

    Signals that will not move are identified immediately, because the reply to the worker has to
    report how many signals stay unread.
    """
    memory = state.memory(Workflows)
    hold = find_hold(state, key)
    if task.state == COMPLETED and not hold:
        # The signal that started this task must not start another. Otherwise a workflow that never
        # reads its signals would be started forever.
        first = memory.step_at(head.id, position=1)
        if first and first.start and NewTask(*unpack(first.start)).id == head.id:
            memory.change(state, head, first, start=b"")
    if hold and hold.kept_until:
        return  # The option `unique_for` still forbids another task with this key.
    # Signals come from the tasks that store this task's backlog, and from this task itself.
    # `start_count` is the number of its own unread signals that have `start`.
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
    """Returns the ids of the ended tasks that are handing on the signals of a unique key.

    The last task has the oldest signals. Tasks that belong to a workflow's backlog are not
    included.
    """
    return _handing(state, answers.find_receipt(state, key, _HANDING))


def set_handing_tasks(state: State, key: bytes, task_ids: list[bytes]) -> None:
    """Stores the list that `handing_tasks` returns."""
    answers.keep_receipt(state, key, _HANDING, task_ids)


def _handing(state: State, receipt: list[Any]) -> list[bytes]:
    """Returns the tasks in a `_HANDING` receipt that still have signals to hand on."""
    task_ids = receipt[0] if receipt else []
    heads = map(state.memory(Workflows).read_head, task_ids)
    return [head.id for head in heads if head is not None and head.hands_on]


def awaits_its_turn(state: State, head: StepsHead) -> bool:
    """Returns whether a task must wait because another task has older signals to hand on."""
    task = state.tasks.load(head.id) if head.hands_on else None
    if task is None or task.terms is None:
        return False
    task_ids = handing_tasks(state, key_in(task.queue, task.terms.unique))
    return head.id in task_ids[:-1]  # The last task has the oldest signals, so it goes first.


def hand_on(state: State, head: StepsHead, signal: StoredStep) -> bool:
    """Moves one signal from an ended task to the next task. Returns whether the signal has moved.

    The next task replaces the ended task, so it needs no free capacity in the queue. If the next
    task has already died, it keeps the signal for its redrive. A refused signal stays where it is.
    """
    new_task = NewTask(*unpack(signal.start))
    name = signal.name.partition(SEPARATOR)[0]
    # `stores_for` is the id of the next task, if the signal is already part of that task's backlog.
    receiver = head.stores_for or _receiver(state, new_task, name, needs_room=False)
    if isinstance(receiver, Refusal) and receiver.code == ErrorCode.WRONG_STATE:
        dead = answers.dead_holder(state, key_in(new_task.queue, new_task.terms["unique"]))
        if dead is not None:
            receiver = dead.id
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
    """Moves a signal with its askers, and writes receipts. Returns False if it is refused."""
    name, _, signal_key = signal.name.partition(SEPARATOR)
    command = Signal(receiver, name, signal_key, signal.value or b"")
    reply = waking.signal(state, command, asked=signal.asked, start=signal.start, moved=signal)
    if isinstance(reply, Refusal):
        return False
    receiver = reply.task_id
    memory = state.memory(Workflows)
    new_task = NewTask(*unpack(signal.start))
    memory.work_left -= _MOVE_WORK
    memory.remove(state, origin, signal.made, signal)
    _set_askers(state, receiver, signal.name, list(signal.askers))
    _keep_receiver(state, key_in(new_task.queue, new_task.terms["unique"]), signal.name, receiver)
    answers.keep_receipt(state, origin.id, signal.name, new_task.queue, receiver)
    answers.note_outcome(state, origin.id, signal)
    return True
