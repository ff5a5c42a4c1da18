"""Ends deadlocks between workflows by making one of the workflows fail.

A deadlock is a cycle of workflows that wait for each other without a timeout. It ends as follows:

1. A suspended workflow is checked after one second, and then at growing intervals.
2. If `wait_graph.py` finds a cycle, one member is chosen as the *victim* and resumed.
3. When a worker loads the victim's steps, the search is repeated.
4. If the cycle still exists, the worker fails the victim.

Every cycle has a member that waits for the answer to a signal, or that keeps a concurrency slot
while it is suspended. Only these workflows are therefore checked:

- Workflows that await or owe an answer.
- Workflows that keep a slot, and their descendants.

A *holder* is a member that has a slot, a unique key or an answer that another member needs.

The state of a check is stored in the workflow's head.
"""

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
    """Stores the events that a workflow waits for, and schedules its first check if needed."""
    events = decode_awaited(awaited)
    if not events:
        return
    head.awaited = awaited
    head.ended_at_wait = head.ended
    # A wait with a timeout ends by itself.
    if TIME in events:
        return
    is_asking = any(event.kind == AwaitedKind.ANSWER for event in events)
    keeps_slot = task.terms is not None and bool(task.terms.until_end)
    ancestor_keeps_slot = bool(task.parent and keepers_from(state, task.parent))
    if is_asking or head.has_askers or keeps_slot or ancestor_keeps_slot:
        _check_at(state, head, state.elapsed + _PAUSE_MS_MIN)


def forget_wait(state: State, head: StepsHead) -> None:
    """Clears the stored events and the pending check of a workflow that has continued or ended."""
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
    """Runs due checks until about `limit` records have been read. Returns the number of checks."""
    memory = state.memory(Workflows)
    check_count = 0
    records_read = 0
    while records_read < limit and memory.checks.next() <= state.elapsed:
        (due,) = memory.checks.take(state.elapsed, 1)
        head = memory.find_head(state, due.rest)
        assert head is not None, "a check without a head"
        head.check_due = 0
        records_read += _check(state, head)
        check_count += 1
    return check_count


def _check(state: State, head: StepsHead) -> int:
    """Checks one workflow, and schedules its next check. Returns the number of records read."""
    task = state.tasks.load(head.id)
    if task is None or not task.steps & SUSPENDED:
        return 1  # Only the workflow itself was read.
    # Treat earlier victims as running, because they have already been resumed.
    graph = WaitGraph(state, head.id, sees_victims=False)
    # The pause before the next check is as long as the wait so far. The pause ends early when a
    # delayed task in the graph becomes ready, because that task may then complete a cycle.
    waited_ms = state.wall - head.waited_wall
    pause_ms = min(waited_ms, _PAUSE_MS_MAX, graph.next_ready - state.elapsed)
    cycle = graph.last_cycle()
    if cycle is not None and cycle.holder_ids and not _may_time_out(state, cycle):
        _wake_victim(state, cycle)
        pause_ms = 0  # Check again soon, because a second cycle may also block the task.
    _check_at(state, head, state.elapsed + max(pause_ms, _PAUSE_MS_MIN))
    return 1 + graph.size  # the workflow itself, and the records that the search has read


def _may_time_out(state: State, cycle: Cycle) -> bool:
    """Returns whether a timeout may end a cycle.

    The timeouts of ancestors count too, because an ancestor may cancel a child that takes too long.
    """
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
        awaits_task = any(event != TIME for event in events)
        if awaits_task and TIME in events:
            return True
        if task.parent:
            pending.append(task.parent)
    return False


def _wake_victim(state: State, cycle: Cycle) -> None:
    """Chooses the youngest holder in a cycle as the victim, and resumes it.

    A member that is only awaited by its parent is never chosen. If such a member failed, its
    children would keep running while an ancestor was already reversing their work.

    A holder that is running its compensation is chosen only if there is no alternative.
    """
    holders = [task for task in map(state.tasks.load, cycle.holder_ids) if task is not None]
    not_compensating = [
        task for task in holders if undo_log.undo_state(state, task) not in RUNNING_STATES
    ]
    victim = max(not_compensating or holders, key=lambda task: (task.submitted_wall, task.id))
    head = state.memory(Workflows).head_of(state, victim)
    head.is_deadlock_victim = True
    wake(state, head)


def fatal_cycle(state: State, head: StepsHead, scope: KeyScope | None) -> list[str]:
    """Returns the ids in the cycle for which a victim must fail, or an empty list.

    The search is repeated because the cycle may have ended since the victim was resumed.
    """
    if not head.is_deadlock_victim:
        return []
    cycle = WaitGraph(state, head.id, sees_victims=True).own_cycle()
    if cycle is None or _may_time_out(state, cycle):
        return []
    return _visible_ids(state, cycle.task_ids, scope)


def cycles_of(state: State, tasks: list[Task], scope: KeyScope | None) -> dict[bytes, list[str]]:
    """Finds the cycle of each task, for display in its status.

    The result maps a task's id to the ids in its cycle, starting with the task itself. Tasks that
    are not in a cycle are omitted.
    """
    cycles: dict[bytes, list[str]] = {}
    # All searches share one budget of reads. A cluster that never had workflows needs no search.
    size_left = SEARCH_SIZE_MAX if state.step_counts.is_used else 0
    for task in tasks:
        # Cycles consist of workflows, their children, and tasks under flow control (`line`).
        may_be_awaited = task.steps or task.parent or task.line
        if size_left <= 0 or task.state >= COMPLETED or not may_be_awaited:
            continue
        graph = WaitGraph(state, task.id, sees_victims=True, size_max=size_left)
        size_left -= graph.size
        cycle = graph.own_cycle()
        if cycle is not None:
            cycles[task.id] = _visible_ids(state, cycle.task_ids, scope)
    return cycles


def _visible_ids(state: State, task_ids: list[bytes], scope: KeyScope | None) -> list[str]:
    """Formats the first few ids, omitting tasks that the caller's API key may not see."""
    tasks = map(state.tasks.load, task_ids[:CYCLE_COUNT_MAX])
    return [shown(task.id) for task in tasks if task is not None and covers(scope, task.queue)]
