"""Decides whether a workflow may stay on its worker while it waits for a signal or a child.

Normally a wait ends the run, and a worker claims the task again when the wait is over. A run that
*lingers* keeps its lease instead, so it does not have to end and be claimed again.

Lingering is allowed only if the new claim would be granted immediately, and if no other task needs
the run's slot on the worker.

Nothing here changes the stored state. `docs/internals/runs.md` lists all the rules.
"""

from typing import Final

from taskq.machine.flow.lines.traffic import is_blocked
from taskq.machine.live.state import State
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import HEAD, StepsHead
from taskq.machine.store.leases import Lease
from taskq.machine.store.task import Task
from taskq.messages.steps import LoadSteps

# A run older than this must end, so that its hooks and `with` blocks release their resources.
RUN_AGE_MS_MAX: Final = 2_000
# A run may linger only until it has used this percentage of its timeout.
TIMEOUT_PERCENT_MAX: Final = 2


def may_linger(state: State, lease: Lease, head: StepsHead, yields_to: list[str]) -> bool:
    """Returns whether the run with this lease may start or continue to linger.

    `yields_to` names the queues whose ready tasks need the run's slot.
    """
    if not _has_signals_or_ended_children(head):
        return False
    # Do not linger if the workflow has a cancellation request, if earlier tasks still store some of
    # its signals (`backlog`), or if its worker is stopping.
    if head.cancel or head.backlog or lease.claim.worker.stopping:
        return False
    task = state.leases.task_of(lease)
    if _is_too_old(state, lease, task) or _needs_claim(state, task):
        return False
    return not any(_has_startable_task(state, name) for name in yields_to)


def awaited(state: State, query: LoadSteps) -> list[bytes]:
    """Returns the keys that the query of a lingering run must watch for changes.

    A lingering run long-polls for new steps with `LoadSteps`. An empty list means that this query
    should be answered immediately.
    """
    lease = state.leases.valid(query.task_id, query.token)
    head = state.memory(Workflows).read_head(query.task_id)
    if lease is None or head is None:
        return []
    # `ended` counts ended children, and `told` counts signals, timers and cancellations.
    has_new_events = head.ended + head.told != query.known_count
    if has_new_events:
        return []
    if not may_linger(state, lease, head, query.yields_to):
        return []
    queue_keys = [name.encode() for name in dict.fromkeys(query.yields_to)]
    return [head.id, HEAD + head.id, *queue_keys]


def notify_run(state: State, head: StepsHead) -> None:
    """Ends the long poll of a lingering run, by reporting a key from `awaited` as changed."""
    if _has_signals_or_ended_children(head):  # No other workflow can linger.
        state.written.add(HEAD + head.id)


def _has_signals_or_ended_children(head: StepsHead) -> bool:
    return head.signal_count > 0 or head.ended > 0


def _is_too_old(state: State, lease: Lease, task: Task) -> bool:
    age_ms = state.elapsed - lease.claim.started_ms
    if task.timeout_ms and age_ms * 100 > task.timeout_ms * TIMEOUT_PERCENT_MAX:
        return True
    return age_ms > RUN_AGE_MS_MAX


def _needs_claim(state: State, task: Task) -> bool:
    """Returns whether flow control, which is enforced during claims, applies to the task."""
    if task.terms is not None and (task.terms.lane or task.terms.limits):
        return True
    return state.queues.of(task).paused or is_blocked(state, task)


def _has_startable_task(state: State, queue_name: str) -> bool:
    queue = state.queues.find(queue_name)
    if queue is None or queue.paused:
        return False
    # `watches_all` is false while flow control is unused. Every ready task can then start.
    if not state.watches_all:
        return queue.ready > 0
    if state.flow.startable_count(state, queue):
        return True
    return state.flow.awaits_claim(state, queue_name)
