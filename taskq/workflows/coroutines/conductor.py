"""Drives the run of a coroutine, whose asyncio tasks (its branches) may wait side by side.

The problem
-----------
A workflow runs again from the top at each wake, and must take the same way each time. In its first
run, results arrive one by one over hours. In a replay, all are there at once, and asyncio would
resume the branches in the order in which they happen to ask. Code that depends on which branch came
first, such as `asyncio.wait(..., return_when=FIRST_COMPLETED)`, would then decide otherwise.

Besides, a plain function is suspended as soon as it waits. A branch that waits cannot decide that:
another one may still have work to do.

So no branch acts on a result by itself. It registers a `Waitable` with `wait`, and sleeps on a
future, its *waiter*. The conductor completes these futures, in the order of the numbers that the
cluster's log has given to the results.

Timers and threads have the same problem. They are inputs as well (`ticks.py`), and the code takes
each input in a *turn* of its own (`turns.py`).

The invariants
--------------
1. Inputs are handed out one at a time, between two turns. By then the code has asked for all that
   follows from the input before.
2. The result with the lowest number is first. The cancel has a number, too. A stored tick comes
   after the result that it names, and a new one after all that is stored.
3. Nothing is handed out while the cluster has a result that the run has not read. That one may
   have a lower number.
4. A new step begins only when no stored input is left to hand out: it waits with the number
   `LAST`. So a replay has caught up before anything has a new effect.
5. The run is suspended only when no step is running, and each branch waits for a result, another
   branch or a lock. In any other wait it keeps its worker, and `Lookout` reads new results.
6. One request to the cluster is under way at a time. Meanwhile only new ticks are handed out.
7. Once the run has halted, the steps that are running end first. Then all branches are cancelled.

If the run `has_no_order` to keep, its only branch gets a stored result at once.

An example
----------
    async def remind():
        await taskq.sleep_async("pause", 3600)
        await taskq.step_async("mail", mail)

    await asyncio.gather(remind(), taskq.step_async("charge", charge))

    first run    "pause" has no result. "charge" waits with LAST, and begins, since nothing else
                 can be handed out. Its result is stored as number 2, and handed out. Now one branch
                 waits for its timer, and the main one for that branch: the run is suspended.
    an hour on   The timer fires as number 3, and wakes the task.
    second run   "pause" asks first, and its result is there. But "charge" has the lower number, so
                 it is handed out first, as in the first run. In the next turn,
                 "pause" follows. Then "mail" waits with LAST, and begins.

How it is driven
----------------
The conductor has no task of its own. Whatever may change its decision calls `poke`: a callback is
ready, a timer is due, a reply has come. `_look` then runs in the next round of the loop. It ends
the turn, and does the one thing that is most urgent.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextvars import copy_context
from functools import partial
from types import CoroutineType
from typing import Any, cast

from taskq.client.runtime.current_run import current_workflow
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.functions.hooks.around import CallOutcome
from taskq.warning import warn_once
from taskq.workflows.coroutines.awaiting import WaitKind, kind_of_wait
from taskq.workflows.coroutines.branches import Branch, InOrder, Stepping, Until, current_branch
from taskq.workflows.coroutines.clock import Timer
from taskq.workflows.coroutines.inputs import Inputs
from taskq.workflows.coroutines.lookout import Lookout
from taskq.workflows.coroutines.pauses import Pauses
from taskq.workflows.coroutines.task_factory import Task, TaskMaker, install_task_factory
from taskq.workflows.coroutines.ticks import Ticks
from taskq.workflows.coroutines.turns import Turns, current_turns
from taskq.workflows.coroutines.uncaught import UncaughtTimeouts
from taskq.workflows.coroutines.undoing import Undoing
from taskq.workflows.coroutines.waiters import Waiter, Waiters
from taskq.workflows.runs.errors import CancelRequested, Suspended
from taskq.workflows.runs.linger import try_to_linger
from taskq.workflows.runs.run import Run, workflow_run
from taskq.workflows.runs.waits import Waitable

# How long cancelled branches may take to end.
UNWIND_SECS = 5.0

_log = logging.getLogger("taskq.worker")


def conductor_of(caller: str) -> Conductor:
    """That of the run whose code calls `caller`. Raises RuntimeError if it is no coroutine."""
    run = workflow_run(caller)
    if run.conductor is None:
        plain = caller.removesuffix("_async")
        raise run.final(RuntimeError(f"{caller}() needs an async workflow; call {plain}()"))
    return cast("Conductor", run.conductor)


def conductor_for(run: Run) -> Conductor | None:
    """That of a run; None for a plain function. The run itself knows only a part of its type."""
    return cast("Conductor | None", run.conductor)


class Conductor:
    """Decides which branch of a run goes on next, and sends the run's requests. `drive` is awaited
    once."""

    def __init__(self, run: Run) -> None:
        self.run = run
        run.conductor, run.thread_id = self, 0
        run.cancel.caller = partial(current_branch.get, run.cancel.caller())
        # The branches that have not ended, by their tasks, in the order of their making.
        self.branches: dict[asyncio.Future[Any], Branch] = {}
        # How many tasks are being created. An eager task runs before it is in `branches`.
        self._starting_count = 0
        # How many steps or hooks are running. The run is neither suspended nor unwound meanwhile.
        self._working_count = 0

        # Numbers waits and timers by age.
        self._order = itertools.count(1)
        self.waiters = Waiters(run, self._order)

        # Whether a request is under way.
        self.is_asking = False
        # The waiters of `answers`. They go on when the run requests nothing more.
        self._exchanging: list[Waiter] = []

        # Whether a call of `_look` is scheduled.
        self._is_looking = False
        # Set once the run is over and all branches were cancelled.
        self._unwound = asyncio.Event()

        self.undoing = Undoing(self)
        self.pauses = Pauses(self)
        self.task_maker = TaskMaker(self, run.state.task_id)
        self.uncaught = UncaughtTimeouts(self)
        self.lookout = Lookout(self)

    async def drive(self, function: Callable[[], Awaitable[Any]]) -> Any:
        """Awaits the function of a workflow. Returns or raises what `Run.outcome` does."""
        run, self.loop = self.run, asyncio.get_running_loop()
        main = asyncio.current_task()
        assert main is not None, "a coroutine runs in a task"
        self._main = main
        install_task_factory(self.loop)
        # That of the conductor's own callbacks.
        self._context = copy_context()
        self._context.run(current_turns.set, None)
        self.turns = Turns(self.loop, self.poke)
        self.ticks = Ticks(run, self.turns, self._order, self.poke)
        self.inputs = Inputs(self)
        value, error = await self._run_main_branch(function)
        if self._unwound.is_set():
            main.uncancel()
        try:
            run.conclude(error)
            self._warn_of_steps(error)
            if isinstance(error, asyncio.CancelledError):
                self._unwind()
            if self.turns.is_inside:
                await real_sleep_async(0)  # The caller must not go on inside the last turn.
            if self.branches or self.is_working:
                self.poke()
                await self._unwound.wait()  # steps that have begun may end first
            if self.branches:
                await asyncio.wait(self.branches, timeout=UNWIND_SECS)
            run.exchange.wants_flush = True
            await self.answers()
            if error is not None:
                await self.uncaught.judge(error)
        finally:
            self._unwind()
            self.turns.close()
            run.exchange.close()
        return run.outcome(value, error)

    async def _run_main_branch(self, function: Callable[[], Awaitable[Any]]) -> CallOutcome:
        self.branches[self._main] = branch = Branch(self._call(function), self, None)
        stop_watching = branch.watch_cancellations(self._main)
        workflow_token, turns_token = current_workflow.set(self.run), current_turns.set(self.turns)
        try:
            return CallOutcome(await branch)
        except BaseException as error:  # noqa: BLE001 - raised again, unless the run has halted
            return CallOutcome(error=error)
        finally:
            current_turns.reset(turns_token)
            current_workflow.reset(workflow_token)
            stop_watching()
            del self.branches[self._main]

    async def _call(self, function: Callable[[], Awaitable[Any]]) -> Any:
        await self.exchange()
        if not self.turns.is_inside:
            await real_sleep_async(0)  # That begins the first turn.
        self.inputs.replay_end = self.run.history.last
        value = await function()
        value = await value if type(value) is CoroutineType else value
        await self.pauses.finish()
        return value

    # --- for the code of the workflow -------------------------------------------------------------

    def branch(self, coroutine: Any, make: Callable[[Branch], Task]) -> Task:
        """Makes a task of the run."""
        self.run.steps.has_had_branches = self.run.cancel.awaits_point = True
        branch = Branch(coroutine, self, current_branch.get(None) or self.main_branch)
        branch.owed = self.run.mailbox.share(branch)
        self._starting_count += 1
        try:
            task = make(branch)
        finally:
            self._starting_count -= 1
        self.branches[task], branch.task = branch, task
        branch.watch_cancellations(task)
        task.add_done_callback(self._branch_ended)
        return task

    def _branch_ended(self, task: asyncio.Task[Any]) -> None:
        branch = self.branches.pop(task)
        if branch.has_failed or task.cancelled():
            self.run.mailbox.failed.append((branch.owed, branch))
        else:
            self.run.mailbox.give_up(branch.owed, branch)
        if not task.cancelled() and self.run.is_halted:
            task.exception()  # not worth a log line: the next run gets it again
        else:
            self.undoing.ended(task)
        self.poke()

    @property
    def is_stopping(self) -> bool:
        """Whether a CancelledError comes from taskq, and not from the workflow's own code."""
        return self._unwound.is_set() or bool(self.run.context.stop_reason)

    @property
    def is_main(self) -> bool:
        """Whether the caller is the branch that runs the workflow's function."""
        return asyncio.current_task() is self._main

    @property
    def main_branch(self) -> Branch | None:
        """The branch that runs the workflow's function, unless that has ended."""
        return self.branches.get(self._main)

    @property
    def is_alone(self) -> bool:
        """Whether there is one branch."""
        return len(self.branches) + self._starting_count < 2

    @property
    def is_cleaning_up(self) -> bool:
        """Whether a branch is shielded, or handles an exception."""
        return any(branch.shield or branch.is_handling() for branch in self.branches.values())

    @property
    def has_no_order(self) -> bool:
        """Whether nothing else can happen in the run before the caller goes on."""
        return self.is_alone and not (self.ticks.pending or self.turns.has_callbacks)

    @property
    def is_working(self) -> bool:
        """Whether a step or a hook runs."""
        return self._working_count > 0

    @property
    def has_waits(self) -> bool:
        """Whether a branch waits for a result."""
        return bool(self.waiters)

    @property
    def position(self) -> int:
        """The highest number that has been handed out."""
        cancel = self.run.cancel
        others = self.pauses.position, self.ticks.position, cancel.is_raised * cancel.number
        return max(self.run.steps.position, *others)

    def task_of(self, branch: Branch) -> asyncio.Task[Any]:
        """The asyncio task that runs a branch."""
        return branch.task or self._main

    def waitable_of(self, branch: Branch) -> Waitable | None:
        """What a branch waits for in taskq."""
        return self.waiters.waitable_of(branch.awaited)

    async def wait(self, waitable: Waitable) -> Any:
        """What a wait returns or raises."""
        run = self.run
        waitable.begin(run)
        if self.has_no_order and not run.is_halted and (number := waitable.number(run)):
            return waitable.end(run, number)
        if not isinstance(waitable, InOrder):
            self.ticks.name_timeouts(waitable.place)
        await self.check()
        waiter = self.loop.create_future()
        self.waiters.add(waiter, waitable)
        self.poke()
        try:
            value, error = await waiter
        finally:
            self.waiters.remove(waiter)
        if error is not None:
            if isinstance(error, CancelRequested):
                current_branch.get().got_cancel()
                await self.undoing.spare_group()
            raise error
        return value

    def wait_alone(self, waitable: Waitable) -> Any:
        """The same without `await`, for the only branch. It reads nothing: if a result has come
        since the last read, the task wakes at once."""
        run = self.run
        if not run.is_halted:
            waitable.begin(run)
            number = waitable.number(run)
            if number or (waitable.is_cancelled(run) and not run.exchange.is_behind):
                return waitable.end(run, number)
            run.suspend([waitable])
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
            or run.exchange.is_announcing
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
            if not self.waiters:
                self.lookout.reset()
            self.poke()

    # --- deciding ---------------------------------------------------------------------------------

    def poke(self) -> None:
        """Something has changed. The conductor looks at it in the next round of the loop."""
        if not self._is_looking:
            self._is_looking = True
            self.loop.call_soon(self._look, context=self._context)

    def _look(self) -> None:
        """Goes on with the turn. If that is over, decides what is next."""
        turns = self.turns
        turns.is_inside = True
        try:
            try:
                is_over = self._run_turn()
            finally:
                self._is_looking = False
            if is_over and self._go_on():
                self.poke()
        finally:
            turns.is_inside = False
            if turns.can_run:
                self.poke()

    def _run_turn(self) -> bool:
        """Returns whether the turn is over."""
        if self.turns.has_callbacks:
            self.ticks.clock.catch_up()
            if not self.turns.run(self.ticks.loop_methods):
                return False
        self.ticks.end_turn()
        self.ticks.clock.start()
        return True

    def _go_on(self) -> bool:
        """Does the first that applies: sends a request, resumes those who waited for the answers,
        unwinds a halted run, hands out an input. Returns whether there is more to do."""
        run = self.run
        if self.is_asking or self._ask():
            return self.inputs.tick_before_reply()
        if self._exchanging:
            waiters, self._exchanging = self._exchanging, []
            for waiter in waiters:
                if not waiter.done():
                    waiter.set_result(None)
            return True
        if run.is_halted:
            if not self._working_count:
                self._unwind()
            return self.inputs.tick_if_due()  # A timeout may be what ends a step.
        if self.waiters and run.exchange.is_behind:
            run.exchange.wants_read = True  # an unread result may come before those that are known
            return True
        if self.waiters.end_untils() or self.inputs.hand_out():
            return True
        if self.waiters:
            return self._block()
        return not self.is_working and self._wait_in_place()

    def _block(self) -> bool:
        """No wait can end now. Releases an `Until` if that may help; else suspends the run, or lets
        it wait in its worker. Returns whether there is more to do."""
        run, waitables = self.run, list(self.waiters.waitables.values())
        untils = [
            waitable
            for waitable in waitables
            if isinstance(waitable, Until) and not waitable.is_firm
        ]
        waitables = [waitable for waitable in waitables if not isinstance(waitable, Until)]
        kinds = set() if self.is_working else set(self.kinds_of_waits().values())
        is_idle = bool(kinds) and WaitKind.OTHER not in kinds and not self.ticks.next_stored()
        if is_idle and untils:  # a branch gives way to an undo for as long as that takes
            branches = self.branches.values() if waitables else ()  # else all wait for each other
            is_undoing = any(map(self.undoing.holds_back_others, branches))
            if until := next((one for one in untils if not (one.is_over and is_undoing)), None):
                until.release()
                run.exchange.version += 1
                return True
        # A lock or a timer could resume a branch, whose requests would wait behind the read.
        needs_result = is_idle and WaitKind.LOCK not in kinds and not self.ticks.pending
        if needs_result and try_to_linger(run, waitables):
            self.lookout.stop()
            return True
        # Another run may hold a lock for a moment, which is not worth a suspension.
        if is_idle and (WaitKind.LOCK not in kinds or self.lookout.has_looked):
            if not run.cancel.forget_point():
                self._warn_of_timers()
                run.suspend(waitables, has_locks=WaitKind.LOCK in kinds)
            return True
        for waitable in waitables:
            waitable.arm(run)
        return self._wait_in_place()

    def _wait_in_place(self) -> bool:
        """The run keeps its worker. Returns whether there are steps to store meanwhile."""
        exchange = self.run.exchange
        self.lookout.look_later()
        self.run.send_values(unless_repeated=True)
        if not (self.waiters or self.lookout.has_waited_long):
            return False
        if not self.is_working:
            exchange.wait_in_place()
            self.lookout.cancel_outside()
        exchange.wants_flush = bool(exchange.pending)
        return exchange.wants_flush

    def waits_outside(self, *, counts_threads: bool = False) -> bool:
        """Whether a branch waits for something that is no input, such as a socket."""
        futures = [
            future
            for source, future in self.ticks.pending.items()
            if isinstance(source, Timer) or not counts_threads
        ]
        kinds = self.kinds_of_waits(futures)
        waiting = (branch for branch in kinds if branch.awaited and not branch.step)
        return any(kinds[branch] is WaitKind.OTHER for branch in waiting)

    def kinds_of_waits(self, more_known: Iterable[Any] = ()) -> dict[Branch, WaitKind]:
        """What each branch waits for."""
        known = {*self.waiters.waitables, *self.branches, *more_known}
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
        if not run.is_direct and self.ticks.clock.timers:
            text = (
                f"The workflow {run.context.name} is suspended within a time-out of asyncio, which "
                "begins anew at each wake and may never end. Pass timeout= to the wait or the step."
            )
            warn_once(_log, text)

    def _unwind(self) -> None:
        """Cancels all branches, once."""
        if not self._unwound.is_set():
            self._unwound.set()
            self.lookout.stop()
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
