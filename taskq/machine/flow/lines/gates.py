"""Finds the first kind that may start, without telling all kinds when a limit or block changes.

    root --- gate (a limit) --- gate (a second limit) --- kinds

A limit with a concurrency closes and opens with nearly every run, and thousands of queues or names
may wait for it. To take them all out of their rankings each time would cost more than the runs. So
a gate keeps its rank when its limit closes, until a search meets it. Only then is it *parked*: it
leaves the ranking, and the search begins again. When the limit opens, only parked gates come back.
A kind is parked in the same way while its name is blocked.

Example: 1,000 queues have a gate of the limit `smtp`, which closes. A worker claims from two of
them, and so parks two gates. When `smtp` opens, two gates are ranked again, and the leader wakes
the claims of these two queues.

A gate that is not parked has the rank of the first thing behind it. A parked gate always has a
closed barrier, but a gate with a closed barrier need not be parked. So which gates are parked, and
in which order they are nested, differs between nodes. What a search finds does not.
"""

from __future__ import annotations

from heapq import heappop, heappush
from typing import Any, Final, Generic, TypeVar

Thing = TypeVar("Thing")

# The rank of a thing that is not in the ranking.
OUT: Final = -1

# A barrier with at most so many gates parks them as soon as it closes. Otherwise one search could
# meet the closed gates of thousands of limits.
_FEW: Final = 4


class Barrier:
    """Whether a limit or task name lets a run start, and the gates or kinds that depend on it."""

    def __init__(self) -> None:
        self.is_open = True
        self.gates: dict[Any, None] = {}  # all that depend on it, in all queues
        self.parked: dict[Any, None] = {}  # in the order in which they were met

    def add(self, gate: Any) -> None:
        """A new gate or kind depends on it."""
        self.gates[gate] = None
        if not self.is_open and len(self.gates) <= _FEW:
            self.park(gate)

    def remove(self, gate: Any) -> None:
        """The gate or kind is gone."""
        del self.gates[gate]
        self.parked.pop(gate, None)

    def park(self, gate: Any) -> None:
        """Takes a gate or kind out of its ranking until this barrier opens."""
        gate.is_parked = True
        self.parked[gate] = None
        gate.rerank()

    def close(self) -> None:
        """Nothing behind its gates may start from now on."""
        self.is_open = False
        if len(self.gates) <= _FEW:
            for gate in self.gates:
                self.park(gate)

    def open(self) -> list[str]:
        """Brings its gates back. Returns the queues of those that have tasks behind them."""
        self.is_open = True
        parked, self.parked = self.parked, {}
        for gate in parked:
            gate.is_parked = False
            gate.rerank()
        return [gate.queue for gate in parked if gate.rank != OUT]


class Gate:
    """Stands in one band before all that needs one limit, and before further gates of other limits.
    A root has no parent, and a barrier of its own that never closes.
    """

    def __init__(self, queue: str, barrier: Barrier, parent: Gate | None) -> None:
        self.queue = queue
        self.barrier = barrier
        self.parent = parent
        self.behind: Ranking[Any] = Ranking()  # gates and kinds
        self.rank = OUT  # under which its parent has it
        self.is_parked = False
        self._gates: dict[Barrier, Gate] = {}  # those directly behind it
        self._kind_count = 0  # kinds behind it at any depth; it goes with the last

    def enter(self, barriers: list[Barrier]) -> Gate:
        """The gate for a new kind with these barriers. Those that most kinds share come first."""
        gate = self
        for barrier in barriers:
            inner = gate._gates.get(barrier)
            if inner is None:
                inner = gate._gates[barrier] = Gate(self.queue, barrier, gate)
                barrier.add(inner)
            inner._kind_count += 1
            gate = inner
        return gate

    def leave(self) -> None:
        """A kind that had entered is gone."""
        parent = self.parent
        if parent is not None:
            self._kind_count -= 1
            if not self._kind_count:
                del parent._gates[self.barrier]
                self.barrier.remove(self)
            parent.leave()

    def rerank(self) -> None:
        """What is behind it has changed."""
        parent = self.parent
        if parent is not None:
            rank = OUT if self.is_parked else self.behind.first()
            if rank != self.rank:
                parent.behind.move(self, self.rank, rank)
                self.rank = rank
                parent.rerank()

    def first(self) -> Any:
        """The first kind behind open gates, or None."""
        while True:
            rank = self.behind.first()
            if rank == OUT:
                return None
            found = self.behind.at[rank]
            while isinstance(found, Gate) and found.barrier.is_open:
                found = found.behind.at[rank]
            barrier: Barrier = found.barrier
            if barrier.is_open:
                return found
            barrier.park(found)

    def some(self, count_max: int) -> list[Any]:
        """Returns kinds behind open gates, in at most `count_max` steps. Empty if none exist."""
        first = self.first()
        if first is None:
            return []
        kinds, gates = [first], [self]
        while gates:
            for found in gates.pop().behind.at.values():
                count_max -= 1
                if count_max <= 0:
                    return kinds
                if found is not first and found.barrier.is_open:
                    (gates if isinstance(found, Gate) else kinds).append(found)
        return kinds


class Ranking(Generic[Thing]):
    """Things in the order of ranks that change often, of which only the first is asked for. No two
    things have the same rank, so the order is the same after a restart.
    """

    def __init__(self) -> None:
        self.at: dict[int, Thing] = {}  # by rank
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
