"""Defines the leader's maintenance jobs, which are called *duties*. `runner.py` runs them.

The state machine has no clock. So a lease expires, or a schedule fires, only when the leader
proposes a command for it. Most duties consist of two functions. One returns the command to propose,
if any. The other returns the time until the next check. Some duties only log warnings.

The functions receive two times. `elapsed_ms` is the cluster time. `wall_ms` is the wall-clock time.
"""

import structlog

from cluster.monitors.runner import Duty
from taskq.commands import Advance, Retain
from taskq.cron.due_times import zone_of
from taskq.limits import QUEUE_COUNT_MAX
from taskq.machine.machine import Machine
from taskq.machine.records.due import NEVER
from taskq.machine.rules.removal import small_dead_size
from taskq.machine.schedules.memory import Schedules
from taskq.machine.schedules.planner import LOOK_MS, Planner
from taskq.messages.schedules import Fire

log = structlog.get_logger("cluster.monitors.schedules")

# The longest time between two checks of deadlines.
ADVANCE_POLL_MS = 10_000

# How often schedules are checked if the cluster has none. Otherwise they are checked at least once
# a second (`LOOK_MS`), because the wall clock can jump.
IDLE_POLL_MS = 60_000

# The longest time between two checks for tasks to delete.
RETAIN_POLL_MS = 60_000
# Deletion is delayed by this long, so that one command can delete several tasks.
COLLECT_MS = 1_000
# A warning is logged this long before the oldest dead letter (a task that has failed permanently)
# is deleted.
WARN_MS = 86_400_000
# Warnings begin at this share of a limit.
WARN_PERCENT = 80
# The smallest batch size of `Retain`, the command that deletes old tasks. Such a batch takes a few
# milliseconds, even if every record must be read from disk.
PIECE_COUNT = 200

# After a restart of all nodes, cluster time continues from the last log entry. To limit the time
# that is lost, the leader writes a *time mark* entry when the log has been idle for this long.
MARK_MS = 10_000
# Replaces `MARK_MS` while cluster time matters only for the deletion of old tasks. A log always
# keeps its last two entries, so these marks also let an idle cluster erase deleted data from it.
AGE_MARK_MS = 3_600_000
# The command of a time mark. `Advance(n)` processes up to n expired deadlines, but here it serves
# only to put a new timestamp into the log.
_MARK = Advance(1)


def standard_duties() -> list[Duty]:
    """Returns the leader's duties, in the order in which they are checked."""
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
    """Returns an `Advance` command if a lease, worker timeout, delay or TTL has expired.

    One duty covers all four, because one `Advance` processes them in a fixed order. A lease and its
    worker that expire together must count as a single expiry.
    """
    # The next deadline in cluster time, and the next deadline in wall-clock time.
    by_elapsed, by_wall = machine.next_due()
    if by_elapsed <= elapsed_ms or by_wall <= wall_ms:
        return Advance()
    return None


def advance_wake_ms(machine: Machine, elapsed_ms: int, wall_ms: int) -> int:
    """Returns the time until the next deadline, up to `ADVANCE_POLL_MS`."""
    by_elapsed, by_wall = machine.next_due()
    return max(0, min(by_elapsed - elapsed_ms, by_wall - wall_ms, ADVANCE_POLL_MS))


class ScheduleMonitor:
    """Proposes a `Fire` when schedules are due. `taskq/machine/schedules` does the planning."""

    def __init__(self) -> None:
        self._planner = Planner()
        try:
            zone_of("Europe/London")  # an arbitrary zone, to test for the time zone database
        except ValueError:
            log.warning(
                "this machine has no time zone database: while this node is the leader, only"
                " schedules in UTC run. Install the package tzdata"
            )

    def begin(self, machine: Machine) -> None:
        """Resets the planner when this node becomes leader, or after a command was refused."""
        self._planner.begin(machine.state)

    def propose(self, machine: Machine, _: int, wall_ms: int) -> Fire | None:
        """Returns a `Fire` command if any schedule is due."""
        return self._planner.plan(machine.state, wall_ms)

    def wake_ms(self, machine: Machine, _: int, wall_ms: int) -> int:
        """Returns the time until the schedules must be checked again."""
        if not machine.state.memory(Schedules).names:
            return IDLE_POLL_MS
        due_wall_ms = self._planner.next_wake(machine.state, wall_ms)
        return max(0, min(due_wall_ms - wall_ms, LOOK_MS))


