"""A run waits for the result of another task. If that can never come, the wait ends with an error.

The task may lack a free slot, which the worker knows. Or it lacks room in a lane or limit, or a
unique key, that waiting runs have. From feature level 3 on the cluster finds that out, once it has
been told of the waits.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from taskq.client.current_run import WaitingRun, runs_of
from taskq.errors import InvalidRequest, TaskqError
from taskq.limits import BATCH_COUNT_MAX
from taskq.messages.flow import NoteWait
from taskq.results import TaskState

if TYPE_CHECKING:
    from taskq.client.asynchronous import AsyncClient


class RunWait:
    """One wait, as a context manager. Call `look` now and then while the task has not ended."""

    def __init__(self, client: AsyncClient, run: WaitingRun, task_id: bytes) -> None:
        self._client = client
        self._run = run
        self._task_id = task_id
        self._note: NoteWait | None = None  # once it was sent
        self._is_noted = False
        self._is_refused = False
        self._was_warned = False
        self.has_ended = False  # the task has

    def __enter__(self) -> RunWait:
        self._run.wait_begins()
        return self

    def __exit__(self, *_: object) -> None:
        self._run.wait_ends()
        if self._note is not None and not self.has_ended:
            try:
                self._client.send(self._note._replace(waits=False)).add_done_callback(_ignore)
            except TaskqError:
                pass  # the client is closed; the note ends with the run

    async def look(self, state: int, seconds: float) -> None:
        """The task is in this state. Raises if it will never end; takes at most `seconds`."""
        try:
            async with asyncio.timeout(seconds):
                error = await self._lacks_slot(state) or await self._deadlock()
        except (TaskqError, TimeoutError):
            return  # the wait itself finds out whether the cluster answers
        if error is not None:
            raise error

    async def _lacks_slot(self, state: int) -> Exception | None:
        if self._was_warned or not self._run.is_stuck or state != TaskState.READY:
            return None
        workers = await self._client.workers()
        if not all(worker.leased >= worker.concurrency for worker in workers):
            return None
        self._was_warned = True
        return self._run.stuck_error(self._task_id, alone=len(workers) < 2)

    async def _deadlock(self) -> Exception | None:
        if self._is_refused:
            return None
        if not self._is_noted:
            tokens = [one.token for one in runs_of(self._run)][:BATCH_COUNT_MAX]
            self._note = NoteWait(self._task_id, tokens)
            try:
                await self._client.send(self._note)
            except InvalidRequest:  # below feature level 3
                self._note, self._is_refused = None, True
                return None
            self._is_noted = True
        (reason,) = await self._client.explain([self._task_id])
        if reason is None or not reason.deadlock:
            return None
        return self._run.deadlock_error(self._task_id, reason.text)


def _ignore(future: asyncio.Future[Any]) -> None:
    """If the note cannot be taken back, it ends with the run."""
    if not future.cancelled():
        future.exception()
