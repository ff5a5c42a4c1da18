"""Replays a step that the workflow's own code has cancelled, as `asyncio.wait_for` does.

The step may have ended later, and its fallback may have run. So a replay neither runs it nor gives
its result: it waits until the code cancels it once more.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import TYPE_CHECKING, Any, NoReturn

from taskq.messages.steps import Step
from taskq.workflows.awaiting import fire, timers_of
from taskq.workflows.branches import Branch, current_branch
from taskq.workflows.lookout import POLL_SECS_MAX, POLL_SECS_MIN
from taskq.workflows.waits import Turn

if TYPE_CHECKING:
    from taskq.workflows.conductor import Conductor


class Interruptions:
    """The time-outs of one run's code."""

    def __init__(self, conductor: Conductor) -> None:
        self._conductor, self._run = conductor, conductor.run
        # The numbers of the interruptions that the replay waits for. Later results must wait, too.
        self.awaited: set[int] = set()
        # For each timer of the code and each branch, the seconds that its replayed steps once took.
        self._spent: defaultdict[Any, dict[Branch, float]] = defaultdict(dict)

    async def repeat(self, name: str) -> NoReturn:
        """An earlier run has cancelled a step, and gone on without it. So does this one: at the
        same point, or by the same time-out, whose timer need not wait for its time."""
        interruption = self._run.history.interruptions[name]
        await self._conductor.wait(Turn(name, interruption.made))
        # A time-out has ended the step if it had at most as much time left as the step then took.
        # Of nested ones, it was the one that comes closest.
        loop, secs = self._conductor.loop, _secs_of(interruption)
        left = {one: one.when() - loop.time() - self._used(one) for one in self.timers()}
        if due := [one for one in left if left[one] <= secs + POLL_SECS_MIN]:
            fire(loop, max(due, key=left.__getitem__))
        self.pass_time(interruption)
        self.awaited.add(interruption.made)
        try:
            with self._conductor.working():
                await asyncio.sleep(secs + POLL_SECS_MAX)
                for timer in self.timers()[:1]:  # it had passed more of its time than is known
                    fire(loop, timer)
                    await asyncio.sleep(POLL_SECS_MAX)
                    if any(one.when() == timer.when() for one in self.timers()):  # anyio's is back
                        await asyncio.sleep(timer.when() - loop.time() + POLL_SECS_MAX)
        finally:
            self.awaited.remove(interruption.made)
        error = TimeoutError(f"step {name!r} was interrupted in an earlier run")
        raise self._run.final(error, (interruption.name,))

    def pass_time(self, step: Step) -> None:
        """The caller replays a step, which has used some of the time of its time-outs."""
        branch = current_branch.get()
        for timer in self.timers():
            self._spent[timer][branch] = self._spent[timer].get(branch, 0) + _secs_of(step)

    def _used(self, timer: Any) -> float:
        """At least so much of its time had passed: branches may have run side by side."""
        return max(self._spent[timer].values(), default=0)

    def timers(self) -> list[Any]:
        """Those of the caller's branch and its makers, the next first."""
        line: set[Branch | None] = set(current_branch.get().line())
        return timers_of(self._conductor.loop, lambda one: one.get(current_branch) in line)


def _secs_of(step: Step) -> float:
    return (step.ended_wall_ms - step.made_wall_ms) / 1000
