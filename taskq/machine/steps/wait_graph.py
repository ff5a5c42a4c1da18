"""Finds cycles of workflows that wait for each other. `deadlocks.py` acts on the result.

The search builds a graph of tasks and the things that they wait for. Each node is either *stuck* or
*free*:

- A suspended workflow is stuck if everything that could resume it is stuck. That can be a child, a
  gather, or a workflow that owes it an answer (`taskq/messages/awaited.py`).
- A *gather*, which waits for a whole group of children, is stuck if any of them is stuck.
- A *pool* is the set of concurrency slots of a named limit or of a lane (one tenant of a queue). It
  is stuck if all its slots belong to stuck workflows. (With the option `until_end`, a workflow
  keeps its slot while it is suspended.)
- A task that waits to start is stuck if it needs a stuck pool. It is also stuck if a stuck task is
  ahead of it in its lane, or holds the unique key that it needs.

All other nodes are free. That includes running tasks, dead tasks, workflows that wait for a signal,
and everything beyond the size limit of the search. The search can therefore miss a cycle, but never
reports a false one.

The owners of a pool's slots are looked up for each line of flow control.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from taskq.machine.flow.lines.memory import Flow
from taskq.machine.flow.lines.slots import slot_owners
from taskq.machine.flow.unique import holder_before
from taskq.machine.live.state import State
from taskq.machine.records.due import NEVER
from taskq.machine.records.keys import PLACE_SIZE
from taskq.machine.steps.answers import awaited_receiver
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import StepsHead, child_key, name_key
from taskq.machine.store.task import BY_WALL, COMPLETED, LEASED, NO_DUE, READY, SUSPENDED, Task
from taskq.messages.awaited import TIME, Awaited, AwaitedKind, decode_awaited
from taskq.messages.steps import SEPARATOR

# The maximum number of records that one search reads. Larger deadlocks are not found.
SEARCH_SIZE_MAX: Final = 2_000
# Scanning this many keys counts as reading one record.
_KEYS_PER_READ: Final = 16

# The kinds of nodes.
_TASK: Final = "task"
_GATHER: Final = "gather"
_LANE: Final = "lane"
_LIMIT: Final = "limit"


class _Node(NamedTuple):
    """A task, or something that a task waits for."""

    kind: str
    task_id: bytes = b""  # the task, or the parent of the gather
    name: str = ""  # the name of the gather, lane or limit
    queue: str = ""  # the queue of the lane
    size: int = 0  # the number of slots in the pool
    skipped: int = 0  # the index of the first line that a pool's node covers (`_needs_of_pool`)


class _Needs(NamedTuple):
    """The dependencies of a node. The node is stuck if `threshold` of the `others` are stuck."""

    threshold: int
    others: list[_Node]


# Describes a node that is always free: it would need one stuck dependency, and has no dependencies.
_NOTHING: Final = _Needs(1, [])


class Cycle(NamedTuple):
    """Tasks that wait for each other."""

    task_ids: list[bytes]  # the first member found, then `holder_ids`, then all other members
    # The workflows from which another member needs a slot, a unique key or an answer.
    holder_ids: list[bytes]
    has_timeout: bool  # whether any member waits with a time limit


class WaitGraph:
    """The direct and indirect dependencies of one task. The constructor performs the search.

    A victim is a workflow that was resumed so that it can fail and end a deadlock. With
    `sees_victims`, victims still count as suspended.
    """

    def __init__(
        self, state: State, task_id: bytes, *, sees_victims: bool, size_max: int = SEARCH_SIZE_MAX
    ) -> None:
        self._state = state
        self._memory = state.memory(Workflows)
        self._sees_victims = sees_victims
        self._size_max = size_max
        self._root = _Node(_TASK, task_id)
        # The number of records read so far.
        self.size = 0
        # The earliest cluster time at which a delayed task in the graph becomes ready.
        self.next_ready = NEVER
        self._needs: dict[_Node, _Needs] = {}
        # Maps each node to the nodes that wait for it.
        self._waiters: dict[_Node, list[_Node]] = defaultdict(list)
        # For each node, the number of dependencies that may still be stuck, minus its threshold.
        # A negative number means that the node is free.
        self._spare: dict[_Node, int] = {}
        # Caches the results of `_lines_of`.
        self._pool_lines: dict[_Node, tuple[list[int], int]] = {}
        self._suspended: set[_Node] = set()
        # The tasks that wait with a time limit.
        self._timed: set[_Node] = set()
        # The edges that lead from a parent or a gather to a child.
        self._child_edges: set[tuple[_Node, _Node]] = set()
        self._search()

    def own_cycle(self) -> Cycle | None:
        """Returns the cycle of which the task is a member, or None."""
        if self._is_free(self._root):
            return None
        members = self._cycle_of(self._root, self._stuck_from(self._root))
        return self._describe(members) if len(members) > 1 else None

    def last_cycle(self) -> Cycle | None:
        """Returns a cycle that blocks the task and does not wait for another cycle, or None.

        This cycle should be broken first, because that may also free the cycles that wait for it.
        """
        if self._is_free(self._root):
            return None
        reached = self._stuck_from(self._root)
        while True:
            members = self._cycle_of(reached[0], reached)
            if len(members) == len(reached):
                return self._describe(members)
            # Some stuck nodes lie beyond this cycle, so continue from one of them. No path leads
            # from that node back to `members`, so `reached` shrinks in each round.
            inside = set(members)
            last_outside = next(node for node in reversed(reached) if node not in inside)
            reached = self._stuck_from(last_outside)

    # --- the search -------------------------------------------------------------------------------

    def _search(self) -> None:
        """Explores the graph until the root proves to be free, or no nodes are left.

        The search is depth-first, because the first path usually ends at a free task.
        """
        pending = [self._root]
        while pending and not self._is_free(self._root):
            node = pending.pop()
            # A node no longer matters if all nodes that wait for it are free.
            if node != self._root and all(map(self._is_free, self._waiters[node])):
                continue
            if node in self._needs:  # The node has already been explored.
                continue
            needs = self._needs_of(node) if self.size < self._size_max else _NOTHING
            self._needs[node] = needs
            undecided = [other for other in needs.others if not self._is_free(other)]
            self._spare[node] = len(undecided) - needs.threshold
            if self._is_free(node):
                self._propagate_free(node)
                continue
            for other in undecided:
                self._waiters[other].append(node)
            pending += undecided

    def _is_free(self, node: _Node) -> bool:
        return self._spare.get(node, 0) < 0

    def _propagate_free(self, node: _Node) -> None:
        """Updates all nodes that wait, directly or indirectly, for a node that is now free."""
        freed = [node]
        while freed:
            for waiter in self._waiters[freed.pop()]:
                self._spare[waiter] -= 1
                if self._spare[waiter] == -1:  # The waiter has just become free.
                    freed.append(waiter)

    def _needs_of(self, node: _Node) -> _Needs:
        self.size += 1
        if node.kind == _TASK:
            return self._needs_of_task(node)
        if node.kind == _GATHER:
            return _Needs(1, self._as_children(node, self._gathered(node.task_id, node.name)))
        return self._needs_of_pool(node)

    def _needs_of_task(self, node: _Node) -> _Needs:
        task = self._state.tasks.load(node.task_id)
        if task is None or task.state >= COMPLETED:
            return _NOTHING
        head = self._memory.read_head(task.id) if task.steps else None
        if head is not None and head.awaited:
            # `wanted_told` is reset to 0 when a wait is over.
            is_waiting = bool(task.steps & SUSPENDED and head.wanted_told)
            if is_waiting or (head.is_deadlock_victim and self._sees_victims):
                return self._needs_of_workflow(node, task, head)
        if task.state == LEASED or task.steps & SUSPENDED:
            return _NOTHING
        if task.ttl_deadline or task.total_deadline > 0:
            self._timed.add(node)
        if task.state == READY:
            return _Needs(1, self._obstacles_of(task))
        if task.due_clock != NO_DUE:
            self._note_due(task)
        holder = holder_before(self._state, task)
        return _Needs(1, [_Node(_TASK, holder)]) if holder else _NOTHING

    def _note_due(self, task: Task) -> None:
        """Lowers `next_ready` to the cluster time at which a delayed task becomes ready."""
        due = task.due_ms
        if task.due_clock == BY_WALL:
            due += self._state.elapsed - self._state.wall
        self.next_ready = min(self.next_ready, due)

    # --- suspended workflows ----------------------------------------------------------------------

    def _needs_of_workflow(self, node: _Node, task: Task, head: StepsHead) -> _Needs:
        events = decode_awaited(head.awaited)
        self._suspended.add(node)
        if TIME in events or task.due_clock != NO_DUE:
            self._timed.add(node)
        others: list[_Node] = []
        for event in events:
            if event != TIME:
                sources = self._sources_of(node, head, event)
                if not sources:
                    return _NOTHING  # This event is not known to be stuck, so the workflow is free.
                others += sources
        others = list(dict.fromkeys(others))
        return _Needs(len(others), others) if others else _NOTHING

    def _sources_of(self, node: _Node, head: StepsHead, event: Awaited) -> list[_Node]:
        """Returns the nodes that can each cause an event.

        The list is empty if the event has already happened, or if its source is unknown.
        """
        if event.kind == AwaitedKind.GATHER:
            return [_Node(_GATHER, head.id, event.name)]
        if event.kind == AwaitedKind.ANY_CHILD:
            child_ids = list(self._open_children(head.id))
            has_all = len(child_ids) == head.open_children
            # `ended` counts ended children. If it rose during the wait, the event has happened.
            is_unchanged = head.ended == head.ended_at_wait
            return self._as_children(node, child_ids) if has_all and is_unchanged else []
        self.size += 1
        step = self._memory.find_step(head.id, name_key(head.id, event.name))
        if step is None or step.outcome:
            return []
        if event.kind == AwaitedKind.ANSWER:
            receiver = awaited_receiver(self._state, step)
            return [_Node(_TASK, receiver)] if receiver else []
        return self._as_children(node, [step.child_id] if step.child_id else [])

    def _as_children(self, parent: _Node, child_ids: Iterable[bytes]) -> list[_Node]:
        """Returns the nodes of these children, and records their edges in `_child_edges`."""
        children = [_Node(_TASK, child_id) for child_id in child_ids]
        self._child_edges.update((parent, child) for child in children)
        return children

    def _open_children(self, task_id: bytes) -> dict[bytes, int]:
        """Maps the ids of a task's unfinished children to the positions of their steps.

        The result may be incomplete, because it uses at most a quarter of the remaining reads.
        """
        prefix = child_key(task_id, b"")
        count_max = max((self._size_max - self.size) // 4, 1)
        found = self._state.view.scan(prefix, None, count_max)
        self.size += len(found)
        return {key[len(prefix) :]: int.from_bytes(position, "big") for key, position in found}

    def _gathered(self, task_id: bytes, name: str) -> list[bytes]:
        """Returns the ids of a gather's unfinished children, whose steps are named `name/N`."""
        child_ids = []
        for child_id, position in self._open_children(task_id).items():
            step = self._memory.step_at(task_id, position)
            assert step is not None, "a child without its step"
            gather, _, index = step.name.rpartition(SEPARATOR)
            if gather == name and index.isascii() and index.isdigit():
                child_ids.append(child_id)
        return child_ids

    # --- lanes and limits -------------------------------------------------------------------------

    def _obstacles_of(self, task: Task) -> list[_Node]:
        """Returns the nodes that block a ready task: the task ahead of it, and its full pools."""
        line = self._state.memory(Flow).lines[task.line] if task.line else None
        if line is None or line.keeps_slots:
            return []  # The task needs no slots, or already owns them.
        obstacles = []
        first = line.lane.first
        if first is not None and line.is_out_of_turn:
            # An entry of `front` is a task's sort key, followed by its id.
            first_task_id = first.front[0][PLACE_SIZE:]
            obstacles.append(_Node(_TASK, first_task_id))
        # `kept` counts the slots that are held with `until_end`. A concurrency of 0 is unlimited.
        if 0 < line.concurrency <= line.lane.kept:
            obstacles.append(
                _Node(_LANE, name=line.name.lane, queue=task.queue, size=line.concurrency)
            )
        for limit in line.kind.limits:
            if 0 < limit.concurrency <= limit.kept:
                obstacles.append(_Node(_LIMIT, name=limit.name, size=limit.concurrency))
        return obstacles

    def _needs_of_pool(self, pool: _Node) -> _Needs:
        """Returns the dependencies of a pool, which are the owners of its slots.

        Usually there are exactly as many owners as slots, so one free owner makes the pool free.
        To save reads, such a pool is split into a chain of nodes, one per line. Each node depends
        on the owners in its line, and on the next node. The search stops at the first free owner.

        With more owners than slots, the pool is stuck if at least `pool.size` owners are stuck.
        """
        flow = self._state.memory(Flow)
        line_numbers, kept_slots = self._lines_of(pool)
        if kept_slots > self._size_max:
            return _NOTHING
        is_split = kept_slots == pool.size
        end = pool.skipped + 1 if is_split else len(line_numbers)
        lines = [flow.lines[number] for number in line_numbers[pool.skipped : end]]
        owners = slot_owners(self._state, [line for line in lines if line.keeps_slots], kept_slots)
        self.size += len(lines) + len(owners) // _KEYS_PER_READ
        others = [_Node(_TASK, owner) for owner in owners]
        if not is_split:
            return _Needs(pool.size, others)
        if end < len(line_numbers):
            # The search pops from the end of this list, so the chain's next node is explored last.
            others.insert(0, pool._replace(skipped=end))
        return _Needs(len(others), others)

    def _lines_of(self, pool: _Node) -> tuple[list[int], int]:
        """Returns the numbers of a pool's lines, and the number of slots that those lines keep.

        The numbers are sorted, so that all replicas search in the same order. Lines without slots
        are removed from the end.
        """
        flow = self._state.memory(Flow)
        whole = pool._replace(skipped=0)
        if whole not in self._pool_lines:
            if pool.kind == _LANE:
                lane = flow.lanes[pool.name][pool.queue]
                line_numbers = sorted([line.number for line in lane.lines])
                kept_slots = lane.kept
            else:
                limit = flow.limits[pool.name]
                line_numbers = sorted(limit.slot_lines)
                kept_slots = limit.kept
            while not flow.lines[line_numbers[-1]].keeps_slots:
                line_numbers.pop()
            self.size += len(line_numbers) // _KEYS_PER_READ
            self._pool_lines[whole] = line_numbers, kept_slots
        return self._pool_lines[whole]

    # --- cycles -----------------------------------------------------------------------------------

    def _stuck_from(self, first: _Node) -> list[_Node]:
        """Returns `first` and all stuck nodes that it waits for, directly or indirectly."""
        reached = [first]
        seen = {first}
        for node in reached:
            for other in self._needs[node].others:
                if other not in seen and not self._is_free(other):
                    seen.add(other)
                    reached.append(other)
        return reached

    def _cycle_of(self, first: _Node, reached: list[_Node]) -> list[_Node]:
        """Returns the nodes in `reached` that are in a cycle with `first`, including `first`."""
        waiting = _closure(first, self._waiters, set(reached))
        return [node for node in reached if node in waiting]

    def _describe(self, members: list[_Node]) -> Cycle:
        """Converts the nodes of a cycle to a `Cycle`, which lists only tasks."""
        inside = set(members)
        tasks = [node for node in members if node.kind == _TASK]
        holders = [node for node in tasks if self._is_holder(node, inside)]
        return Cycle(
            task_ids=[node.task_id for node in dict.fromkeys([*tasks[:1], *holders, *tasks])],
            holder_ids=[node.task_id for node in holders],
            has_timeout=not self._timed.isdisjoint(inside),
        )

    def _is_holder(self, node: _Node, members: set[_Node]) -> bool:
        """Returns whether a node is a suspended workflow that holds something a member needs.

        That can be a slot, a unique key or an answer. A parent's wait for its child does not count.
        """
        waiters = [waiter for waiter in self._waiters[node] if waiter in members]
        is_only_a_child = all((waiter, node) in self._child_edges for waiter in waiters)
        return node in self._suspended and not is_only_a_child


def _closure(first: _Node, edges: Mapping[_Node, list[_Node]], within: set[_Node]) -> set[_Node]:
    """Returns the nodes that can be reached from `first` without leaving `within`."""
    found = {first}
    pending = [first]
    while pending:
        for node in edges.get(pending.pop(), ()):
            if node in within and node not in found:
                found.add(node)
                pending.append(node)
    return found
