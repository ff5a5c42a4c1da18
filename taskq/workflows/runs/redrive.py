"""Prepares the redrive of a workflow whose function has raised a stored error.

A redrive repeats the failed steps, unless the workflow has already acted on their errors. It then
would only raise the same error again, and the run stores which step to redrive from instead.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from taskq import levels
from taskq.messages.steps import IF_FAILED_SUFFIX, StepResult, dead_end_name
from taskq.workflows.runs.history import CHILD, NOTE, OK

if TYPE_CHECKING:
    from taskq.workflows.inferred.shields import Caller
    from taskq.workflows.runs.run import Run

# In `Redrive._left_at`, a child whose end may have decided a race.
_RACED = -1


class Redrive:
    """Knows which failures the code of one run has acted on."""

    def __init__(self, run: Run) -> None:
        self._run = run
        # The steps whose stored errors the code has got, each with the count of earlier ones.
        self._errors: dict[str, int] = {}
        # In the same order, the code that has got each of them.
        self._receivers: list[Caller] = []
        # How many of those errors a further step may have followed from.
        self._acted_on_count = 0
        # The places of those among them that have only ended a task which nobody had awaited yet.
        self._unread: set[int] = set()
        # For callers whose submit has paused, how many errors they knew of at the call.
        self._counts_at_call: dict[Caller, int] = {}
        # For each child, how many steps the code had made when it first stopped waiting for it.
        self._left_at: dict[str, int] = {}
        # The children that the code has awaited.
        self._awaited: set[str] = set()
        # Whether a redrive after this run repeats its failed steps.
        self.repeats_failures = False

    def error_raised(self, name: str) -> None:
        """The caller gets the stored error of a step, and may pass it on to its makers."""
        receiver = self._run.cancel.caller()
        if name not in self._errors:
            self._errors[name] = len(self._errors)
            self._receivers.append(receiver)
        self._unread.discard(self._errors[name])
        caller: Caller | None = receiver
        while caller is not None:
            caller.error_count = len(self._errors)
            caller = caller.maker

    def has_failed(self, name: str) -> bool:
        """Whether the code has got the stored error of this step."""
        return name in self._errors

    def known_error_count(self) -> int:
        """Returns how many of the stored errors the caller may react to.

        An asyncio task does not react to the error of its sibling, even if that has released the
        semaphore for which it was waiting. One that handles an exception may react to any error.
        """
        if not self._errors:
            return 0
        cancel = self._run.cancel
        caller = cancel.caller()
        if caller in self._counts_at_call:
            return self._counts_at_call[caller]
        if caller.maker is None or cancel.shield():
            return len(self._errors)
        return caller.error_count

    def step_reached(self) -> None:
        """The caller has come to a step, which may follow from the errors that it knows of."""
        if self._acted_on_count == len(self._errors) and not self._unread:
            return
        known_count = max(self._acted_on_count, self.known_error_count())
        places = [*self._unread, *range(self._acted_on_count, known_count)]
        self._unread = {place for place in places if self._receivers[place].has_unread_error()}
        self._acted_on_count = known_count

    @contextmanager
    def called_earlier(self, error_count: int) -> Iterator[None]:
        """Wraps steps that the caller has asked for when it knew of only so many errors."""
        caller = self._run.cancel.caller()
        self._counts_at_call[caller] = error_count
        try:
            yield
        finally:
            self._counts_at_call.pop(caller, None)

    def is_acted_on(self, name: str) -> bool:
        """Whether a further step may have followed from the error of this one."""
        place = self._errors[name]
        return place < self._acted_on_count and place not in self._unread

    def wait_began(self, child: str) -> None:
        """An asyncio task begins to wait for a child."""
        self._awaited.add(child)

    def wait_ended(self, children: Iterable[str]) -> None:
        """The code has got the outcomes of these children, or has given up its wait."""
        for child in children:
            self._left_at.setdefault(child, self._run.step_count)

    def raced(self, children: Iterable[str]) -> None:
        """The code waits for the first of these children and other events."""
        self._left_at.update(dict.fromkeys(children, _RACED))

    def prepare(self, repeatable: Sequence[str], failed: Sequence[str]) -> None:
        """Requests what a redrive needs. The function's exception stems from the errors of the
        `failed` steps. Those are `repeatable` that no further step has followed."""
        run = self._run
        for name in repeatable:
            run.exchange.pending.add_drop(name)
        if run.lacks(levels.SAFE_REDRIVES) or run.is_direct:
            return
        if repeatable:
            self.repeats_failures = True
            for name in self._siblings_of(set(repeatable)):
                run.exchange.pending.add_drop(name + IF_FAILED_SUFFIX)
        elif failed and (run.undos.log.is_in_doubt or not run.undos.log.pending):
            note = StepResult(dead_end_name(run.context.token), NOTE, failed[0].encode())
            run.exchange.store(note)

    def _siblings_of(self, fatal: set[str]) -> list[str]:
        """Returns the other children that may fail, and whose errors the workflow would get next:
        those that it is awaiting, and those of the same task that it has not come to."""
        run = self._run
        children = [step for step in run.history.steps.values() if step.kind == CHILD]
        fatal_tasks = {child.child_name for child in children if child.name in fatal}
        siblings = []
        for child in children:
            if child.outcome == OK or child.name in fatal or child.name not in run.steps.used:
                continue
            is_acted_on = self._left_at.get(child.name, run.step_count) < run.step_count
            is_needed = child.name in self._awaited or child.child_name in fatal_tasks
            if is_needed and not is_acted_on:
                siblings.append(child.name)
        return siblings
