"""A second connection for a blocking client that makes many calls in a row.

    closed --many calls--> opening --> open --idle, no answer, or the link has moved--> closed

Handing a call to the event loop's thread and back costs more than the rest of the call. So one
thread at a time sends its request and reads the answer itself. Whatever does not succeed at once
goes to the link, which knows how to repeat it. A node that is full closes the connection to make
room for another client.
"""

from __future__ import annotations

import asyncio
import select
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from taskq.client.network.connection import Connection
from taskq.client.network.credential import Credential
from taskq.client.network.direct_socket import DirectSocket, Miss
from taskq.client.network.tls import ClientTls
from taskq.client.runtime.green import has_green_sockets, start_thread
from taskq.errors import TaskqError

# The connection is opened after so many calls within so many seconds.
BUSY_COUNT = 16
BUSY_SECONDS = 1.0
# It is closed if no call has used it for so long.
IDLE_SECONDS = 2.0
# How long a caller waits for an answer before the link takes over. If the node hangs, the link must
# find that out before the others have elected a leader.
ANSWER_SECONDS = 0.2
# A call with less time would have too little left for the link.
DEADLINE_SECONDS_MIN = 1.0
# The least time between two attempts to open it.
REOPEN_SECONDS = 5.0


class Direct:
    """See the module. `current()` returns the link's connection. `ask` is for any thread."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        current: Callable[[], Connection | None],
        client: str,
        key: Credential,
        tls: ClientTls | None,
    ) -> None:
        self._loop = loop
        self._current = current
        self._client = client
        self._key = key
        self._tls = tls
        # Held while the socket is used or replaced. Callers and the loop never wait for it.
        self._using = threading.Lock()
        self._socket: DirectSocket | None = None
        self._beside: Connection | None = None  # the link's connection to the same node
        self._was_used = False
        self._call_count = 0
        self._counted_since = 0.0
        self._is_stopped = False

    def ask(self, command: Any, seconds: float) -> Any:
        """The reply to a command with this deadline, a `Refusal` or a `Miss`."""
        if seconds < DEADLINE_SECONDS_MIN or not self._using.acquire(blocking=False):
            return Miss.NOT_SENT
        try:
            return self._ask(command, seconds)
        except BaseException:
            self._close()
            raise
        finally:
            self._using.release()
            if self._is_stopped:
                self._close_unless_used()

    def _ask(self, command: Any, seconds: float) -> Any:
        direct = self._socket
        if direct is None:
            self._count_call()
            return Miss.NOT_SENT
        if self._current() is not self._beside or direct.has_news():
            self._close()
            return Miss.NOT_SENT
        self._was_used = True
        answer = direct.ask(command, seconds, ANSWER_SECONDS)
        if answer is Miss.LOST:
            self._close()
        return answer

    def stop(self) -> None:
        """Closes the connection for good; after the call that uses it now, if any."""
        self._is_stopped = True
        self._close_unless_used()

    # --- opening ----------------------------------------------------------------------------------

    def _count_call(self) -> None:
        now = time.monotonic()
        if now < self._counted_since or self._is_stopped:
            return
        if now > self._counted_since + BUSY_SECONDS:
            self._call_count, self._counted_since = 0, now
        self._call_count += 1
        connection = self._current()
        if self._call_count >= BUSY_COUNT and connection is not None and _is_possible():
            self._call_count, self._counted_since = 0, now + REOPEN_SECONDS
            with suppress(RuntimeError):
                start_thread(lambda: self._open(connection), "taskq-connect")

    def _open(self, beside: Connection) -> None:
        address, place, hello = beside.address, beside.place, beside.hello
        if address is None or place is None or hello is None:
            return
        try:
            tls = None if self._tls is None else self._tls.context()
            direct = DirectSocket(place, address.host, tls, self._client, self._key.now())
        except (OSError, TaskqError):
            return  # the link serves all calls
        with self._using:
            self._close()
            self._socket, self._beside = direct, beside
            if direct.hello.cluster_id != hello.cluster_id:
                self._close()
        if self._is_stopped or self._loop.is_closed():
            self._close_unless_used()
        else:
            self._loop.call_soon_threadsafe(self._look_later, direct)

    # --- closing ----------------------------------------------------------------------------------

    def _look_later(self, direct: DirectSocket) -> None:
        """It sends no pings, and must be gone before the node's idle time-out."""
        self._was_used = False
        seconds = min(IDLE_SECONDS, direct.hello.idle_timeout_ms / 1000 / 3)
        self._loop.call_later(seconds, self._look, direct)

    def _look(self, direct: DirectSocket) -> None:
        if self._socket is direct and not self._was_used:
            self._close_unless_used()
            self._counted_since = 0.0  # it has not failed, and may be opened again at once
        if self._socket is direct:
            self._look_later(direct)

    def _close_unless_used(self) -> None:
        if self._using.acquire(blocking=False):
            try:
                self._close()
            finally:
                self._using.release()

    def _close(self) -> None:
        direct, self._socket, self._beside = self._socket, None, None
        if direct is not None:
            direct.close()


def _is_possible() -> bool:
    """Windows has no `poll`. Greenlets switch cheaply, and their sockets belong to one thread."""
    return hasattr(select, "poll") and not has_green_sockets()
