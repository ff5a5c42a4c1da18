"""Keeps what was recorded in a file, written by a thread: a slow disk holds up nobody."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

import structlog

from cluster.history.series import Slot, pack_slots

log = structlog.get_logger(__name__)


class Saver:
    """Writes the slots that came last, one write at a time. `write` replaces the file's content; it
    may raise anything, which is logged once until a write works again."""

    def __init__(self, loop: asyncio.AbstractEventLoop, write: Callable[[bytes], None]) -> None:
        self._loop = loop
        self._write = write
        self._next: Sequence[Slot] | None = None
        self._writing: asyncio.Future[None] | None = None
        self._failed = False

    def save(self, slots: Sequence[Slot]) -> None:
        """These are to be in the file soon."""
        self._next = slots
        if self._writing is None:
            self._begin()

    async def stop(self) -> None:
        """Waits for the write that is under way; no other begins."""
        self._next = None
        if self._writing is not None:
            await asyncio.wait([self._writing])

    def _begin(self) -> None:
        slots, self._next = self._next, None
        if slots is not None:
            self._writing = self._loop.run_in_executor(None, self._put, slots)
            self._writing.add_done_callback(self._done)

    def _put(self, slots: Sequence[Slot]) -> None:
        self._write(pack_slots(slots))

    def _done(self, writing: asyncio.Future[None]) -> None:
        self._writing = None
        error = writing.exception()
        if error is not None and not self._failed:
            log.warning("the queue history could not be saved", why=str(error))
        self._failed = error is not None
        self._begin()
