"""Implements streams, which carry Celery's events, broadcasts and remote control messages.

A stream is a map (a key-value table in the cluster) to which messages are appended with a TTL. Each
change increases the map's version number, and a message's key is the version at which it was
appended. All listeners with the same AMQP binding read the same stream, so a message is stored only
once.

These messages are not tasks. They do not appear in queue statistics, they can be sent while the
queues are full, and a killed listener leaves nothing behind.

A message that is too large for one value is split into parts, which are stored in the map `parts`.
The stream then holds a reference to the parts.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future

from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.contrib.celery.location import OUTAGES, Location, wait_for
from taskq.errors import ErrorCode, InvalidRequest
from taskq.limits import KIB, MIB
from taskq.messages.maps import GetKeys, ListKeys, SetKey, appended_key

# The minimum TTL of a message. It lets listeners catch up after the cluster changes its leader.
TTL_MS = 60_000
# How long a query waits for new messages. The wait is short, because even a cancelled query stays
# open on the server for this long.
WAIT_SECONDS = 10
# How long a listener pauses during an outage, or while its buffer is full.
PAUSE_SECONDS = 0.5
# How many bytes a listener buffers for a busy program, such as a solo worker in a long task.
KEPT_SIZE_MAX = 16 * MIB
# The part sizes to try, in order. The first is the cluster's default limit on the size of a value.
# The smaller sizes are for clusters that are configured with a lower limit.
_PART_SIZES = (MIB, 64 * KIB, 4 * KIB)
# The prefix of a reference to parts. It is unambiguous, because a real message begins with "{".
_REFERENCE = b"parts "

_log = logging.getLogger("taskq.celery")


async def append(
    location: Location, stream: str, payload: bytes, change_id: bytes, ttl_ms: int, seconds: float
) -> None:
    """Appends a message of any size to a stream.

    The cluster ignores a repeated `change_id`. `seconds` is the timeout of each request.
    """
    # The key is None, which makes the cluster append the value under a new key.
    command = SetKey(location.map(stream).name, None, payload, ttl_ms, change_id=change_id)
    for size in _PART_SIZES:
        try:
            if len(payload) > size:
                name = f"{change_id.hex()}-{size}"
                count = await _store_parts(location, name, payload, size, ttl_ms, seconds)
                command = command._replace(value=_REFERENCE + f"{name} {count}".encode())
            await location.client.send(command, seconds, retry_full=True)
        except InvalidRequest as error:
            if error.code != ErrorCode.PAYLOAD_TOO_LARGE or size == _PART_SIZES[-1]:
                raise
        else:
            return


async def _store_parts(
    location: Location, name: str, payload: bytes, size: int, ttl_ms: int, seconds: float
) -> int:
    """Stores a payload in parts of `size` bytes, and returns the number of parts."""
    parts = [payload[start : start + size] for start in range(0, len(payload), size)]
    ttl = (ttl_ms + TTL_MS) / 1000  # the parts must outlive the reference to them
    for number, part in enumerate(parts):
        key = f"{name} {number}"
        await location.map("parts").set(key, part, ttl=ttl, timeout=seconds, retry_full=True)
    return len(parts)


class StreamListener:
    """Reads a stream's messages, starting with the first one that is newer than `version`.

    `wake` is called when `take` has a new message or an error. The call may come from any thread.
    """

    def __init__(
        self, location: Location, stream: str, version: int, wake: Callable[[], None]
    ) -> None:
        self._client = location.client
        self._map = location.map(stream).name
        self._parts = location.map("parts")
        self._after = appended_key(version)  # the last key that was read
        self._cluster_id = self._client.channel.cluster_id
        self._wake = wake
        self._payloads: deque[bytes] = deque()
        # The bytes that were added to `_payloads`, and the bytes that were taken out. With two
        # counters, each is changed by only one thread.
        self._read_size = 0
        self._taken_size = 0
        # The background reader, or None while the listener is paused.
        self._reader: Future[None] | None = None

    def take(self) -> bytes | None:
        """Returns the next buffered payload, or None. Starts the background reader if needed."""
        if self._reader is not None and self._reader.done():
            reader = self._reader
            self._reader = None
            reader.result()  # raises the error that stopped the reader
        if self._reader is None:
            self._reader = asyncio.run_coroutine_threadsafe(self._follow(), loop_thread().loop)
            self._reader.add_done_callback(lambda _: self._wake())
        return self._next()

    def get(self) -> bytes | None:
        """Returns the next payload, or None. Queries the cluster if the buffer is empty."""
        self.pause()
        if not self._payloads:
            wait_for(self._read(seconds=0))
        return self._next()

    def pause(self) -> None:
        """Stops reading until the next `take`."""
        reader = self._reader
        self._reader = None
        if reader is not None:
            reader.cancel()

    def _next(self) -> bytes | None:
        if not self._payloads:
            return None
        payload = self._payloads.popleft()
        self._taken_size += len(payload)
        return payload

    async def _follow(self) -> None:
        while True:
            if self._read_size - self._taken_size >= KEPT_SIZE_MAX:
                await real_sleep_async(PAUSE_SECONDS)
                continue
            try:
                await self._read(WAIT_SECONDS)
            except OUTAGES:
                await real_sleep_async(PAUSE_SECONDS)
            if self._payloads:
                self._wake()

    async def _read(self, seconds: int) -> None:
        """Adds new messages to the buffer, waiting up to `seconds` for the first one."""
        cluster_id = self._client.channel.cluster_id
        if cluster_id != self._cluster_id:
            # The cluster was replaced, and the new cluster's versions may be lower. If so, move the
            # read position back, so that new messages are not skipped. The query serves only to
            # learn the map's current version.
            current = await self._client.send(GetKeys(self._map, [self._after]))
            self._after = min(self._after, appended_key(current.version))
            self._cluster_id = cluster_id
        query = ListKeys(self._map, after=self._after, wait_ms=seconds * 1000)
        page = await self._client.send(query, wait=seconds)
        for pair in page.pairs:
            payload = pair.value
            if payload.startswith(_REFERENCE):
                payload = await self._join(payload)
            self._after = pair.key
            if payload is not None:
                self._read_size += len(payload)
                self._payloads.append(payload)

    async def _join(self, reference: bytes) -> bytes | None:
        """Reassembles a large message from its parts. Returns None if they have expired."""
        name, _, count = reference.removeprefix(_REFERENCE).decode(errors="replace").partition(" ")
        parts = {pair.key: pair.value async for pair in self._parts.pairs(prefix=f"{name} ")}
        if str(len(parts)) != count:
            _log.warning("a large message in %s was skipped: its parts have expired", self._map)
            return None
        return b"".join(parts.get(f"{name} {number}", b"") for number in range(len(parts)))
