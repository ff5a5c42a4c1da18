"""Drives the run of a coroutine, whose asyncio tasks (its branches) may wait side by side.

Results are handed out one at a time, by number, and only while no branch can move. So every run
takes the same way. The run is suspended when each branch waits for a result or for another branch.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import itertools
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator
from types import CoroutineType
from typing import Any, cast

from taskq.client.current_run import current_workflow
from taskq.warning import warn_once
from taskq.workflows.awaiting import (
    Waits,
    kind_of_wait,
    timers_of,
)
from taskq.workflows.blocking import outcome, workflow_run
from taskq.workflows.branches import Branch, Stepping, current_branch, watch
from taskq.workflows.errors import CancelRequested, Suspended
from taskq.workflows.history import LAST
from taskq.workflows.interruptions import Interruptions
from taskq.workflows.lookout import Lookout
from taskq.workflows.run import Run
from taskq.workflows.undoing import Undoing
from taskq.workflows.waits import Need, Rest, Turn

# The end of one task wakes another through callbacks, each in a round of the loop. The branches
# have settled when none has moved for so many rounds.
QUIET_ROUNDS = 4
# How long cancelled branches may take to end.
UNWIND_SECS = 5.0

_log = logging.getLogger("taskq.worker")

Waiter = asyncio.Future[Any]


def conductor_of(caller: str) -> Conductor:
    """That of the run whose code calls `caller`. Raises RuntimeError if it is no coroutine."""
    run = workflow_run(caller)
    if run.conductor is None:
        plain = caller.removesuffix("_async")
        raise run.final(RuntimeError(f"{caller}() needs an async workflow; call {plain}()"))
    return run.conductor


class Conductor:
    """Decides which branch of a run goes on next, and sends the run's requests. `drive` is awaited
    once."""

    def __init__(self, run: Run) -> None:
        self.run = run
        run.conductor, run.thread_id = self, 0
        # Those that have not ended, in the order of their making.
        self.branches: dict[asyncio.Future[Any], Branch] = {}
        self._waiting: dict[Waiter, tuple[int, Need]] = {}
        # The waiters that have a turn, as of this version of the run.
        self._turns: list[tuple[int, int, Waiter]] = []
        self._version = -1
        self._order = itertools.count()
        # Branches that wait for the cluster's answers.
        self._exchanging: list[Waiter] = []
        # By their condition, the waits that end as soon as that holds.
        self._firm: dict[Callable[[], bool], list[Waiter]] = {}
        self.undoing = Undoing(self)
        self.interruptions = Interruptions(self)
        self._starting_count = 0
        self._working_count = 0
        self._quiet_count = 0
        self._is_looking = False
        self.is_asking = self.has_had_branches = False
        self._unwound = asyncio.Event()  # all branches were cancelled
        self._lookout = Lookout(self)

    async def drive(self, function: Callable[[], Awaitable[Any]]) -> Any:
        """Awaits the function of a workflow. Returns or raises what `outcome` does."""
        run, self.loop = self.run, asyncio.get_running_loop()
        main = asyncio.current_task()
        assert main is not None, "a coroutine runs in a task"
        self._main = main
        watch(self.loop)
        value, error = None, None
        token = current_workflow.set(run)
        try:
            self.branches[main] = Branch(self._call(function), self, None)
            value = await self.branches[main]
        except BaseException as raised:  # noqa: BLE001 - raised again, unless the run has halted
            error = raised
        finally:
            current_workflow.reset(token)
        del self.branches[main]
        if self._unwound.is_set():
            main.uncancel()
        try:
            run.conclude(error)
            self._warn_of_steps(error)
            if isinstance(error, asyncio.CancelledError):
                self._unwind()
            if self.branches:
                self.poke()
                await self._unwound.wait()  # steps that have begun may end first
            if self.branches:
                await asyncio.wait(self.branches, timeout=UNWIND_SECS)
            run.exchange.wants_flush = True
            await self.answers()
        finally:
            self._unwind()
            run.exchange.close()
        return outcome(run, value, error)

    async def _call(self, function: Callable[[], Awaitable[Any]]) -> Any:
        await self.exchange()
        value = await function()
        return await value if type(value) is CoroutineType else value

    # --- for the code of the workflow -------------------------------------------------------------

    def branch(self, coroutine: Any, make: Callable[[Branch], asyncio.Task[Any]]) -> Any:
        """Makes a task of the run."""
        self.has_had_branches = self.run.cancel.awaits_point = True
        branch = Branch(coroutine, self, current_branch.get(None) or self.branches.get(self._main))
        self._starting_count += 1  # an eager task runs before it is known
        try:
            task = make(branch)
        finally:
            self._starting_count -= 1
        self.branches[task], branch.task = branch, task
        task.add_done_callback(self._branch_ended)
        return task

    def _branch_ended(self, task: asyncio.Task[Any]) -> None:
        del self.branches[task]
        if not task.cancelled() and self.run.is_halted:
            task.exception()  # not worth a log line: the next run gets it again
        else:
            self.undoing.ended(task)
        self.poke()

    @property
    def is_stopping(self) -> bool:
        """Whether a CancelledError comes from taskq, and not from the workflow's own code."""
        return self._unwound.is_set() or self.run.context.is_cancelled

    @property
    def is_main(self) -> bool:
        """Whether the caller is the branch that runs the workflow's function."""
        return asyncio.current_task() is self._main

    @property
    def is_alone(self) -> bool:
        """Whether there is one branch, so that results need not wait for their turn."""
        return len(self.branches) + self._starting_count < 2

    @property
    def is_working(self) -> bool:
        """Whether a step or a hook runs."""
        return self._working_count > 0

    @property
    def has_waits(self) -> bool:
        """Whether a branch waits for a result."""
        return bool(self._waiting)

    def need_of(self, branch: Branch) -> Need | None:
        """What a branch waits for in taskq."""
        found = self._waiting.get(branch.awaited)
        return None if found is None or branch.awaited.done() else found[1]

    async def wait(self, need: Need) -> Any:
        """What a wait returns or raises."""
        run = self.run
        need.begin(run)
        if self.is_alone and not run.is_halted and (number := need.number(run)):
            return need.end(run, number)
        await self.check()
        waiter = self.loop.create_future()
        self._waiting[waiter] = next(self._order), need
        self._enter(waiter)
        if isinstance(need, Rest) and need.is_firm and need.is_over:
            self._firm.setdefault(need.is_over, []).append(waiter)
        self.poke()
        try:
            value, error = await waiter
        finally:
            self._waiting.pop(waiter, None)
        if error is not None:
            if isinstance(error, CancelRequested):
                self.undoing.got_cancel()
                await self.undoing.spare_group()
            raise error
        return value

    def wait_alone(self, need: Need) -> Any:
        """The same without `await`, for the only branch. It reads nothing: if a result has come
        since the last read, the task wakes at once."""
        run = self.run
        if not run.is_halted:
            need.begin(run)
            number = need.number(run)
            if number or (need.is_cancelled(run) and not run.exchange.is_behind):
                return need.end(run, number)
            run.suspend([need])
        raise Suspended

    async def exchange(self) -> None:
        """As `answers`, but does not return if the run has halted."""
        await self.answers()
        await self.check()

    async def answers(self) -> None:
        """Waits until the run requests nothing more."""
        run = self.run
        if (
            self.is_asking
            or run.exchange.wants_read
            or (run.exchange.wants_flush and run.exchange.pending)
        ):
            self._exchanging.append(waiter := self.loop.create_future())
            self.poke()
            await waiter
        else:
            run.exchange.wants_flush = False

    async def check(self) -> None:
        """If the run has halted, waits until the branch is cancelled."""
        if self.run.is_halted:
            if not self._unwound.is_set():
                self.poke()
                await self.loop.create_future()
            raise asyncio.CancelledError

    @contextlib.contextmanager
    def working(self) -> Iterator[None]:
        """Meanwhile a branch works outside of the workflow's code, and the run goes on."""
        self._working_count += 1
        try:
            yield
        finally:
            self._working_count -= 1
            if not self._waiting:
                self._lookout.reset()
            self.poke()

    # --- steps ------------------------------------------------------------------------------------

    async def begin(self, name: str, *, is_shielded: bool) -> None:
        """Returns when an attempt of a step may begin. Raises CancelRequested."""
        run, exchange, cancel = self.run, self.run.exchange, self.run.cancel
        branch, is_undo = current_branch.get(), is_shielded
        if cancel.follows_lost_run:
            is_shielded, branch.stepping = True, Stepping.BEGUN
        is_due = False
        while True:
            if is_due or not self.is_alone:
                await self.wait(Turn(name, LAST, is_shielded=is_shielded))
                if is_undo or not is_shielded:
                    await self.undoing.give_way(is_shielded=is_undo)
            run.steps.keep_interruptions()
            run.leave_if_draining()
            exchange.wants_flush = exchange.wants_flush or exchange.has_urgent
            exchange.wants_read = exchange.wants_read or exchange.is_outdated
            exchange.announce()
            await self.exchange()
            if not is_shielded and cancel.turn:
                cancel.forget_point()  # all stored results have been handed out
            if not (is_due := not is_shielded and bool(cancel.turn)):
                branch.stepping = Stepping.BEGUN
                return

    async def give_way(self) -> None:
        """Returns when the caller may make children; see `undoing.py`."""
        await self.check()
        if not self.is_alone:
            await self.undoing.give_way(is_shielded=bool(self.run.cancel.shield()))

    # --- deciding ---------------------------------------------------------------------------------

    def moved(self) -> None:
        """A branch has run."""
        if current_workflow.get(None) is not None:  # not inside a step
            self.poke()

    def poke(self) -> None:
        """Something has changed. The conductor looks at it in the next round of the loop."""
        self._quiet_count = 0
        if not self._is_looking:
            self._is_looking = True
            self.loop.call_soon(self._look)

    def _look(self) -> None:
        run = self.run
        self._is_looking = False
        if self.is_asking or self._ask():
            return
        if self._exchanging:
            waiters, self._exchanging = self._exchanging, []
            for waiter in waiters:
                if not waiter.done():
                    waiter.set_result(None)
            self.poke()
        elif run.is_halted:
            if not self._working_count:
                self._unwind()
        elif self._waiting and not self.is_alone and self._quiet_count < QUIET_ROUNDS:
            self._quiet_count += 1
            self._is_looking = True
            self.loop.call_soon(self._look)
        elif self._waiting:
            self._decide()
        elif not self._working_count and self._wait_in_place():
            self.poke()

    def _decide(self) -> None:
        run = self.run
        if run.exchange.is_behind:
            run.exchange.wants_read = True  # an unread result may come before those that are known
        elif not (self._release() or self._hand_out() or self._block()):
            return
        self.poke()

    def _release(self) -> bool:
        """Ends the firm rests that are over. Returns whether any branch moves."""
        count = len(self._waiting)
        for is_over in [one for one in self._firm if one()]:
            for waiter in self._firm.pop(is_over):
                if not waiter.done():
                    del self._waiting[waiter]
                    waiter.set_result((None, None))
        return len(self._waiting) < count

    def _enter(self, waiter: Waiter) -> None:
        order, need = self._waiting[waiter]
        if turn := need.number(self.run):
            heapq.heappush(self._turns, (turn, order, waiter))

    def _next_turn(self) -> int:
        """The lowest number among the waits, whose waiter is then at the top of `_turns`."""
        run = self.run
        if self._version != run.exchange.version:
            self._version, self._turns = run.exchange.version, []
            for waiter in self._waiting:
                self._enter(waiter)
        while self._turns:
            turn, _, waiter = self._turns[0]
            if not waiter.done() and self._waiting[waiter][1].number(run) == turn:
                return turn
            heapq.heappop(self._turns)
            if not waiter.done():  # another branch has taken its signal
                self._enter(waiter)
        return 0

    def _cancelled_waiter(self) -> Waiter | None:
        """The branch that has waited longest gets a cancel. A lost one prefers the main task."""
        waiters: Iterable[Waiter] = self._waiting
        if self.run.cancel.is_lost and (main := self.branches.get(self._main)):
            waiters = itertools.chain([main.awaited], waiters)
        for waiter in waiters:
            found = self._waiting.get(waiter)
            if found and not waiter.done() and found[1].is_cancelled(self.run):
                return waiter
        return None

    def _hand_out(self) -> bool:
        run, turn, waiter = self.run, self._next_turn(), None
        self.undoing.settle()
        if (awaited := self.interruptions.awaited) and not 0 < turn < min(awaited):
            return False
        if 0 < run.cancel.turn < (turn or LAST):
            waiter = self._cancelled_waiter()
        if waiter is None and not turn:
            return False
        waiter = waiter or heapq.heappop(self._turns)[2]
        need = self._waiting.pop(waiter)[1]
        self._lookout.reset()
        try:
            waiter.set_result((need.end(run, turn), None))
        except Exception as error:  # noqa: BLE001 - raised in its branch
            waiter.set_result((None, error))
        except Suspended:
            pass  # the branch is cancelled with the others
        return True

    def _block(self) -> bool:
        """No wait can end now. Returns whether there is more to do."""
        run, needs = self.run, [need for _, need in self._waiting.values()]
        rests = [need for need in needs if isinstance(need, Rest) and not need.is_firm]
        needs = [need for need in needs if not isinstance(need, Rest)]
        kinds = set() if self.is_working else set(self.kinds_of_waits().values())
        is_idle = bool(kinds) and Waits.OTHER not in kinds
        over = [one for one in rests if one.is_over and one.is_over()]
        if is_idle and not over:  # a branch gives way to an undo for as long as that takes
            is_undoing = bool(rests) and any(map(self.undoing.undoes, self.branches.values()))
            over = [one for one in rests if not (one.is_over and is_undoing)][:1]
        if over:
            for rest in over:
                rest.release()
            run.exchange.version += 1
            return True
        # Another run may hold a lock for a moment, which is not worth a suspension.
        if is_idle and (Waits.LOCK not in kinds or self._lookout.has_looked):
            if not run.cancel.forget_point():
                self._warn_of_timers()
                run.suspend(needs, has_locks=Waits.LOCK in kinds)
            return True
        for need in needs:
            need.arm(run)
        return self._wait_in_place()

    def _wait_in_place(self) -> bool:
        """The run keeps its worker. Returns whether there are steps to store meanwhile."""
        exchange = self.run.exchange
        self._lookout.look_later()
        if not (self._waiting or self._lookout.has_waited_long):
            return False
        if not self.is_working:
            exchange.wait_in_place()
            self._lookout.cancel_outside()
        exchange.wants_flush = bool(exchange.pending)
        return exchange.wants_flush

    def kinds_of_waits(self) -> dict[Branch, Waits]:
        """What each branch waits for."""
        known = {*self._waiting, *self.branches}
        branches = self.branches.values()
        return {one: kind_of_wait(one.coroutine, one.awaited, known) for one in branches}

    def _warn_of_steps(self, error: BaseException | None) -> None:
        """The function has ended. A branch may have taken a signal, and not acted on it yet."""
        run = self.run
        if run.is_last and (error is None or run.report is not None):
            for task, branch in self.branches.items():
                is_left = branch.step and branch.stepping is not Stepping.BEGUN
                if is_left and not cast("asyncio.Task[Any]", task).cancelling():
                    text = "Task %s %s has ended without its step %r. Await the task that calls it."
                    _log.warning(text, run.context.name, run.context.id, branch.step)

    def _warn_of_timers(self) -> None:
        run = self.run
        if not run.is_direct and timers_of(self.loop, lambda one: one.get(current_workflow) is run):
            text = (
                f"The workflow {run.context.name} is suspended within a time-out of asyncio, which "
                "begins anew at each wake and may never end. Pass timeout= to the wait or the step."
            )
            warn_once(_log, text)

    def _unwind(self) -> None:
        """Cancels all branches, once."""
        if not self._unwound.is_set():
            self._unwound.set()
            self._lookout.stop()
            for task, branch in self.branches.items():
                if branch.has_begun:
                    task.cancel()
                else:  # it may wrap another coroutine, as in anyio, which would never be awaited
                    self.loop.call_soon(task.cancel)

    # --- requests ---------------------------------------------------------------------------------

    def _ask(self) -> bool:
        command = self.run.exchange.request()
        if command is None:
            return False
        self.is_asking = True

        def done(reply: Any) -> None:
            with contextlib.suppress(RuntimeError):  # the loop was closed
                self.loop.call_soon_threadsafe(self._answered, command, reply)

        try:
            self.run.host.send(command, done)
        except Exception as error:  # noqa: BLE001 - it is the run's failure
            done(error)
        return True

    def _answered(self, command: Any, reply: Any) -> None:
        self.is_asking = False
        self.run.exchange.answered(command, reply)
        self.poke()
