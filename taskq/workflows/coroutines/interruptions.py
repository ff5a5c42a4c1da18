"""Replays a step that was interrupted.

The workflow's own code may *interrupt* a step by cancelling it, as `asyncio.wait_for` does. The
step may have ended later, and its fallback may have run. So a replay neither runs it nor gives its
result: it waits until the code cancels it once more.
"""

from __future__ import annotations

import asyncio
from contextvars import Context
from typing import NoReturn

from taskq.workflows.coroutines.awaiting import WaitKind, is_of_sleep
from taskq.workflows.coroutines.branches import InOrder, current_branch
from taskq.workflows.coroutines.conductor import Conductor
from taskq.workflows.coroutines.lookout import POLL_SECS_MAX, POLL_SECS_MIN
from taskq.workflows.runs.history import LAST, Interrupted
from taskq.workflows.runs.run import Run


class _Turn(InOrder):
    """A branch waits for the place between two results at which its step was interrupted."""

    __slots__ = ("rank",)

    def __init__(self, run: Run, name: str) -> None:
        super().__init__(name, run.history.interrupted[name].after + 1)
        self.rank = run.history.interruptions[name].made - LAST

    def end(self, run: Run, number: int) -> None:
        """Its number is that of the next result."""
        super().end(run, 0)


async def repeat_interruption(conductor: Conductor, name: str) -> NoReturn:
    """Ends with the CancelledError of the workflow's code, or else with TimeoutError."""
    run, timers, branch = conductor.run, conductor.timers, current_branch.get()
    note, stored = run.history.interruptions[name], run.history.interrupted[name]
    turn, called = _Turn(run, name), conductor.loop.time()
    secs = (note.ended_wall_ms - note.made_wall_ms) / 1000
    with timers.expecting(branch, stored), branch.replaying():
        await conductor.wait(turn)
        while stored.batch and _is_early(conductor, stored, called, secs):
            await _hold(conductor, turn, POLL_SECS_MIN)
            await conductor.wait(turn)
        timers.repeat(stored)
    await _hold(conductor, turn, secs + POLL_SECS_MAX)
    # The note does not name a timer that led to the cancel by way of other work.
    if sleeps := [one.when for one in timers.pending() if is_of_sleep(one.call)]:
        await _hold(conductor, turn, max(sleeps) - conductor.loop.time() + POLL_SECS_MAX)
    if around := branch.timers():
        timers.fire([min(around, key=lambda one: one.when)])
        await _hold(conductor, turn, POLL_SECS_MAX)
    error = TimeoutError(f"step {name!r} was interrupted in an earlier run")
    raise run.final(error, (note.name,))


async def await_noted_limit(conductor: Conductor) -> None:
    """Before a new step: waits for a time-out around it that an earlier run did not get past. This
    run may have come further because it has drawn a shorter backoff."""
    for timer in current_branch.get().timers():
        if timer.is_noted and not is_of_sleep(timer.call):
            await _sleep(conductor, timer.when - conductor.loop.time() + POLL_SECS_MAX)


def _is_early(conductor: Conductor, stored: Interrupted, called: float, secs: float) -> bool:
    """Whether other branches, which sleep or wait outside of taskq, had come further when the step
    was interrupted after `secs`. They get no more time than they had then."""
    timers, soon = conductor.timers, conductor.loop.time() + 2 * POLL_SECS_MIN
    has_fired_less = timers.fired_count < stored.fired_count
    if conductor.position < stored.after:
        secs = max([secs, *(one.length_ms / 1000 for one in (*stored.timers, *stored.others))])
        kinds = conductor.kinds_of_waits()
        del kinds[current_branch.get()]
        return soon < called + secs and (has_fired_less or WaitKind.OTHER in kinds.values())
    end = called + secs - POLL_SECS_MIN
    return has_fired_less and soon < end and any(one.when < end for one in timers.pending())


async def _hold(conductor: Conductor, turn: _Turn, secs: float) -> None:
    """Holds back the results after a turn for so long."""
    conductor.awaited_interruptions.append(number := turn.number(conductor.run))
    try:
        await _sleep(conductor, secs)
    finally:
        conductor.awaited_interruptions.remove(number)


async def _sleep(conductor: Conductor, secs: float) -> None:
    """As `asyncio.sleep`, but its timer belongs to no branch."""
    over = asyncio.Event()
    timer = conductor.loop.call_later(secs, over.set, context=Context())
    try:
        with conductor.working():
            await over.wait()
    finally:
        timer.cancel()
