"""The search tree that finds the next task for a worker's claim, skipping tasks that cannot start.

    root --- gate (a limit) --- gate (a second limit) --- kinds

The leaves are kinds (`line.py`). The inner nodes are *gates*. Each gate stands for one limit that
all kinds below it need. Every node has a rank, and the lowest rank is served first. A gate takes
the lowest rank of its children.

A limit's *barrier* says whether the limit is open, which means that another task may start. A
concurrency limit closes and opens with nearly every run, and may have gates in thousands of queues.
Updating all these gates each time would cost more than the runs themselves.

Gates are therefore updated lazily. When a barrier closes, its gates keep their ranks. A search that
reaches such a gate *parks* it: the gate loses its rank, and the search starts over. When the
barrier opens, only the parked gates need a new rank. A kind is parked in the same way while an
operator blocks its task name.

Example: 1,000 queues have a gate for the limit `smtp`, which closes. A worker claims from two of
the queues, which parks two gates. When `smtp` opens, these two gates are ranked again, and the
leader retries the claims that wait on the two queues.

Replicas may differ in which gates are parked and in how gates are nested. The result of a search is
nevertheless the same on all replicas.
"""

from heapq import heappop, heappush
from typing import Any, Final

# The rank of an item that is not in its ranking.
OUT: Final = -1

# The exception to lazy updates: a barrier with at most this many gates parks them as soon as it
# closes. If thousands of such barriers closed lazily, one search might have to park all the gates.
_EAGER_PARKING_MAX: Final = 4
# A heap is rebuilt when its stale ranks outnumber its valid ranks by more than this.
_STALE_RANKS_MARGIN: Final = 16


class Barrier:
    """The open or closed state of a limit or task name, with the tree nodes that depend on it.

    The nodes are gates in the case of a limit, and kinds in the case of a task name.
    """

    def __init__(self) -> None:
        self.is_open = True
        # Both dictionaries are used as ordered sets.
        self.gates: dict[Any, None] = {}  # The dependent nodes of all queues.
        self.parked: dict[Any, None] = {}  # The dependent nodes that are parked.

    def add(self, gate: Any) -> None:
        """Registers a new gate or kind that depends on this barrier."""
        self.gates[gate] = None
        if not self.is_open and len(self.gates) <= _EAGER_PARKING_MAX:
            self.park(gate)

    def remove(self, gate: Any) -> None:
        """Unregisters a gate or kind that is being deleted."""
        del self.gates[gate]
        self.parked.pop(gate, None)

    def park(self, gate: Any) -> None:
        """Takes a gate or kind out of its ranking until this barrier opens."""
        gate.is_parked = True
        self.parked[gate] = None
        gate.rerank()

    def close(self) -> None:
        """Closes the barrier, so that no task below its gates may start."""
        self.is_open = False
        if len(self.gates) <= _EAGER_PARKING_MAX:
            for gate in self.gates:
                self.park(gate)

    def open(self) -> list[str]:
        """Opens the barrier and ranks its parked gates again.

        Returns the queue names of the formerly parked gates that have tasks to offer.
        """
        self.is_open = True
        parked = self.parked
        self.parked = {}
        for gate in parked:
            gate.is_parked = False
            gate.rerank()
        return [gate.queue for gate in parked if gate.rank != OUT]


class Gate:
    """An inner node of the search tree. All kinds below it need the same limit.

    The root is also a `Gate`. It has no parent, and its barrier never closes.
    """

    def __init__(self, queue: str, barrier: Barrier, parent: Gate | None) -> None:
        self.queue = queue
        self.barrier = barrier
        self.parent = parent
        self.children: Ranking[Any] = Ranking()  # The child gates and kinds that have a rank.
        self.rank = OUT  # The rank among the parent's children.
        self.is_parked = False
        self._gates: dict[Barrier, Gate] = {}  # All child gates, with or without a rank.
        # The number of kinds below this gate, at any depth. The gate is deleted at 0.
        self._kind_count = 0

    def enter(self, barriers: list[Barrier]) -> Gate:
        """Registers a new kind below this root, and returns the gate that becomes its parent.

        The path to that gate has one gate for each barrier. Missing gates are created. The caller
        lists the most widely shared barriers first.
        """
        gate = self
        for barrier in barriers:
            child = gate._gates.get(barrier)
            if child is None:
                child = Gate(self.queue, barrier, gate)
                gate._gates[barrier] = child
                barrier.add(child)
            child._kind_count += 1
            gate = child
        return gate

    def leave(self) -> None:
        """Unregisters a kind below this gate, and deletes the gates that are left empty."""
        parent = self.parent
        if parent is not None:
            self._kind_count -= 1
            if not self._kind_count:
                del parent._gates[self.barrier]
                self.barrier.remove(self)
            parent.leave()

    def rerank(self) -> None:
        """Recomputes the gate's rank, and passes any change up the tree."""
        parent = self.parent
        if parent is not None:
            rank = OUT if self.is_parked else self.children.first()
            if rank != self.rank:
                parent.children.move(self, self.rank, rank)
                self.rank = rank
                parent.rerank()

    def first(self) -> Any:
        """Returns the lowest-ranked kind that no closed barrier holds back, or None."""
        while True:
            rank = self.children.first()
            if rank == OUT:
                return None
            node = self.children.at[rank]
            # A gate has the rank of its first child, so the same rank leads all the way down.
            while isinstance(node, Gate) and node.barrier.is_open:
                node = node.children.at[rank]
            barrier: Barrier = node.barrier
            if barrier.is_open:
                return node
            barrier.park(node)

    def some(self, count_max: int) -> list[Any]:
        """Returns some kinds that no closed barrier holds back.

        Visits at most `count_max` nodes. The list is empty only if there is no such kind.
        """
        first = self.first()
        if first is None:
            return []
        kinds = [first]
        unvisited = [self]
        while unvisited:
            for node in unvisited.pop().children.at.values():
                count_max -= 1  # The number of visits that remain.
                if count_max <= 0:
                    return kinds
                if node is first or not node.barrier.is_open:
                    continue
                if isinstance(node, Gate):
                    unvisited.append(node)
                else:
                    kinds.append(node)
        return kinds


class Ranking[Item]:
    """A priority queue for items whose ranks change often.

    Ranks must be unique. The order is then independent of the order of insertion, and so is the
    same after a restart.
    """

    def __init__(self) -> None:
        self.at: dict[int, Item] = {}  # The item at each rank.
        self._heap: list[int] = []  # May contain stale ranks, which `first` discards.

    def move(self, item: Item, old: int, new: int) -> None:
        """Changes an item's rank. Pass `OUT` as `old` to add the item, or as `new` to remove it."""
        if old != OUT:
            del self.at[old]
        if new != OUT:
            self.at[new] = item
            heappush(self._heap, new)
            if len(self._heap) > 2 * len(self.at) + _STALE_RANKS_MARGIN:
                self._heap = sorted(self.at)  # A sorted list is a valid heap.

    def first(self) -> int:
        """Returns the lowest rank, or `OUT` if the ranking is empty."""
        heap = self._heap
        while heap:
            if heap[0] in self.at:
                return heap[0]
            heappop(heap)
        return OUT
