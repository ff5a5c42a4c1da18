"""Reads a backup from a node in a thread, while the command writes it.

A node closes a backup of which nothing was read for 30 s, and one write may take longer: a part
that goes to a slow bucket, a server that restarts, a pipe that nobody reads. So while the writer is
behind, a chunk is still read now and then.
"""

from __future__ import annotations

import asyncio
import contextlib
import queue
import threading
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Self

from taskq.client.backup import BackupSource
from taskq.limits import MIB

# So much is read ahead at full speed.
AHEAD_SIZE = 8 * MIB
# Beyond that, one chunk is read in this time, in seconds ...
TRICKLE_SECS = 10.0
# ... up to this size. It is reached after about half an hour without a write.
AHEAD_SIZE_MAX = 64 * MIB


class Feed:
    """A context manager. `opening()` opens the state; `source` is its result. Entering and `chunks`
    raise what `opening` and the source raise."""

    def __init__(self, opening: Callable[[], Awaitable[BackupSource]]) -> None:
        self._opening = opening
        # The source, its chunks, and then None or an exception.
        self._items: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._ahead = 0
        self._room = asyncio.Event()

    def __enter__(self) -> Self:
        self._loop = asyncio.new_event_loop()
        self._task = self._loop.create_task(self._read())
        self._thread = threading.Thread(target=self._run, name="taskq backup", daemon=True)
        self._thread.start()
        try:
            self.source: BackupSource = self._take()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._task.cancel)
        self._thread.join()
        self._loop.close()

    def chunks(self) -> Iterator[bytes]:
        """All chunks, in order."""
        while chunk := self._take():
            self._loop.call_soon_threadsafe(self._taken, len(chunk))
            yield chunk

    def _take(self) -> Any:
        item = self._items.get()
        if isinstance(item, Exception):
            raise item
        return item

    # --- in the thread ----------------------------------------------------------------------------

    def _run(self) -> None:
        with contextlib.suppress(asyncio.CancelledError):
            self._loop.run_until_complete(self._task)
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())

    async def _read(self) -> None:
        try:
            async with await self._opening() as source:
                self._items.put(source)
                async for chunk in source.chunks():
                    self._ahead += len(chunk)
                    self._items.put(chunk)
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(TRICKLE_SECS):
                            await self._below(AHEAD_SIZE)
                    await self._below(AHEAD_SIZE_MAX)
            self._items.put(None)
        except Exception as error:  # noqa: BLE001 - raised by `_take`
            self._items.put(error)

    async def _below(self, size: int) -> None:
        while self._ahead >= size:
            self._room.clear()
            await self._room.wait()

    def _taken(self, size: int) -> None:
        self._ahead -= size
        self._room.set()
