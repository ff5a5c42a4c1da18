"""A further connection of a link, on which a worker's heartbeats pass a large value.

Requests and replies share one connection. On a slow link, a large result or payload occupies it for
seconds, and a worker would lose its leases while its heartbeats wait behind that value.

    closed --a heartbeat has waited for a moment--> open --one finds the main one free--> closed

Like `Overflow`, it does not look for the leader: it goes where the main connection is, and ends
with it. Whatever fails here is sent on the main connection.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from taskq.client.calls.call import Call, Unsent
from taskq.client.network.connection import Connection
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.commands import ExtendLease, Heartbeat
from taskq.errors import TaskqError

# The commands that keep leases.
URGENT_COMMANDS = (Heartbeat, ExtendLease)
# On a fast link the large value has passed after this time, and no connection is opened.
PATIENCE_SECONDS = 0.1


class Bypass:
    """Carries heartbeats while the main connection carries a large value.

    - `connect(main, unsent)`: opens a connection to the same node, which sends from `unsent`.
    - `send_on_main(call)`: gives a call back to the link.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        connect: Callable[[Connection, Unsent], Awaitable[Connection]],
        send_on_main: Callable[[Call], None],
    ) -> None:
        self._loop = loop
        self._connect = connect
        self._send_on_main = send_on_main
        self._unsent = Unsent()
        self._connection: Connection | None = None
        self.opening: asyncio.Task[None] | None = None

    def take(self, call: Call, main: Connection) -> bool:
        """Takes an urgent call if it would wait on the main connection. Returns whether it did."""
        if not main.carries_large_value:
            # The node pushes cancellations to the connection of the last heartbeat, so this one
            # had to stay open until now.
            if self._connection is not None:
                self._connection.drain()
            return False
        self._unsent.add(call)
        if self._connection is not None and self._connection.usable:
            self._connection.wake()
        elif self.opening is None:
            self.opening = self._loop.create_task(self._open(main))
        return True

    def abort(self, error: TaskqError) -> None:
        """Closes the connection. Its calls go back to the link."""
        if self.opening is not None:
            self.opening.cancel()
            self.opening = None
        connection = self._connection
        self._connection = None
        if connection is not None:
            connection.abort(error)
        self._give_back()

    async def _open(self, main: Connection) -> None:
        await real_sleep_async(PATIENCE_SECONDS)
        self._connection = None
        if main.carries_large_value:
            with suppress(TaskqError):  # the node may be full; the next heartbeat tries again
                self._connection = await self._connect(main, self._unsent)
        self.opening = None
        if self._connection is not None and self._connection.usable:
            self._connection.wake()
        else:
            self._give_back()

    def _give_back(self) -> None:
        for call in self._unsent.take_all():
            self._send_on_main(call)
