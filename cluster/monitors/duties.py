"""The leader's regular duties: deadlines, schedules, retention, marks of time, and early warnings.

The state machine has no clock, so something that is due happens only when the leader proposes an
entry for it. Each duty is a pair of functions of the state and the time: one returns the command to
propose, and the other says how long to wait until it is asked again. `runner.py` calls them.
"""

from __future__ import annotations

import structlog

from cluster.monitors.runner import Duty
from taskq.commands import Advance, Retain
from taskq.cron.due_times import zone_of
from taskq.levels import AGE_BY_CLUSTER_TIME
from taskq.limits import QUEUE_COUNT_MAX
from taskq.machine.machine import Machine
from taskq.machine.records.due import NEVER
from taskq.machine.rules.removal import small_dead_size
from taskq.machine.schedules.memory import Schedules
from taskq.machine.schedules.planner import LOOK_MS, Planner
from taskq.messages.schedules import Fire

log = structlog.get_logger("cluster.monitors.schedules")

# The longest time between two checks, even if the next deadline is further away.
ADVANCE_LOOK_MS = 10_000

# Wall time can move without an entry, so schedules are checked every LOOK_MS. While there are none,
# this is enough.
IDLE_LOOK_MS = 60_000

# The longest time between two checks, even if no task is due earlier.
RETAIN_LOOK_MS = 60_000
# Tasks are deleted this much later than they are due, so that one entry deletes several.
COLLECT_MS = 1_000
# The warning begins this long before the oldest dead letter is too old.
WARN_MS = 86_400_000
# Warnings begin at this share of a limit.
WARN_PERCENT = 80
# An entry deletes at least so many tasks, and as many forgotten ids. That takes some milliseconds
# even if each of them must be read from the disk.
PIECE_COUNT = 200

# The most cluster time that a restart of all nodes may lose.
MARK_MS = 10_000
# The same if only retention waits.
AGE_MARK_MS = 3_600_000
# The smallest Advance. Only the entry's time stamp matters.
_MARK = Advance(1)


def standard_duties() -> list[Duty]:
    """The duties of every leader, in the order in which they are checked."""
    schedules = ScheduleMonitor()
    return [
        Duty("leases", propose_advance, advance_wake_ms),
        Duty(
            "schedules", schedules.propose, schedules.wake_ms, begin=schedules.begin, submits=True
        ),
        Duty("retention", RetentionPace().propose, retain_wake_ms, dead_letter_warning),
        Duty("time mark", propose_time_mark, time_mark_wake_ms),
        Duty("queues", warning=queue_warning),
        Duty("workflows", warning=workflow_warning),
    ]


def propose_advance(machine: Machine, elapsed_ms: int, wall_ms: int) -> Advance | None:
    """An `Advance` if a lease, a worker, a delay or a TTL is due, by cluster time or by wall time.

    They are one duty, because one `Advance` acts on all of them in a fixed order. A lease and its
    worker that end together must count as one expiry.
    """
    by_elapsed, by_wall = machine.next_due()
    return Advance() if by_elapsed <= elapsed_ms or by_wall <= wall_ms else None


def advance_wake_ms(machine: Machine, elapsed_ms: int, wall_ms: int) -> int:
    """How long until something is due; at most `ADVANCE_LOOK_MS`."""
    by_elapsed, by_wall = machine.next_due()
    return max(0, min(by_elapsed - elapsed_ms, by_wall - wall_ms, ADVANCE_LOOK_MS))


class ScheduleMonitor:
    """Proposes a `Fire` when schedules are due. `taskq/machine/schedules` does the planning."""

    def __init__(self) -> None:
        self._planner = Planner()
        try:
            zone_of("Europe/London")
        except ValueError:
            log.warning(
                "this machine has no time zone database: while this node is the leader, only"
                " schedules in UTC run. Install the package tzdata"
            )

    def begin(self, machine: Machine) -> None:
        """This node leads from now on."""
        self._planner.begin(machine.state)

    def propose(self, machine: Machine, _: int, wall_ms: int) -> Fire | None:
        """A `Fire` if schedules have to be moved on."""
        return self._planner.plan(machine.state, wall_ms)

    def wake_ms(self, machine: Machine, _: int, wall_ms: int) -> int:
        """How long until a schedule is due."""
        if not machine.state.memory(Schedules).names:
            return IDLE_LOOK_MS
        return max(0, min(self._planner.next_wake(machine.state, wall_ms) - wall_ms, LOOK_MS))


