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
from collections.abc import Awaitable, Callable, Iterator
from types import CoroutineType
from typing import Any

from taskq.client.current_run import current_workflow
from taskq.functions.rules import NoRetry
from taskq.workflows.blocking import outcome, workflow_run
from taskq.workflows.branches import Branch, watch
from taskq.workflows.errors import Suspended
from taskq.workflows.run import Run
from taskq.workflows.waits import Need, Rest

# The end of one task wakes another through callbacks, each in a round of the loop. The branches
# have settled when none has moved for so many rounds.
QUIET_ROUNDS = 4
# While one branch works and another waits, the run looks for new results: first after the shorter
# time, then half as often each time.
POLL_SECS_MIN = 0.02
POLL_SECS_MAX = 1.0
# How long cancelled branches may take to end.
UNWIND_SECS = 5.0
# How long code outside steps may keep a run from being suspended before that is reported.
HELD_UP_SECS = 5.0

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
    """See the module. `drive` is awaited once."""

    def __init__(self, run: Run) -> None:
        self.run = run
        run.conductor, run.thread_id = self, 0
        self._branches: dict[asyncio.Task[Any], Branch] = {}
        self._waiting: dict[Waiter, tuple[int, Need]] = {}
        # The waiters that have a turn, as of this version of the run.
        self._turns: list[tuple[int, int, Waiter]] = []
        self._version = -1
        self._order = itertools.count()
        # Branches that wait for the cluster's answers.
        self._exchanging: list[Waiter] = []
        self._starting_count = 0
        self._working_count = 0
        self._quiet_count = 0
        self._is_looking = False
        self.is_asking = False
        self._unwound = asyncio.Event()  # all branches were cancelled
        self._poll: asyncio.TimerHandle | None = None
        self._poll_secs = POLL_SECS_MIN
        self._held_up_secs = 0.0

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
            self._branches[main] = Branch(self._call(function), self._moved)
            value = await self._branches[main]
        except BaseException as raised:  # noqa: BLE001 - raised again, unless the run has halted
            error = raised
        finally:
            current_workflow.reset(token)
        del self._branches[main]
        if self._unwound.is_set():
            main.uncancel()
        try:
            run.conclude(error)
            if isinstance(error, asyncio.CancelledError):
                self._unwind()
            if self._branches:
                self._poke()
                await self._unwound.wait()  # steps that have begun may end first
            if self._branches:
                await asyncio.wait(self._branches, timeout=UNWIND_SECS)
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
        self.run.cancel.has_branches = True
        branch = Branch(coroutine, self._moved)
        self._starting_count += 1  # an eager task runs before it is known
        try:
            task = make(branch)
        finally:
            self._starting_count -= 1
        self._branches[task] = branch
        task.add_done_callback(self._branch_ended)
        return task

    def _branch_ended(self, task: asyncio.Task[Any]) -> None:
        del self._branches[task]
        if not task.cancelled() and self.run.is_halted:
            task.exception()  # not worth a log line: the next run gets it again
        self._poke()

    @property
    def is_main(self) -> bool:
        """Whether the caller is the branch that runs the workflow's function."""
        return asyncio.current_task() is self._main

    @property
    def is_alone(self) -> bool:
        """Whether there is one branch, so that results need not wait for their turn."""
        return len(self._branches) + self._starting_count < 2

    async def wait(self, need: Need) -> Any:
        """What a wait returns or raises."""
        run = self.run
        if self.is_alone and not run.is_halted and need.number(run):
            return need.end(run)
        await self.check()
        waiter = self.loop.create_future()
        self._waiting[waiter] = next(self._order), need
        self._enter(waiter)
        self._poke()
        try:
            value, error = await waiter
        finally:
            self._waiting.pop(waiter, None)
        if error is not None:
            raise error
        return value

    def wait_alone(self, need: Need) -> Any:
        """The same without `await`, for the only branch. It reads nothing: if a result has come
        since the last read, the task wakes at once."""
        run = self.run
        if not run.is_halted:
            if need.number(run) or (run.cancel.turn(need) and not run.exchange.is_behind):
                return need.end(run)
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
            self._poke()
            await waiter
        else:
            run.exchange.wants_flush = False

    async def check(self) -> None:
        """If the run has halted, waits until the branch is cancelled."""
        if self.run.is_halted:
            if not self._unwound.is_set():
                self._poke()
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
            self._poke()

    # --- deciding ---------------------------------------------------------------------------------

    def _moved(self) -> None:
        if current_workflow.get(None) is not None:  # not inside a step
            self._poke()

    def _poke(self) -> None:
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
            self._poke()
        elif run.is_halted:
            if not self._working_count:
                self._unwind()
        elif self._waiting and not self.is_alone and self._quiet_count < QUIET_ROUNDS:
            self._quiet_count += 1
            self._is_looking = True
            self.loop.call_soon(self._look)
        elif self._waiting:
            self._decide()

    def _decide(self) -> None:
        run = self.run
        if run.exchange.is_behind:
            run.exchange.wants_read = True  # an unread result may come before those that are known
        elif not self._hand_out() and not self._block():
            return
        self._poke()

    def _enter(self, waiter: Waiter) -> None:
        order, need = self._waiting[waiter]
        if turn := self.run.cancel.turn(need):
            heapq.heappush(self._turns, (turn, order, waiter))

    def _hand_out(self) -> bool:
        run = self.run
        if self._version != run.exchange.version:
            self._version, self._turns = run.exchange.version, []
            for waiter in self._waiting:
                self._enter(waiter)
        while self._turns:
            turn, _, waiter = heapq.heappop(self._turns)
            if waiter.done():
                continue
            need = self._waiting[waiter][1]
            if run.cancel.turn(need) != turn:  # another branch has taken its signal
                self._enter(waiter)
                continue
            del self._waiting[waiter]
            self._poll_secs = POLL_SECS_MIN
            try:
                waiter.set_result((need.end(run), None))
            except Exception as error:  # noqa: BLE001 - raised in its branch
                waiter.set_result((None, error))
            except Suspended:
                pass  # the branch is cancelled with the others
            return True
        return False

    def _block(self) -> bool:
        """No wait can end now. Returns whether there is more to do."""
        run = self.run
        needs = [need for _, need in self._waiting.values()]
        if not self._working_count and self._busy_branch() is None:
            if rest := next((need for need in needs if isinstance(need, Rest)), None):
                rest.is_over = True
                run.exchange.version += 1
            elif not run.cancel.forget_point():
                run.suspend(needs)
            return True
        for need in needs:
            need.arm(run)
        if not self._working_count:
            run.exchange.wait_in_place()
        if self._poll is None:
            self._poll = self.loop.call_later(self._poll_secs, self._read, self._poll_secs)
        run.exchange.wants_flush = bool(run.exchange.pending)
        return run.exchange.wants_flush

    def _busy_branch(self) -> Branch | None:
        known = {*self._waiting, *self._branches}
        return next((one for one in self._branches.values() if not one.is_idle(known)), None)

    def _read(self, secs: float) -> None:
        self._poll, self._poll_secs = None, min(2 * self._poll_secs, POLL_SECS_MAX)
        self.run.exchange.wants_read = bool(self._waiting) and not self.run.is_halted
        is_watched = self.run.exchange.wants_read and self._held_up_secs < HELD_UP_SECS
        if is_watched and not self._working_count and (busy := self._busy_branch()):
            self._held_up_secs += secs
            if self._held_up_secs >= HELD_UP_SECS:
                self._report_held_up(busy)
        self._poke()

    def _report_held_up(self, busy: Branch) -> None:
        context = self.run.context
        text = (
            f"cannot be suspended, and keeps its worker: one of its asyncio tasks waits outside a "
            f"step, in {busy.place()}. Move that into a step, or use taskq.sleep_async."
        )
        if context.is_stuck:  # as in a test: nothing else happens until this run has ended
            self.run.fail(NoRetry(f"The workflow {text}"))
        else:
            _log.warning("Task %s %s %s", context.name, context.id, text)

    def _unwind(self) -> None:
        """Cancels all branches, once."""
        if not self._unwound.is_set():
            self._unwound.set()
            if self._poll is not None:
                self._poll.cancel()
            for task, branch in self._branches.items():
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
        self._poke()
