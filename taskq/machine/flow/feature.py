"""What flow control adds to the machine, and what it does when a task moves."""

from __future__ import annotations

from typing import Any

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow import questions, rules, unique
from taskq.machine.flow.enqueue import enqueue
from taskq.machine.flow.lines import records, reservations, traffic
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.flow.lines.slots import keeps_slot
from taskq.machine.flow.repeats import keep_longer
from taskq.machine.flow.webhooks import note_end, submit_notices
from taskq.machine.live.feature import Feature, FlowHooks
from taskq.machine.live.scope import KeyScope
from taskq.machine.live.state import State
from taskq.machine.rules.outcome import retry_after
from taskq.machine.store.task import Task, no_task
from taskq.messages import flow
from taskq.messages.terms import limit_names


def _watches_all(state: State) -> bool:
    """Tasks without terms take turns with lanes, and may be blocked or held, or wait."""
    memory = state.memory(Flow)
    return bool(memory.bands or memory.blocks or memory.waits.count or memory.name_share)


def _admitted(state: State, task: Task) -> None:
    """A task with a lane or limits joins its line."""
    terms = task.terms
    if terms is not None and (terms.lane or terms.limits) and not keeps_slot(state, task):
        traffic.join_line(state, task)


def _started(state: State, task: Task) -> None:
    """The run counts against its lane and limits."""
    traffic.count_run(state, task, 1)


def _stopped(state: State, task: Task) -> None:
    """The run gives its room back, unless its task keeps it, and waits for no task any more."""
    traffic.count_run(state, task, -1)
    waits = state.memory(Flow).waits
    if waits.count:
        waits.run_ended(task.token)
    if task.terms is not None and task.terms.until_end:
        traffic.keep_slot(state, task)


def _suspended(state: State, task: Task) -> None:
    """The task gives up its line until it is resumed, unless it keeps a slot. It keeps its key."""
    if task.line and not keeps_slot(state, task):
        traffic.quit_line(state, task)


def _ended(state: State, task: Task) -> None:
    """The task gives up its line and its key, and its webhook is due."""
    if task.line:
        traffic.quit_line(state, task)
    terms = task.terms
    if terms is not None:
        if terms.unique and not task.is_dead_with_undos:
            unique.free_key(state, task, terms)
        if terms.notify:
            note_end(state, task, terms.notify)


def _redrive(state: State, task: Task) -> Refusal | None:
    """A dead task needs its key and its line again."""
    terms = task.terms
    if terms is not None and terms.unique and (refusal := unique.retake_key(state, task, terms)):
        return refusal
    _admitted(state, task)
    return None


def _next_due(state: State) -> tuple[int, int]:
    memory = state.memory(Flow)
    elapsed = min(rules.rates_due(state), memory.kept_keys.next())
    if memory.bands:
        elapsed = min(elapsed, reservations.reservations_due(memory), memory.idle_due())
    return elapsed, memory.block_order.next_end()


def _advance(state: State, count_max: int) -> int:
    count = rules.open_rates(state, count_max)
    count += rules.end_blocks(state, count_max - count)
    count += unique.drop_kept_keys(state, count_max - count)
    count += reservations.end_overdue(state, count_max - count)
    return count + state.memory(Flow).forget_idle(state.elapsed, count_max - count)


def _settle(state: State) -> None:
    memory = state.memory(Flow)
    if memory.notices:
        submit_notices(state)
    if memory.waits.count:
        for task_id in state.ended:
            memory.waits.task_ended(task_id)
    if state.step_counts.is_used:
        rules.follow_steps(state)
    if memory.opened or memory.readied:
        state.readied |= memory.readied
        state.opened, memory.opened, memory.readied = memory.opened, {}, set()
    memory.keepers_from.clear()
    memory.records.save()


def _any_key(_state: State, _question: Any, _scope: KeyScope) -> None:
    """The answer leaves out what the key may not see."""


