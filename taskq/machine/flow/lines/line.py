"""The groups in which tasks with a lane or a limit wait to be claimed.

Waiting tasks are arranged in a tree, so that a claim never has to scan tasks that cannot start:

    queue --- Band (a priority) --- gates (limits) --- Kind (a task name) --- Line (a lane)

A line holds its ready tasks in the order of their places. Lines are ordered by rank, and the lowest
rank is served first. A rank combines the working time that the lane has used with the place of the
line's first task.

A line has a rank only while its lane has free capacity, called `room` in the code. The search in
`gates.py` skips kinds whose name is blocked or whose limits are full. The first line that the
search finds can therefore always start a task.

After changing a lane's working time or capacity, or a line's first task, call `rerank`.

Three special cases appear below:

- A *held* line contains new workflows that must wait, because the workflows in progress have used
  up the setting `steps_max_bytes`.
- A task with the option `until_end` *keeps its slot*: it counts against its lane and limits even
  between its runs (`slots.py`).
- A line that is starved gets a *reservation*, which withholds capacity from other lines
  (`reservations.py`).
"""

from bisect import bisect_left, insort
from typing import Any, Final, NamedTuple

from taskq.machine.flow.lines.gates import OUT, Barrier, Gate, Ranking
from taskq.machine.flow.lines.rates import PLENTY, LaneRate, Rate, RunLimit
from taskq.machine.flow.lines.records import LINE, key_of
from taskq.machine.flow.lines.shares import Clock, Share
from taskq.machine.records import keys
from taskq.machine.records.record import pack
from taskq.machine.records.view import View

_PLACE_BITS: Final = 8 * keys.PLACE_SIZE

# The values of `LineName.until_end` for tasks that have the option `until_end`.
WILL_KEEP: Final = 1  # The tasks have not finished their first run.
KEEPS: Final = 2  # The tasks keep a slot from an earlier run.


class LineName(NamedTuple):
    """The properties that all tasks of a line share, and that identify the line."""

    queue: str
    priority: int
    lane: str
    concurrency: int  # The option `lane_concurrency`, or 0 for no bound.
    name: str  # The task name.
    limits: str  # The names of the limits, separated by commas.
    rate: str = ""  # The option `lane_rate`.
    is_held: bool = False
    until_end: int = 0  # `WILL_KEEP`, `KEEPS`, or 0 for tasks without the option.


class KindName(NamedTuple):
    """The properties that all lines of a kind share, and that identify the kind in its band."""

    name: str  # The task name.
    limits: str  # The names of the limits, separated by commas.
    has_lane: bool
    is_privileged: bool  # Whether the lines may use capacity that a reservation withholds.
    is_held: bool
    keeps_slots: bool


class Lane:
    """One tenant of one queue. The object exists while the tenant has a line in that queue."""

    def __init__(self, weight: int) -> None:
        self.weight = weight  # The lane's working time is divided by its weight.
        self.running = 0  # The slots in use, including those that are kept between runs.
        self.kept = 0  # The part of `running` that belongs to lines with `keeps_slots`.
        # Of the lines that must start their tasks strictly in order (`Line.is_ordered`), the one
        # that goes next. Its first task has been ready longest.
        self.first: Line | None = None
        self.lines: list[Line] = []  # The lane's lines of all priorities.
        self.reserved_by: Line | None = None  # The line that has a reservation in this lane.
        self.is_withheld = False  # Whether one slot is being kept free for `reserved_by`.
        self.waiting_runs: set[int] = set()  # The lease tokens of runs that wait for other tasks.

    def rerank(self) -> None:
        """Updates the ranks of all lines of this lane."""
        for line in self.lines:
            line.rerank()

    def find_first(self) -> None:
        """Recomputes `first`. The caller must call `rerank` afterwards."""
        waiting = [line for line in self.lines if line.is_ordered and line.ready]
        self.first = min(waiting, key=ready_since, default=None)