class RetentionPace:
    """Adapts the batch size of `Retain`, the command that deletes old tasks, to the load.

    It counts the tasks submitted and the tasks claimed since the previous batch. The next batch is
    twice the larger count. So tasks are deleted faster than they arrive, and batches stay small
    under light load.
    """

    def __init__(self) -> None:
        # The state's counters at the time of the previous batch.
        self._submitted = 0
        self._claimed = 0

    def propose(self, machine: Machine, elapsed_ms: int, wall_ms: int) -> Retain | None:
        """Returns the result of `propose_retain`, with an adapted batch size."""
        command = propose_retain(machine, elapsed_ms, wall_ms)
        if command is None:
            return None
        counters = machine.state.counters
        count = max(counters.submitted - self._submitted, counters.claimed - self._claimed)
        self._submitted = counters.submitted
        self._claimed = counters.claimed
        batch_size = max(2 * count, PIECE_COUNT)
        return Retain(min(batch_size, command.limit))


def propose_retain(machine: Machine, elapsed_ms: int, wall_ms: int) -> Retain | None:
    """Returns a `Retain` command if ended tasks or dead letters exceed an age or size limit."""
    due_ms, is_over_limit = machine.next_retention()
    # `age_ms` returns the current time on the clock that `due_ms` uses.
    now_ms = machine.age_ms(elapsed_ms, wall_ms)
    if is_over_limit or due_ms + COLLECT_MS <= now_ms:
        return Retain()
    return None


def retain_wake_ms(machine: Machine, elapsed_ms: int, wall_ms: int) -> int:
    """Returns the time until tasks must be deleted, up to `RETAIN_POLL_MS`."""
    due_ms, is_over_limit = machine.next_retention()
    now_ms = machine.age_ms(elapsed_ms, wall_ms)
    if is_over_limit:
        return 0
    return max(0, min(due_ms + COLLECT_MS - now_ms, RETAIN_POLL_MS))


def dead_letter_warning(machine: Machine) -> str:
    """Returns a warning if dead letters will soon be deleted, or "" otherwise.

    An operator may want to run those tasks again first.
    """
    # Small and large tasks are counted separately, and each total is compared with the limit.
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
    """Returns a command that records cluster time in the log, if the log has been idle too long.

    After a restart of all nodes, cluster time continues from the last entry. These *time marks*
    limit how much time is lost. If no deadline is pending, an hourly mark is enough, because
    retention periods are measured in days.
    """
    if elapsed_ms - machine.elapsed_ms >= _mark_ms(machine):
        return _MARK
    return None


def time_mark_wake_ms(machine: Machine, elapsed_ms: int, wall_ms: int) -> int:
    """Returns the time until the next time mark is needed."""
    due_ms = machine.elapsed_ms + _mark_ms(machine)
    return max(0, min(due_ms - elapsed_ms, AGE_MARK_MS))


def _mark_ms(machine: Machine) -> int:
    """Returns how long the log may be idle before it needs a time mark."""
    deadline_ms, _ = machine.next_due()
    if deadline_ms != NEVER:
        return MARK_MS
    next_schedule_ms = machine.state.memory(Schedules).next_wake()
    if next_schedule_ms != NEVER:
        return MARK_MS
    next_deletion_ms, _ = machine.next_retention()
    return AGE_MARK_MS if next_deletion_ms < NEVER or machine.state.deletion_count else NEVER


def queue_warning(machine: Machine) -> str:
    """Returns a warning if the number of queues is near its limit, or "" otherwise."""
    # Unused queues do not count, because the cluster evicts them to make room for new queues.
    count = machine.lasting_queue_count()
    if count * 100 < QUEUE_COUNT_MAX * WARN_PERCENT:
        return ""
    text = f"more than {WARN_PERCENT} % of the maximum of {QUEUE_COUNT_MAX} queues are in use"
    return f"{text}. At the maximum, submits to new queues are refused"


def workflow_warning(machine: Machine) -> str:
    """Returns a warning if the number or size of workflows is near its limit, or "" otherwise."""
    counts = machine.state.step_counts
    settings = machine.settings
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
