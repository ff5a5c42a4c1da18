"""Schedules: proposes a `Fire` when some are due. The planning is in `taskq/machine/schedules`."""

from __future__ import annotations

import structlog

from taskq.cron.due_times import zone_of
from taskq.machine.machine import Machine
from taskq.machine.schedules.memory import Schedules
from taskq.machine.schedules.planner import LOOK_MS, Planner
from taskq.messages.schedules import Fire

log = structlog.get_logger(__name__)

# Wall time can move without an entry, so schedules are checked every LOOK_MS. While there are none,
# this is enough.
IDLE_LOOK_MS = 60_000


class ScheduleMonitor:
    """The functions of the duty."""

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