class Band:
    """The lines of one priority in one queue."""

    def __init__(self, queue: str, priority: int, since_token: int) -> None:
        self.queue = queue
        self.priority = priority
        self.clock = Clock(queue, priority, since_token)  # The state of fair queueing.
        self.ready = 0  # The number of ready tasks in all lines.
        # The set of lines that have ready tasks. Its order differs between replicas.
        self.waiting: dict[Line, None] = {}
        # The working time of each lane. The key "" stands for tasks without a lane, and always
        # exists.
        self.shares: dict[str, Share] = {}
        self.kinds: dict[KindName, Kind] = {}
        # The roots of two search trees. Lines without a lane have a separate tree. Their tasks are
        # served in queue order together with ordinary tasks, which have no lane, limit or line.
        self.with_lane = Gate(queue, Barrier(), parent=None)
        self.without_lane = Gate(queue, Barrier(), parent=None)
        # Rivals are lanes that compete for the same full limits (see `traffic._by_weight`). This
        # maps the names of the limits to the sorted names of the lanes.
        self.rivals: dict[str, list[str]] = {}

    def add_rival(self, lane: str) -> None:
        """Adds a lane to `rivals`. The lane's `Share.rival_at` must already be set."""
        limits = self.shares[lane].rival_at
        insort(self.rivals.setdefault(limits, []), lane)

    def drop_rival(self, lane: str) -> None:
        """Removes a lane from `rivals`. The caller must save the lane's share."""
        share = self.shares[lane]
        lanes = self.rivals[share.rival_at]
        del lanes[bisect_left(lanes, lane)]
        if not lanes:
            del self.rivals[share.rival_at]
        share.rival_at = ""
        share.rival_worked = 0


class KindsOfName:
    """The state shared by all kinds that have the same task name, across queues.

    A `Barrier` is a switch that hides kinds from claims while it is closed. This object's barrier
    is closed while an operator blocks the name.

    The kinds of held lines use a separate `KindsOfName` for each queue. There, the barrier is also
    closed while the new workflows must wait.
    """

    def __init__(self) -> None:
        self.barrier = Barrier()
        self.ready = 0  # The number of ready tasks in these kinds.
        self.reserved: set[Line] = set()  # The lines of these kinds that have a reservation.


class Kind:
    """The lines of a band whose tasks have the same name and limits."""

    def __init__(
        self, band: Band, name: KindName, named: KindsOfName, limits: list[RunLimit]
    ) -> None:
        self.queue = band.queue
        self.named = named  # The state that all kinds with this task name share.
        self.barrier = named.barrier  # Closed while the task name is blocked.
        self.name = name
        self.limits = limits
        self.is_parked = False  # Whether the kind has lost its rank until the barrier opens.
        self.line_count = 0  # The kind is deleted together with its last line.
        self.ready = 0  # The number of ready tasks in all lines.
        self.free = 0  # The number of ready tasks for which their lanes have capacity.
        self.lines: Ranking[Line] = Ranking()  # The lines whose lanes have capacity.
        self.rank = OUT  # The rank among the children of `gate`.
        sorted_limits = sorted(limits, key=_most_shared_first)
        # A limit has three barriers, because it can be open for some kinds and closed for others.
        if name.keeps_slots:
            barriers = [limit.for_keepers for limit in sorted_limits]
        elif name.is_privileged:
            barriers = [limit.for_privileged for limit in sorted_limits]
        else:
            barriers = [limit.for_all for limit in sorted_limits]
        root = band.with_lane if name.has_lane else band.without_lane
        self.gate = root.enter(barriers)
        self.barrier.add(self)

    def rerank(self) -> None:
        """Recomputes the kind's rank from its first line, and passes any change up the tree."""
        rank = OUT if self.is_parked else self.lines.first()
        if rank != self.rank:
            self.gate.children.move(self, self.rank, rank)
            self.rank = rank
            self.gate.rerank()

    def count_ready(self, count: int) -> None:
        """Adds `count`, which may be negative, to the counters of ready tasks."""
        self.ready += count
        self.named.ready += count
        for limit in self.limits:
            limit.ready += count

    def room_of(self, limit: RunLimit) -> int:
        """Returns how many tasks of this kind the limit allows to start now."""
        if self.name.keeps_slots:
            # These tasks already have their slots, so only a paused limit stops them.
            return 0 if limit.closed_until else PLENTY
        return limit.room() if self.name.is_privileged else limit.room_for_all()


def _most_shared_first(limit: RunLimit) -> int:
    """Returns a sort key that orders limits from the most widely used to the least."""
    return -limit.kind_count


