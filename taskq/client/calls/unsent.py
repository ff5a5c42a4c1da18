"""Calls that wait for a connection: filled by `Link`, emptied by `Connection`."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import chain

from taskq.client.calls.call import Call


class Unsent:
    """Calls that wait to be sent. Claims and reads that the node may hold back have queues of
    their own, because each kind has its own share of a connection."""

    def __init__(self) -> None:
        self.calls: deque[Call] = deque()
        self.claims: deque[Call] = deque()
        self.reads: deque[Call] = deque()

    def add(self, call: Call) -> None:
        self._queue_of(call).append(call)

    def _queue_of(self, call: Call) -> deque[Call]:
        if not call.parks:
            return self.calls
        return self.claims if call.changes_state else self.reads

    def give_back(self, calls: list[Call]) -> None:
        """Puts calls that were sent already before all others, in their order."""
        for call in reversed(calls):
            self._queue_of(call).appendleft(call)

    def take_all(self) -> list[Call]:
        calls = list(self)
        self.calls.clear()
        self.claims.clear()
        self.reads.clear()
        return calls

    def prune(self) -> None:
        """Drops calls that ended while they waited. Without a connection they would stay here."""
        for calls in (self.calls, self.claims, self.reads):
            alive = [call for call in calls if not call.future.done()]
            calls.clear()
            calls.extend(alive)

    def __iter__(self) -> Iterator[Call]:
        return chain(self.calls, self.claims, self.reads)

    def __bool__(self) -> bool:
        return bool(self.calls or self.claims or self.reads)
