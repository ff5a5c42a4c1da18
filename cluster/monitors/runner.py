"""Runs the maintenance jobs (*duties*) of `duties.py` while this node is the leader.

A duty that has work to do returns a command. The runner proposes the command. Each duty has at most
one proposal in progress. If a proposal changes nothing, its duty pauses briefly, so that it cannot
flood the log.

All duties share one timer, which is adjusted after log entries are applied.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, Protocol

import structlog

from cluster.sinks import Sink
from taskq.commands import GetStats
from taskq.errors import Refusal
from taskq.machine.machine import Applied, Machine
from taskq.machine.schedules.memory import Schedules

log = structlog.get_logger(__name__)

# The pause after a refusal, or after a proposal that changed nothing.
PAUSE_MS = 50
# The pause of a duty that is not allowed to submit tasks at the moment (see `Duty.submits`).
HELD_MS = 500
# The shortest time between two checks. Timers and deadlines use different clocks, so a timer may
# fire just before its deadline.
POLL_MIN_MS = 1
# While log entries arrive in quick succession, the timer is recalculated at this interval instead
# of after each entry.
REVIEW_MS = 50
# The time between two checks of a duty that only logs warnings.
IDLE_MS = 60_000
# How often the warnings of the duties are checked.
WARN_MS = 10_000


class _Replica(Protocol):
    """The part of the replica that a runner uses."""

    @property
    def machine(self) -> Machine: ...
    def is_leader(self) -> bool: ...
    def propose(self, command: object, sink: Sink, tag: object) -> None: ...
    def cluster_time_ms(self) -> int: ...
    def wall_ms(self) -> int: ...
    def growth_refused(self) -> Refusal | None: ...
    def clocks_jumped(self) -> bool: ...
    def subscribe(self, listener: Callable[[Applied], None]) -> None: ...
    def on_leadership(self, listener: Callable[[bool], None]) -> None: ...


@dataclass(frozen=True)
class Duty:
    """A maintenance job.

    `propose` and `wake_ms` receive the state machine, the cluster's monotonic time, and the
    wall-clock time. Both times are in milliseconds.
    """

    name: str
    # Returns a command to propose, or None.
    propose: Callable[[Machine, int, int], Any] = lambda *_: None
    # Returns the time until `propose` should be called again.
    wake_ms: Callable[[Machine, int, int], int] = lambda *_: IDLE_MS
    # Returns a warning or "". Checked periodically and before each proposal, and logged on change.
    warning: Callable[[Machine], str] | None = None
    # Called when this node begins to lead, and after a refused proposal.
    begin: Callable[[Machine], None] = lambda _: None
    # Whether the duty submits tasks, as the duty for schedules does. Such a duty pauses while the
    # disk is nearly full. It also pauses after an outage, until the wall-clock time in the log has
    # caught up with the nodes' clocks. Otherwise it would submit tasks that were due long ago.
    submits: bool = False


class Runner:
    """Checks the duties when they are due, and proposes their commands.

    If a duty raises an exception, because of an unreadable state or a bug, the runner calls
    `on_failure(error)` and does not restart its timer.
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
        # Increases at each change of leadership. Results from an earlier epoch are ignored.
        self._epoch = 0
        self._running = False

        # The following dicts are keyed by the name of a duty. All times are event loop times.

        # For each proposal in progress, the state's `_fingerprint` from before the proposal.
        self._in_flight: dict[str, Any] = {}
        self._paused_until: dict[str, float] = {}
        self._warnings: dict[str, str] = {}  # the last warning, to avoid logging it again
        self._refusals: dict[str, str] = {}  # the last error code, to avoid logging it again
        self._warnings_checked_at = 0.0
        self._reviewed_at = -inf  # when the duties were last asked how long they can wait
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        self.proposed: dict[str, int] = dict.fromkeys(self._duties, 0)  # proposals so far
        replica.subscribe(self._applied)
        replica.on_leadership(self._leadership)

    def start(self) -> None:
        """Starts the duties if this node is already the leader."""
        if self._replica.is_leader():
            self._leadership(leads=True)

    def stop(self) -> None:
        """Ends all duties."""
        self._leadership(leads=False)

    # --- scheduling -------------------------------------------------------------------------------

    def _leadership(self, leads: bool) -> None:
        self._epoch += 1
        self._running = leads
        self._in_flight.clear()
        self._paused_until.clear()
        self._disarm()
        if leads:
            for duty in self._duties.values():
                duty.begin(self._replica.machine)
            # Use the timer, so that other listeners see the leadership change before any proposal.
            self._arm(0)

    def _applied(self, applied: Applied) -> None:
        """Logs the leases that a log entry has ended, and adjusts the timer."""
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
        # The duties were asked very recently, and asking them after every entry would be too slow.
        # So ask again only if a deadline is near. The last entry's timestamps stand in for the
        # current time, because they are only milliseconds old.
        machine = self._replica.machine
        by_elapsed, by_wall = machine.next_due()
        is_near = min(by_elapsed - machine.elapsed_ms, by_wall - machine.wall_ms) < REVIEW_MS
        self._arm(self._next_ms() if is_near else REVIEW_MS)

    def _next_ms(self) -> float:
        """Returns the time until the next duty must be checked."""
        self._reviewed_at = self._loop.time()
        now = self._loop.time()
        machine = self._replica.machine
        elapsed_ms = self._replica.cluster_time_ms()
        wall_ms = self._replica.wall_ms()
        waits = []
        for name, duty in self._duties.items():
            if name not in self._in_flight:
                wake_ms = duty.wake_ms(machine, elapsed_ms, wall_ms)
                pause_ms = (self._paused_until.get(name, 0.0) - now) * 1000
                waits.append(max(wake_ms, pause_ms))
        # If every duty has a proposal in progress, only the warnings remain to be checked.
        return min(waits, default=WARN_MS)

    def _arm(self, wait_ms: float) -> None:
        """Sets the timer to fire after `wait_ms`, unless it already fires by then."""
        fire_at = self._loop.time() + max(wait_ms, POLL_MIN_MS) / 1000
        if self._timer is not None:
            if self._timer_at <= fire_at:
                return
            self._timer.cancel()
        self._timer_at = fire_at
        self._timer = self._loop.call_at(fire_at, self._ring)

    def _disarm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # --- running the duties -----------------------------------------------------------------------

    def _ring(self) -> None:
        """Schedules the duties to run after the event loop has read its sockets.

        If the process was suspended, workers' heartbeats must be read before leases are expired.
        This method is called by a timer, and uvloop runs timers before it reads sockets. Going
        through `call_soon` twice delays the duties until the sockets have been read.
        """
        self._timer = None
        self._loop.call_soon(self._loop.call_soon, self._run_duties, self._epoch)

    def _run_duties(self, epoch: int) -> None:
        if epoch != self._epoch or not self._running:
            return
        try:
            self._propose_due()
            self._warn_periodically()
            self._arm(self._next_ms())
        except Exception as error:
            log.exception(
                "the leader's periodic maintenance failed: leases do not expire on this node. The"
                " node reopens its data folder or stops"
            )
            self._on_failure(error)

    def _propose_due(self) -> None:
        """Proposes the command of each duty that has work, unless the duty is paused or busy."""
        replica = self._replica
        now = self._loop.time()
        machine = replica.machine
        elapsed_ms = replica.cluster_time_ms()
        wall_ms = replica.wall_ms()
        for name, duty in self._duties.items():
            if name in self._in_flight or self._paused_until.get(name, 0.0) > now:
                continue
            is_about_to_submit = duty.submits and duty.wake_ms(machine, elapsed_ms, wall_ms) == 0
            if is_about_to_submit and self._submits_must_pause():
                self._paused_until[name] = now + HELD_MS / 1000
                continue
            command = duty.propose(machine, elapsed_ms, wall_ms)
            if command is not None:
                self._warn(duty)
                self._in_flight[name] = _fingerprint(machine)
                self.proposed[name] += 1
                # The replica passes the result to `self.deliver`, with this tuple as the tag.
                replica.propose(command, self, (self._epoch, name))

    def _submits_must_pause(self) -> bool:
        """Returns whether duties that submit tasks must pause (see `Duty.submits`)."""
        is_disk_nearly_full = self._replica.growth_refused() is not None
        return is_disk_nearly_full or self._replica.clocks_jumped()

    def deliver(self, tag: tuple[int, str], value: Any) -> None:
        """Receives the result of a proposal from the replica."""
        epoch, name = tag
        if epoch != self._epoch:
            return
        self._reviewed_at = -inf  # makes the next `_applied` ask all duties again
        fingerprint_before = self._in_flight.pop(name)
        refused = type(value) is Refusal
        if refused and self._refusals.get(name) != value.code:
            log.warning(
                "a maintenance command of the leader was refused and will be retried",
                duty=name,
                code=value.code,
                reason=value.message,
            )
        self._refusals[name] = value.code if refused else ""
        if refused or fingerprint_before == _fingerprint(self._replica.machine):
            self._paused_until[name] = self._loop.time() + PAUSE_MS / 1000
        if refused:
            self._duties[name].begin(self._replica.machine)
            # `_applied` normally sets the timer, but a refused command may never reach the log.
            self._arm(PAUSE_MS)

    # --- warnings ---------------------------------------------------------------------------------

    def _warn_periodically(self) -> None:
        now = self._loop.time()
        if now - self._warnings_checked_at >= WARN_MS / 1000:
            self._warnings_checked_at = now
            for duty in self._duties.values():
                self._warn(duty)

    def _warn(self, duty: Duty) -> None:
        if duty.warning is None:
            return
        text = duty.warning(self._replica.machine)
        if text and text != self._warnings.get(duty.name):
            log.warning(text, duty=duty.name)
        self._warnings[duty.name] = text


def _fingerprint(machine: Machine) -> object:
    """Returns the deadlines and counters whose change shows that a proposal had an effect."""
    stats = machine.ask(GetStats())
    fired = machine.state.memory(Schedules).fired
    return machine.next_due(), machine.next_retention(), stats.states, stats.totals, fired
