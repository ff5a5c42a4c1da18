"""Gives a number to the waits that a replay cannot repeat.

A submit may wait for steps that are running, and other branches get results meanwhile. In a replay
no step runs, so that wait would end sooner, and the code could take another way. The run therefore
stores a note when such a *pause* ends, and in every run the branch goes on at that note's number.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar

from taskq.functions.interruption import SoftTimeout
from taskq.levels import SHIELDED_CHILDREN
from taskq.messages.steps import StepResult
from taskq.workflows.coroutines.branches import Until, current_branch
from taskq.workflows.runs.history import NOTE, note_of

if TYPE_CHECKING:
    from taskq.workflows.coroutines.conductor import Conductor

_PAUSED = "paused"

T = TypeVar("T")


class Pauses:
    """The pauses of one run, by the names of their steps."""

    def __init__(self, conductor: Conductor) -> None:
        self._conductor, self._run = conductor, conductor.run
        # Those that this run has noted, until their branches go on.
        self._new: set[str] = set()

    async def _go_on(self, name: str) -> None:
        """Waits for the turn of the step's note, if it has one."""
        conductor, exchange, note = self._conductor, self._run.exchange, note_of(name, _PAUSED)
        if name in self._new:
            exchange.wants_flush = True
            await conductor.exchange()
            await conductor.wait(Until(number=exchange.numbers[note]))
            self._new.discard(name)
        elif stored := self._run.history.steps.get(note):
            await conductor.wait(Until(number=stored.made))

    def _note(self, name: str) -> None:
        if not (name in self._new or self._is_stored(name)):
            self._run.exchange.store(StepResult(note_of(name, _PAUSED), NOTE))
            self._new.add(name)

    def _is_stored(self, name: str) -> bool:
        steps = self._run.history.steps
        return name in steps or note_of(name, _PAUSED) in steps

    async def _pause(self, name: str, *, is_undo: bool) -> asyncio.CancelledError | None:
        """If the workflow's code cancels an undo meanwhile, returns that exception. The undo has
        been asked for, so only its wait ends."""
        conductor, run = self._conductor, self._run
        try:
            if self._is_stored(name):
                await self._go_on(name)
            elif await conductor.undoing.give_way(is_shielded=is_undo):
                self._note(name)
                if run.cancel.number:  # the code may go on with that, and make no children
                    await self._go_on(name)
        except asyncio.CancelledError as error:
            is_ending = run.is_halted or conductor.is_stopping or isinstance(error, SoftTimeout)
            if is_ending or not is_undo:
                raise
            self._note(name)
            return error
        return None

    async def submit(self, name: str, make: Callable[[], Awaitable[T]]) -> T:
        """Awaits `make` once the caller may make the children of this step; see `undoing.py`. It
        does not pause on an older cluster, where a cancel meanwhile would drop an undo."""
        conductor, run = self._conductor, self._run
        await conductor.check()
        if (conductor.is_alone and not conductor.undoing.lingering) or run.lacks(SHIELDED_CHILDREN):
            return await make()
        run.steps.check_name(name)
        branch, error_count = current_branch.get(), run.error_count
        branch.submits_undo = bool(run.cancel.shield())
        try:
            interruption = await self._pause(name, is_undo=branch.submits_undo)
            with run.called_earlier(error_count):
                made = await make()
            if interruption is not None:
                raise interruption
            # The children are sent with the note, so that a cancel stops them even if the run has
            # not heard of it yet.
            if name in self._new:
                await self._go_on(name)
        finally:
            branch.submits_undo = False
        return made

    async def finish(self) -> None:
        """The function has returned. Waits for the undos that other branches are submitting."""

        def is_over() -> bool:
            return not any(one.submits_undo for one in self._conductor.branches.values())

        if not (self._run.is_halted or is_over()):
            await self._conductor.wait(Until(is_over, is_firm=True))
