"""Replays a step that the workflow's own code has cancelled, as `asyncio.wait_for` does.

The step may have ended later, and its fallback may have run. So a replay neither runs it nor gives
its result: it waits until the code cancels it once more.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, NoReturn

from taskq.messages.steps import Step
from taskq.workflows.awaiting import fire, timers_of
from taskq.workflows.branches import Branch, current_branch
from taskq.workflows.lookout import POLL_SECS_MAX, POLL_SECS_MIN
from taskq.workflows.waits import Turn

if TYPE_CHECKING:
    from taskq.workflows.conductor import Conductor

# Within so many rounds of the loop, a time-out has cancelled its step through all tasks between.
_ROUNDS = 20


class Interruptions:
    """The time-outs of one run's code."""

    def __init__(self, conductor: Conductor) -> None:
        self._conductor, self._run = conductor, conductor.run
        # Whether the replay waits for the code to cancel a step. No result is handed out meanwhile.
        self.is_awaited = False
        # For each timer of the code, the seconds that its replayed steps took when they ran.
        self._spent: dict[Any, float] = {}

    async def repeat(self, name: str) -> NoReturn:
        """An earlier run has cancelled a step, and gone on without it. So does this one: at the
        same point, or by the same time-out, whose timer need not wait for its time."""
        interruption = self._run.history.interruptions[name]
        await self._conductor.wait(Turn(name, interruption.made))
        # Of nested time-outs, it was the one that had as much time left as the step then took, or
        # rather less: timers are often late, and never early.
        ends_at = self._conductor.loop.time() + (secs := _secs_of(interruption))
        ahead = {one: one.when() - self._spent.get(one, 0) - ends_at for one in self._timers()}
        timers = sorted(ahead, key=lambda one: (ahead[one] > POLL_SECS_MIN, abs(ahead[one])))
        self.pass_time(interruption)
        self.is_awaited = True
        try:
            with self._conductor.working():
                for timer in timers:
                    fire(self._conductor.loop, timer)
                    for _ in range(_ROUNDS):
                        await asyncio.sleep(0)
                await asyncio.sleep(secs + POLL_SECS_MAX)
        finally:
            self.is_awaited = False
        error = TimeoutError(f"step {name!r} was interrupted in an earlier run")
        raise self._run.final(error, (interruption.name,))

    def pass_time(self, step: Step) -> None:
        """The caller replays a step, which has used some of the time of its time-outs."""
        for timer in self._timers():
            self._spent[timer] = self._spent.get(timer, 0) + _secs_of(step)

    def _timers(self) -> list[Any]:
        line: set[Branch | None] = set(current_branch.get().line())
        return timers_of(self._conductor.loop, lambda one: one.get(current_branch) in line)


def _secs_of(step: Step) -> float:
    return (step.ended_wall_ms - step.made_wall_ms) / 1000
