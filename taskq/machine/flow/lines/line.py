"""Where tasks with a lane or a limit wait, and how the next one is found without a search.

    queue --- Band (a priority) --- gates (limits) --- Kind (a name) --- Line (a lane) --- tasks

A line is ranked in its kind only while its lane has room, also in its rate. A kind is found only
while its name is not blocked and its limits have room (`gates.py`). So the first line of that kind
may be served, however many tasks are held back.

A rank is (time that the lane has worked, place of the line's first task) as one number. Code that
changes either, or the room of a lane, must call `rerank`, which passes the change up to the band.
"""

from __future__ import annotations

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

# `LineName.until_end` of tasks with that term: until their first run has stopped, and afterwards.
WILL_KEEP: Final = 1
KEEPS: Final = 2


class LineName(NamedTuple):
    """What all tasks of a line have in common."""

    queue: str
    priority: int
    lane: str
    concurrency: int  # the term `lane_concurrency`; 0: none
    name: str
    limits: str  # their names, with commas between them
    rate: str = ""  # stored only if there is one
    is_held: bool = False  # of new workflows that have met `steps_max_bytes`; stored only if true
    until_end: int = 0  # `WILL_KEEP` or `KEEPS` (`slots.py`); stored only if it is not 0


class KindName(NamedTuple):
    """What all lines of a kind have in common."""

    name: str
    limits: str
    has_lane: bool
    is_privileged: bool  # it may use what a reservation withholds
    is_held: bool
    keeps_slots: bool


class Lane:
    """A lane of one queue, while it has tasks that have not ended."""

    def __init__(self, weight: int) -> None:
        self.weight = weight  # the time that it works is divided by this
        self.running = 0  # runs of all its lines, and slots that are kept between runs
        self.kept = 0  # the part of that which lines of keepers have
        self.first: Line | None = None  # the ordered line whose first task became ready first
        self.lines: list[Line] = []  # of all priorities
        self.reserved_by: Line | None = None  # the line that has a reservation on its concurrency
        self.is_withheld = False  # room for a task of that line is kept free
        self.waiting_runs: set[int] = set()  # tokens; see `waits.py`

    def rerank(self) -> None:
        """Updates the ranks of all its lines."""
        for line in self.lines:
            line.rerank()

    def find_first(self) -> None:
        """Updates `first`. The caller reranks."""
        waiting = [line for line in self.lines if line.is_ordered and line.ready]
        self.first = min(waiting, key=ready_since, default=None)


class Band:
    """The lines of one priority in one queue."""

    def __init__(self, queue: str, priority: int, since_token: int) -> None:
        self.queue = queue
        self.priority = priority
        self.clock = Clock(queue, priority, since_token)  # how far its lanes have come
        self.ready = 0  # ready tasks in all its lines
        self.waiting: dict[Line, None] = {}  # lines with ready tasks; the order differs by node
        self.shares: dict[str, Share] = {}  # by lane; "" is always there
        self.kinds: dict[KindName, Kind] = {}
        # The roots of its gates. Lines without a lane have a root of their own: they keep their
        # order with the queue's plain tasks, and take turns with the lanes together with those.
        self.with_lane = Gate(queue, Barrier(), None)
        self.without_lane = Gate(queue, Barrier(), None)
        self.rivals: dict[str, list[str]] = {}  # lanes by `Share.rival_at`, sorted

    def add_rival(self, lane: str) -> None:
        """The share of a lane has got its `rival_at`."""
        insort(self.rivals.setdefault(self.shares[lane].rival_at, []), lane)

    def drop_rival(self, lane: str) -> None:
        """A lane is no rival any more. The caller saves its share."""
        share = self.shares[lane]
        lanes = self.rivals[share.rival_at]
        del lanes[bisect_left(lanes, lane)]
        if not lanes:
            del self.rivals[share.rival_at]
        share.rival_at, share.rival_worked = "", 0


class KindsOfName:
    """The kinds of one task name, in all queues. A block of the name closes its barrier. The held
    kinds of each queue have one of their own, which `steps_max_bytes` closes, too."""

    def __init__(self) -> None:
        self.barrier = Barrier()
        self.ready = 0  # ready tasks in all these kinds
        self.reserved: set[Line] = set()  # its lines that have a reservation


