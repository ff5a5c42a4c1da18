"""A minimal client for workers that run inside the gateway.

The gRPC worker streams and the webhook dispatcher manage their leases with the client library's
`SessionLink`. That class expects an `AsyncClient`, and `NodeClient` takes its place.
"""

import asyncio
from typing import Any

from cluster.gateway.upstream.broker import TIMEOUT_SECS, Broker, Caller
from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.network.link import PushListener
from taskq.client.worker_session import AsyncWorkerSession


class NodeClient:
    """Implements the part of `AsyncClient` that a worker needs, on a dedicated connection.

    The node sees the API key and the address of `caller`.
    """

    # The id is not tracked, because the gateway's node never changes its cluster while it runs.
    cluster_id = ""

    def __init__(self, broker: Broker, caller: Caller) -> None:
        self._listeners: list[PushListener] = []
        self._link = broker.open(caller, self._listeners)

    def send(
        self, command: Any, timeout: Duration | None = None, *, wait: float = 0.0, **options: Any
    ) -> asyncio.Future[Any]:
        """Sends a command, and returns a future for the reply.

        `wait` seconds are added to the timeout. `options` are passed to `Link.send`.
        """
        secs = TIMEOUT_SECS if timeout is None else seconds_of(timeout, "timeout")
        return self._link.send(command, secs + wait, **options)

    @property
    def channel(self) -> NodeClient:
        """This client itself, because worker sessions read `client.channel.cluster_id`."""
        return self

    def worker(self, **options: Any) -> AsyncWorkerSession:
        """Creates a worker session, like `AsyncClient.worker`."""
        session = AsyncWorkerSession(self, **options)
        self._listeners.append(session)
        return session

    async def close(self) -> None:
        """Closes the connection."""
        self._link.end()
