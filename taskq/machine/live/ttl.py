"""Time to live: a clock in cluster time that runs while a task waits, from submit or due time.

It stands while the task runs and goes on when the task comes back. A task whose clock has run out
is never given to a worker: it expires with the next `Advance` or when a claim meets it.
"""

from __future__ import annotations

from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.store.task import NO_TTL, Task


def start_ttl(state: State, task: Task) -> None:
    """The task waits from now on."""
    if task.ttl_left == NO_TTL or task.ttl_deadline:
        return
    task.ttl_deadline = state.elapsed + task.ttl_left
    state.indices[keys.TTL].add(task.ttl_deadline, task.id)


def stop_ttl(state: State, task: Task) -> None:
    """The task runs or ends."""
    if task.ttl_deadline:
        state.indices[keys.TTL].remove(task.ttl_deadline, task.id)
        task.hold_ttl(state.elapsed)
