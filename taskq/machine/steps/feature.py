"""What workflows add to the machine, and what happens to steps when their task moves."""

from __future__ import annotations

from typing import Any, Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.feature import Feature, StepHooks
from taskq.machine.live.scope import KeyScope
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.due import NEVER
from taskq.machine.rules.cancel import BY_FORCE_REASON
from taskq.machine.rules.dead_letter import revive
from taskq.machine.steps import (
    answers,
    backlog,
    deadlocks,
    deferral,
    lingering,
    mailbox,
    needed,
    questions,
    records,
    restarting,
    rewinding,
    runs,
    signals,
    undo_log,
    waking,
)
from taskq.machine.steps.children import REPLACED, give_up, note_end, store_ends
from taskq.machine.steps.chores import count_unread, do_chores, erase
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import ALL, BY_FORCE, ERASED
from taskq.machine.steps.room import look_for_room
from taskq.machine.steps.runs import count_for_name
from taskq.machine.steps.tally import StepTally
from taskq.machine.store.counters import workflow_key
from taskq.machine.store.task import (
    BEGUN,
    BY_ELAPSED,
    BY_WALL,
    CANCELLED,
    COMPLETED,
    DEAD,
    EARLY,
    ENDED_WITH_SIGNALS,
    OWES_UNDOS,
    READY,
    SCHEDULED,
    SUSPENDED,
    WAITING_STATES,
    Task,
    no_task,
    shown,
    steps_phase_of,
)
from taskq.messages import steps
from taskq.messages.mailbox import Deliver, DeliverFromRun, ReadAnswer
from taskq.messages.needed import ClaimById, FindNeededTask
from taskq.messages.undos import FINISHED_STATES, UndoState

_NOTHING_DUE: Final = NEVER, NEVER

# A step that was dropped so many deaths ago, and has not run since, counts again.
_FATAL_RUNS_MAX: Final = 100
# How much longer the id of a deleted task is kept if its steps are still there.
_KEPT_MS: Final = 10_000


def _next_due(state: State) -> tuple[int, int]:
    if not state.step_counts.is_used:
        return _NOTHING_DUE
    memory = state.memory(Workflows)
    elapsed = min(memory.timers[BY_ELAPSED].next(), memory.chores.next(), memory.erasures.next())
    return min(elapsed, memory.looks.next(), memory.checks.next()), memory.timers[BY_WALL].next()


