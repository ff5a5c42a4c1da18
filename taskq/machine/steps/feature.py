"""What workflows add to the machine."""

from __future__ import annotations

from typing import Any, Final

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.feature import Feature, Limit, Steps
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.due import NEVER
from taskq.machine.steps import hooks, questions, records, rewinding, runs, sending, unread, waking
from taskq.machine.steps.children import store_ends
from taskq.machine.steps.chores import do_chores, erase
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.room import look_for_room
from taskq.machine.steps.tally import StepTally
from taskq.machine.store.task import BY_ELAPSED, BY_WALL, no_task
from taskq.messages import steps

_NOTHING_DUE: Final = NEVER, NEVER


def _next_due(state: State) -> tuple[int, int]:
    if not state.step_counts.is_used:
        return _NOTHING_DUE
    memory = state.memory(Workflows)
    elapsed = min(memory.timers[BY_ELAPSED].next(), memory.chores.next(), memory.erasures.next())
    return min(elapsed, memory.looks.next()), memory.timers[BY_WALL].next()


def _advance(state: State, limit: int) -> int:
    """Takes about three quarters of an entry's deadlines at most: other tasks are due, too."""
    count = waking.fire_timers(state, (limit + 1) // 2)
    count += look_for_room(state, (limit + 3) // 4)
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
    memory.save(state)


def _by_run(state: State, command: Any, scope: Limit) -> Refusal | None:
    """The key must cover the task, and the queues of its children."""
    task = state.tasks.load(command.task_id)
    if task is None or not scope.covers(task.queue):
        return no_task(command.task_id)
    for queue in dict.fromkeys([new[1] for _, new, *_ in command.children]):
        if not scope.covers(queue):
            text = f"the key is limited to the queues {scope.pattern}, so it cannot make a child in"
            return refuse(ErrorCode.PERMISSION_DENIED, f"{text} {queue}")
    return None


STEPS = Feature(
    handlers={
        steps.PutSteps: runs.put_steps,
        steps.Wait: runs.wait,
        steps.Signal: waking.signal,
        steps.SendSignal: sending.send_signal,
        steps.Restart: rewinding.restart,
        steps.RedriveFrom: rewinding.redrive_from,
    },
    questions={
        steps.ReadSteps: questions.read_steps,
        steps.LoadSteps: questions.load_steps,
        steps.FindKey: questions.find_key,
        steps.FindReceiver: sending.find_receiver,
    },
    scope_rules={
        steps.PutSteps: _by_run,
        steps.Wait: _by_run,
        steps.SendSignal: sending.by_both_tasks,
        steps.FindReceiver: sending.by_both_tasks,
    },
    memory=Workflows,
    growing=(steps.Signal, steps.SendSignal, steps.RedriveFrom),
    next_due=_next_due,
    advance=_advance,
    settle=_settle,
    families=(
        *(records.HEAD, records.STEP, records.CHORE, records.ERASURE, keys.STEP_COUNTS),
        *(*records.TIMERS.values(), records.ROOM, records.LOOK),
    ),
    tally=StepTally,
    redrive=hooks.why_no_redrive,
    keeps_id=hooks.keeps_id,
    cause=questions.why_suspended,
    steps=Steps(
        moved=hooks.moved,
        ended=hooks.ended,
        removed=hooks.removed,
        cancel=waking.store_cancel,
        begin=runs.begin_for_cancel,
        unread=unread.count_of,
        run_now=waking.end_backoff,
        is_workflow=hooks.is_workflow,
        can_wait=hooks.can_wait,
    ),
)
