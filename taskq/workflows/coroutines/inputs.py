"""Chooses the next input for an async workflow, in the same order in every run.

Each turn processes one input. An input is a result, the workflow's cancellation, or a tick.

Results and the cancellation are delivered in the order of the numbers that the cluster gave them. A
stored tick follows the same result as in the earlier run. New steps wait with the number `LAST`,
which is higher than any result's, and so follow all stored inputs. (These are invariants 2 and 4 in
`conductor.py`.)
"""

import itertools
from collections.abc import Iterable
from typing import TYPE_CHECKING

from taskq.workflows.coroutines.clock import Source, Timer
from taskq.workflows.coroutines.waiters import Waiter
from taskq.workflows.runs.errors import Suspended
from taskq.workflows.runs.records.history import LAST
from taskq.workflows.runs.records.turn_notes import TickPlace

if TYPE_CHECKING:
    from taskq.workflows.coroutines.conductor import Conductor


class Inputs:
    """Delivers the inputs of one run. Its methods are called between two turns."""

    def __init__(self, conductor: Conductor) -> None:
        self._conductor = conductor
        self._run = conductor.run
        self._waiters = conductor.waiters
        self._ticks = conductor.ticks
        # The results up to this number were there when the run began.
        self.replay_end = 0
        # An *interruption* occurs when the workflow's code cancels a step, for example on a
        # timeout. A replay must repeat it before delivering any later result. For each interruption
        # that the replay is waiting for, this list holds the number of the first later result.
        self.awaited_interruptions: list[int] = []

    def deliver_next(self) -> bool:
        """Begins a turn with the next input. Returns whether there was one."""
        # Between turns, no exception is on its way from one branch to another.
        self._conductor.undoing.settle()
        ready = self._waiters.first()
        stored_tick = self._ticks.next_stored()
        # The number of the next result or stored tick. 0 if there is neither.
        number = ready.number if ready else 0
        # Here and below, `number or LAST` makes a missing input sort after all others.
        if stored_tick and stored_tick.place.after < (number or LAST):
            # The tick comes first. It fired just after the result numbered `place.after`, so it
            # takes the following number.
            number = stored_tick.place.after + 1
        else:
            stored_tick = None
        if self.awaited_interruptions and self._is_held_back(number):
            # Timers must wait too. But a call in a thread may end, because the code may react to
            # that by cancelling the step.
            if isinstance(self._ticks.next_new(), Timer):
                return False
            return self.tick_if_due()
        # `due_number` is the cancellation's number, or 0 if no cancellation is pending.
        is_cancellation_next = 0 < self._run.cancel.due_number < (number or LAST)
        if is_cancellation_next and self._raise_cancel(number):
            return True
        if stored_tick:
            return self._repeat_tick(stored_tick.place, stored_tick.source)
        if ready is None:
            return self.tick_if_due()
        # If a new step and a new tick are both ready, the older one goes first. This keeps either
        # kind from starving the other.
        is_new_step = number >= LAST
        if is_new_step and self.tick_if_due(older_than=ready.order):
            return True
        self._end_wait(ready.waiter, number)
        return True

    def _is_held_back(self, number: int) -> bool:
        """Returns whether an awaited interruption must come before the input with this number."""
        return number == 0 or number >= min(self.awaited_interruptions)

    # --- results and the cancellation -------------------------------------------------------------

    def _raise_cancel(self, number: int) -> bool:
        """Raises CancelRequested in the oldest wait that allows it. Returns whether it was raised.

        If an earlier CancelRequested was *lost*, because it ended a branch and nobody retrieved it,
        the main branch is tried first. The last resort is a branch that waits for a lock.
        """
        main = self._conductor.main_branch
        waiters: Iterable[Waiter] = self._waiters.waitables
        if self._run.cancel.is_lost and main:
            waiters = itertools.chain([main.awaited], waiters)
        for waiter in waiters:
            waitable = self._waiters.waitable_of(waiter)
            if waitable is not None and waitable.is_cancelled(self._run):
                self._end_wait(waiter, number)
                return True
        return main is not None and self._conductor.lookout.cancel_at_lock(main)

    def _end_wait(self, waiter: Waiter, number: int) -> None:
        """Completes a waiter with the pair (value, exception) of its wait."""
        waitable = self._waiters.waitables[waiter]
        self._waiters.remove(waiter)
        self._conductor.lookout.reset()
        if 0 < number <= self.replay_end:  # Timers are paused during a replay.
            self._ticks.clock.stop()
        try:
            waiter.set_result((waitable.end(self._run, number), None))
        except Exception as error:  # noqa: BLE001 - raised in its branch
            waiter.set_result((None, error))
        except Suspended:
            pass  # The run has halted, so all branches will be cancelled.

    # --- ticks ------------------------------------------------------------------------------------

    def _repeat_tick(self, place: TickPlace, source: Source) -> bool:
        """Fires a stored tick, and returns True.

        Returns False if the tick cannot fire yet. All later inputs then have to wait, too.
        """
        conductor = self._conductor
        clock = self._ticks.clock
        if isinstance(source, Timer):
            # A result that preceded this tick may still be undelivered, because its branch is busy
            # with I/O. In that case, give the branch time until the timer is really due.
            is_early = conductor.position < place.after and conductor.waits_outside()
            if is_early and source.due > clock.elapsed:
                return False
            if clock.delay_if_ahead(source):
                return False
        elif not self._ticks.has_ended(source):
            return False
        conductor.lookout.reset()
        clock.stop()
        self._ticks.repeat()
        return True

    def tick_if_due(self, older_than: int = LAST) -> bool:
        """Fires a new tick, if one is due. Returns whether it did.

        The timer or thread call fires only if its serial number, `order`, is at most `older_than`.
        """
        source = self._ticks.next_new()
        if source is None or source.order > older_than:
            return False
        self.tick(self._ticks.take_simultaneous(source))
        return True

    def tick(self, batch: list[Source]) -> None:
        """Fires these timers or ended calls as one tick, and records it for later runs."""
        conductor = self._conductor
        ticks = self._ticks
        # With a single branch and no other timer or thread, only one order is possible. The end of
        # a thread then needs no record.
        is_alone = conductor.is_alone and len(ticks.pending) == 1 and batch[0].kind == "thread"
        if not (is_alone or self._run.is_halted):
            ticks.record(batch, conductor.position)
        ticks.fire(batch)

    def tick_before_reply(self) -> bool:
        """Fires a new tick while the run awaits the cluster's reply. Returns whether it did.

        A reply may take a long time. But the tick must wait if a replay could deliver another input
        before it.
        """
        run = self._run
        if not self._ticks.pending:
            return False
        if not run.is_halted:
            # The other input could be an unread result, the cancellation, or the end of a wait for
            # other branches.
            if run.reader.is_behind or run.cancel.due_number or self._waiters.untils:
                return False
            ready = self._waiters.first()
            if self._ticks.next_stored() or (ready and ready.number < LAST):
                return False
        return self.tick_if_due()
