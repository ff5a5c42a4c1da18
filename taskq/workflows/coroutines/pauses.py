"""Gives a number to the waits that a replay cannot repeat. It is frozen, like `undoing.py`.

A submit may wait for steps that are running, and other branches get results meanwhile. In a replay
no step runs, so that wait would end sooner, and the code could take another way. The run therefore
stores a note when such a *pause* ends, and in every run the branch goes on at that note's number.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar

from taskq.levels import SHIELDED_CHILDREN
from taskq.messages.steps import StepResult
from taskq.workflows.coroutines.branches import Branch, Until, current_branch
from taskq.workflows.inferred.shields import Shield
from taskq.workflows.runs.history import NOTE, note_of

if TYPE_CHECKING:
    from taskq.workflows.coroutines.conductor import Conductor

_PAUSED = "paused"

_log = logging.getLogger("taskq.worker")

T = TypeVar("T")


class Pauses:
    """The pauses of one run, by the names of their steps."""

    def __init__(self, conductor: Conductor) -> None:
        self._conductor, self._run = conductor, conductor.run
        # Those that this run has noted, until their branches go on.
        self._new: set[str] = set()
        # The number of the last note at which a branch has gone on.
        self.position = 0

    async def _go_on(self, name: str) -> None:
        """Waits for the turn of the step's note, if it has one."""
        conductor, exchange, note = self._conductor, self._run.exchange, note_of(name, _PAUSED)
        if name in self._new:
            exchange.wants_flush = True
            await conductor.exchange()
            number = exchange.numbers[note]
        elif stored := self._run.history.steps.get(note):
            number = stored.made
        else:
            return
        await conductor.wait(Until(number=number))
        self._new.discard(name)
        self.position = max(self.position, number)

    def _note(self, name: str) -> None:
        is_sent = note_of(name, _PAUSED) in self._run.exchange.numbers
        if not (is_sent or name in self._new or self._is_stored(name)):
            self._run.exchange.store(StepResult(note_of(name, _PAUSED), NOTE))
            self._new.add(name)

    def _is_stored(self, name: str) -> bool:
        steps = self._run.history.steps
        return name in steps or note_of(name, _PAUSED) in steps

    async def _pause(self, name: str, branch: Branch) -> asyncio.CancelledError | None:
        """If the workflow's code cancels an undo meanwhile, returns that exception. The undo has
        been asked for, so only its wait ends."""
        undoing, run = self._conductor.undoing, self._run
        is_new, was_raised = name not in run.history.steps, run.cancel.is_raised
        if is_new:
            run.steps.keep_interruptions(name)
        try:
            if self._is_stored(name):
                await self._go_on(name)
            elif await undoing.give_way(is_shielded=bool(branch.delayed)):
                self._note(name)
                if run.cancel.number:  # the code may go on with that, and make no children
                    await self._go_on(name)
            is_overtaken = branch.delayed and run.cancel.is_raised and not was_raised
            if is_new and is_overtaken and not undoing.is_delayed(branch):
                await undoing.give_way(is_shielded=False)  # a fallback, to the undo of the cancel
        except asyncio.CancelledError as error:
            if undoing.is_from_code(error):
                self._note(name)
                if undoing.is_delayed(branch):
                    return error
            elif is_new and run.is_last and undoing.is_delayed(branch):
                text = "Task %s %s has ended without its child %r. Await the task that submits it."
                _log.warning(text, run.context.name, run.context.id, name)
            raise
        return None

    async def submit(self, name: str, make: Callable[[], Awaitable[T]]) -> T:
        """Awaits `make` once the caller may make the children of this step; see `undoing.py`. It
        does not pause on an older cluster, where a cancel meanwhile would drop an undo."""
        conductor, run = self._conductor, self._run
        await conductor.check()
        if (conductor.is_alone and not conductor.undoing.lingering) or run.lacks(SHIELDED_CHILDREN):
            return await make()
        branch, error_count = current_branch.get(), run.redrive.known_error_count()
        branch.delayed = run.cancel.shield()
        try:
            interruption = await self._pause(name, branch)
            with run.redrive.called_earlier(error_count):
                made = await make()
            if interruption is not None:
                raise interruption
            # The children are sent with the note, so that a cancel stops them even if the run has
            # not heard of it yet.
            if name in self._new:
                await self._go_on(name)
        finally:
            branch.delayed = Shield.NOTHING
        return made

    async def finish(self) -> None:
        """The function has returned. Waits for the delayed undos of other branches."""
        conductor = self._conductor

        def is_over() -> bool:
            return not any(map(conductor.undoing.is_delayed, conductor.branches.values()))

        if not (self._run.is_halted or is_over()):
            await conductor.wait(Until(is_over, is_firm=True))
