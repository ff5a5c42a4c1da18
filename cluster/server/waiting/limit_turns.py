"""Shares the capacity of a rate or concurrency limit fairly among the queues that wait for it.

While a limit holds tasks back, the claims for those tasks are parked. When the limit has capacity
again, the queues are served in round-robin order. Serving all queues at once would cost a Raft log
entry for each, and the same queue would always come first and take the capacity.
"""

from collections import OrderedDict
from collections.abc import Callable, Container, Mapping


class LimitTurns:
    """Tracks which queues wait for each limit, and serves them in order.

    - `room_of(limit)`: returns how many more tasks the limit allows to start.
    - `wake(queue)`: adds the queue's parked claims to the log if tasks are available for them, and
      returns the number of claims added.
    - `parked`: the queues that have parked claims.
    """

    def __init__(
        self, room_of: Callable[[str], int], wake: Callable[[str], int], parked: Container[str]
    ) -> None:
        self._room_of = room_of
        self._wake = wake
        self._parked = parked
        # The waiting queues of each limit. The first queue has the next turn.
        self._queues: dict[str, OrderedDict[str, None]] = {}
        self._open: dict[str, None] = {}  # the limits that had capacity at their last check

    def applied(self, opened: Mapping[str, list[str]]) -> None:
        """Serves waiting queues after a log entry was applied.

        `opened` maps each limit that gained capacity in the entry to the queues that wait for it.
        """
        for limit, queues in opened.items():
            for queue in queues:
                if queue in self._parked:
                    self._queues.setdefault(limit, OrderedDict())[queue] = None
            if limit in self._queues:
                self._open[limit] = None
        for limit in list(self._open):
            self._serve(limit)

    def _serve(self, limit: str) -> None:
        """Serves a limit's queues until its capacity is used up.

        Each served claim is assumed to start one task. The claim causes a log entry, after which
        `applied` checks the real capacity again.
        """
        queues = self._queues[limit]
        capacity = self._room_of(limit)
        if capacity <= 0:
            del self._open[limit]
        while queues and capacity > 0:
            queue, _ = queues.popitem(last=False)
            capacity -= self._wake(queue)
        if not queues:
            del self._queues[limit]
            self._open.pop(limit, None)

    def clear(self) -> None:
        """Forgets all waiting queues. Called when no parked claim is left."""
        if self._queues:
            self._queues.clear()
            self._open.clear()
