"""Ends deadlocks: of workflows that wait for each other without a timeout, the youngest fails.

    Wait --a second later, then at growing intervals--> check --finds a cycle--> its victim is woken
    the victim's run reads its steps --the cycle is still there--> the run fails the workflow

Every cycle has a member that keeps a slot or asks, so only such workflows and those close to them
are checked. A wait that ends within a second costs no search. `wait_graph.py` finds the cycles.
"""

from __future__ import annotations

from typing import Final

from taskq.machine.flow.lines.slots import keepers_from
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.steps import undo_log
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import StepsHead
from taskq.machine.steps.wait_graph import SEARCH_SIZE_MAX, Cycle, WaitGraph
from taskq.machine.steps.waking import wake
from taskq.machine.store.task import COMPLETED, SUSPENDED, Task, shown
from taskq.messages.awaited import TIME, AwaitedKind, decode_awaited
from taskq.messages.undos import RUNNING_STATES
from taskq.results import CYCLE_COUNT_MAX

# The time from a wait to its first check, and the longest time between two checks.
_PAUSE_MS_MIN: Final = 1_000
_PAUSE_MS_MAX: Final = 3_600_000


def note_wait(state: State, task: Task, head: StepsHead, awaited: bytes) -> None:
    """Stores what a task awaits that is being suspended, and arranges its first check."""
    events = decode_awaited(awaited)
    if not events:
        return
    head.awaited = awaited
    head.ended_at_wait = head.ended
    if TIME in events:
        return
    is_asking = any(event.kind == AwaitedKind.ANSWER for event in events)
    keeps_slot = task.terms is not None and bool(task.terms.until_end)
    is_below_keeper = bool(task.parent and keepers_from(state, task.parent))
    if is_asking or head.has_askers or keeps_slot or is_below_keeper:
        _check_at(state, head, state.elapsed + _PAUSE_MS_MIN)


def forget_wait(state: State, head: StepsHead) -> None:
    """Forgets what a task has awaited, because it has continued or ended."""
    if head.check_due:
        state.memory(Workflows).checks.remove(head.check_due, head.id)
    head.awaited = b""
    head.ended_at_wait = 0
    head.check_due = 0
    head.is_deadlock_victim = False


def _check_at(state: State, head: StepsHead, due: int) -> None:
    head.check_due = due
    state.memory(Workflows).checks.add(due, head.id)


def check_waits(state: State, limit: int) -> int:
    """Makes the checks that are due, until they have read about `limit` records. Returns how many
    checks it has made."""
    memory = state.memory(Workflows)
    count = 0
    size = 0
    while size < limit and memory.checks.next() <= state.elapsed:
        (due,) = memory.checks.take(state.elapsed, 1)
        head = memory.find_head(state, due.rest)
        assert head is not None, "a check without a head"
        head.check_due = 0
        size += _check(state, head)
        count += 1
    return count


def _check(state: State, head: StepsHead) -> int:
    """Returns how many records it has read."""
    task = state.tasks.load(head.id)
    if task is None or not task.steps & SUSPENDED:
        return 1
    graph = WaitGraph(state, head.id, sees_victims=False)
    waited_ms = state.wall - head.waited_wall
    pause_ms = min(waited_ms, _PAUSE_MS_MAX, graph.next_ready - state.elapsed)
    cycle = graph.last_cycle()
    if cycle is not None and cycle.holder_ids and not _may_time_out(state, cycle):
        _wake_victim(state, cycle)
        pause_ms = 0  # The task may be behind a further cycle.
    _check_at(state, head, state.elapsed + max(pause_ms, _PAUSE_MS_MIN))
    return 1 + graph.size


def _may_time_out(state: State, cycle: Cycle) -> bool:
    """Whether a timeout may end a cycle: that of a member, or that of an ancestor which gives its
    child a deadline, and may then cancel it."""
    if cycle.has_timeout:
        return True
    examined: set[bytes] = set()
    pending = list(cycle.holder_ids)
    while pending:
        task = state.tasks.load(pending.pop())
        if task is None or task.state >= COMPLETED or task.id in examined:
            continue
        examined.add(task.id)
        head = state.memory(Workflows).read_head(task.id)
        events = [] if head is None else decode_awaited(head.awaited)
        if TIME in events and any(event != TIME for event in events):
            return True
        if task.parent:
            pending.append(task.parent)
    return False


def _wake_victim(state: State, cycle: Cycle) -> None:
    """Only a holder is chosen: the failure of a mere child would leave its own children running,
    while its parent undoes their work. One that runs its undos is the last choice."""
    holders = [task for task in map(state.tasks.load, cycle.holder_ids) if task is not None]
    working = [task for task in holders if undo_log.undo_state(state, task) not in RUNNING_STATES]
    victim = max(working or holders, key=lambda task: (task.submitted_wall, task.id))
    head = state.memory(Workflows).head_of(state, victim)
    head.is_deadlock_victim = True
    wake(state, head)


def fatal_cycle(state: State, head: StepsHead, scope: KeyScope | None) -> list[str]:
    """Returns the members of the cycle for which a running workflow must fail, if there is one.
    Somebody may have ended that cycle since the workflow was woken."""
    if not head.is_deadlock_victim:
        return []
    cycle = WaitGraph(state, head.id, sees_victims=True).own_cycle()
    return (
        [] if cycle is None or _may_time_out(state, cycle) else _shown(state, cycle.task_ids, scope)
    )


def cycles_of(state: State, tasks: list[Task], scope: KeyScope | None) -> dict[bytes, list[str]]:
    """For each of these tasks that is in a cycle, returns its members, beginning with the task."""
    found: dict[bytes, list[str]] = {}
    size_left = SEARCH_SIZE_MAX if state.step_counts.is_used else 0
    for task in tasks:
        may_be_awaited = task.steps or task.parent or task.line
        if size_left <= 0 or task.state >= COMPLETED or not may_be_awaited:
            continue
        graph = WaitGraph(state, task.id, sees_victims=True, size_max=size_left)
        size_left -= graph.size
        if (cycle := graph.own_cycle()) is not None:
            found[task.id] = _shown(state, cycle.task_ids, scope)
    return found


def _shown(state: State, task_ids: list[bytes], scope: KeyScope | None) -> list[str]:
    """Returns the first few ids, without those that a limited key may not see."""
    tasks = map(state.tasks.load, task_ids[:CYCLE_COUNT_MAX])
    return [shown(task.id) for task in tasks if task is not None and covers(scope, task.queue)]