class Line:
    """The tasks that have the same `LineName`. A line is deleted when its last task leaves."""

    def __init__(self, number: int, name: LineName, band: Band, kind: Kind, lane: Lane) -> None:
        # The line's identity, and its position in the tree.
        self.number = number  # Tasks refer to this number in `Task.line`. It is never reused.
        self.name = name
        self.key = key_of(LINE, number)  # The key of the line's record.
        self.prefix = keys.ready_prefix(name.queue, number)  # The key prefix of its ready tasks.
        self.band = band
        self.kind = kind
        self.lane = lane
        self.share = band.shares[name.lane]
        self.has_lane = bool(name.lane)

        # A task starts only while the whole lane has fewer runs than this. 0 means no bound. The
        # bound is an option of each task, so it may differ between the lines of one lane.
        self.concurrency = name.concurrency
        self.keeps_slots = name.until_end == KEEPS
        # Across all ordered lines of a lane, tasks start in the order in which they became ready.
        self.is_ordered = name.until_end == WILL_KEEP and name.concurrency == 1
        self.rate: LaneRate | None = None  # Shared by the lane's lines with the same `lane_rate`.
        self.is_blocked = False  # Whether a block that names the lane applies to this line.

        # Counters of the line's tasks.
        self.tasks = 0  # All tasks, including scheduled and running ones.
        self.ready = 0
        self.woken = 0  # The ready tasks that are resumed workflows.
        self.held_size = 0  # The bytes of the ready tasks. Counted only in held lines.
        self.running = 0

        # A cache of the first ready tasks. Each item is a task's place followed by the task's id.
        # The cache is empty only if no task is ready. Replicas may cache different numbers of
        # tasks, so the line's record contains only the first item.
        self.front: list[bytes] = []
        self.free = 0  # The number of ready tasks for which the lane has capacity.
        self.rank = OUT  # The rank within the kind. It is `OUT` if and only if `free` is 0.
        # The inputs of the current rank. A rank has 192 bits, and is slow to recompute.
        self._ranked_first = b""
        self._ranked_worked = 0

        # Signs of starvation since the line last started a task (see `reservations.py`).
        self.overtaken = 0  # A bit mask of where a later task went first: in the lane or a limit.
        self.missed = 0  # How often another line took the last free capacity of a limit.
        self.lapses = 0  # The number of reservations that expired unused.
        self.reserved_until = 0  # The cluster time at which the reservation expires, or 0 if none.

        self.wait_count = 0  # The number of runs that wait for a task of this line (`waits.py`).

    def encode(self) -> bytes:
        """Returns the line's record. Unused fields at the end are omitted."""
        # The record contains only the first item of `front`.
        first = self.front[:1]
        name: Any = self.name
        if not self.name.until_end:
            if self.kind.name.is_held:
                name = name[:-1]  # Omits `until_end`.
            elif self.rate is not None:
                name = name[:-2]  # Also omits `is_held`.
            else:
                name = name[:-3]  # Also omits `rate`.
        if self.is_marked or self.woken or self.held_size:  # Some optional field is nonzero.
            optional = [self.overtaken, self.missed, self.lapses, self.reserved_until]
            if self.woken or self.held_size:
                optional += [self.woken, self.held_size]
            return pack(name, self.tasks, self.ready, self.running, first, *optional)
        return pack(name, self.tasks, self.ready, self.running, first)

    def decode(self, fields: list[Any]) -> None:
        """Restores the line from the fields that `encode` wrote."""
        self.tasks, self.ready, self.running, self.front = fields[1:5]
        if len(fields) > 5:
            self.overtaken, self.missed, self.lapses, self.reserved_until = fields[5:9]
        if len(fields) > 9:
            self.woken, self.held_size = fields[9:]

    def push(self, place: bytes, task_id: bytes, front_max: int) -> None:
        """Adds a task that has become ready. `front_max` bounds the growth of `front`."""
        front = self.front
        item = place + task_id
        if front and item < front[-1]:
            insort(front, item)
        elif len(front) == self.ready:  # All ready tasks are cached, so appending leaves no gap.
            front.append(item)
        if len(front) > front_max:
            front.pop()
        self.ready += 1
        self.count_ready(1)

    def remove(self, view: View, place: bytes, front_max: int) -> None:
        """Removes the ready task at `place`, and refills `front` from storage if necessary."""
        self.ready -= 1
        self.count_ready(-1)
        position = 0
        if not self.front[0].startswith(place):  # Usually, the first task is the one to remove.
            position = bisect_left(self.front, place)
        # A task beyond the end of `front` is not cached.
        if position < len(self.front):
            del self.front[position]
        if self.ready and not self.front:
            stored = view.scan(self.prefix, self.prefix + place, min(self.ready, front_max))
            self.front = [key[len(self.prefix) :] + task_id for key, task_id in stored]
            assert self.front, "a line without its tasks"

    def count_ready(self, count: int) -> None:
        """Updates the kind, band and limits after `ready` has changed by a nonzero `count`."""
        self.kind.count_ready(count)
        self.band.ready += count
        if self.ready == count:  # The line had no ready task before.
            self.band.waiting[self] = None
            for numbers in self._waiting_lists():
                insort(numbers, self.number)
        elif not self.ready:
            del self.band.waiting[self]
            for numbers in self._waiting_lists():
                del numbers[bisect_left(numbers, self.number)]

    def _waiting_lists(self) -> list[list[int]]:
        """Returns the limits' lists that must contain this line while it has ready tasks."""
        limits = [] if self.keeps_slots else self.kind.limits
        lists = [limit.waiting for limit in limits]
        # A line that needs capacity under several bounds at once can starve. Each limit also lists
        # such lines in `contenders`.
        bound_count = len(limits)
        if self.concurrency:
            bound_count += 1
        if bound_count > 1:
            lists += [limit.contenders for limit in limits]
        return lists

    @property
    def slots(self) -> int:
        """The number of slots that the line's tasks occupy in the lane and in each limit."""
        return self.tasks if self.keeps_slots else self.running

    def count_slots(self, count: int) -> None:
        """Updates the lane and the limits after `slots` has changed by `count`."""
        kept = count if self.keeps_slots else 0
        self.lane.running += count
        self.lane.kept += kept
        for limit in self.kind.limits:
            limit.running += count
            if self.name.until_end:
                limit.kept += kept
                if self.slots:
                    limit.slot_lines.add(self.number)
                else:
                    limit.slot_lines.discard(self.number)

    @property
    def is_out_of_turn(self) -> bool:
        """Whether the line must wait for an earlier task in another line of the same lane."""
        return self.is_ordered and self.lane.first is not self

    @property
    def is_marked(self) -> bool:
        """Whether the line was overtaken or had a reservation since it last started a task."""
        return bool(self.overtaken or self.missed or self.lapses or self.reserved_until)

    @property
    def is_throttled(self) -> bool:
        """Whether the line's `lane_rate` is used up."""
        return self.rate is not None and self.rate.room() <= 0

    def rates(self) -> list[Rate]:
        """Returns the limits and the lane rate against which the line's starts count."""
        rates: list[Rate] = [] if self.keeps_slots else [*self.kind.limits]
        if self.rate is not None:
            rates.append(self.rate)
        return rates

    def change_kind(self, kind: Kind) -> None:
        """Moves the line to another kind that has the same task name and limits."""
        old = self.kind
        old.lines.move(self, self.rank, OUT)
        old.free -= self.free
        old.count_ready(-self.ready)
        old.rerank()
        self.kind = kind
        self.rank = OUT
        self.free = 0
        kind.count_ready(self.ready)
        self.rerank()

    def lane_room(self) -> int:
        """Returns how many of the line's ready tasks the lane allows to start now."""
        room = self.ready
        lane = self.lane
        if self.keeps_slots:
            return room
        if self.is_out_of_turn:
            return 0
        if self.concurrency:
            room = min(room, self.concurrency - lane.running)
        rate = self.rate
        if rate is not None:
            rate_room = rate.room() if self.kind.name.is_privileged else rate.room_for_all()
            room = min(room, rate_room)
        reserver = lane.reserved_by
        if reserver is not None and lane.is_withheld and not self.kind.name.is_privileged:
            # Leave one slot for the line that has the reservation.
            room = min(room, reserver.concurrency - 1 - lane.running)
        return max(0, room)

    def rerank(self) -> None:
        """Recomputes `free` and `rank`, and passes any change up the tree."""
        kind = self.kind
        free = 0 if self.is_blocked else self.lane_room()
        kind.free += free - self.free
        self.free = free
        rank = OUT
        if free:
            first = self.front[0]
            worked = self.share.worked
            if self.rank != OUT and first is self._ranked_first and worked == self._ranked_worked:
                return
            self._ranked_first = first
            self._ranked_worked = worked
            # The place forms the low bits of the rank, and the working time the high bits.
            rank = int.from_bytes(first[: keys.PLACE_SIZE], "big")
            if self.has_lane:
                rank |= worked << _PLACE_BITS
        if rank != self.rank:
            kind.lines.move(self, self.rank, rank)
            self.rank = rank
            kind.rerank()


def ready_since(line: Line) -> int:
    """Returns the sequence number at which the line's first task became ready."""
    place = line.front[0][: keys.PLACE_SIZE]
    sequence: int = keys.from_place(place)[1]
    return sequence


def first_line(root: Gate) -> Line | None:
    """Returns the lowest-ranked line below `root` that can start a task, or None."""
    kind: Kind | None = root.first()
    return None if kind is None else kind.lines.at[kind.rank]
