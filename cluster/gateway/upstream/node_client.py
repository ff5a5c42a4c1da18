"""A connection to the node for one worker, as the client that a `SessionLink` needs."""

from __future__ import annotations

import asyncio
from typing import Any

from cluster.gateway.upstream.broker import TIMEOUT_SECS, Broker, Caller
from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.network.link import PushListener
from taskq.client.worker_session import AsyncWorkerSession


class NodeClient:
    """The part of `AsyncClient` that a worker needs. The node sees `caller`'s key and address."""

    # The gateway speaks to one node, which never changes its cluster while it runs.
    cluster_id = ""

    def __init__(self, broker: Broker, caller: Caller) -> None:
        self._listeners: list[PushListener] = []
        self._link = broker.open(caller, self._listeners)

    def send(
        self, command: Any, timeout: Duration | None = None, *, wait: float = 0.0, **how: Any
    ) -> asyncio.Future[Any]:
        """The future of the reply. `how`: see `Link.send`."""
        secs = TIMEOUT_SECS if timeout is None else seconds_of(timeout, "timeout")
        return self._link.send(command, secs + wait, **how)

    @property
    def channel(self) -> NodeClient:
        """What knows the cluster."""
        return self

    def worker(self, **options: Any) -> AsyncWorkerSession:
        """See `AsyncClient.worker`."""
        session = AsyncWorkerSession(self, **options)
        self._listeners.append(session)
        return session

    async def close(self) -> None:
        """Closes the connection."""
        self._link.end()
