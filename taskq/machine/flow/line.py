"""Where tasks with a lane or a limit wait, and how the next one is found without a search.

    queue --- Band (a priority) --- Kind (a name with its limits) --- Line (a lane) --- tasks

Whatever holds back one task of a line holds back all of them. A line is ranked in its kind only
while its lane has room. A kind is ranked in its band only while its limits have room and its name
is not blocked. So the first line of the first kind may be served, however many tasks are held back.

A rank is (time that the lane has worked, place of the line's first task) as one number.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from typing import Final, NamedTuple

from taskq.machine import keys
from taskq.machine.flow.limit import RunLimit
from taskq.machine.flow.ranking import OUT, Ranking
from taskq.machine.flow.records import BAND, LINE, SHARE, key_of
from taskq.machine.record import pack
from taskq.machine.view import View

# Units of `Share.worked` in a millisecond: fine enough to be divided by the highest weight.
UNITS: Final = 10_000
_WORKED_MAX: Final = (1 << 62) - 1  # 14,000 years; compiled code is slow with greater numbers
_PLACE_BITS: Final = 8 * keys.PLACE_SIZE


class LineName(NamedTuple):
    """What all tasks of a line have in common."""

    queue: str
    priority: int
    lane: str
    concurrency: int
    name: str
    limits: str


class Lane:
    """A lane of one queue, while it has tasks that have not ended."""

    def __init__(self, weight: int) -> None:
        self.weight = weight
        self.running = 0
        self.lines: list[Line] = []


class Share:
    """The time that a lane has worked in a band. All tasks without a lane have one together."""

    def __init__(self, queue: str, priority: int, lane: str, worked: int) -> None:
        self.key = key_of(SHARE, queue, priority, lane)
        self.worked = worked  # in `UNITS`, divided by the lane's weight
        self.running = 0
        self.charged_ms = 0  # cluster time up to which its runs are in `worked`

    def encode(self) -> bytes:
        """Its record."""
        return pack(self.worked, self.running, self.charged_ms)

    def charge(self, now: int, weight: int, more: int = 0) -> None:
        """Adds what its runs have worked since the last time, and `more` units."""
        worked = self.running * (now - self.charged_ms) * UNITS + more
        self.worked = min(self.worked + worked // weight, _WORKED_MAX)
        self.charged_ms = now


class Band:
    """The lines of one priority in one queue."""

    def __init__(self, queue: str, priority: int, clock: int, since_token: int) -> None:
        self.key = key_of(BAND, queue, priority)
        # What the lane served last had worked. No lane begins lower: waiting earns nothing.
        self.clock = clock
        # Runs with this token or a lower one began before there was a band, and are not charged.
        self.since_token = since_token
        self.ready = 0
        self.waiting: dict[Line, None] = {}  # lines with ready tasks; the order differs by node
        self.shares: dict[str, Share] = {}  # by lane; "" is always there
        self.kinds: dict[tuple[str, str, bool], Kind] = {}  # by name, limits, whether with lanes
        self.with_lane: Ranking[Kind] = Ranking()
        self.without_lane: Ranking[Kind] = Ranking()

    def encode(self) -> bytes:
        """Its record."""
        return pack(self.clock, self.since_token)


class Kind:
    """The lines of a band whose tasks have the same name and limits."""

    def __init__(self, name: LineName, limits: list[RunLimit], ranking: Ranking[Kind]) -> None:
        self.queue = name.queue
        self.name = name.name
        self.limits = limits
        self.is_blocked = False
        self.line_count = 0
        self.ready = 0
        self.free = 0  # ready tasks for which their lanes have room
        self.lines: Ranking[Line] = Ranking()
        self.rank = OUT
        self._ranking = ranking

    def rerank(self) -> None:
        """Takes the rank of its first line, or leaves the ranking."""
        rank = OUT if self.is_blocked else self.lines.first()
        for limit in self.limits:
            if not limit.is_open:
                rank = OUT
        if rank != self.rank:
            self._ranking.move(self, self.rank, rank)
            self.rank = rank


class Line:
    """Ready tasks in the order of their places. It lasts while one of its tasks has not ended."""

    def __init__(self, number: int, name: LineName, band: Band, kind: Kind, lane: Lane) -> None:
        self.number = number
        self.name = name
        self.key = key_of(LINE, number)
        self.prefix = keys.ready_prefix(name.queue, number)
        self.band = band
        self.kind = kind
        self.lane = lane
        self.share = band.shares[name.lane]
        self.has_lane = bool(name.lane)
        self.concurrency = name.concurrency
        self.is_blocked = False  # by a block that names its lane
        self.tasks = 0  # that have not ended
        self.ready = 0
        self.running = 0
        # Place and id of the first ready tasks: at least of one, if there is one.
        self.front: list[bytes] = []
        self.free = 0
        self.rank = OUT
        # What `rank` was made of. It is a number of 192 bits, which is slow to make.
        self._ranked_first = b""
        self._ranked_worked = 0

    def encode(self) -> bytes:
        """Its record."""
        return pack(self.name, self.tasks, self.ready, self.running, self.front[:1])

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
        self.kind.ready += 1
        self.band.ready += 1
        self.band.waiting[self] = None

    def remove(self, view: View, place: bytes, front_max: int) -> None:
        """A task is no longer ready."""
        self.ready -= 1
        self.kind.ready -= 1
        self.band.ready -= 1
        position = 0 if self.front[0].startswith(place) else bisect_left(self.front, place)
        if position < len(self.front):
            del self.front[position]
        if not self.ready:
            del self.band.waiting[self]
        elif not self.front:
            found = view.scan(self.prefix, self.prefix + place, min(self.ready, front_max))
            self.front = [later[len(self.prefix) :] + task_id for later, task_id in found]
            assert self.front, "a line without its tasks"

    def rerank(self) -> None:
        """Takes its rank in its kind, or leaves the ranking."""
        kind = self.kind
        free = 0 if self.is_blocked else self.ready
        if self.concurrency:
            free = max(0, min(free, self.concurrency - self.lane.running))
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
