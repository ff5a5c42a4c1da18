"""Things in the order of ranks that change often; only the first is asked for."""

from __future__ import annotations

from heapq import heappop, heappush
from typing import Final, Generic, TypeVar

Thing = TypeVar("Thing")

# The rank of a thing that is not in the ranking.
OUT: Final = -1


class Ranking(Generic[Thing]):
    """No two things have the same rank, so the order is the same after a restart."""

    def __init__(self) -> None:
        self.at: dict[int, Thing] = {}
        self._heap: list[int] = []  # also ranks that nothing has any more

    def move(self, thing: Thing, old: int, new: int) -> None:
        """Gives a thing another rank. Either may be `OUT`."""
        if old != OUT:
            del self.at[old]
        if new != OUT:
            self.at[new] = thing
            heappush(self._heap, new)
            if len(self._heap) > 2 * len(self.at) + 16:
                self._heap = sorted(self.at)

    def first(self) -> int:
        """The lowest rank, or `OUT`."""
        heap = self._heap
        while heap:
            if heap[0] in self.at:
                return heap[0]
            heappop(heap)
        return OUT
