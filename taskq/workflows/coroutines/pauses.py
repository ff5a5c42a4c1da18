"""Gives a number to the waits that a replay cannot repeat.

A submit may wait for steps that are running, and other branches get results meanwhile. In a replay
no step runs, so that wait would end sooner, and the code could take another way. The run therefore
stores a note when such a *pause* ends, and in every run the branch goes on at that note's number.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from taskq.levels import SHIELDED_CHILDREN
from taskq.messages.steps import StepResult
from taskq.workflows.coroutines.branches import Until, current_branch
from taskq.workflows.runs.history import NOTE, note_of

if TYPE_CHECKING:
    from taskq.workflows.coroutines.conductor import Conductor

_PAUSED = "paused"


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

    async def before_children(self, name: str) -> None:
        """Waits until the caller may make the children of this step; see `undoing.py`. It does not
        wait on an older cluster, where a cancel that comes meanwhile would drop an undo."""
        conductor, run = self._conductor, self._run
        await conductor.check()
        if (conductor.is_alone and not conductor.undoing.lingering) or run.lacks(SHIELDED_CHILDREN):
            return
        run.steps.check_name(name)
        branch, note = current_branch.get(), note_of(name, _PAUSED)
        branch.submits_undo = bool(run.cancel.shield())
        try:
            if name in run.history.steps or note in run.history.steps:
                await self._go_on(name)
            elif await conductor.undoing.give_way(is_shielded=branch.submits_undo):
                run.exchange.store(StepResult(note, NOTE))
                self._new.add(name)
                if run.cancel.number:  # the code may go on with that, and make no children
                    await self._go_on(name)
        finally:
            branch.submits_undo = False

    async def after_children(self, name: str) -> None:
        """They are sent with the note, so that a cancel which the run has not heard of yet stops
        them."""
        if name in self._new:
            branch = current_branch.get()
            branch.submits_undo = bool(self._run.cancel.shield())
            try:
                await self._go_on(name)
            finally:
                branch.submits_undo = False
