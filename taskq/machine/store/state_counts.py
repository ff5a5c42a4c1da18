"""How many tasks are in each state: of one queue, or of the whole cluster."""

from __future__ import annotations

from taskq.machine.store.task import (
    CANCELLED,
    COMPLETED,
    DEAD,
    LEASED,
    NEW,
    READY,
    RETRYING,
    SCHEDULED,
)


class StateCounts:
    """An attribute for each state: in a list, compiled code would make an object of each count.
    `new` counts down by one for each task that was submitted."""

    __slots__ = (
        *("new", "scheduled", "ready", "leased", "retrying", "completed", "dead", "cancelled"),
        "expired",
    )

    def __init__(self) -> None:
        self.new = self.scheduled = self.ready = self.leased = self.retrying = 0
        self.completed = self.dead = self.cancelled = self.expired = 0

    def add(self, state: int, count: int) -> None:
        """`count` may be negative."""
        if state == READY:
            self.ready += count
        elif state == LEASED:
            self.leased += count
        elif state == NEW:
            self.new += count
        elif state == COMPLETED:
            self.completed += count
        elif state == SCHEDULED:
            self.scheduled += count
        elif state == RETRYING:
            self.retrying += count
        elif state == DEAD:
            self.dead += count
        elif state == CANCELLED:
            self.cancelled += count
        else:
            self.expired += count

    def shift(self, origin: int, to: int) -> None:
        """Counts a task out of a state and into another. The moves of every task come first."""
        if to == READY and origin == NEW:
            self.new -= 1
            self.ready += 1
        elif to == LEASED and origin == READY:
            self.ready -= 1
            self.leased += 1
        elif to == COMPLETED and origin == LEASED:
            self.leased -= 1
            self.completed += 1
        else:
            self.add(origin, -1)
            self.add(to, 1)

    @property
    def waiting(self) -> int:
        """Tasks that wait for a worker or for their time."""
        return self.scheduled + self.ready + self.retrying

    def as_list(self) -> list[int]:
        """The counts at the numbers of their states; 0 for NEW."""
        open_ones = [0, self.scheduled, self.ready, self.leased, self.retrying]
        return [*open_ones, self.completed, self.dead, self.cancelled, self.expired]