class Kind:
    """The lines of a band whose tasks have the same name and limits."""

    def __init__(
        self, band: Band, name: KindName, named: KindsOfName, limits: list[RunLimit]
    ) -> None:
        self.queue = band.queue
        self.named = named
        self.barrier = named.barrier  # closed while its name is blocked
        self.name = name
        self.limits = limits
        self.is_parked = False  # a search has met it while that barrier was closed
        self.line_count = 0  # it is forgotten with its last line
        self.ready = 0  # ready tasks in all its lines
        self.free = 0  # ready tasks for which their lanes have room
        self.lines: Ranking[Line] = Ranking()  # those whose lanes have room
        self.rank = OUT  # under which its gate has it
        shared_first = sorted(limits, key=_fewer_kinds)
        barriers = [
            one.for_privileged if name.is_privileged else one.for_all for one in shared_first
        ]
        if name.keeps_slots:
            barriers = [one.for_keepers for one in shared_first]
        self.gate = (band.with_lane if name.has_lane else band.without_lane).enter(barriers)
        self.barrier.add(self)

    def rerank(self) -> None:
        """Takes the rank of its first line, or leaves the ranking."""
        rank = OUT if self.is_parked else self.lines.first()
        if rank != self.rank:
            self.gate.behind.move(self, self.rank, rank)
            self.rank = rank
            self.gate.rerank()

    def count_ready(self, count: int) -> None:
        """So many more of its tasks are ready; `count` may be negative."""
        self.ready += count
        self.named.ready += count
        for limit in self.limits:
            limit.ready += count

    def room_of(self, limit: RunLimit) -> int:
        """How many of its runs one of its limits lets start."""
        if self.name.keeps_slots:
            return 0 if limit.closed_until else PLENTY
        return limit.room() if self.name.is_privileged else limit.room_for_all()


def _fewer_kinds(limit: RunLimit) -> int:
    return -limit.kind_count


