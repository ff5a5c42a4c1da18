"""Runs step functions and submit hooks so that their duration cannot affect a replay.

Each turn of a workflow processes one recorded input: a numbered result, or a tick (`ticks.py`).

A step's function or a submit hook is a *detour*. It runs in the branch's own task, but outside of
turns, and a replay skips it. So the branch must return to the turns at a point that a replay can
reproduce:

- If a step ends normally, its branch returns when the step's result is delivered.
- If the code cancels a step, a replay raises CancelledError at once. The real function needs a
  moment to stop. So the cancelling turn reserves a *place* in its queue of callbacks, and waits
  there for a short grace period. The branch returns at that place.
- A function *outlasts* its cancellation if it is too slow for the grace period, or swallows the
  CancelledError. The run then stores a *mark*, which tells replays about this, and the turn
  continues without the branch. The branch returns when the step's result is delivered. If the
  function raises the CancelledError late, the branch returns with a tick.
- If a hook has to wait, the run also stores a mark. The branch returns with a tick.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.workflows.coroutines.branches import current_branch
from taskq.workflows.coroutines.turns import Turns, current_turns
from taskq.workflows.runs.records.turn_notes import turn_note_name

if TYPE_CHECKING:
    from taskq.workflows.coroutines.conductor import Conductor

# The grace period: how long a turn waits for cancelled work to raise CancelledError. Exceeding it
# is harmless, except that a mark has to be stored.
GRACE_SECS = 0.05


class _CancelledWaiter(asyncio.Future[None]):
    """The future on which a cancelled branch waits before it may act on the cancellation."""

    def __init__(self, turns: Turns) -> None:
        super().__init__(loop=turns.loop)
        self._turns = turns

    def cancel(self, msg: Any = None) -> bool:
        """Leaves the future pending, and returns whether the caller is the workflow's code.

        True makes asyncio consider this second cancellation delivered, so the branch gets only one
        CancelledError. False makes asyncio raise another CancelledError when the branch continues.
        """
        return self._turns.is_current


class Detour:
    """The detour of the current branch for the step or child `name`."""

    def __init__(self, conductor: Conductor, name: str) -> None:
        self._conductor = conductor
        self._name = name
        self._branch = current_branch.get()
        # How many times the workflow's code has cancelled the work in this run.
        self._cancellation_count = 0
        self._has_outlasted = False
        # Whether a place is reserved that the turn has not passed yet.
        self._has_place = False
        # Set if the work has ended, and the branch is waiting for that place.
        self._place_waiter: _CancelledWaiter | None = None
        # The timer that ends the grace period, and its deadline.
        self._grace_timer: asyncio.TimerHandle | None = None
        self._grace_end = 0.0

    # --- doing the work ---------------------------------------------------------------------------

    async def perform[T](self, work: Awaitable[T]) -> T:
        """Awaits the work outside of turns, and returns its result.

        If this method raises CancelledError, the caller has nothing more to do. Otherwise, the
        caller must bring the branch back into a turn, by waiting for a result or a tick.
        """
        try:
            value = await self._outside_turns(work)
        except asyncio.CancelledError:
            await self._come_back_cancelled()
            raise
        except Exception:
            await self._come_back()
            raise
        await self._come_back()
        return value

    async def _outside_turns[T](self, work: Awaitable[T]) -> T:
        token = current_turns.set(None)
        self._branch.cancel_hook.on_cancel = self._reserve_place
        try:
            return await work
        finally:
            self._branch.cancel_hook.on_cancel = None
            current_turns.reset(token)

    async def _come_back(self) -> None:
        """Finishes work that has returned or failed. It may have swallowed a cancellation."""
        if self._has_place:
            await self._wait_for_place()
            self._mark_outlasted()
        if self._has_outlasted:  # Store the mark now, so that it precedes the step's result.
            self._conductor.run.steps.store_interruptions()

    async def _come_back_cancelled(self) -> None:
        """Waits for the point at which the branch may pass on the work's CancelledError."""
        if self._has_place:
            await self._wait_for_place()
        elif self._has_outlasted:
            await self._wait_for_stop()
        elif not self._conductor.is_stopping:
            # The cancellation did not come from the workflow's code, so no place is reserved. Yield
            # to the event loop, which resumes the branch in a new turn.
            await real_sleep_async(0)

    async def _wait_for_place(self) -> None:
        self._place_waiter = _CancelledWaiter(self._conductor.turns)
        self._end_grace()
        await self._place_waiter

    async def _wait_for_stop(self) -> None:
        """Waits for the tick that records a late stop, after the grace period."""
        conductor = self._conductor
        if not conductor.is_stopping:
            await conductor.ticks.wait(self._stop_name, _CancelledWaiter(conductor.turns))

    @property
    def _stop_name(self) -> str:
        return f"{self._name}/stop"

    # --- the turn that cancels it -----------------------------------------------------------------

    def _reserve_place(self) -> None:
        """Reserves a place in the current turn. Called when the branch's task is cancelled."""
        conductor = self._conductor
        if conductor.turns.is_current and not self._has_place and not conductor.is_stopping:
            self._has_place = True
            self._cancellation_count += 1
            self._grace_end = conductor.turns.hooks.time() + GRACE_SECS
            conductor.loop.call_soon(self._reach_place)

    def _reach_place(self) -> None:
        """Pauses the turn for the rest of the grace period, unless the work has already ended."""
        conductor = self._conductor
        turns = self._conductor.turns
        if self._place_waiter is None:
            secs = max(self._grace_end - turns.hooks.time(), 0)
            self._grace_timer = conductor.ticks.clock.call_later(secs, self._end_grace)
            turns.hold()
        turns.call_next(self._pass_place)

    def _end_grace(self) -> None:
        if self._grace_timer is not None:
            self._grace_timer.cancel()
            self._grace_timer = None
            self._conductor.turns.release()

    def _pass_place(self) -> None:
        """Resumes the branch if its work has ended in time. Otherwise records a mark."""
        waiter = self._place_waiter
        self._place_waiter = None
        self._has_place = False
        if waiter is None:
            self._mark_outlasted()
        else:
            self._conductor.turns.resume_next(waiter)

    def _mark_outlasted(self) -> None:
        self._has_outlasted = True
        self._conductor.run.turn_log.marks.append(self._mark_name)

    @property
    def _mark_name(self) -> str:
        return turn_note_name(self._name, f"outlasts {self._cancellation_count}")

    # --- in a replay ------------------------------------------------------------------------------

    async def repeat[T](self, wait: Callable[[], Awaitable[T]], *, has_result: bool) -> T:
        """Awaits `wait` in place of the work, and reacts to cancellations as the work did.

        `has_result` says whether the work went on to finish in the earlier run.
        """
        history = self._conductor.run.history
        while True:
            try:
                return await wait()
            except asyncio.CancelledError:
                self._cancellation_count += 1
                # Without a mark, the work stopped at once in the earlier run.
                if self._conductor.is_stopping or self._mark_name not in history.turn_notes:
                    raise
                # The work outlasted this cancellation. If it went on to finish, wait again.
                if not has_result:
                    await self._repeat_stop()
                    raise

    async def _repeat_stop(self) -> None:
        """Waits for the point at which work that outlasted its cancellation finally stopped."""
        if self._stop_name in self._conductor.run.history.ticks:
            await self._wait_for_stop()
            return
        # No tick was stored for the stop. Either a further cancellation ended the work, or the
        # earlier run crashed. Wait for that cancellation, or else for a new tick.
        # `has_result=True` makes `repeat` keep waiting, instead of calling this method again.
        await self.repeat(lambda: self._conductor.ticks.wait(self._stop_name), has_result=True)


