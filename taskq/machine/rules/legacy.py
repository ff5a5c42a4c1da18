"""Applies the limits on waiting tasks to the sum of all queues, as feature levels 1 to 6 do.

A cluster follows these rules until it is at level 7, and has counted its older tasks by queue
(`capacity.py`). Do not reword the texts. Schedules store them in the replicated state.
"""

from taskq import levels
from taskq.limits import WEBHOOK_QUEUE
from taskq.machine.live.state import State


def cluster_shortage(state: State, count: int, size: int, delayed: bool) -> str:
    """Says why the cluster has no room for `count` more tasks of `size` bytes, or returns "".

    Tasks that are scheduled far ahead have their own limits, which `delayed` selects.
    """
    if delayed:
        return _delayed_shortage(state, count, size)
    settings = state.settings
    waiting, waiting_size = cluster_backlog(state)
    excess = waiting + count - settings.queue_depth_threshold
    # Webhook deliveries are exempt too, but `waiting` includes them. So refuse only if the excess
    # is greater than their number. Testing `excess > 0` first usually saves that lookup.
    if excess > 0 and excess > waiting_deliveries(state):
        return f"{settings.queue_depth_threshold} tasks are waiting (queue_depth_threshold)"
    if waiting_size + size > settings.queue_bytes_threshold:
        return f"{waiting_size} bytes are waiting (queue_bytes_threshold)"
    return ""


def cluster_backlog(state: State) -> tuple[int, int]:
    """Returns the number and size of the waiting tasks, except those with limits of their own.

    The exceptions are delayed tasks, workflows that have begun, and workflows that are held back.
    """
    steps = state.step_counts
    counters = state.counters
    held = 0
    held_size = 0
    if steps.is_used:
        held, held_size = state.flow.held(state, "")  # "" selects all queues
    waiting = counters.by_state.waiting - steps.begun - counters.delayed - held
    waiting_size = counters.waiting_size - steps.begun_size - counters.delayed_size - held_size
    return waiting, waiting_size


def _delayed_shortage(state: State, count: int, size: int) -> str:
    settings = state.settings
    counters = state.counters
    if counters.delayed + count > settings.delayed_count_max:
        return f"at most {settings.delayed_count_max} tasks may be delayed for long (delayed_max)"
    if counters.delayed_size + size > settings.queue_bytes_threshold:
        return f"delayed tasks take {counters.delayed_size} bytes (queue_bytes_threshold)"
    return ""


def waiting_deliveries(state: State) -> int:
    """Returns how many waiting webhook deliveries are exempt from `queue_depth_threshold`.

    From feature level 3 on, deliveries have their own limits, so all are exempt.
    """
    queue = state.queues.find(WEBHOOK_QUEUE)
    if queue is not None and state.runs(levels.RECEIVER_LANES):
        return queue.by_state.waiting
    return 0
