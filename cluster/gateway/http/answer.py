"""Sends the answer to one request, and cuts off a client that keeps its memory for too long."""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress

from starlette.types import Message, Send

from cluster.gateway.bounds.memory import Holding, Memory
from cluster.gateway.http.connection import Line
from taskq.limits import KIB

# A connection copies what it cannot send at once, so it gets no more than this at a time.
PIECE_SIZE = 64 * KIB
# While other requests wait for its memory, a client that reads nothing for so long is cut off.
STALL_SECS = 2.0
# Answers that need no key have a fixed size.
_UNCOUNTED = Memory("", 0, sys.maxsize)


class Answer:
    """See the module. What `room` counts must be read within `timeout_secs`."""

    def __init__(self, send: Send, line: Line, timeout_secs: float) -> None:
        self.room: Holding = _UNCOUNTED.holding("", None)  # until the key is checked
        self._send = send
        self._line = line
        self._timeout_secs = timeout_secs
        self._latest = 0.0  # for all that `room` holds now

    async def send(self, message: Message) -> None:
        """As ASGI has it."""
        data, is_last = message.get("body", b""), not message.get("more_body", False)
        if data and is_last:
            self.room.count(len(data))
        if not data or (len(data) <= PIECE_SIZE and not self.room.size):
            await self._send(message)
            return
        latest = self._latest or asyncio.get_running_loop().time() + self._timeout_secs
        if self.room.size:
            self._latest = latest
        for at in range(0, len(data), PIECE_SIZE):
            end = at + PIECE_SIZE
            piece = {**message, "body": data[at:end], "more_body": end < len(data) or not is_last}
            if not await self._is_taken(piece, latest):
                self._line.cut_off()
                return

    async def _is_taken(self, piece: Message, latest: float) -> bool:
        while (left := latest - asyncio.get_running_loop().time()) > 0:
            with suppress(TimeoutError):
                # The server waits before it writes, so nothing is sent twice.
                async with asyncio.timeout(min(left, STALL_SECS)):
                    await self._send(piece)
                return True
            if self.room.is_awaited:
                break
        return False

    def release(self) -> None:
        """What was counted has been sent, or is not needed any more."""
        self.room.release()
        self._latest = 0.0
