"""Opens extra connections for long-polling reads that do not fit on a client's main connection.

A long-polling read waits at the node for a task's result, a task's output or a map's key. A node
limits the number of open requests per connection, and such reads count against that limit while
they wait. If further reads had to queue in the client, even a read of a finished task's result
would be delayed.

All connections take reads from the same queue, and older connections are filled first. When demand
falls, the newest connections therefore become empty and close themselves.

The extra connections go to the same node as the main connection, and close when that connection
does. The client then retries the reads that were open on them.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from taskq.client.calls.call import Unsent
from taskq.client.network.connection import Connection
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.errors import ConnectionFailed, TaskqError
from taskq.warning import warn_once

# The maximum number of extra connections. With a node's default settings, that allows about 33,000
# reads. It is also well below the common limit of 1,024 open files.
COUNT_MAX = 64
# The pause after a connection could not be opened.
RETRY_SECONDS = 1.0

_log = logging.getLogger("taskq.client")


class Overflow:
    """Manages the extra connections. `connect(main)` opens a connection to the node of `main`."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        unsent: Unsent,
        connect: Callable[[Connection], Awaitable[Connection]],
    ) -> None:
        self._loop = loop
        self._unsent = unsent
        self._connect = connect
        self._connections: list[Connection] = []
        self.opening: asyncio.Task[None] | None = None
        # Whether reads are being delayed because the last attempt to connect has failed.
        self.has_failed = False

    def take_reads(self, main: Connection) -> None:
        """Sends the reads that do not fit on `main`, and opens more connections if necessary."""
        if self._send():
            return
        if self.opening is None or self.opening.done():
            self.opening = self._loop.create_task(self._open(main))

    def abort(self, error: TaskqError) -> None:
        """Closes all extra connections, and hands their reads back to the client."""
        if self.opening is not None:
            self.opening.cancel()
            self.opening = None
            self.has_failed = False
        connections = self._connections
        self._connections = []
        for connection in connections:
            connection.abort(error)

    def forget(self, connection: Connection) -> None:
        """Removes a connection that has closed, if it is one of the extra connections."""
        if connection in self._connections:
            self._connections.remove(connection)

    def _send(self) -> bool:
        """Fills the open connections. Returns whether all reads are sent."""
        reads = self._unsent.reads
        for connection in tuple(self._connections):
            if reads and connection.usable:
                connection.send_reads()
        # Discard reads that were cancelled or have timed out. They need no new connection.
        while reads and reads[0].future.done():
            reads.popleft()
        return not reads

    async def _open(self, main: Connection) -> None:
        """Opens connections until all reads are sent."""
        while not self._send():
            try:
                self._connections.append(await self._open_another(main))
                self.has_failed = False
            except TaskqError as error:
                # Do not warn at the first failure, because the node may just be shutting down.
                if self.has_failed:
                    warn_once(
                        _log,
                        "reads of results, streams or keys are delayed until others end, because"
                        f" the client cannot open another connection: {error}",
                        subject=id(self),
                    )
                self.has_failed = True
                await real_sleep_async(RETRY_SECONDS)
                self._unsent.prune()
        self.has_failed = False

    async def _open_another(self, main: Connection) -> Connection:
        if len(self._connections) >= COUNT_MAX:
            raise ConnectionFailed(
                f"it already has {COUNT_MAX} for them; raise broker.max_requests_in_flight"
            )
        connection = await self._connect(main)
        if not connection.usable:
            raise ConnectionFailed("closed by the node")
        return connection
