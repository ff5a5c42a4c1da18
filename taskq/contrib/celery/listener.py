"""Reads a stream (`exchanges.py`) for one temporary queue: remote control, replies, events."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future

from taskq.client.loop_thread import loop_thread
from taskq.contrib.celery.location import OUTAGES, Location, wait_for
from taskq.messages.maps import GetKeys, ListKeys, Pair, appended_key

# A question that was given up waits at the node until then.
WAIT_SECONDS = 10
PAUSE_SECONDS = 0.5


class Listener:
    """Gets what was appended after `version`. `wake` is called, in any thread, when `take` has
    something new. It reads one page ahead at most."""

    def __init__(
        self, location: Location, stream: str, version: int, wake: Callable[[], None]
    ) -> None:
        self._client = location.client
        self._map = location.map(stream).name
        self._after = appended_key(version)  # the last key that was taken
        self._cluster_id = self._client.channel.cluster_id
        self._wake = wake
        self._pairs: deque[Pair] = deque()
        self._reading: Future[list[Pair]] | None = None

    def take(self) -> bytes | None:
        """The next payload that has arrived. Without one it begins to wait for more."""
        if self._reading is not None and self._reading.done():
            reading, self._reading = self._reading, None
            self._pairs += reading.result()
        if not self._pairs and self._reading is None:
            self._reading = asyncio.run_coroutine_threadsafe(self._wait(), loop_thread().loop)
            self._reading.add_done_callback(lambda _: self._wake())
        return self._next()

    def get(self) -> bytes | None:
        """The next payload that the cluster has now."""
        self.pause()
        if not self._pairs:
            self._pairs += wait_for(self._read(0))
        return self._next()

    def pause(self) -> None:
        """Stops waiting until the next `take`."""
        reading, self._reading = self._reading, None
        if reading is not None:
            reading.cancel()

    def _next(self) -> bytes | None:
        if not self._pairs:
            return None
        pair = self._pairs.popleft()
        self._after = pair.key
        return pair.value

    async def _wait(self) -> list[Pair]:
        while True:
            try:
                if pairs := await self._read(WAIT_SECONDS):
                    return pairs
            except OUTAGES:
                await asyncio.sleep(PAUSE_SECONDS)

    async def _read(self, seconds: int) -> list[Pair]:
        if (cluster_id := self._client.channel.cluster_id) != self._cluster_id:
            # A new cluster at the same address counts versions from the beginning.
            now = await self._client.send(GetKeys(self._map, [self._after]))
            self._after, self._cluster_id = min(self._after, appended_key(now.version)), cluster_id
        question = ListKeys(self._map, after=self._after, wait_ms=seconds * 1000)
        return list((await self._client.send(question, wait=seconds)).pairs)
