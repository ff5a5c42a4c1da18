"""Runs the leader's duties while this node leads.

    follower --leads--> epoch n: duties run when due and after every entry --loses--> follower

All duties have one timer. A duty has at most one proposal at a time. Answers to proposals of an
earlier epoch are ignored. If a proposal changed nothing, its duty pauses for a moment, so that it
cannot fill the log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, Protocol

import structlog

from taskq.commands import GetStats
from taskq.errors import Refusal
from taskq.machine.machine import Applied, Machine
from taskq.machine.schedules.memory import Schedules

log = structlog.get_logger(__name__)

# The pause after a refusal, or after a proposal that changed nothing.
PAUSE_MS = 50
# The pause of a duty that may not make tasks now.
HELD_MS = 500
# The shortest time between two checks: timers and cluster time use different clocks.
LOOK_MIN_MS = 1
# While entries follow each other, the duties are asked this often, unless a deadline is nearer.
REVIEW_MS = 50
# How long a duty waits that only warns.
IDLE_MS = 60_000
# How often the warnings of the duties are checked.
WARN_MS = 10_000


class _Replica(Protocol):
    """The part of the replica that a runner uses."""

    @property
    def machine(self) -> Machine: ...
    def is_leader(self) -> bool: ...
    def propose(self, command: Any, sink: Any, tag: Any) -> None: ...
    def cluster_time_ms(self) -> int: ...
    def wall_ms(self) -> int: ...
    def growth_refused(self) -> Refusal | None: ...
    def clocks_jumped(self) -> bool: ...
    def subscribe(self, listener: Callable[[Applied], None]) -> None: ...
    def on_leadership(self, listener: Callable[[bool], None]) -> None: ...


@dataclass(frozen=True)
class Duty:
    """A regular duty. The functions get the machine, cluster time and wall time."""

    name: str
    # Returns a command to propose, or None.
    propose: Callable[[Machine, int, int], Any] = lambda *_: None
    # How long until `propose` may return a command.
    wake_ms: Callable[[Machine, int, int], int] = lambda *_: IDLE_MS
    # A text that is logged when it changes, and before a proposal. Empty if all is well.
    warning: Callable[[Machine], str] | None = None
    # Called when this node begins to lead, and after a refused proposal.
    begin: Callable[[Machine], None] = lambda _: None
    # Whether it makes tasks. Then it pauses while the disk is nearly full, and while wall time
    # has yet to follow the clocks: after an outage it would take old due times for new ones.
    submits: bool = False


class Runner:
    """Asks each duty when it is due, and proposes its command.

    It is the sink of its proposals, with (epoch, name of the duty) as tag. `on_failure(error)`: the
    state cannot be read, or there is a bug. No duty runs afterwards.
    """

    def __init__(
        self,
        replica: _Replica,
        duties: Sequence[Duty],
        loop: asyncio.AbstractEventLoop,
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._replica = replica
        self._on_failure = on_failure
        self._duties = {duty.name: duty for duty in duties}
        self._loop = loop
        self._epoch = 0
        self._running = False
        self._in_flight: dict[str, Any] = {}  # name -> `_due` at the time of the proposal
        self._paused_until: dict[str, float] = {}  # name -> loop time
        self._warnings: dict[str, str] = {}
        self._refusals: dict[str, str] = {}  # name -> code of its last answer, to log it once
        self._warned_at = 0.0
        self._reviewed_at = -inf  # when the duties were last asked how long they can wait
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        self.proposed: dict[str, int] = dict.fromkeys(self._duties, 0)
        replica.subscribe(self._applied)
        replica.on_leadership(self._leadership)

    def start(self) -> None:
        """Begins at once if this node already leads."""
        if self._replica.is_leader():
            self._leadership(True)

    def stop(self) -> None:
        """Ends all duties."""
        self._leadership(False)

    # --- when -------------------------------------------------------------------------------------

    def _leadership(self, leads: bool) -> None:
        self._epoch += 1
        self._running = leads
        self._in_flight.clear()
        self._paused_until.clear()
        self._disarm()
        if leads:
            for duty in self._duties.values():
                duty.begin(self._replica.machine)
            # Other listeners of this change come first, so nothing is proposed here.
            self._arm(0)

    def _applied(self, applied: Applied) -> None:
        if not self._running:
            return
        for lost in applied.lost:
            log.warning(
                "a worker lost its lease on a task; the task is retried or becomes a dead letter",
                task=lost.task_id.hex(),
                queue=lost.queue,
                worker=lost.worker_id.hex(),
                why=lost.why,
                expiries=lost.expiries,
            )
        now = self._loop.time()
        if now >= self._reviewed_at + REVIEW_MS / 1000:
            self._arm(self._next_ms())
            return
        # Entries follow each other closely. The stamps of this one are a few milliseconds old.
        machine = self._replica.machine
        by_elapsed, by_wall = machine.next_due()
        is_near = min(by_elapsed - machine.elapsed_ms, by_wall - machine.wall_ms) < REVIEW_MS
        self._arm(self._next_ms() if is_near else REVIEW_MS)

    def _next_ms(self) -> float:
        """How long until any duty has to be checked."""
        self._reviewed_at = self._loop.time()
        replica, now = self._replica, self._loop.time()
        machine, elapsed, wall = replica.machine, replica.cluster_time_ms(), replica.wall_ms()
        waits = [
            max(
                duty.wake_ms(machine, elapsed, wall),
                (self._paused_until.get(name, 0.0) - now) * 1000,
            )
            for name, duty in self._duties.items()
            if name not in self._in_flight
        ]
        return min(waits, default=WARN_MS)

    def _arm(self, wait_ms: float) -> None:
        """Sets the timer, unless it already rings early enough."""
        at = self._loop.time() + max(wait_ms, LOOK_MIN_MS) / 1000
        if self._timer is not None:
            if self._timer_at <= at:
                return
            self._timer.cancel()
        self._timer_at = at
        self._timer = self._loop.call_at(at, self._ring)

    def _disarm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # --- what -------------------------------------------------------------------------------------

    def _ring(self) -> None:
        """Heartbeats that arrived while the process was suspended must be read first. libuv runs
        timers before it reads sockets, and a callback of a callback afterwards."""
        self._timer = None
        self._loop.call_soon(self._loop.call_soon, self._turn, self._epoch)

    def _turn(self, epoch: int) -> None:
        if epoch != self._epoch or not self._running:
            return
        try:
            self._look()
            self._warn_now_and_then()
            self._arm(self._next_ms())
        except Exception as error:
            log.exception(
                "the leader's periodic maintenance failed: leases do not expire on this node. The"
                " node reopens its data folder or stops"
            )
            self._on_failure(error)

    def _look(self) -> None:
        replica, now = self._replica, self._loop.time()
        machine, elapsed, wall = replica.machine, replica.cluster_time_ms(), replica.wall_ms()
        for name, duty in self._duties.items():
            if name in self._in_flight or self._paused_until.get(name, 0.0) > now:
                continue
            if duty.submits and not duty.wake_ms(machine, elapsed, wall) and self._is_held():
                self._paused_until[name] = now + HELD_MS / 1000
                continue
            command = duty.propose(machine, elapsed, wall)
            if command is not None:
                self._warn(duty)
                self._in_flight[name] = _due(machine)
                self.proposed[name] += 1
                replica.propose(command, self, (self._epoch, name))

    def _is_held(self) -> bool:
        return self._replica.growth_refused() is not None or self._replica.clocks_jumped()

    def deliver(self, tag: tuple[int, str], value: Any) -> None:
        """A proposal was carried out or refused."""
        epoch, name = tag
        if epoch != self._epoch:
            return
        self._reviewed_at = -inf
        was_due = self._in_flight.pop(name)
        refused = type(value) is Refusal
        if refused and self._refusals.get(name) != value.code:
            log.warning(
                "a maintenance command of the leader was refused and will be retried",
                duty=name,
                code=value.code,
                reason=value.message,
            )
        self._refusals[name] = value.code if refused else ""
        if refused or was_due == _due(self._replica.machine):
            self._paused_until[name] = self._loop.time() + PAUSE_MS / 1000
        if refused:
            self._duties[name].begin(self._replica.machine)
            self._arm(PAUSE_MS)  # no entry will wake it

    # --- warnings ---------------------------------------------------------------------------------

    def _warn_now_and_then(self) -> None:
        now = self._loop.time()
        if now - self._warned_at >= WARN_MS / 1000:
            self._warned_at = now
            for duty in self._duties.values():
                self._warn(duty)

    def _warn(self, duty: Duty) -> None:
        if duty.warning is None:
            return
        text = duty.warning(self._replica.machine)
        if text and text != self._warnings.get(duty.name):
            log.warning(text, duty=duty.name)
        self._warnings[duty.name] = text


def _due(machine: Machine) -> Any:
    """Values that a useful proposal changes: the next deadlines, and counts."""
    stats = machine.ask(GetStats())
    fired = machine.state.memory(Schedules).fired
    return machine.next_due(), machine.next_retention(), stats.states, stats.totals, fired
