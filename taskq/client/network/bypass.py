"""An extra connection that lets a worker's heartbeats overtake a large value or a burst.

A client's `Link` normally sends all requests over one main connection. On a slow network, a large
result or payload can occupy that connection for seconds. So can a burst of requests to a busy
cluster. The worker would lose the leases on its tasks while its heartbeats wait behind them.

The bypass opens when a heartbeat has waited for `PATIENCE_SECONDS`. It closes when a later
heartbeat finds the main connection free.

The bypass always connects to the same node as the main connection, and closes with it. If the
bypass fails, its calls are sent over the main connection.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from taskq.client.calls.call import Call, Unsent
from taskq.client.network.connection import Connection
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.commands import ExtendLease, Heartbeat
from taskq.errors import TaskqError

# The commands that extend leases.
URGENT_COMMANDS = (Heartbeat, ExtendLease)
# On a fast network the large value is transferred within this time, so no bypass is needed.
PATIENCE_SECONDS = 0.1


class Bypass:
    """Carries heartbeats while the main connection is congested.

    - `connect(main, unsent)`: opens another connection to the node of `main`. The new connection
      takes its calls from the queue `unsent`.
    - `send_on_main(call)`: sends a call over the main connection.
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
        """Takes over an urgent call if the main connection is busy. Returns whether it did."""
        if not main.is_congested:
            # The node sends task cancellations over the connection that carried the latest
            # heartbeat. Heartbeats now return to the main connection, so the bypass can close.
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
        """Closes the bypass, and hands its calls back to the link."""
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
        if main.is_congested:
            # Connecting may fail, for example if the node has too many connections. The next
            # heartbeat then tries again.
            with suppress(TaskqError):
                self._connection = await self._connect(main, self._unsent)
        self.opening = None
        if self._connection is not None and self._connection.usable:
            self._connection.wake()
        else:
            self._give_back()

    def _give_back(self) -> None:
        for call in self._unsent.take_all():
            self._send_on_main(call)
