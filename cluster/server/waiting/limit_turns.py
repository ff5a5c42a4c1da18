"""Queues whose parked claims wait for a limit. They are woken in turn, as far as it has room.

If all were woken whenever the limit opens, each would cost a log entry, and the same queue would
win every time.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Container, Mapping


class LimitTurns:
    """`room_of(limit)`: how many runs it lets start. `wake(queue)`: proposes the claims of a queue
    that may find a task, and returns how many. `parked`: the queues that have parked claims."""

    def __init__(
        self, room_of: Callable[[str], int], wake: Callable[[str], int], parked: Container[str]
    ) -> None:
        self._room_of = room_of
        self._wake = wake
        self._parked = parked
        self._queues: dict[str, OrderedDict[str, None]] = {}  # by limit, the next first
        self._open: dict[str, None] = {}  # limits that had room when they were looked at last

    def applied(self, opened: Mapping[str, list[str]]) -> None:
        """An entry was applied, in which these limits have opened for these queues."""
        for limit, queues in opened.items():
            for queue in queues:
                if queue in self._parked:
                    self._queues.setdefault(limit, OrderedDict())[queue] = None
            if limit in self._queues:
                self._open[limit] = None
        for limit in list(self._open):
            self._serve(limit)

    def _serve(self, limit: str) -> None:
        """The entry of a claim that is proposed here brings the next look."""
        queues, room = self._queues[limit], self._room_of(limit)
        if room <= 0:
            del self._open[limit]
        while queues and room > 0:
            room -= self._wake(queues.popitem(last=False)[0])
        if not queues:
            del self._queues[limit]
            self._open.pop(limit, None)

    def clear(self) -> None:
        """No claim is parked any more."""
        if self._queues:
            self._queues.clear()
            self._open.clear()
