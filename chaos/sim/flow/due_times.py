"""Checks that schedules fire once per due time, never fire early, and count all missed times.

The schedules expire after the faults end. A clock that is a year ahead therefore creates no
additional due times.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any

from chaos.sim.clocks import WALL_START_SECS
from chaos.sim.flow.task import Known
from chaos.sim.world import World
from taskq.machine.machine import Machine
from taskq.machine.schedules.planner import JUMP_MS, LOOK_MS
from taskq.messages.schedules import DUE_HEADER, SCHEDULE_HEADER, GetSchedule, PutSchedule

QUEUE = "timed"
CRON, CRON_MS = "*/5 * * * * *", 5_000
START_MS = round(WALL_START_SECS * 1000) // CRON_MS * CRON_MS
END_MS = START_MS + 62_000
# So long schedules wait after a jump of the clocks, with the election before it.
CLOCK_WAIT_MS = 40_000


def _schedule(name: str, **fields: Any) -> PutSchedule:
    """Its tasks have its name."""
    usual = PutSchedule(name, QUEUE, name, catch_up="all", backoff_ms=100)
    return usual._replace(start_wall_ms=START_MS, end_wall_ms=END_MS, **fields)


SCHEDULES = {
    one.name: one
    for one in (
        _schedule("every", every_ms=1_300),
        _schedule("cron", cron=CRON, timezone="Pacific/Chatham", jitter_ms=900),
        _schedule("queued", every_ms=4_700, overlap="queue"),
        _schedule("skipping", every_ms=2_900, overlap="skip"),
        _schedule("latest", every_ms=2_300, catch_up="last", grace_ms=1_000),
        _schedule("limited", every_ms=5_300, terms={"lane": "acme", "lane_concurrency": "1"}),
    )
}


def _due_times(name: str) -> range:
    return range(START_MS, END_MS + 1, SCHEDULES[name].every_ms or CRON_MS)


class DueTimes:
    """The due times that have had a task. Times are the log's wall time."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._put_at: dict[str, int] = {}
        self._offset = 0  # of wall time against cluster time
        self._served: dict[str, set[int]] = defaultdict(set)

    def begin(self, elapsed: int, wall: int) -> None:
        """Adjusts the creation times for a forward jump of wall time. Call it before each entry.

        A schedule that has not run yet may have been put while wall time lagged behind the clocks.
        It was really put that much later. If it has waited for the clocks for over a minute, it
        starts at the jump.
        """
        jump = wall - elapsed - self._offset
        self._offset = wall - elapsed
        if jump + CLOCK_WAIT_MS <= JUMP_MS:
            return
        for name, put_at in self._put_at.items():
            if self._served[name]:
                continue
            waited_ms = wall - jump - put_at
            # The planner may overestimate the wait by the time between two polls.
            has_waited_long = waited_ms + LOOK_MS > JUMP_MS
            self._put_at[name] = wall + LOOK_MS if has_waited_long else put_at + jump

    def put(self, name: str, wall: int) -> None:
        """A schedule was put, perhaps again."""
        self._put_at.setdefault(name, wall)

    def made(self, headers: Mapping[str, str], wall: int) -> None:
        """A schedule has made a task."""
        self._world.counts["due times checked"] += 1
        name = headers[SCHEDULE_HEADER]
        due = round(datetime.fromisoformat(headers[DUE_HEADER]).timestamp() * 1000)
        if due in self._served[name]:
            self._world.violate(f"schedule: {name} has doubled its due time {due}")
        if due > wall or due not in _due_times(name):
            self._world.violate(f"schedule: {name} made a task at {wall} for {due}: not due")
        self._served[name].add(due)

    def check_overlaps(self, unfinished: Iterable[Known]) -> None:
        """After each entry that made tasks."""
        for name, count in Counter(one.name for one in unfinished if one.queue == QUEUE).items():
            if count > 1 and SCHEDULES[name].overlap != "all":
                self._world.violate(f"schedule: {count} runs of {name} overlap")

    def are_over(self, machine: Machine) -> bool:
        """Whether no schedule has a due time left."""
        return not any(machine.ask(GetSchedule(name, 1)).next_wall_ms for name in self._put_at)

    def check_end(self, machine: Machine) -> None:
        """Only a policy may leave a due time out, and then the schedule counts it."""
        for name, put_at in self._put_at.items():
            view, schedule = machine.ask(GetSchedule(name)), SCHEDULES[name]
            left_out = {due for due in _due_times(name) if due > put_at} - self._served[name]
            excused = view.skipped if schedule.overlap == "skip" else 0
            excused += view.missed if schedule.catch_up != "all" else 0
            if len(left_out) > excused:
                self._world.violate(f"schedule: {name} has missed {sorted(left_out)}")
