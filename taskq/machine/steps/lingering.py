"""Decides whether a run may *linger*: keep its lease while it waits for its next signal.

A run that lingers skips a suspension and a claim. So it may do that only if the claim would have
been granted at once, and if no other task needs its slot. Nothing here changes the state.
`docs/internals/runs.md` has all the rules.
"""

from __future__ import annotations

from typing import Final

from taskq import levels
from taskq.machine.flow.lines.traffic import is_blocked
from taskq.machine.live.state import State
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import HEAD, StepsHead
from taskq.machine.store.leases import Lease
from taskq.machine.store.task import Task
from taskq.messages.steps import LoadSteps

# An older run is suspended, so that its hooks and `with` blocks release what they hold.
RUN_AGE_MS_MAX: Final = 2_000
# The most that lingering may take of a run's time limit.
TIMEOUT_PERCENT_MAX: Final = 2


def may_linger(state: State, lease: Lease, head: StepsHead, yields_to: list[str]) -> bool:
    """Whether the run with this lease may wait for a result, or act on one that it has waited for.

    `yields_to` names the queues whose ready tasks need the run's slot.
    """
    if not head.signal_count or state.lacks(levels.RUNS_LINGER):
        return False
    if head.cancel or head.backlog or lease.claim.worker.stopping:
        return False
    task = state.leases.task_of(lease)
    if _is_too_old(state, lease, task) or _needs_claim(state, task):
        return False
    return not any(_has_startable_task(state, name) for name in yields_to)


def awaited(state: State, question: LoadSteps) -> list[bytes]:
    """Returns the keys that end the wait of a lingering run; empty if it must not wait."""
    lease = state.leases.valid(question.task_id, question.token)
    head = state.memory(Workflows).read_head(question.task_id)
    if lease is None or head is None or head.ended + head.told != question.known_count:
        return []
    if not may_linger(state, lease, head, question.yields_to):
        return []
    queue_keys = [name.encode() for name in dict.fromkeys(question.yields_to)]
    return [head.id, HEAD + head.id, *queue_keys]


def notify_run(state: State, head: StepsHead) -> None:
    """Ends the wait of the task's run, if that lingers."""
    if head.signal_count:
        state.written.add(HEAD + head.id)


def _is_too_old(state: State, lease: Lease, task: Task) -> bool:
    age_ms = state.elapsed - lease.claim.started_ms
    if task.timeout_ms and age_ms * 100 > task.timeout_ms * TIMEOUT_PERCENT_MAX:
        return True
    return age_ms > RUN_AGE_MS_MAX


def _needs_claim(state: State, task: Task) -> bool:
    """Whether a lane, a limit, a pause or a block decides when the task runs next."""
    if task.terms is not None and (task.terms.lane or task.terms.limits):
        return True
    return state.queues.of(task).paused or is_blocked(state, task)


def _has_startable_task(state: State, queue_name: str) -> bool:
    queue = state.queues.find(queue_name)
    if queue is None or queue.paused:
        return False
    if not state.watches_all:
        return queue.ready > 0
    if state.flow.startable_count(state, queue):
        return True
    return state.flow.awaits_claim(state, queue_name)