class HookDetour(Detour):
    """The detour for the submit hooks of one child. Hooks run only when the child is created."""

    def __init__(self, conductor: Conductor, name: str) -> None:
        super().__init__(conductor, name)
        # How many times the hooks have left a turn in order to wait, counted over all runs.
        self._leave_count = 0
        self._is_running = False
        # Whether the hooks have left a turn in this run.
        self._has_left = False

    async def repeat_waits(self) -> None:
        """Waits wherever the hooks have waited in earlier runs."""
        while self._leave_name(self._leave_count + 1) in self._conductor.run.history.turn_notes:
            self._leave_count += 1
            has_returned = self._return_name in self._conductor.run.history.ticks
            await self.repeat(self._wait_for_return, has_result=has_returned)

    async def call[T](self, hooks: Awaitable[T]) -> T:
        """Awaits the hooks. If they don't wait, the branch keeps its turn."""
        conductor = self._conductor
        is_alone = conductor.has_no_order
        self._is_running = True
        if not is_alone:
            conductor.turns.call_next(self._mark_if_waiting)
        try:
            value = await self.perform(hooks)
        except Exception:
            await self._rejoin_turns()
            raise
        finally:
            self._is_running = False
        await self._rejoin_turns()
        return value

    async def _rejoin_turns(self) -> None:
        if self._has_left:
            await self._wait_for_return()
        elif not self._conductor.turns.is_inside:
            await real_sleep_async(0)  # No other branch could have run, so any turn will do.

    def _mark_if_waiting(self) -> None:
        """Stores a mark if the hooks are still running when the turn reaches its next callback."""
        if self._is_running:
            self._has_left = True
            self._leave_count += 1
            turn_log = self._conductor.run.turn_log
            turn_log.marks.append(self._leave_name(self._leave_count))
            # Store the mark now, so that it precedes the child that the hooks are about to submit.
            turn_log.store()

    async def _wait_for_return(self) -> None:
        await self._conductor.ticks.wait(self._return_name)

    def _leave_name(self, count: int) -> str:
        return turn_note_name(self._name, f"left {count}")

    @property
    def _return_name(self) -> str:
        return f"{self._name}/hooks {self._leave_count}"