def _by_name(_state: State, command: Any, scope: KeyScope) -> Refusal | None:
    return _own_limit(command.name, scope)


def _own_limit(name: str, scope: KeyScope) -> Refusal | None:
    if scope.covers(name):
        return None
    text = f"the key may change only limits whose names match its pattern of queues, not {name}"
    return refuse(ErrorCode.PERMISSION_DENIED, text)


def _by_task(state: State, command: flow.PauseRun, scope: KeyScope) -> Refusal | None:
    """A limit outside of the key's pattern must be one of the task's own. The node also checks
    that it is not another tenant's."""
    task = state.tasks.load(command.task_id)
    if task is None or not scope.covers(task.queue):
        return no_task(command.task_id)
    if task.terms is not None and command.limit in limit_names(task.terms.limits):
        return None
    return _own_limit(command.limit, scope)


def _by_runs(state: State, command: flow.NoteWait, scope: KeyScope) -> Refusal | None:
    """The key must cover the task, and those of the runs."""
    leases = filter(None, map(state.leases.by_token.get, command.tokens))
    tasks = [state.tasks.load(command.task_id), *map(state.leases.task_of, leases)]
    if all(task is not None and scope.covers(task.queue) for task in tasks):
        return None
    return no_task(command.task_id)


FLOW = Feature(
    handlers={
        flow.Enqueue: enqueue,
        flow.PauseRun: rules.pause_run,
        flow.RetryAfter: retry_after,
        flow.ReturnTasks: rules.return_tasks,
        flow.NoteWait: rules.note_wait,
        flow.PutLimit: rules.put_limit,
        flow.DeleteLimit: rules.delete_limit,
        flow.CloseLimit: rules.close_limit,
        flow.WeighLane: rules.weigh_lane,
        flow.BlockTasks: rules.block_tasks,
        flow.UnblockTasks: rules.unblock_tasks,
    },
    questions={
        flow.ListLimits: questions.list_limits,
        flow.ListLanes: questions.list_lanes,
        flow.ListBlocks: questions.list_blocks,
    },
    # Enqueue and RetryAfter have the rules of submits and outcomes. Weights and blocks concern
    # all queues.
    scope_rules={
        flow.PauseRun: _by_task,
        flow.NoteWait: _by_runs,
        **dict.fromkeys((flow.PutLimit, flow.DeleteLimit, flow.CloseLimit), _by_name),
        **dict.fromkeys((flow.ListLimits, flow.ListLanes, flow.ListBlocks), _any_key),
    },
    memory=Flow,
    next_due=_next_due,
    advance=_advance,
    settle=_settle,
    families=(records.HEAD, records.KEY, records.KEY_DUE),
    tally=records.FlowTally,
    redrive=_redrive,
    keeps_id=keep_longer,
    cause=questions.what_holds,
    flow=FlowHooks(
        watches_all=_watches_all,
        admitted=_admitted,
        started=_started,
        stopped=_stopped,
        suspended=_suspended,
        ended=_ended,
        erased=unique.forget_holder,
        replaced_by=unique.after_run,
        paused=lambda state, queue: state.memory(Flow).end_reservations_in(queue),
        wants=traffic.must_step_aside,
        enter=traffic.line_up,
        take=traffic.step_out,
        leave=traffic.leave_line,
        open_due=lambda state, count: (
            rules.open_rates(state, count) if state.memory(Flow).bands else 0
        ),
        concerns=traffic.concerns,
        next_in_turn=traffic.next_in_turn,
        ready_ids=traffic.lined_up,
        front=lambda state, line: state.memory(Flow).lines[line].front[0],
        fronts=questions.fronts_of,
        startable_count=traffic.startable_count,
        awaits_claim=lambda state, queue: queue in state.memory(Flow).asking,
        room_of=questions.room_of,
        held=traffic.held_totals,
        deadlocked=questions.deadlocked,
    ),
)
