"""Prevents pointless retries of a workflow that has failed with an asyncio timeout.

A timeout of asyncio *interrupts* a step by cancelling it. If the code then continues, for example
to report the timeout, the interruption is stored, and every replay repeats it (`interruptions.py`).
A retry would therefore time out in the same way. So if the workflow does not catch such a timeout,
its task fails permanently.

`wait_for`, `asyncio.timeout` and anyio replace the CancelledError with a TimeoutError. This module
finds the interrupted step through the `__context__` of that TimeoutError.
"""

import asyncio
import logging
import shlex
from collections import defaultdict
from typing import TYPE_CHECKING
from uuid import UUID

from taskq.workflows.coroutines.branches import Branch
from taskq.workflows.runs.errors import explicit_causes, leaves

if TYPE_CHECKING:
    from taskq.workflows.coroutines.conductor import Conductor

_log = logging.getLogger("taskq.worker")


class UncaughtTimeouts:
    """Tracks which exceptions of one run come from interrupted steps."""

    def __init__(self, conductor: Conductor) -> None:
        self._conductor = conductor
        self._run = conductor.run
        # The names of the steps that each CancelledError has interrupted.
        self._steps: defaultdict[BaseException, list[str]] = defaultdict(list)

    def interrupted(self, branch: Branch, error: asyncio.CancelledError) -> None:
        """Records that the workflow's code has cancelled the step of one of its asyncio tasks."""
        self._steps[error].append(branch.step)
        # A cancelled task group cancels each of its tasks with a separate CancelledError. So the
        # TimeoutError may refer to the CancelledError of an ancestor task. Record those too.
        for ancestor in branch.lineage():
            cancellation = ancestor.cancellation
            if cancellation is not None and self._conductor.task_of(ancestor).cancelling():
                self._steps[cancellation].append(branch.step)

    async def prevent_futile_retries(self, error: BaseException) -> None:
        """Prevents retries if the function's exception comes from a stored interruption.

        In that case, the exception also gets a note with the command that repeats the step.
        """
        run = self._run
        if not self._steps:  # No step was interrupted.
            return
        if not run.is_last:  # The run was cut short, for example by a suspension.
            return
        # A workflow is never retried if it was called without a cluster, or was cancelled.
        if run.is_direct or run.context.is_cancelled:
            return
        causing_steps = {
            name for cause in explicit_causes(error) for name in self._steps_behind(cause)
        }
        stored = run.steps.stored_interruptions()
        names = [name for name in stored if name in causing_steps]
        if names:
            error.add_note(await self._advice(names[0]))
            # Mark the error as final, which prevents retries. Do not do so if the code has asked
            # for a retry, or has read its attempt number and so may take another path next time.
            if not (run.state.uses_attempt or run.definition.rules.requested_retry(error)):
                for leaf in leaves(error):
                    run.final(leaf)
        elif stored and not causing_steps and not run.final_errors.includes(error):
            # A step was interrupted, but the error cannot be traced to it. Allow the retry.
            text = "Task %s %s: no retry repeats its interrupted step %r; only %s does."
            name = stored[-1]
            _log.warning(text, run.context.name, run.context.id, name, self._command(name))

    def _steps_behind(self, error: BaseException) -> list[str]:
        """Returns the names of the steps whose interruption has caused this exception."""
        cancellation = error.__context__ if isinstance(error, TimeoutError) else error
        if not isinstance(cancellation, asyncio.CancelledError):
            return []
        return self._steps.get(cancellation, [])

    async def _advice(self, name: str) -> str:
        """Returns the note that tells an operator how to repeat a step.

        `taskq.functions.failure.describe` recognizes the note by its first words, and keeps it in
        the task's error text.
        """
        reader = self._run.reader
        # If the run has not read its state from the cluster yet, do so to learn the task's parent.
        if reader.page is None:
            reader.wants_read = True
            await self._conductor.requests.wait_for_replies()
        advice = f"in the interrupted step {name!r}; only {self._command(name)} repeats it"
        if reader.page is not None and reader.page.parent:
            parent = UUID(bytes=reader.page.parent)
            advice += f". If the parent {parent} is dead, redrive that --from this child's step"
        return f"({advice})"

    def _command(self, name: str) -> str:
        return f"`taskq dead redrive {self._run.context.id} --from {shlex.quote(name)}`"
