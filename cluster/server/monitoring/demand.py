"""Estimates how many tasks of a queue could start if there were enough workers, for autoscalers.

A ready task may be held back by a paused queue, a block, a named limit, or the limits of its lane.
The state machine groups such tasks into bands and kinds (`taskq/machine/flow/lines/`).
"""

from taskq.machine.flow.lines.line import Kind
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.live.state import State


def startable_tasks(state: State, queue_name: str) -> int:
    """Returns the number of ready tasks in a queue that nothing holds back.

    The result is an upper bound, because some capacity is counted more than once. A limit's free
    capacity counts in every queue that uses it. A lane's free capacity counts once for every task
    name and priority.
    """
    queue = state.queues.by_name[queue_name]
    if queue.paused:
        return 0
    bands = state.memory(Flow).bands.get(queue_name, {}).values()
    # Tasks outside the bands have no lane or limit, so all of them can start.
    count = queue.ready - sum(band.ready for band in bands)
    taken: dict[str, int] = {}
    for band in bands:
        for kind in band.kinds.values():
            count += _take_capacity(kind, taken)
    return count


def _take_capacity(kind: Kind, taken: dict[str, int]) -> int:
    """Returns how many tasks of a kind could start, and adds that number to `taken`.

    `taken` maps each limit's name to the capacity that earlier kinds have used.
    """
    if not kind.barrier.is_open:  # for example, the task name is blocked
        return 0
    count = kind.free  # the ready tasks for which their lanes have capacity
    for limit in kind.limits:
        free = kind.room_of(limit) - taken.get(limit.name, 0)
        count = min(count, max(0, free))
    for limit in kind.limits:
        taken[limit.name] = taken.get(limit.name, 0) + count
    return count