class Line:
    """Ready tasks in the order of their places. It lasts while one of its tasks has not ended."""

    def __init__(self, number: int, name: LineName, band: Band, kind: Kind, lane: Lane) -> None:
        self.number = number  # as in `Task.line`; never used again
        self.name = name
        self.key = key_of(LINE, number)  # of its record
        self.prefix = keys.ready_prefix(name.queue, number)  # of the keys of its ready tasks
        self.band = band
        self.kind = kind
        self.lane = lane
        self.share = band.shares[name.lane]
        self.has_lane = bool(name.lane)
        # Its tasks start only while the whole lane has fewer runs than this; 0: any number. Tasks
        # bring this bound with them, so the lines of one lane may differ in it.
        self.concurrency = name.concurrency
        self.keeps_slots = name.until_end == KEEPS
        # The ordered lines of a lane start their tasks in the order in which these became ready.
        self.is_ordered = name.until_end == WILL_KEEP and name.concurrency == 1
        self.rate: LaneRate | None = None  # shared with the lane's other lines of the same rate
        self.is_blocked = False  # by a block that names its lane
        self.tasks = 0  # that have not ended, also scheduled and running ones
        self.ready = 0
        self.woken = 0  # as `Queue.woken`
        self.held_size = 0  # bytes of its ready tasks, if it is a line of held workflows
        self.running = 0
        # Place and id of the first ready tasks: at least of one, if there is one. The others are
        # only on disk. How many are read ahead differs between nodes, so only the first is stored.
        self.front: list[bytes] = []
        self.free = 0  # ready tasks for which its lane has room; its part of `Kind.free`
        self.rank = OUT  # under which its kind has it; `OUT` exactly if `free` is 0
        # What `rank` was made of. It is a number of 192 bits, which is slow to make.
        self._ranked_first = b""
        self._ranked_worked = 0
        # Since its last start; see `reservations.py`.
        self.overtaken = 0  # a bit for each limit, and for the lane, that another task took first
        self.missed = 0  # times that the last room of a limit went to a task that it cannot rival
        self.lapses = 0  # reservations that ended unused
        self.reserved_until = 0  # cluster time; 0: it has no reservation
        self.wait_count = 0  # runs that wait for one of its tasks; see `waits.py`

    def encode(self) -> bytes:
        """Its record."""
        first = self.front[:1]
        name: Any = self.name
        if not self.name.until_end:
            name = name[: -1 if self.kind.name.is_held else -3 if self.rate is None else -2]
        if self.is_marked or self.woken or self.held_size:
            more = [self.overtaken, self.missed, self.lapses, self.reserved_until]
            more += [self.woken, self.held_size] if self.woken or self.held_size else []
            return pack(name, self.tasks, self.ready, self.running, first, *more)
        return pack(name, self.tasks, self.ready, self.running, first)

    def decode(self, fields: list[Any]) -> None:
        """Takes over the fields of its record."""
        self.tasks, self.ready, self.running, self.front = fields[1:5]
        if len(fields) > 5:
            self.overtaken, self.missed, self.lapses, self.reserved_until = fields[5:9]
        if len(fields) > 9:
            self.woken, self.held_size = fields[9:]

    def push(self, place: bytes, task_id: bytes, front_max: int) -> None:
        """A task became ready."""
        front, one = self.front, place + task_id
        if front and one < front[-1]:
            insort(front, one)
        elif len(front) == self.ready:
            front.append(one)
        if len(front) > front_max:
            front.pop()
        self.ready += 1
        self.count_ready(1)

    def remove(self, view: View, place: bytes, front_max: int) -> None:
        """A task is no longer ready."""
        self.ready -= 1
        self.count_ready(-1)
        position = 0 if self.front[0].startswith(place) else bisect_left(self.front, place)
        if position < len(self.front):
            del self.front[position]
        if self.ready and not self.front:
            found = view.scan(self.prefix, self.prefix + place, min(self.ready, front_max))
            self.front = [later[len(self.prefix) :] + task_id for later, task_id in found]
            assert self.front, "a line without its tasks"

    def count_ready(self, count: int) -> None:
        """Tells kind, band and limits that `ready` has grown by `count`, which is not 0."""
        self.kind.count_ready(count)
        self.band.ready += count
        if self.ready == count:
            self.band.waiting[self] = None
            for numbers in self._lists():
                insort(numbers, self.number)
        elif not self.ready:
            del self.band.waiting[self]
            for numbers in self._lists():
                del numbers[bisect_left(numbers, self.number)]

    def _lists(self) -> list[list[int]]:
        """The lists of its limits in which it stands while it has ready tasks."""
        limits = [] if self.keeps_slots else self.kind.limits
        lists = [limit.waiting for limit in limits]
        if len(limits) > (0 if self.concurrency else 1):
            lists += [limit.contenders for limit in limits]
        return lists

    @property
    def slots(self) -> int:
        """How much room its tasks take in its lane and in each of its limits."""
        return self.tasks if self.keeps_slots else self.running

    def count_slots(self, count: int) -> None:
        """Tells lane and limits that `slots` has grown by `count`."""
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
        """Whether its tasks wait for an earlier one in another line of its lane."""
        return self.is_ordered and self.lane.first is not self

    @property
    def is_marked(self) -> bool:
        """Whether it was overtaken or had a reservation since its last start."""
        return bool(self.overtaken or self.missed or self.lapses or self.reserved_until)

    @property
    def is_throttled(self) -> bool:
        """Whether its `lane_rate` is used up."""
        return self.rate is not None and self.rate.room() <= 0

    def rates(self) -> list[Rate]:
        """What counts its starts: its limits, and the rate of its lane."""
        rates: list[Rate] = [] if self.keeps_slots else [*self.kind.limits]
        if self.rate is not None:
            rates.append(self.rate)
        return rates

    def change_kind(self, kind: Kind) -> None:
        """Moves to a kind with the same name and limits."""
        old = self.kind
        old.lines.move(self, self.rank, OUT)
        old.free -= self.free
        old.count_ready(-self.ready)
        old.rerank()
        self.kind, self.rank, self.free = kind, OUT, 0
        kind.count_ready(self.ready)
        self.rerank()

    def lane_room(self) -> int:
        """For how many of its ready tasks its lane has room."""
        room, lane = self.ready, self.lane
        if self.keeps_slots:
            return room
        if self.is_out_of_turn:
            return 0
        if self.concurrency:
            room = min(room, self.concurrency - lane.running)
        rate = self.rate
        if rate is not None:
            room = min(room, rate.room() if self.kind.name.is_privileged else rate.room_for_all())
        reserver = lane.reserved_by
        if reserver is not None and lane.is_withheld and not self.kind.name.is_privileged:
            room = min(room, reserver.concurrency - 1 - lane.running)
        return max(0, room)

    def rerank(self) -> None:
        """Takes its rank in its kind, or leaves the ranking."""
        kind = self.kind
        free = 0 if self.is_blocked else self.lane_room()
        kind.free += free - self.free
        self.free = free
        rank = OUT
        if free:
            first, worked = self.front[0], self.share.worked
            if self.rank != OUT and first is self._ranked_first and worked == self._ranked_worked:
                return
            self._ranked_first, self._ranked_worked = first, worked
            rank = int.from_bytes(first[: keys.PLACE_SIZE], "big")
            if self.has_lane:
                rank |= worked << _PLACE_BITS
        if rank != self.rank:
            kind.lines.move(self, self.rank, rank)
            self.rank = rank
            kind.rerank()


def ready_since(line: Line) -> int:
    """The sequence number with which the first task of a line became ready."""
    sequence: int = keys.from_place(line.front[0][: keys.PLACE_SIZE])[1]
    return sequence


def first_line(root: Gate) -> Line | None:
    """The first line behind a root whose first task may start."""
    kind: Kind | None = root.first()
    return None if kind is None else kind.lines.at[kind.rank]
