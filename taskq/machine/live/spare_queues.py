"""Queues that may give way to new ones: empty, not paused, and without settings of their own.

Nothing is lost with such a queue: the next submit to it makes the same one again. The first by name
goes, so that every node takes the same one, also one that has just restarted.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from taskq.machine.live.queue import Queue


class SpareQueues:
    """Finds the first spare queue without looking at all of them.

    It knows every queue that is spare, and maybe others: those are forgotten when they are met.
    Whoever makes a queue spare calls `add`."""

    __slots__ = ("_names", "_queues")

    def __init__(self, queues: dict[str, Queue]) -> None:
        self._queues = queues
        self._names = sorted(queues)

    def add(self, queue: Queue) -> None:
        """The queue may be spare now."""
        if not queue.is_listed:
            queue.is_listed = True
            insort(self._names, queue.name)

    def remove(self, queue: Queue) -> None:
        """The queue is gone."""
        if queue.is_listed:
            queue.is_listed = False
            del self._names[bisect_left(self._names, queue.name)]

    def first(self) -> Queue | None:
        """The first spare queue by name, or None."""
        for passed, name in enumerate(self._names):
            queue = self._queues[name]
            if queue.is_spare:
                del self._names[:passed]
                return queue
            queue.is_listed = False
        self._names.clear()
        return None
