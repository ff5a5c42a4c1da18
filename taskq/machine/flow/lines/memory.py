"""What flow control keeps in memory: limits, blocks, weights, and the lines with their lanes.

It is read at a start. Its size depends on the number of lanes with tasks, not on that of tasks.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from typing import Any, Final

from taskq.machine.flow.lines import records
from taskq.machine.flow.lines.blocks import Block, BlockOrder
from taskq.machine.flow.lines.gates import OUT, Barrier, Ranking
from taskq.machine.flow.lines.line import (
    KEEPS,
    Band,
    Kind,
    KindName,
    KindsOfName,
    Lane,
    Line,
    LineName,
)
from taskq.machine.flow.lines.rates import LaneRate, LaneRates, Rate, RunLimit
from taskq.machine.flow.lines.shares import Share
from taskq.machine.flow.lines.waits import Waits
from taskq.machine.records.due import NEVER, DueIndex
from taskq.machine.records.record import unpack
from taskq.machine.records.view import View
from taskq.machine.store.counters import name_size
from taskq.machine.store.task import Task
from taskq.messages.terms import limit_names

# Ready tasks that all lines together read ahead, about 10 MiB; and that one line does.
FRONT_TOTAL = 131_072
FRONT_MAX = 512
# The rank of a rate or a reservation is the time at which it is due, and then its number.
NUMBER_BITS: Final = 64
# Idle lanes that keep their sums, about 500 bytes each. Beyond them, those that are due first go.
IDLE_COUNT_MAX = 20_000


class Flow:
    """Owns all objects of flow control, and makes and removes them as tasks need them.

    A band, kind, gate or lane exists only while a line needs it, and a line only while one of its
    tasks has not ended. Whoever changes something that is stored notes it in `records.changed`.
    """

    def __init__(self, view: View) -> None:
        self.records = records.Records(view)
        load = self.records.load
        # When kept unique keys and the rates of idle lanes are deleted.
        self.kept_keys = DueIndex(view, records.KEY_DUE, self.records.keys_low)
        # By the name of a lane, if it is not 1.
        self.weights: dict[str, int] = {key[0]: one[0] for key, one in load(records.WEIGHT)}
        self.weighted_names = sorted(self.weights)
        # By task name and lane; one of both may be empty.
        self.blocks: dict[tuple[str, str], Block] = {
            (key[0], key[1]): Block(*one) for key, one in load(records.BLOCK)
        }
        self.block_order = BlockOrder(self.blocks)
        self.limits: dict[str, RunLimit] = {}  # also deleted ones that tasks still name
        self.limit_names: list[str] = []  # of those that were put and not deleted, sorted
        self.lane_rates = LaneRates(self.records, self.kept_keys)
        self.rates_due: Ranking[Rate] = Ranking()  # limits and rates of lanes that wait for a time
        # Limits that opened in this entry -> queues in which a search had met them closed. The
        # empty name stands for blocks, and for tasks that need no room.
        self.opened: dict[str, list[str]] = {}
        self.bands: dict[str, dict[int, Band]] = {}  # by queue and priority
        self.task_names: dict[str, KindsOfName] = {}  # the kinds of each task name
        self.held_names: dict[str, dict[str, KindsOfName]] = {}  # the same for held kinds, by queue
        # While `steps_max_bytes` is passed: the bytes that each name of workflows may take.
        record = view.get(records.HOLDS)
        self.name_share: int = 0 if record is None else unpack(record)[0]
        # The ready tasks of held lines: by queue, where "" stands for all, and their bytes.
        self.held_counts: dict[str, int] = {}
        self.held_size = 0
        self.lanes: dict[str, dict[str, Lane]] = {}  # by name and queue
        self.lane_names: list[tuple[str, str]] = []  # queue and name of each, sorted
        self.idle: list[tuple[int, str, int, str]] = []  # kept until, queue, priority, lane; sorted
        self.lines: dict[int, Line] = {}  # by number
        self.line_by_name: dict[LineName, Line] = {}
        self.lines_of: dict[str, dict[int, Line]] = {}  # by queue, in the order of their numbers
        self.front_max = FRONT_MAX  # ready tasks that each line may read ahead
        # By queue, the numbers of lines that get a reservation with its next claim, sorted.
        self.asking: dict[str, list[int]] = {}
        self.reservations: Ranking[Line] = Ranking()  # lines that have one, by when it ends
        self.waits = Waits(self.records, self.lines, self.follow_privilege)
        self.readied: set[str] = set()  # queues in which more may start since this entry
        self.notices: list[tuple[str, bytes]] = []  # URL and notice of tasks that this entry ended
        self.keepers_from: dict[bytes, list[Task]] = {}  # of this entry; see `slots.py`
        self.returned_token = 0  # of the run that is being returned unstarted
        # Deliveries beyond their bound that the node has yet to report, and the last one's
        # receiver. Not part of the state: `apply` never depends on them.
        self.overflow_count = 0
        self.overflow_receiver = ""
        self._load()

    def _load(self) -> None:
        load = self.records.load
        for (name,), fields in load(records.LIMIT):
            self.limit(name).decode(fields)
        self.limit_names = sorted(self.limits)
        for (queue, priority), fields in load(records.BAND):
            band = self.bands.setdefault(queue, {})[priority] = Band(queue, priority, 0)
            band.clock.decode(fields)
        for (queue, priority, lane), fields in load(records.SHARE):
            share = self.bands[queue][priority].shares[lane] = Share(queue, priority, lane, 0)
            share.decode(fields)
            if share.rival_at:
                self.bands[queue][priority].add_rival(lane)
            if share.kept_until:
                self.idle.append((share.kept_until, queue, priority, lane))
        self.idle.sort()
        for (number,), fields in load(records.LINE):
            self._load_line(number, fields)
        self.waits.load()
        for line in self.lines.values():
            if line.is_ordered and line.ready and line.lane.first is None:
                line.lane.find_first()
            if line.reserved_until:
                self.set_reservation(line, line.reserved_until)
        for limit in self.limits.values():
            self.review(limit)
        for rate in self.lane_rates.held.values():
            self.review(rate)
        for line in self.lines.values():
            line.rerank()
        self.opened, self.readied = {}, set()

    def _load_line(self, number: int, fields: list[Any]) -> None:
        line = self._hold(number, LineName(*fields[0]))
        line.decode(fields)
        if line.ready:
            line.count_ready(line.ready)
            if line.name.is_held:
                self._count_held(line.name.queue, line.ready, line.held_size)
        line.count_slots(line.slots)
        if asks(line):
            self.asking.setdefault(line.name.queue, []).append(number)

    # --- limits and blocks ------------------------------------------------------------------------

    def limit(self, name: str) -> RunLimit:
        """The limit of a name; if there is none, one that holds nothing back."""
        if name not in self.limits:
            self.limits[name] = RunLimit(name)
        return self.limits[name]

    def find_limit(self, name: str) -> RunLimit | None:
        """The limit, if it was put and not deleted."""
        limit = self.limits.get(name)
        return limit if limit is not None and limit.number else None

    def review(self, rate: Rate) -> None:
        """A limit or the rate of a lane has changed: what waits for it follows, and so does a
        reservation on it."""
        if rate.reserved_by:
            self.withhold(self.lines[rate.reserved_by])
        else:
            self._follow(rate)

    def _follow(self, rate: Rate) -> None:
        is_open = rate.room_for_all() > 0
        if isinstance(rate, RunLimit):
            self._set(rate.name, rate.for_privileged, rate.room() > 0)
            self._set(rate.name, rate.for_all, is_open)
            self._set("", rate.for_keepers, not rate.closed_until)
        elif isinstance(rate, LaneRate):
            self.lane_of(rate).rerank()
            self.readied.add(rate.name[0])
        due = 0 if is_open else rate.due()
        rank = due << NUMBER_BITS | rate.number if due else OUT
        if rank != rate.rank:
            self.rates_due.move(rate, rate.rank, rank)
            rate.rank = rank

    def lane_of(self, rate: LaneRate) -> Lane:
        """The lane of a rate that is held."""
        return self.lanes[rate.name[1]][rate.name[0]]

    def _set(self, limit: str, barrier: Barrier, is_open: bool) -> None:
        if is_open and not barrier.is_open:
            self.opened.setdefault(limit, []).extend(barrier.open())
        elif barrier.is_open and not is_open:
            barrier.close()

    def forget_if_unused(self, limit: RunLimit) -> None:
        """A deleted limit is forgotten when no task names it."""
        if not limit.number and not limit.kind_count:
            del self.limits[limit.name]

    def follow_name(self, name: str, queue: str = "") -> list[KindsOfName]:
        """A task name may have been blocked or unblocked, or its new workflows held or let go.
        Returns its kinds that this concerns; with `queue` only the held ones of that queue."""
        is_open, held = (name, "") not in self.blocks, self.held_names.get(name, {})
        followed = []
        if name in self.task_names and not queue:
            followed.append(self.task_names[name])
            self._set("", followed[-1].barrier, is_open)
        for one in [queue] if queue else sorted(held):
            if one in held:
                followed.append(held[one])
                self._set("", held[one].barrier, is_open and not self.holds(one, name))
        return followed

    def blocks_lane(self, name: str, lane: str) -> bool:
        """Whether a block that names a lane holds back tasks of this name and lane."""
        return bool(lane) and (("", lane) in self.blocks or (name, lane) in self.blocks)

    # --- held workflows ---------------------------------------------------------------------------

    def holds(self, queue: str, name: str) -> bool:
        """Whether new workflows of a name have to wait. They begin if their name takes little room:
        those that take much may be waiting for their signals."""
        return self.name_share > 0 and name_size(self.records.view, queue, name) >= self.name_share

    def count_held(self, line: Line, sign: int, size: int) -> None:
        """A task of this size has entered (`sign` 1) or left (-1) the ready ones of a held line."""
        # A debounce may have changed the size of a task meanwhile.
        growth = max(sign * size, -line.held_size) if line.ready else -line.held_size
        line.held_size += growth
        self._count_held(line.name.queue, sign, growth)

    def _count_held(self, queue: str, count: int, size: int) -> None:
        self.held_size += size
        for one in ("", queue):
            if total := self.held_counts.pop(one, 0) + count:
                self.held_counts[one] = total

    # --- reservations -----------------------------------------------------------------------------

    def set_reservation(self, line: Line, until: int) -> None:
        """Gives a line that has none a reservation until a time; 0 ends the one that it has."""
        rank = (until or line.reserved_until) << NUMBER_BITS | line.number
        self.reservations.move(line, OUT if until else rank, rank if until else OUT)
        line.reserved_until = until
        for rate in line.rates():
            rate.reserved_by = line.number if until else 0
        if line.concurrency:
            line.lane.reserved_by = line if until else None
        if until:
            line.kind.named.reserved.add(line)
        else:
            line.kind.named.reserved.remove(line)
        self.follow_privilege(line)
        self.withhold(line)

    def end_reservations_in(self, queue: str) -> None:
        """The queue is paused."""
        for line in [one for one in self.reservations.at.values() if one.name.queue == queue]:
            self.end_reservation(line)

    def end_reservation(self, line: Line) -> None:
        """What was kept free for a line is free for all again."""
        if line.reserved_until:
            self.set_reservation(line, 0)
            self.records.changed[line.key] = line.encode

    def withhold(self, line: Line) -> None:
        """Keeps room free for a reserved line: in its rates, the longest period first, and then in
        the rest. While it has to wait for one rate, nothing behind that rate is kept free."""
        limits = line.kind.limits
        goes_on = bool(line.reserved_until) and not any(one.closed_until for one in limits)
        for rate in sorted(line.rates(), key=_shorter_period):
            rate.is_withheld = goes_on
            goes_on = goes_on and not 0 < rate.rate <= rate.started
            self._follow(rate)
        if line.concurrency and line.lane.is_withheld != goes_on:
            line.lane.is_withheld = goes_on
            line.lane.rerank()
            self.readied.add(line.name.queue)

    def follow_privilege(self, line: Line) -> None:
        """A line may use what is withheld if it has a reservation, or if a run waits for it."""
        old, is_privileged = line.kind, bool(line.reserved_until or line.wait_count)
        if old.name.is_privileged != is_privileged:
            line.change_kind(self._enter_kind(line.band, line.name, is_privileged))
            self._leave_kind(line.band, old)
            self.readied.add(line.name.queue)

    # --- lines ------------------------------------------------------------------------------------

    def add_line(self, name: LineName, token: int, now: int, *, keeps_sums: bool) -> Line:
        """A new line, with what it needs. `token`: the last that was given out. `keeps_sums`:
        whether the rules of feature level 3 hold (`shares.py`)."""
        bands = self.bands.setdefault(name.queue, {})
        band = bands.get(name.priority)
        if band is None:
            band = bands[name.priority] = Band(name.queue, name.priority, token)
            self.records.add(band.clock.key, band.clock.encode)
        for lane in ("", name.lane):
            share = band.shares.get(lane)
            if share is None:
                share = Share(name.queue, name.priority, lane, band.clock.admit(now))
                if keeps_sums:
                    self.records.changed[band.clock.key] = band.clock.encode
                share.owed = max(0, band.clock.served - share.worked)
                share.is_new = keeps_sums and bool(lane)
                band.shares[lane] = share
                self.records.add(share.key, share.encode)
            elif share.kept_until:
                idle = share.kept_until, name.queue, name.priority, lane
                del self.idle[bisect_left(self.idle, idle)]
                share.kept_until = 0
                band.clock.catch_up(share)
                self.records.changed[share.key] = share.encode
        if name.rate and (name.queue, name.lane, name.rate) not in self.lane_rates.held:
            self.lane_rates.take_up((name.queue, name.lane, name.rate), now)
        line = self._hold(self.records.next_number(), name)
        self.records.add(line.key, line.encode)
        if line.rate is not None:
            self.review(line.rate)
        return line

    def _hold(self, number: int, name: LineName) -> Line:
        band = self.bands[name.queue][name.priority]
        lane = self.find_lane(name.queue, name.lane)
        if lane is None:
            # A line without a lane gets one that no other line knows.
            lane = Lane(self.weights.get(name.lane, 1))
            if name.lane:
                self.lanes.setdefault(name.lane, {})[name.queue] = lane
                insort(self.lane_names, (name.queue, name.lane))
        line = Line(number, name, band, self._enter_kind(band, name, False), lane)
        line.is_blocked = self.blocks_lane(name.name, name.lane)
        if name.rate:
            line.rate = self.lane_rates.held[name.queue, name.lane, name.rate]
            line.rate.line_count += 1
        lane.lines.append(line)
        self.lines[number] = self.line_by_name[name] = line
        self.lines_of.setdefault(name.queue, {})[number] = line
        self._share_fronts()
        return line

    def find_lane(self, queue: str, name: str) -> Lane | None:
        """The lane, if it has tasks in this queue."""
        queues = self.lanes.get(name)
        return None if queues is None else queues.get(queue)

    def _enter_kind(self, band: Band, line: LineName, is_privileged: bool) -> Kind:
        keeps = line.until_end == KEEPS
        name = KindName(line.name, line.limits, bool(line.lane), is_privileged, line.is_held, keeps)
        kind = band.kinds.get(name)
        if kind is None:
            limits = [self.limit(one) for one in limit_names(name.limits)]
            kind = band.kinds[name] = Kind(band, name, self._named(line), limits)
            for limit in limits:
                limit.kind_count += 1
        kind.line_count += 1
        return kind

    def _named(self, line: LineName) -> KindsOfName:
        names, key = self.task_names, line.name
        if line.is_held:
            names, key = self.held_names.setdefault(line.name, {}), line.queue
        if key not in names:
            names[key] = KindsOfName()
            self.follow_name(line.name, line.queue if line.is_held else "")
        return names[key]

    def _leave_kind(self, band: Band, kind: Kind) -> None:
        kind.line_count -= 1
        if kind.line_count:
            return
        del band.kinds[kind.name]
        kind.barrier.remove(kind)
        name = kind.name.name
        if not kind.barrier.gates and kind.name.is_held:
            del self.held_names[name][kind.queue]
            if not self.held_names[name]:
                del self.held_names[name]
        elif not kind.barrier.gates:
            del self.task_names[name]
        kind.gate.leave()
        for limit in kind.limits:
            limit.kind_count -= 1
            self.forget_if_unused(limit)

    def remove_line(self, line: Line, now: int, *, keeps_sums: bool) -> None:
        """All its tasks have ended. What only it has needed goes with it."""
        name, band, lane = line.name, line.band, line.lane
        del self.lines[line.number]
        del self.line_by_name[name]
        del self.lines_of[name.queue][line.number]
        if not self.lines_of[name.queue]:
            del self.lines_of[name.queue]
        self._share_fronts()
        self.records.remove(line.key)
        lane.lines.remove(line)
        self._leave_kind(band, line.kind)
        if line.rate is not None:
            self._leave_rate(line.rate, now)
        if name.lane and not lane.lines:
            del self.lanes[name.lane][name.queue]
            if not self.lanes[name.lane]:
                del self.lanes[name.lane]
            del self.lane_names[bisect_left(self.lane_names, (name.queue, name.lane))]
        if not name.lane or any(other.band is band for other in lane.lines):
            self._drop_if_unused(band)
        elif keeps_sums:
            self._keep_idle(band, name.lane, now)
        else:
            self._drop_share(band, name.lane)

    def _leave_rate(self, rate: LaneRate, now: int) -> None:
        rate.line_count -= 1
        if not rate.line_count:
            self.rates_due.move(rate, rate.rank, OUT)
            self.lane_rates.put_away(rate, now)

    def _keep_idle(self, band: Band, lane: str, now: int) -> None:
        share = band.shares[lane]
        band.clock.go_idle(share, now)
        if not share.kept_until:
            self._drop_share(band, lane)
            return
        self.records.changed[share.key] = share.encode
        self.records.changed[band.clock.key] = band.clock.encode
        insort(self.idle, (share.kept_until, band.queue, band.priority, lane))
        if len(self.idle) > IDLE_COUNT_MAX:
            self.forget_idle(NEVER, 1)

    def idle_due(self) -> int:
        """Cluster time at which an idle lane is forgotten next."""
        return self.idle[0][0] if self.idle else NEVER

    def forget_idle(self, now: int, count_max: int) -> int:
        """Forgets the sums of lanes that have been idle for long enough; returns how many."""
        over = [one for one in self.idle[:count_max] if one[0] <= now]
        del self.idle[: len(over)]
        for _, queue, priority, lane in over:
            self._drop_share(self.bands[queue][priority], lane)
        return len(over)

    def _drop_share(self, band: Band, lane: str) -> None:
        self.records.remove(band.shares.pop(lane).key)
        self._drop_if_unused(band)

    def _drop_if_unused(self, band: Band) -> None:
        if band.kinds or len(band.shares) > 1:
            return
        self.records.remove(band.shares[""].key)
        self.records.remove(band.clock.key)
        del self.bands[band.queue][band.priority]
        if not self.bands[band.queue]:
            del self.bands[band.queue]

    def _share_fronts(self) -> None:
        self.front_max = max(2, min(FRONT_MAX, FRONT_TOTAL // (len(self.lines) + 1)))


def asks(line: Line) -> bool:
    """Whether a line was overtaken in two places, and so asks for a reservation."""
    return bool(line.overtaken & (line.overtaken - 1))


def _shorter_period(rate: Rate) -> int:
    return -rate.period_ms if rate.rate else 0
