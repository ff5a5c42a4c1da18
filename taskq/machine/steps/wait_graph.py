"""Finds workflows that wait for each other. It changes nothing; `deadlocks.py` acts on a cycle.

    this                        is stuck if
    a suspended workflow        all events that it awaits are (`taskq/messages/awaited.py`)
    a gather                    one of its children is
    an ask                      its receiver is
    a task that waits to start  the task before it in its key or lane is, or one of its rooms
    a room (a lane or limit)    stuck workflows with `until_end` fill it

Everything else can continue: a running task, a dead one that may be redriven, a workflow that waits
for a signal, and whatever lies beyond the bound of the search. So a cycle that is found is certain.
"""

from __future__ import annotations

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

# The records that one search reads. A larger deadlock is not found.
SEARCH_SIZE_MAX: Final = 2_000
# So many keys of one scan count as one record.
_KEYS_PER_READ: Final = 16

_TASK: Final = "task"
_GATHER: Final = "gather"
_LANE: Final = "lane"
_LIMIT: Final = "limit"


class _Node(NamedTuple):
    """A task, or something that a task waits for."""

    kind: str
    task_id: bytes = b""  # the task, or the parent of the gather
    name: str = ""  # of the gather, lane or limit
    queue: str = ""  # of the lane
    size: int = 0  # how many tasks fill the lane or limit
    skipped: int = 0  # how many of its lines are left out, because another node stands for them


class _Needs(NamedTuple):
    """A node is stuck if at least `least` of the `others` are."""

    least: int
    others: list[_Node]


_NOTHING: Final = _Needs(1, [])


class Cycle(NamedTuple):
    """Tasks that wait for each other."""

    task_ids: list[bytes]  # the first that the search has met, then the holders, then the others
    # The workflows among them that keep a slot or key, or owe an answer, which another one needs.
    holder_ids: list[bytes]
    has_timeout: bool