class RetentionPace:
    """Keeps each `Retain` as small as the load allows: twice the tasks that came or started since
    the last one. So retention keeps up, and works off a backlog without holding up requests."""

    def __init__(self) -> None:
        self._submitted = self._claimed = 0

    def propose(self, machine: Machine, elapsed_ms: int, wall_ms: int) -> Retain | None:
        """As `propose_retain`."""
        command = propose_retain(machine, elapsed_ms, wall_ms)
        if command is None:
            return None
        counters = machine.state.counters
        count = max(counters.submitted - self._submitted, counters.claimed - self._claimed)
        self._submitted, self._claimed = counters.submitted, counters.claimed
        return Retain(min(max(2 * count, PIECE_COUNT), command.limit))


def propose_retain(machine: Machine, elapsed_ms: int, wall_ms: int) -> Retain | None:
    """A `Retain` if an ended task or a dead letter is too old, or a byte limit is exceeded."""
    due_ms, over = machine.next_retention()
    now_ms = machine.age_ms(elapsed_ms, wall_ms)
    return Retain() if over or due_ms + COLLECT_MS <= now_ms else None


def retain_wake_ms(machine: Machine, elapsed_ms: int, wall_ms: int) -> int:
    """How long until something is due; at most `RETAIN_LOOK_MS`."""
    due_ms, over = machine.next_retention()
    now_ms = machine.age_ms(elapsed_ms, wall_ms)
    return 0 if over else max(0, min(due_ms + COLLECT_MS - now_ms, RETAIN_LOOK_MS))


def dead_letter_warning(machine: Machine) -> str:
    """Warns before dead letters are deleted, because a person may still want to redrive them."""
    size = max(small_dead_size(machine.state), machine.state.large.totals.dead_size)
    size_max = machine.settings.dead_size_max
    if size > size_max:
        return (
            "dead letters exceed dead_letter_max_bytes: the oldest are deleted. Redrive or delete"
            " some (`taskq dead`), or raise the limit"
        )
    if size * 100 >= size_max * WARN_PERCENT:
        return (
            f"dead letters use more than {WARN_PERCENT} % of dead_letter_max_bytes. Above the"
            f" limit the oldest are deleted. Redrive or delete some (`taskq dead`), or raise the"
            f" limit"
        )
    now_ms = machine.age_ms(machine.elapsed_ms, machine.wall_ms)
    if machine.next_dead_drop_ms() - now_ms <= WARN_MS:
        return (
            "the oldest dead letters will reach dead_letter_retention_days within a day and be"
            " deleted. Redrive them if they are still needed (`taskq dead redrive --all`)"
        )
    return ""


def propose_time_mark(machine: Machine, elapsed_ms: int, wall_ms: int) -> Advance | None:
    """Writes cluster time to the log while a deadline is pending and no other entry is written.

    So a restart of all nodes loses only a little of the time that has passed. If only retention
    waits, a mark every hour is enough, because it counts in days.
    """
    return _MARK if elapsed_ms - machine.elapsed_ms >= _mark_ms(machine) else None


def time_mark_wake_ms(machine: Machine, elapsed_ms: int, wall_ms: int) -> int:
    """How long until the log's cluster time is old."""
    return max(0, min(machine.elapsed_ms + _mark_ms(machine) - elapsed_ms, AGE_MARK_MS))


def _mark_ms(machine: Machine) -> int:
    """How old the log's cluster time may become."""
    if machine.next_due()[0] != NEVER or machine.state.memory(Schedules).next_wake() != NEVER:
        return MARK_MS
    kept = machine.runs(AGE_BY_CLUSTER_TIME) and machine.next_retention()[0] < NEVER
    return AGE_MARK_MS if kept else NEVER


def queue_warning(machine: Machine) -> str:
    """Warns early that the limit of queues will be reached."""
    count = machine.lasting_queue_count()
    if count * 100 < QUEUE_COUNT_MAX * WARN_PERCENT:
        return ""
    text = f"more than {WARN_PERCENT} % of the maximum of {QUEUE_COUNT_MAX} queues are in use"
    if machine.makes_room_for_queues:
        return f"{text}. At the maximum, submits to new queues are refused"
    return (
        f"{text}, including empty ones. At the maximum, submits to new queues are refused. Delete"
        " empty queues with `taskq queues delete NAME`. After `taskq cluster upgrade` they are"
        " replaced automatically"
    )


def workflow_warning(machine: Machine) -> str:
    """Warns early that new workflows will be refused, because of their number or their size."""
    counts, settings = machine.state.step_counts, machine.settings
    for setting, used, allowed in (
        ("suspended_max", counts.begun, settings.suspended_max),
        ("steps_max_bytes", counts.live_size, settings.steps_size_max),
    ):
        if used * 100 >= allowed * WARN_PERCENT:
            return (
                f"workflows use more than {WARN_PERCENT} % of broker.{setting}. At the limit, new"
                " workflows wait or are refused. Cancel some, or raise the limit"
            )
    return ""
