"""Watches over the run of a coroutine that cannot be suspended, because a branch works or waits
for something that taskq does not know. It looks for new results, and for a cancel."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from functools import partial
from typing import TYPE_CHECKING

from taskq.functions.rules import NoRetry
from taskq.workflows.coroutines.awaiting import WaitKind, place_of
from taskq.workflows.inferred.shields import Shield
from taskq.workflows.runs.cancel import OUTSIDE
from taskq.workflows.runs.errors import Suspended

if TYPE_CHECKING:
    from taskq.workflows.coroutines.branches import Branch
    from taskq.workflows.coroutines.conductor import Conductor

# The time until the first look. Each further one comes after twice as long.
POLL_SECS_MIN = 0.02
POLL_SECS_MAX = 1.0
# How long code outside steps may keep a run from being suspended before that is reported.
HELD_UP_SECS = 5.0

_log = logging.getLogger("taskq.worker")


class Lookout:
    """The timer of one run."""

    def __init__(self, conductor: Conductor) -> None:
        self._conductor, self._run = conductor, conductor.run
        self._timer: asyncio.TimerHandle | None = None
        self._secs = POLL_SECS_MIN
        self._held_up_secs = 0.0

    @property
    def has_looked(self) -> bool:
        """Whether it has looked since the run last went on."""
        return self._secs > POLL_SECS_MIN

    @property
    def has_waited_long(self) -> bool:
        """Whether the run has not gone on for about a second."""
        return self._secs == POLL_SECS_MAX

    def reset(self) -> None:
        """The run goes on."""
        self._secs = POLL_SECS_MIN

    def look_later(self) -> None:
        """The run cannot go on now."""
        if self._timer is None:
            clock, secs = self._conductor.ticks.clock, self._secs
            self._timer = clock.call_later(secs, partial(self._look, secs))

    def stop(self) -> None:
        """Cancels the next look."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _look(self, secs: float) -> None:
        self._timer, self._secs = None, min(2 * self._secs, POLL_SECS_MAX)
        conductor, run = self._conductor, self._run
        is_outside = self.has_waited_long and not conductor.is_working
        run.exchange.wants_read |= (conductor.has_waits or is_outside) and not run.is_halted
        if not (run.is_halted or conductor.is_working) and self._held_up_secs < HELD_UP_SECS:
            kinds = conductor.kinds_of_waits()
            if busy := next((one for one in kinds if kinds[one] is WaitKind.OTHER), None):
                self._held_up_secs += secs
                if self._held_up_secs >= HELD_UP_SECS:
                    self._report(place_of(busy.coroutine))
        conductor.poke()

    def _report(self, place: str) -> None:
        context = self._run.context
        text = (
            f"cannot be suspended, and keeps its worker: one of its asyncio tasks waits outside a "
            f"step, in {place}. Move that into a step, or use taskq.sleep_async."
        )
        if context.is_stuck:  # as in a test: nothing else happens until this run has ended
            self._run.fail(NoRetry(f"The workflow {text}"))
        else:
            _log.warning("Task %s %s %s", context.name, context.id, text)

    def cancel_outside(self) -> None:
        """No step runs, and no wait takes the cancel. Raises it in a branch that waits outside of
        taskq, unless that wait is short: the next step is a better place."""
        if self.has_waited_long and self._run.cancel.ends_outside():
            kinds = self._conductor.kinds_of_waits()
            # Branches may be left that only wait for each other.
            is_stuck = not self._conductor.has_waits and set(kinds.values()) == {WaitKind.KNOWN}
            for branch, kind in kinds.items():
                if (is_stuck or kind is not WaitKind.KNOWN) and self._cancel(branch):
                    return

    def cancel_at_lock(self, main: Branch) -> bool:
        """No wait takes the cancel. If only shielded listeners could move the run, raises it in a
        branch that waits for their event or queue. Returns whether it has."""
        conductor = self._conductor
        if main.shield or main.is_handling() or conductor.is_working:
            return False
        waitables = filter(None, map(conductor.waitable_of, conductor.branches.values()))
        if not (all(one.is_listening for one in waitables) and self._run.cancel.ends_outside()):
            return False
        kinds = conductor.kinds_of_waits()
        return any(kinds[one] is WaitKind.LOCK and self._cancel(one) for one in kinds)

    def _cancel(self, branch: Branch) -> bool:
        is_waiting = branch.awaited is not None and not branch.awaited.done()
        if not is_waiting or branch.shield >= Shield.STEPS or branch.is_handling():
            return False
        with contextlib.suppress(Suspended):
            branch.interrupt(self._run.cancel.raised(OUTSIDE, OUTSIDE))
        self.reset()
        self._conductor.poke()
        return True