class WaitGraph:
    """What one task waits for, directly or through others.

    With `sees_victims`, a workflow that was woken to fail still counts as suspended.
    """

    def __init__(
        self, state: State, task_id: bytes, *, sees_victims: bool, size_max: int = SEARCH_SIZE_MAX
    ) -> None:
        self._state = state
        self._memory = state.memory(Workflows)
        self._sees_victims = sees_victims
        self._size_max = size_max
        self._root = _Node(_TASK, task_id)
        # How many records it has read.
        self.size = 0
        # The cluster time at which the first of the delayed tasks that it has met becomes ready.
        self.next_ready = NEVER
        self._needs: dict[_Node, _Needs] = {}
        # For each node, those that wait for it.
        self._waiters: dict[_Node, list[_Node]] = defaultdict(list)
        # For each node, how many more of its `others` may turn out to be free. Below 0 it is free.
        self._spare: dict[_Node, int] = {}
        self._rooms: dict[_Node, tuple[list[int], int]] = {}
        self._suspended: set[_Node] = set()
        self._timed: set[_Node] = set()
        # The tasks that are awaited as children, each with its parent or its gather.
        self._child_edges: set[tuple[_Node, _Node]] = set()
        self._search()

    def own_cycle(self) -> Cycle | None:
        """Returns the cycle of which the task is a member."""
        if self._is_free(self._root):
            return None
        members = self._cycle_of(self._root, self._stuck_from(self._root))
        return self._describe(members) if len(members) > 1 else None

    def last_cycle(self) -> Cycle | None:
        """Returns a cycle that holds the task up, and that waits for no other cycle. The end of any
        other cycle's wait might be enough to let its members continue."""
        if self._is_free(self._root):
            return None
        reached = self._stuck_from(self._root)
        while True:
            members = self._cycle_of(reached[0], reached)
            if len(members) == len(reached):
                return self._describe(members)
            inside = set(members)
            reached = self._stuck_from(next(node for node in reached[::-1] if node not in inside))

    # --- the search -------------------------------------------------------------------------------

    def _search(self) -> None:
        """Goes deep first, so it mostly ends after one path, at a task that can continue."""
        pending = [self._root]
        while pending and not self._is_free(self._root):
            node = pending.pop()
            is_wanted = node == self._root or not all(map(self._is_free, self._waiters[node]))
            if node in self._needs or not is_wanted:
                continue
            needs = self._needs_of(node) if self.size < self._size_max else _NOTHING
            self._needs[node] = needs
            undecided = [other for other in needs.others if not self._is_free(other)]
            self._spare[node] = len(undecided) - needs.least
            if self._is_free(node):
                self._spread_freedom(node)
                continue
            for other in undecided:
                self._waiters[other].append(node)
            pending += undecided

    def _is_free(self, node: _Node) -> bool:
        return self._spare.get(node, 0) < 0

    def _spread_freedom(self, node: _Node) -> None:
        freed = [node]
        while freed:
            for waiter in self._waiters[freed.pop()]:
                self._spare[waiter] -= 1
                if self._spare[waiter] == -1:
                    freed.append(waiter)

    def _needs_of(self, node: _Node) -> _Needs:
        self.size += 1
        if node.kind == _TASK:
            return self._needs_of_task(node)
        if node.kind == _GATHER:
            return _Needs(1, self._as_children(node, self._gathered(node.task_id, node.name)))
        return self._needs_of_room(node)

    def _needs_of_task(self, node: _Node) -> _Needs:
        task = self._state.tasks.load(node.task_id)
        if task is None or task.state >= COMPLETED:
            return _NOTHING
        head = self._memory.read_head(task.id) if task.steps else None
        if head is not None and head.awaited:
            is_waiting = bool(task.steps & SUSPENDED and head.wanted_told)
            if is_waiting or (head.is_deadlock_victim and self._sees_victims):
                return self._needs_of_workflow(node, task, head)
        if task.state == LEASED or task.steps & SUSPENDED:
            return _NOTHING
        if task.ttl_deadline:
            self._timed.add(node)
        if task.state == READY:
            return _Needs(1, self._obstacles_of(task))
        if task.due_clock != NO_DUE:
            self._note_due(task)
        holder = holder_before(self._state, task)
        return _Needs(1, [_Node(_TASK, holder)]) if holder else _NOTHING

    def _note_due(self, task: Task) -> None:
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
                    return _NOTHING
                others += sources
        others = list(dict.fromkeys(others))
        return _Needs(len(others), others) if others else _NOTHING

    def _sources_of(self, node: _Node, head: StepsHead, event: Awaited) -> list[_Node]:
        """Returns the nodes of which any one brings an event about. Without any, the event has
        happened or is unknown."""
        if event.kind == AwaitedKind.GATHER:
            return [_Node(_GATHER, head.id, event.name)]
        if event.kind == AwaitedKind.ANY_CHILD:
            child_ids = list(self._open_children(head.id))
            has_all = len(child_ids) == head.open_children
            is_unchanged = head.ended == head.ended_at_wait
            return self._as_children(node, child_ids) if has_all and is_unchanged else []
        self.size += 1
        found = self._memory.find(head.id, name_key(head.id, event.name))
        if found is None or found[1].outcome:
            return []
        step = found[1]
        if event.kind == AwaitedKind.ANSWER:
            receiver = awaited_receiver(self._state, step)
            return [_Node(_TASK, receiver)] if receiver else []
        return self._as_children(node, [step.child_id] if step.child_id else [])

    def _as_children(self, parent: _Node, child_ids: Iterable[bytes]) -> list[_Node]:
        children = [_Node(_TASK, child_id) for child_id in child_ids]
        self._child_edges.update((parent, child) for child in children)
        return children

    def _open_children(self, task_id: bytes) -> dict[bytes, int]:
        """Returns the positions of their steps by their ids; of very many children, of some."""
        prefix = child_key(task_id, b"")
        found = self._state.view.scan(prefix, None, max((self._size_max - self.size) // 4, 1))
        self.size += len(found)
        return {key[len(prefix) :]: int.from_bytes(position, "big") for key, position in found}

    def _gathered(self, task_id: bytes, name: str) -> list[bytes]:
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
        """Returns the rooms of a ready task that kept slots fill, and the task that is first."""
        line = self._state.memory(Flow).lines[task.line] if task.line else None
        if line is None or line.keeps_slots:
            return []
        obstacles = []
        first = line.lane.first
        if first is not None and line.is_out_of_turn:
            obstacles.append(_Node(_TASK, first.front[0][PLACE_SIZE:]))
        if 0 < line.concurrency <= line.lane.kept:
            obstacles.append(_Node(_LANE, b"", line.name.lane, task.queue, line.concurrency))
        for limit in line.kind.limits:
            if 0 < limit.concurrency <= limit.kept:
                obstacles.append(_Node(_LIMIT, name=limit.name, size=limit.concurrency))
        return obstacles

    def _needs_of_room(self, room: _Node) -> _Needs:
        """Mostly one free owner is enough. Then a node has the owners of one line, and a further
        node stands for the other lines, so that they are read only if need be."""
        flow = self._state.memory(Flow)
        numbers, kept = self._lines_of(room)
        if kept > self._size_max:
            return _NOTHING
        is_split = kept == room.size
        end = room.skipped + 1 if is_split else len(numbers)
        lines = [flow.lines[number] for number in numbers[room.skipped : end]]
        owners = slot_owners(self._state, [line for line in lines if line.keeps_slots], kept)
        self.size += len(lines) + len(owners) // _KEYS_PER_READ
        others = [_Node(_TASK, owner) for owner in owners]
        if not is_split:
            return _Needs(room.size, others)
        if end < len(numbers):
            others.insert(0, room._replace(skipped=end))
        return _Needs(len(others), others)

    def _lines_of(self, room: _Node) -> tuple[list[int], int]:
        """Returns the numbers of a room's lines, in the same order on every node, and how many
        slots they keep. The last line keeps some."""
        flow = self._state.memory(Flow)
        whole = room._replace(skipped=0)
        if whole not in self._rooms:
            if room.kind == _LANE:
                lane = flow.lanes[room.name][room.queue]
                numbers = sorted([line.number for line in lane.lines])
                kept = lane.kept
            else:
                limit = flow.limits[room.name]
                numbers = sorted(limit.slot_lines)
                kept = limit.kept
            while not flow.lines[numbers[-1]].keeps_slots:
                numbers.pop()
            self.size += len(numbers) // _KEYS_PER_READ
            self._rooms[whole] = numbers, kept
        return self._rooms[whole]

    # --- cycles -----------------------------------------------------------------------------------

    def _stuck_from(self, first: _Node) -> list[_Node]:
        """Returns a stuck node, and all stuck ones that it waits for."""
        reached = [first]
        seen = {first}
        for node in reached:
            for other in self._needs[node].others:
                if other not in seen and not self._is_free(other):
                    seen.add(other)
                    reached.append(other)
        return reached

    def _cycle_of(self, first: _Node, reached: list[_Node]) -> list[_Node]:
        """Returns those of the nodes that `first` has reached which also wait for `first`."""
        waiting = _closure(first, self._waiters, set(reached))
        return [node for node in reached if node in waiting]

    def _describe(self, members: list[_Node]) -> Cycle:
        inside = set(members)
        tasks = [node for node in members if node.kind == _TASK]
        holders = [node for node in tasks if self._is_holder(node, inside)]
        return Cycle(
            task_ids=[node.task_id for node in dict.fromkeys([*tasks[:1], *holders, *tasks])],
            holder_ids=[node.task_id for node in holders],
            has_timeout=not self._timed.isdisjoint(inside),
        )

    def _is_holder(self, node: _Node, members: set[_Node]) -> bool:
        waiters = [waiter for waiter in self._waiters[node] if waiter in members]
        is_only_a_child = all((waiter, node) in self._child_edges for waiter in waiters)
        return node in self._suspended and not is_only_a_child


def _closure(first: _Node, edges: Mapping[_Node, list[_Node]], within: set[_Node]) -> set[_Node]:
    found = {first}
    pending = [first]
    while pending:
        for node in edges.get(pending.pop(), ()):
            if node in within and node not in found:
                found.add(node)
                pending.append(node)
    return found
