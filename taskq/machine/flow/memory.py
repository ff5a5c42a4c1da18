"""What flow control keeps in memory: limits, blocks, weights, and the lines with their lanes.

It is read at a start. Its size depends on the number of lanes with tasks, not on that of tasks.
"""

from __future__ import annotations

from typing import NamedTuple

from taskq.machine.due import NEVER, DueIndex
from taskq.machine.flow import records
from taskq.machine.flow.limit import RunLimit
from taskq.machine.flow.line import Band, Kind, Lane, Line, LineName, Share
from taskq.machine.flow.ranking import OUT, Ranking
from taskq.machine.view import View
from taskq.terms import limit_names

# Ready tasks that all lines together read ahead, about 10 MiB; and that one line does.
FRONT_TOTAL = 131_072
FRONT_MAX = 512
# A limit's rank is the time at which it is due, and then its number.
NUMBER_BITS = 64


class Block(NamedTuple):
    """Since and until when (0: until it is lifted) a kind of task does not start, and why."""

    since_wall: int
    until_wall: int
    note: str


class Flow:
    """See the module."""

    def __init__(self, view: View) -> None:
        self.records = records.Records(view)
        load = self.records.load
        self.kept_keys = DueIndex(view, records.KEY_DUE, self.records.keys_low)
        self.weights: dict[str, int] = {key[0]: one[0] for key, one in load(records.WEIGHT)}
        # By task name and lane; one of both may be empty.
        self.blocks: dict[tuple[str, str], Block] = {
            (key[0], key[1]): Block(*one) for key, one in load(records.BLOCK)
        }
        self.blocks_due = NEVER  # wall time at which the first block ends
        self.note_blocks()
        self.limits: dict[str, RunLimit] = {}
        self.limits_due: Ranking[RunLimit] = Ranking()
        self.bands: dict[str, dict[int, Band]] = {}  # by queue and priority
        self.lanes: dict[str, dict[str, Lane]] = {}  # by queue and name
        self.lines: dict[int, Line] = {}
        self.named: dict[LineName, Line] = {}
        self.front_max = FRONT_MAX
        self.notices: list[bytes] = []  # for webhooks, of tasks that ended in this entry
        self._load()

    def _load(self) -> None:
        load = self.records.load
        for (name,), fields in load(records.LIMIT):
            self.limit(name).decode(fields)
        for (queue, priority), fields in load(records.BAND):
            self.bands.setdefault(queue, {})[priority] = Band(queue, priority, *fields)
        for (queue, priority, lane), fields in load(records.SHARE):
            share = self.bands[queue][priority].shares[lane] = Share(queue, priority, lane, 0)
            share.worked, share.running, share.charged_ms = fields
        for (number,), fields in load(records.LINE):
            line = self._hold(number, LineName(*fields[0]))
            line.tasks, line.ready, line.running, line.front = fields[1:]
            line.kind.ready += line.ready
            line.band.ready += line.ready
            if line.ready:
                line.band.waiting[line] = None
            line.lane.running += line.running
            for limit in line.kind.limits:
                limit.running += line.running
        for limit in self.limits.values():
            self.review(limit, set())
        for line in self.lines.values():
            line.rerank()

    def limit(self, name: str) -> RunLimit:
        """The limit of a name; if there is none, one that holds nothing back."""
        if name not in self.limits:
            self.limits[name] = RunLimit(name)
        return self.limits[name]

    def find_limit(self, name: str) -> RunLimit | None:
        """The limit, if it was put and not deleted."""
        limit = self.limits.get(name)
        return limit if limit is not None and limit.number else None

    def review(self, limit: RunLimit, readied: set[str]) -> None:
        """A limit has changed: its kinds follow. If it opens, their queues go into `readied`."""
        is_open = limit.room() > 0
        if is_open != limit.is_open:
            limit.is_open = is_open
            for kind in limit.kinds:
                kind.rerank()
                if is_open:
                    readied.add(kind.queue)
        due = 0 if is_open else limit.due()
        rank = due << NUMBER_BITS | limit.number if due else OUT
        if rank != limit.rank:
            self.limits_due.move(limit, limit.rank, rank)
            limit.rank = rank

    def note_blocks(self) -> None:
        """The blocks have changed."""
        ends = [block.until_wall for block in self.blocks.values() if block.until_wall]
        self.blocks_due = min(ends, default=NEVER)

    def blocks_lane(self, name: LineName) -> bool:
        """Whether a block that names a lane holds back such a line."""
        blocks, lane = self.blocks, name.lane
        return bool(lane) and (("", lane) in blocks or (name.name, lane) in blocks)

    def add_line(self, name: LineName, token: int) -> Line:
        """A new line, with what it needs. `token`: the last that was given out."""
        bands = self.bands.setdefault(name.queue, {})
        band = bands.get(name.priority)
        if band is None:
            band = bands[name.priority] = Band(name.queue, name.priority, 0, token)
            self.records.add(band.key, band.encode)
        for lane in ("", name.lane):
            if lane not in band.shares:
                share = band.shares[lane] = Share(name.queue, name.priority, lane, band.clock)
                self.records.add(share.key, share.encode)
        line = self._hold(self.records.next_number(), name)
        self.records.add(line.key, line.encode)
        return line

    def _hold(self, number: int, name: LineName) -> Line:
        band = self.bands[name.queue][name.priority]
        kind = band.kinds.get(_kind_of(name))
        if kind is None:
            limits = [self.limit(one) for one in limit_names(name.limits)]
            kind = Kind(name, limits, band.with_lane if name.lane else band.without_lane)
            kind.is_blocked = (name.name, "") in self.blocks
            band.kinds[_kind_of(name)] = kind
            for limit in limits:
                limit.kinds.add(kind)
        kind.line_count += 1
        # A line without a lane gets one that nobody else knows: its runs concern no other line.
        lane = Lane(self.weights.get(name.lane, 1))
        if name.lane:
            lane = self.lanes.setdefault(name.queue, {}).setdefault(name.lane, lane)
        line = Line(number, name, band, kind, lane)
        line.is_blocked = self.blocks_lane(name)
        lane.lines.append(line)
        self.lines[number] = self.named[name] = line
        self._share_fronts()
        return line

    def remove_line(self, line: Line) -> None:
        """All its tasks have ended. What only it has needed goes with it."""
        name, band, kind, lane = line.name, line.band, line.kind, line.lane
        del self.lines[line.number]
        del self.named[name]
        self._share_fronts()
        self.records.remove(line.key)
        lane.lines.remove(line)
        if name.lane and all(other.band is not band for other in lane.lines):
            self.records.remove(band.shares.pop(name.lane).key)
        if name.lane and not lane.lines:
            del self.lanes[name.queue][name.lane]
        kind.line_count -= 1
        if not kind.line_count:
            del band.kinds[_kind_of(name)]
            for limit in kind.limits:
                limit.kinds.remove(kind)
                self.forget_if_unused(limit)
        if not band.kinds:
            self.records.remove(band.shares[""].key)
            self.records.remove(band.key)
            del self.bands[name.queue][name.priority]
        if not self.bands[name.queue]:
            del self.bands[name.queue]
            self.lanes.pop(name.queue, None)

    def forget_if_unused(self, limit: RunLimit) -> None:
        """A deleted limit is forgotten when no task names it."""
        if not limit.number and not limit.kinds:
            del self.limits[limit.name]

    def _share_fronts(self) -> None:
        self.front_max = max(2, min(FRONT_MAX, FRONT_TOTAL // (len(self.lines) + 1)))


def _kind_of(name: LineName) -> tuple[str, str, bool]:
    return name.name, name.limits, bool(name.lane)
