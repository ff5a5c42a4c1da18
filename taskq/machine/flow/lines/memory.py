"""The in-memory state of flow control, which a node loads from its records at startup.

Flow control decides when a ready task may start. Users control this with limits, lanes and blocks.

The package's `__init__.py` defines the terms, and has an example.

The tasks themselves stay on disk, so memory grows with the number of lines only.
"""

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

# The number of ready tasks that all lines together cache in `Line.front`. They take about 10 MiB.
FRONT_TOTAL = 131_072
# The bounds on that number for a single line.
FRONT_MAX = 512
_FRONT_MIN: Final = 2
# Rates and reservations are sorted by one integer. Its high bits are the due time. This many low
# bits hold the number of the rate or line, which breaks ties.
NUMBER_BITS: Final = 64
# The number of idle lanes whose shares are kept, at about 500 bytes each. If there are more, the
# share that would expire first is deleted.
IDLE_COUNT_MAX = 20_000


class Flow:
    """Owns all objects of flow control, and creates and deletes them as tasks need them.

    A line exists only while it has tasks. Kinds and lanes exist only while they have lines. Code
    that changes a stored object must add it to `records.changed`.
    """

    def __init__(self, view: View) -> None:
        self.records = records.Records(view)
        load = self.records.load
        # When to delete two types of records: the unique keys that completed tasks still keep, and
        # the rates of lanes that have no tasks.
        self.kept_keys = DueIndex(view, records.KEY_DUE, self.records.keys_low)

        # The weight of each lane that does not have the default weight of 1.
        self.weights: dict[str, int] = {lane: weight for (lane,), (weight,) in load(records.WEIGHT)}
        self.weighted_names = sorted(self.weights)
        # The blocks by task name and lane. An empty string matches any name or lane.
        self.blocks: dict[tuple[str, str], Block] = {
            (name, lane): Block(*fields) for (name, lane), fields in load(records.BLOCK)
        }
        self.block_order = BlockOrder(self.blocks)

        # Limits and rates.
        self.limits: dict[str, RunLimit] = {}  # Includes deleted limits that tasks still name.
        self.limit_names: list[str] = []  # Sorted, without the deleted limits.
        self.lane_rates = LaneRates(self.records, self.kept_keys)
        self.rates_due: Ranking[Rate] = Ranking()  # Closed limits and rates, by reopening time.

        # Bands, kinds, lanes and lines.
        self.bands: dict[str, dict[int, Band]] = {}  # By queue, then by priority.
        self.task_names: dict[str, KindsOfName] = {}  # By task name.
        self.lanes: dict[str, dict[str, Lane]] = {}  # By lane name, then by queue.
        self.lane_names: list[tuple[str, str]] = []  # Sorted pairs of queue and lane name.
        # The shares of lanes without tasks, as sorted (expiry time, queue, priority, lane).
        self.idle: list[tuple[int, str, int, str]] = []
        self.lines: dict[int, Line] = {}  # By line number.
        self.line_by_name: dict[LineName, Line] = {}
        self.lines_of: dict[str, dict[int, Line]] = {}  # By queue, then by ascending line number.
        self.front_max = FRONT_MAX  # The number of ready tasks that each line may cache.

        # While the workflows in progress exceed `steps_max_bytes`, new workflows are *held* in
        # separate lines. `name_share` is then the number of bytes that the workflows of one name
        # may use before new ones are held. At other times, it is 0.
        record = view.get(records.HOLDS)
        self.name_share: int = 0 if record is None else unpack(record)[0]
        self.held_names: dict[str, dict[str, KindsOfName]] = {}  # By task name, then by queue.
        self.held_counts: dict[str, int] = {}  # Held workflows by queue. The key "" has the total.
        self.held_sizes: dict[str, int] = {}  # Their bytes, with the same keys.

        # A starved line asks for a reservation, which keeps capacity free (`reservations.py`).
        self.asking: dict[str, list[int]] = {}  # The sorted numbers of such lines, by queue.
        self.reservations: Ranking[Line] = Ranking()  # Lines with a reservation, by its expiry.
        self.waits = Waits(self.records, self.lines, self.update_privilege)

        # Temporary data about the log entry that is being applied.
        # Maps the name of each limit that has capacity again to the queues that were waiting for
        # it. The key "" has the queues that were waiting for something else, such as the end of a
        # block.
        self.opened: dict[str, list[str]] = {}
        self.readied: set[str] = set()  # The queues in which more tasks may now be able to start.
        self.notices: list[tuple[str, bytes]] = []  # The URL and body of each webhook to send.
        self.keepers_from: dict[bytes, list[Task]] = {}  # The cache of `slots.keepers_from`.
        self.returned_token = 0  # The lease token of the task that a worker is returning unstarted.

        # How many webhook deliveries have exceeded their backlog limit since the last report, and
        # the receiver of the latest such delivery. Both serve monitoring, and are not replicated.
        self.overflow_count = 0
        self.overflow_receiver = ""
        self._load()

    def _load(self) -> None:
        """Loads limits, bands, shares and lines, and then computes everything derived from them."""
        load = self.records.load
        for (name,), fields in load(records.LIMIT):
            self.limit(name).decode(fields)
        self.limit_names = sorted(self.limits)
        for (queue, priority), fields in load(records.BAND):
            band = Band(queue, priority, since_token=0)
            self.bands.setdefault(queue, {})[priority] = band
            band.clock.decode(fields)
        for (queue, priority, lane), fields in load(records.SHARE):
            share = Share(queue, priority, lane, worked=0)
            self.bands[queue][priority].shares[lane] = share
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
        for rate in self.lane_rates.held.values():  # All lane rates that are in memory.
            self.review(rate)
        for line in self.lines.values():
            line.rerank()
        # Discard the notifications that loading has caused as a side effect.
        self.opened = {}
        self.readied = set()

    def _load_line(self, number: int, fields: list[Any]) -> None:
        line = self._build_line(number, LineName(*fields[0]))
        line.decode(fields)
        if line.ready:
            line.count_ready(line.ready)
            if line.name.is_held:
                self._count_held(line.name.queue, line.ready, line.held_size)
        line.count_slots(line.slots)
        if wants_reservation(line):
            self.asking.setdefault(line.name.queue, []).append(number)

    def limit(self, name: str) -> RunLimit:
        """Returns the limit with this name. If it is unknown, creates one without any bounds."""
        if name not in self.limits:
            self.limits[name] = RunLimit(name)
        return self.limits[name]

    def find_limit(self, name: str) -> RunLimit | None:
        """Returns the limit with this name, or None if it is unknown or was deleted."""
        limit = self.limits.get(name)
        if limit is None or not limit.number:  # A deleted limit has the number 0.
            return None
        return limit

    def review(self, rate: Rate) -> None:
        """Propagates a change of a limit or lane rate to its lines and its reservation."""
        if rate.reserved_by:
            self.withhold(self.lines[rate.reserved_by])
        else:
            self._update_rate(rate)

    def _update_rate(self, rate: Rate) -> None:
        """Updates a limit's barriers or a lane's ranks, and schedules the rate's reopening."""
        is_open = rate.room_for_all() > 0
        if isinstance(rate, RunLimit):
            # The three barriers apply to lines that may use reserved capacity, to ordinary lines,
            # and to tasks that still have their capacity from an earlier run.
            self._set_barrier(rate.name, rate.for_privileged, is_open=rate.room() > 0)
            self._set_barrier(rate.name, rate.for_all, is_open)
            self._set_barrier("", rate.for_keepers, is_open=not rate.closed_until)
        elif isinstance(rate, LaneRate):
            self.lane_of(rate).rerank()
            queue, _, _ = rate.name
            self.readied.add(queue)
        due = 0 if is_open else rate.due()
        rank = OUT
        if due:
            rank = (due << NUMBER_BITS) | rate.number
        if rank != rate.rank:
            self.rates_due.move(rate, rate.rank, rank)
            rate.rank = rank

    def lane_of(self, rate: LaneRate) -> Lane:
        """Returns the lane that a rate belongs to. The rate must be in use by a line."""
        queue, lane, _ = rate.name
        return self.lanes[lane][queue]

    def _set_barrier(self, limit: str, barrier: Barrier, is_open: bool) -> None:
        """Opens or closes a barrier. On opening, adds the waiting queues to `opened[limit]`."""
        if is_open and not barrier.is_open:
            self.opened.setdefault(limit, []).extend(barrier.open())
        elif barrier.is_open and not is_open:
            barrier.close()

    def forget_if_unused(self, limit: RunLimit) -> None:
        """Removes a deleted limit from memory, unless tasks still name it."""
        if not limit.number and not limit.kind_count:
            del self.limits[limit.name]

    def follow_name(self, name: str, queue: str = "") -> list[KindsOfName]:
        """Opens or closes the barriers of a task name, and returns the affected groups of kinds.

        Call this when the name is blocked or unblocked, and whenever the result of `holds` may have
        changed. If `queue` is given, only the held workflows of that queue are affected.
        """
        is_open = (name, "") not in self.blocks
        affected = []
        if name in self.task_names and not queue:
            kinds = self.task_names[name]
            affected.append(kinds)
            self._set_barrier("", kinds.barrier, is_open)
        held_by_queue = self.held_names.get(name, {})
        queue_names = [queue] if queue else sorted(held_by_queue)
        for queue_name in queue_names:
            if queue_name in held_by_queue:
                kinds = held_by_queue[queue_name]
                affected.append(kinds)
                may_start = is_open and not self.holds(queue_name, name)
                self._set_barrier("", kinds.barrier, may_start)
        return affected

    def blocks_lane(self, name: str, lane: str) -> bool:
        """Returns whether a lane is blocked, either entirely or for the task name `name`."""
        return bool(lane) and (("", lane) in self.blocks or (name, lane) in self.blocks)

    def holds(self, queue: str, name: str) -> bool:
        """Returns whether new workflows with this queue and name must wait.

        They may start if the existing workflows of that name use less than `name_share` bytes. This
        avoids a deadlock: the workflows that fill the storage may be waiting for a signal from a
        new workflow with another name.
        """
        return self.name_share > 0 and name_size(self.records.view, queue, name) >= self.name_share

    def count_held(self, line: Line, sign: int, size: int) -> None:
        """Counts a ready task of `size` bytes that entered (`sign` 1) or left (-1) a held line."""
        # A debounce may have resized a waiting task, so `size` can differ between entry and exit.
        growth = -line.held_size  # If the line is now empty, its total returns to 0.
        if line.ready:
            growth = max(sign * size, -line.held_size)  # The total never falls below 0.
        line.held_size += growth
        self._count_held(line.name.queue, sign, growth)

    def _count_held(self, queue: str, count: int, size: int) -> None:
        for key in ("", queue):  # The total of all queues, and that of this queue.
            total_size = self.held_sizes.pop(key, 0) + size
            if total_size:
                self.held_sizes[key] = total_size
            total = self.held_counts.pop(key, 0) + count
            if total:
                self.held_counts[key] = total

    def set_reservation(self, line: Line, until: int) -> None:
        """Gives a line a new reservation that expires at `until`, or ends it if `until` is 0."""
        if until:
            rank = (until << NUMBER_BITS) | line.number
            self.reservations.move(line, OUT, rank)
            line.kind.named.reserved.add(line)
        else:
            rank = (line.reserved_until << NUMBER_BITS) | line.number
            self.reservations.move(line, rank, OUT)
            line.kind.named.reserved.remove(line)
        line.reserved_until = until
        for rate in line.rates():
            rate.reserved_by = line.number if until else 0
        if line.concurrency:
            line.lane.reserved_by = line if until else None
        self.update_privilege(line)
        self.withhold(line)

    def end_reservations_in(self, queue: str) -> None:
        """Ends all reservations in a queue. Called when the queue is paused."""
        reserved = [line for line in self.reservations.at.values() if line.name.queue == queue]
        for line in reserved:
            self.end_reservation(line)

    def end_reservation(self, line: Line) -> None:
        """Ends the line's reservation, if it has one, and releases the withheld capacity."""
        if line.reserved_until:
            self.set_reservation(line, until=0)
            self.records.changed[line.key] = line.encode

    def withhold(self, line: Line) -> None:
        """Updates which capacity is kept free for the line's reservation.

        Capacity is withheld in this order: rates from the longest period to the shortest, limits
        without a rate, and finally the lane. Withholding stops after the first rate that is used
        up, because the line cannot start before that rate reopens.
        """
        limits = line.kind.limits
        withholds = bool(line.reserved_until) and not any(limit.closed_until for limit in limits)
        for rate in sorted(line.rates(), key=_longest_period_first):
            rate.is_withheld = withholds
            if 0 < rate.rate <= rate.started:  # The rate is used up.
                withholds = False
            self._update_rate(rate)
        if line.concurrency and line.lane.is_withheld != withholds:
            line.lane.is_withheld = withholds
            line.lane.rerank()
            self.readied.add(line.name.queue)

    def update_privilege(self, line: Line) -> None:
        """Moves a line to a privileged kind or back, as necessary.

        A privileged line may use withheld capacity. A line is privileged while it has a
        reservation, or while a running task waits for one of its tasks.
        """
        old = line.kind
        is_privileged = bool(line.reserved_until or line.wait_count)
        if old.name.is_privileged != is_privileged:
            line.change_kind(self._enter_kind(line.band, line.name, is_privileged))
            self._leave_kind(line.band, old)
            self.readied.add(line.name.queue)

    def add_line(self, name: LineName, token: int, now: int, *, keeps_idle_shares: bool) -> Line:
        """Creates and stores a line, along with any missing band, shares and lane rate.

        - `token`: the latest lease token that was issued.
        - `now`: the cluster time.
        - `keeps_idle_shares`: whether idle lanes keep their shares (from feature level 3 on).
        """
        bands = self.bands.setdefault(name.queue, {})
        band = bands.get(name.priority)
        if band is None:
            band = Band(name.queue, name.priority, token)
            bands[name.priority] = band
            self.records.add(band.clock.key, band.clock.encode)
        for lane in ("", name.lane):  # Every band also has a share for the tasks without a lane.
            share = band.shares.get(lane)
            if share is None:
                share = Share(name.queue, name.priority, lane, band.clock.admit(now))
                if keeps_idle_shares:
                    self.records.changed[band.clock.key] = band.clock.encode
                # A lane that starts behind the band's clock is allowed to catch up.
                share.owed = max(0, band.clock.served - share.worked)
                share.is_new = keeps_idle_shares and bool(lane)
                band.shares[lane] = share
                self.records.add(share.key, share.encode)
            elif share.kept_until:  # An idle lane has tasks again.
                idle = (share.kept_until, name.queue, name.priority, lane)
                del self.idle[bisect_left(self.idle, idle)]
                share.kept_until = 0
                band.clock.catch_up(share)
                self.records.changed[share.key] = share.encode
        if name.rate and (name.queue, name.lane, name.rate) not in self.lane_rates.held:
            self.lane_rates.take_up((name.queue, name.lane, name.rate), now)
        line = self._build_line(self.records.next_number(), name)
        self.records.add(line.key, line.encode)
        if line.rate is not None:
            self.review(line.rate)
        return line

    def _build_line(self, number: int, name: LineName) -> Line:
        """Builds the object for a new or loaded line, and adds it to all indexes."""
        band = self.bands[name.queue][name.priority]
        lane = self.find_lane(name.queue, name.lane)
        if lane is None:
            # A line without a lane gets a private `Lane` object, which is not indexed.
            lane = Lane(self.weights.get(name.lane, 1))
            if name.lane:
                self.lanes.setdefault(name.lane, {})[name.queue] = lane
                insort(self.lane_names, (name.queue, name.lane))
        kind = self._enter_kind(band, name, is_privileged=False)
        line = Line(number, name, band, kind, lane)
        line.is_blocked = self.blocks_lane(name.name, name.lane)
        if name.rate:
            line.rate = self.lane_rates.held[name.queue, name.lane, name.rate]
            line.rate.line_count += 1
        lane.lines.append(line)
        self.lines[number] = line
        self.line_by_name[name] = line
        self.lines_of.setdefault(name.queue, {})[number] = line
        self._update_front_max()
        return line

    def find_lane(self, queue: str, name: str) -> Lane | None:
        """Returns the lane with this name, or None if it has no tasks in the queue."""
        queues = self.lanes.get(name)
        return None if queues is None else queues.get(queue)

    def _enter_kind(self, band: Band, line: LineName, is_privileged: bool) -> Kind:
        """Returns the kind for a line, creating it if necessary, and counts the line in it."""
        has_lane = bool(line.lane)
        keeps_slots = line.until_end == KEEPS
        name = KindName(line.name, line.limits, has_lane, is_privileged, line.is_held, keeps_slots)
        kind = band.kinds.get(name)
        if kind is None:
            limits = [self.limit(limit_name) for limit_name in limit_names(name.limits)]
            kind = Kind(band, name, self._kinds_of_name(line), limits)
            band.kinds[name] = kind
            for limit in limits:
                limit.kind_count += 1
        kind.line_count += 1
        return kind

    def _kinds_of_name(self, line: LineName) -> KindsOfName:
        """Returns the `KindsOfName` that a line belongs to, creating it if necessary."""
        if line.is_held:
            held_by_queue = self.held_names.setdefault(line.name, {})
            if line.queue not in held_by_queue:
                held_by_queue[line.queue] = KindsOfName()
                self.follow_name(line.name, line.queue)
            return held_by_queue[line.queue]
        if line.name not in self.task_names:
            self.task_names[line.name] = KindsOfName()
            self.follow_name(line.name)
        return self.task_names[line.name]

    def _leave_kind(self, band: Band, kind: Kind) -> None:
        """Decrements a kind's line count, and deletes the kind if no line is left."""
        kind.line_count -= 1
        if kind.line_count:
            return
        del band.kinds[kind.name]
        kind.barrier.remove(kind)
        name = kind.name.name
        # Delete the `KindsOfName` together with its last kind. Its remaining kinds are listed in
        # `barrier.gates`.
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

    def remove_line(self, line: Line, now: int, *, keeps_idle_shares: bool) -> None:
        """Deletes an empty line, and all objects that no other line needs."""
        name = line.name
        band = line.band
        lane = line.lane
        del self.lines[line.number]
        del self.line_by_name[name]
        del self.lines_of[name.queue][line.number]
        if not self.lines_of[name.queue]:
            del self.lines_of[name.queue]
        self._update_front_max()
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
            # The share stays: it is the band's share for tasks without a lane, or another line of
            # this lane still uses it.
            self._drop_if_unused(band)
        elif keeps_idle_shares:
            self._keep_idle(band, name.lane, now)
        else:
            self._drop_share(band, name.lane)

    def _leave_rate(self, rate: LaneRate, now: int) -> None:
        """Decrements a lane rate's line count, and unloads the rate if no line is left."""
        rate.line_count -= 1
        if not rate.line_count:
            self.rates_due.move(rate, rate.rank, OUT)
            self.lane_rates.put_away(rate, now)

    def _keep_idle(self, band: Band, lane: str, now: int) -> None:
        """Schedules the deletion of the share of a lane that has no more tasks."""
        share = band.shares[lane]
        band.clock.go_idle(share, now)
        if not share.kept_until:
            self._drop_share(band, lane)
            return
        self.records.changed[share.key] = share.encode
        self.records.changed[band.clock.key] = band.clock.encode
        insort(self.idle, (share.kept_until, band.queue, band.priority, lane))
        if len(self.idle) > IDLE_COUNT_MAX:
            # With the time `NEVER`, every share counts as expired, so this deletes the first one.
            self.forget_idle(NEVER, count_max=1)

    def idle_due(self) -> int:
        """Returns the cluster time at which the next share of an idle lane expires, or `NEVER`."""
        if not self.idle:
            return NEVER
        kept_until, _, _, _ = self.idle[0]
        return kept_until

    def forget_idle(self, now: int, count_max: int) -> int:
        """Deletes up to `count_max` expired shares of idle lanes, and returns their number."""
        count = 0
        for kept_until, queue, priority, lane in self.idle[:count_max]:
            if kept_until > now:
                break
            self._drop_share(self.bands[queue][priority], lane)
            count += 1
        del self.idle[:count]
        return count

    def _drop_share(self, band: Band, lane: str) -> None:
        self.records.remove(band.shares.pop(lane).key)
        self._drop_if_unused(band)

    def _drop_if_unused(self, band: Band) -> None:
        """Deletes a band once its last line and the share of its last lane are gone."""
        if band.kinds or len(band.shares) > 1:  # The share "" always exists.
            return
        self.records.remove(band.shares[""].key)
        self.records.remove(band.clock.key)
        del self.bands[band.queue][band.priority]
        if not self.bands[band.queue]:
            del self.bands[band.queue]

    def _update_front_max(self) -> None:
        """Divides `FRONT_TOTAL` evenly among the lines."""
        # The `+ 1` avoids a division by zero when there are no lines.
        self.front_max = max(_FRONT_MIN, min(FRONT_MAX, FRONT_TOTAL // (len(self.lines) + 1)))


def wants_reservation(line: Line) -> bool:
    """Returns whether a line is starved, because it was overtaken in at least two places.

    `line.overtaken` has one bit for each limit or lane in which a later task went first.
    """
    # `bits & (bits - 1)` clears the lowest set bit.
    return bool(line.overtaken & (line.overtaken - 1))


def _longest_period_first(rate: Rate) -> int:
    """Returns a sort key that puts long periods first, and limits without a rate last."""
    return -rate.period_ms if rate.rate else 0