def _advance(state: State, limit: int) -> int:
    """Takes about three quarters of an entry's deadlines at most: other tasks are due, too."""
    count = waking.fire_timers(state, (limit + 1) // 2)
    count += look_for_room(state, (limit + 3) // 4)
    count += deadlocks.check_waits(state, (limit + 3) // 4)
    do_chores(state)
    erase(state)
    return min(count, limit)


def _settle(state: State) -> None:
    if not state.step_counts.is_changed:
        return
    memory = state.memory(Workflows)
    if memory.has_new_chores:
        do_chores(state)
    store_ends(state)
    answers.tell_askers(state)
    memory.save(state)


def _by_run(state: State, command: Any, scope: KeyScope) -> Refusal | None:
    """The key must cover the task, and the queues of its children."""
    task = state.tasks.load(command.task_id)
    if task is None or not scope.covers(task.queue):
        return no_task(command.task_id)
    for queue in dict.fromkeys([new[1] for _, new, *_ in command.children]):
        if not scope.covers(queue):
            text = f"the key is limited to the queues {scope.pattern}, so it cannot make a child in"
            return refuse(ErrorCode.PERMISSION_DENIED, f"{text} {queue}")
    return None


def _by_both_tasks(state: State, message: Any, scope: KeyScope) -> Refusal | None:
    """The key must cover the sender of a signal, and its receiver or that one's queue."""
    ids = [getattr(message, field, None) for field in ("sender", "task_id", "to")]
    for task_id in filter(None, ids):
        task = state.tasks.load(task_id)
        if task is None or not scope.covers(task.queue):
            return no_task(task_id)
    has_start = isinstance(message, Deliver | DeliverFromRun)
    queue = mailbox.address_of(message)[0] if has_start else getattr(message, "queue", "")
    if not queue or scope.covers(queue):
        return None
    text = f"the key is limited to the queues {scope.pattern}, which does not include {queue}"
    return refuse(ErrorCode.PERMISSION_DENIED, text)


def _moved(state: State, task: Task, origin: int, to: int) -> None:
    """Keeps the counts true, and ends a suspension."""
    counts = state.step_counts
    counts.is_changed = True
    if task.steps & BEGUN:
        sign = (to in WAITING_STATES) - (origin in WAITING_STATES)
        counts.begun += sign
        counts.begun_size += sign * task.size
        if READY in (origin, to) and state.runs(levels.CAPS):
            queue = state.queues.of(task)
            queue.woken = max(0, queue.woken + (1 if to == READY else -1))
    if task.steps & SUSPENDED:
        sign = 1 if to == SCHEDULED else -1
        counts.suspended += sign
        state.queues.of(task).suspended += sign
        if to != SCHEDULED:
            task.steps &= ~SUSPENDED
            state.waits.remove(task)
        elif state.runs(levels.WAIT_INDEX):
            state.waits.add(task, state.note_of(task))
        if to == READY and state.watch(task):
            state.flow.admitted(state, task)
    if origin >= COMPLETED or to >= COMPLETED:
        memory = state.memory(Workflows)
        head = memory.head_of(state, task)
        memory.set_phase(state, head, steps_phase_of(task, to))
        count_for_name(state, task, head, 0)


def _size(state: State, task: Task) -> int:
    head = state.memory(Workflows).read_head(task.id)
    return 0 if head is None else head.whole_size


def _ended(state: State, task: Task, result: bytes | None) -> None:
    """Updates the records of a workflow whose task has ended or died, and notifies its parent. Its
    children are cancelled only if it was cancelled."""
    if task.parent and not signals.awaits_redrive(state, task):
        note_end(state, task, result)
    if not task.steps:
        return
    memory = state.memory(Workflows)
    head = memory.head_of(state, task)
    head.wanted_told, head.note = 0, ""
    if task.is_dead_with_undos:
        undo_log.name_pending_undos(state, task)
    else:
        task.steps &= ~OWES_UNDOS
        _close_mailbox(state, task, head)
    backlog.request_all(state, head)  # unless it was handed on
    deadlocks.forget_wait(state, head)
    if task.state == CANCELLED:
        memory.add_sweep(state, head, BY_FORCE if task.reason == BY_FORCE_REASON else ALL)
    elif task.state == DEAD and head.marked_by == task.token > 0:
        if len(head.fatal_runs) == _FATAL_RUNS_MAX and state.runs(levels.SAFE_REDRIVES):
            head.forgotten_deaths += 1
        head.fatal_runs = [*head.fatal_runs, task.token][-_FATAL_RUNS_MAX:]
        head.generation += 1


def _close_mailbox(state: State, task: Task, head: records.StepsHead) -> None:
    mailbox.note_end(state, task, head)
    if head.signal_count and state.runs(levels.UNREAD_SIGNALS):
        task.steps |= ENDED_WITH_SIGNALS
        if head.handing_key or not head.hands_on:
            count_unread(state, head)


def _cancel_dead_with_undos(state: State, task: Task) -> None:
    """Runs the undos of a dead task. If it has died in a commit, only its own code can tell whether
    they are due. It then stays dead until it is redriven, as it does if an undo has failed."""
    if undo_log.undo_state(state, task) != UndoState.PENDING:
        waking.store_cancel(state, task)
        return
    revive(state, task)
    waking.store_cancel(state, task)
    undo_log.begin_rollback(state, task)


def _cancel_dead(state: State, task: Task) -> None:
    """A later redrive runs the task's undo, and not its work. A parent that has waited for that
    redrive gets the task's death, and so do those that have asked it."""
    if state.lacks(levels.CANCEL_OF_DEAD):
        return
    if task.is_dead_with_undos:
        _cancel_dead_with_undos(state, task)
        return
    give_up(state, task)
    if task.steps & BEGUN:
        waking.store_cancel(state, task)
    if (head := state.memory(Workflows).head_of(state, task)).has_askers:
        count_unread(state, head)


def _removed(state: State, task: Task, known_until: int) -> None:
    """The id gets a record of its own, so that `keeps_id` is asked about it."""
    give_up(state, task)
    memory = state.memory(Workflows)
    head = memory.head_of(state, task)
    memory.set_phase(state, head, ERASED)
    state.tasks.forgotten_ids.add(task.id, max(known_until, state.elapsed), b"")
    if head.handing_key:
        backlog.vacate(state, head)
    if not head.has_chore:
        memory.erasures.add(state.elapsed, head.id)


def _keeps_id(state: State, task_id: bytes) -> bool:
    """A new task must not find the steps of an earlier one."""
    memory = state.memory(Workflows)
    is_idle = memory.erasures.next() == NEVER and memory.chores.next() == NEVER
    if is_idle or memory.read_head(task_id) is None:
        return False
    state.tasks.forgotten_ids.due.add(state.elapsed + _KEPT_MS, task_id)
    return True


def _why_no_redrive(state: State, task: Task) -> Refusal | None:
    if task.is_dead_with_undos:
        return None
    refusal = _why_left_to_others(state, task)
    if refusal is not None or task.id == state.memory(Workflows).rewound_task:
        return refusal
    if undo_log.undo_state(state, task) in FINISHED_STATES:
        return undo_log.work_was_undone(state, task)
    return None


def _why_left_to_others(state: State, task: Task) -> Refusal | None:
    """The parent has the end of its child, and redrives it if it is redriven itself."""
    if (refusal := mailbox.why_no_redrive(state, task)) is not None:
        return refusal
    if task.id == state.memory(Workflows).wanted_child or signals.awaits_redrive(state, task):
        return None
    if task.parent and task.reason.endswith(REPLACED) and state.runs(levels.REPLACED_CHILDREN):
        text = f"task {shown(task.id)} was replaced when its workflow was redriven"
        return refuse(ErrorCode.WRONG_STATE, f"{text}, so it would repeat work: delete it instead")
    if undo_log.has_parent_rolled_back(task) and state.runs(levels.DECLARED_UNDOS):
        return None
    parent = state.tasks.load(task.parent) if task.parent else None
    if parent is None or (parent.state >= COMPLETED and parent.state != DEAD):
        return None
    if parent.state == DEAD and undo_log.undo_state(state, task) in FINISHED_STATES:
        return None  # The redrive of its parent would not run it again.
    advice = "redrive that instead" if parent.state == DEAD else "it has not ended"
    text = f"task {shown(task.id)} is a child of task {shown(parent.id)}: {advice}"
    return refuse(ErrorCode.WRONG_STATE, text)


def _is_workflow(state: State, task: Task) -> bool:
    """Whether tasks with the name and queue of this one have had steps."""
    return state.view.get(workflow_key(task.queue, task.name)) is not None


def _can_wait(state: State, task: Task) -> bool:
    """A parent that is dead may be redriven, and then needs its children."""
    head = state.memory(Workflows).read_head(task.id) if task.steps else None
    if head is not None and head.phase != EARLY:
        return False
    parent = state.tasks.load(task.parent) if task.parent else None
    return parent is None or parent.state == COMPLETED


STEPS = Feature(
    handlers={
        steps.PutSteps: runs.put_steps,
        steps.Wait: runs.wait,
        steps.Signal: waking.signal,
        steps.SendSignal: waking.send_signal,
        steps.Restart: restarting.restart,
        steps.RedriveFrom: rewinding.redrive_from,
        Deliver: mailbox.deliver,
        DeliverFromRun: mailbox.deliver_from_run,
        ClaimById: needed.claim_by_id,
    },
    questions={
        steps.ReadSteps: questions.read_steps,
        steps.LoadSteps: questions.load_steps,
        steps.FindKey: questions.find_key,
        steps.FindReceiver: questions.find_receiver,
        ReadAnswer: answers.read_answer,
        FindNeededTask: needed.find_needed_task,
    },
    awaited={ReadAnswer: answers.awaited, steps.LoadSteps: lingering.awaited},
    scope_rules={
        steps.PutSteps: _by_run,
        steps.Wait: _by_run,
        steps.SendSignal: _by_both_tasks,
        steps.FindReceiver: _by_both_tasks,
        Deliver: _by_both_tasks,
        DeliverFromRun: _by_both_tasks,
    },
    memory=Workflows,
    growing=(steps.Signal, steps.SendSignal, steps.RedriveFrom, Deliver, DeliverFromRun),
    next_due=_next_due,
    advance=_advance,
    settle=_settle,
    families=(
        *(records.HEAD, records.STEP, records.CHORE, records.ERASURE, keys.STEP_COUNTS),
        *(*records.TIMERS.values(), records.ROOM, records.LOOK, records.CHECK),
    ),
    tally=StepTally,
    redrive=_why_no_redrive,
    keeps_id=lambda state, one: _keeps_id(state, one) or mailbox.keep_longer(state, one),
    cause=questions.why_suspended,
    steps=StepHooks(
        moved=_moved,
        ended=_ended,
        removed=_removed,
        size=_size,
        cancel=waking.store_cancel,
        cancel_dead=_cancel_dead,
        has_parent_rolled_back=undo_log.has_parent_rolled_back,
        status=undo_log.status_of,
        begin=runs.begin_for_cancel,
        unread=signals.unread_count,
        note=questions.note_of,
        cancel_note=deferral.cancel_note,
        run_now=waking.end_backoff,
        is_workflow=_is_workflow,
        can_wait=_can_wait,
        cycles=deadlocks.cycles_of,
    ),
)
