"""Finds the first kind whose limits are open, without telling all kinds when a limit changes.

    root --- gate (a limit) --- gate (a second limit) --- kinds

A gate has the rank of the first thing behind it. It keeps that rank when its limit closes, until a
search meets it: then it is parked. When the limit opens, only parked gates have to come back. So a
limit that thousands of queues or names wait for costs no more than the searches that met it.

Which gates are parked, and in which order they are nested, differs between nodes. What a search
finds does not.
"""

from __future__ import annotations

from typing import Any, Final

from taskq.machine.flow.ranking import OUT, Ranking

# A barrier with at most so many gates parks them as soon as it closes. Otherwise one search could
# meet the closed gates of thousands of limits.
_FEW: Final = 4


class Barrier:
    """Whether a limit lets a run start, and the gates that depend on it."""

    def __init__(self) -> None:
        self.is_open = True
        self.gates: dict[Gate, None] = {}
        self.parked: dict[Gate, None] = {}  # in the order in which they were met

    def close(self) -> None:
        """Nothing behind its gates may start from now on."""
        self.is_open = False
        if len(self.gates) <= _FEW:
            for gate in self.gates:
                gate.park()

    def open(self) -> list[str]:
        """Brings its gates back. Returns the queues of those that have tasks behind them."""
        self.is_open = True
        parked, self.parked = self.parked, {}
        for gate in parked:
            gate.is_parked = False
            gate.rerank()
        return [gate.queue for gate in parked if gate.rank != OUT]


class Gate:
    """See the module. A root has no parent, and a barrier of its own that never closes."""

    def __init__(self, queue: str, barrier: Barrier, parent: Gate | None) -> None:
        self.queue = queue
        self.barrier = barrier
        self.parent = parent
        self.behind: Ranking[Any] = Ranking()  # gates and kinds
        self.rank = OUT
        self.is_parked = False
        self._gates: dict[Barrier, Gate] = {}
        self._kind_count = 0

    def enter(self, barriers: list[Barrier]) -> Gate:
        """The gate for a new kind with these barriers. Those that most kinds share come first."""
        gate = self
        for barrier in barriers:
            inner = gate._gates.get(barrier)
            if inner is None:
                inner = gate._gates[barrier] = Gate(self.queue, barrier, gate)
                barrier.gates[inner] = None
                if not barrier.is_open and len(barrier.gates) <= _FEW:
                    inner.park()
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
                del self.barrier.gates[self]
                self.barrier.parked.pop(self, None)
            parent.leave()

    def park(self) -> None:
        """Leaves the ranking until its barrier opens."""
        self.is_parked = True
        self.barrier.parked[self] = None
        self.rerank()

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
            if not isinstance(found, Gate):
                return found
            found.park()

    def some(self, count_max: int) -> list[Any]:
        """Kinds behind open gates, found in at most so many steps. Empty only if there is none."""
        first = self.first()
        if first is None:
            return []
        kinds, gates = [first], [self]
        while gates:
            for found in gates.pop().behind.at.values():
                count_max -= 1
                if count_max <= 0:
                    return kinds
                if not isinstance(found, Gate):
                    if found is not first:
                        kinds.append(found)
                elif found.barrier.is_open:
                    gates.append(found)
        return kinds
