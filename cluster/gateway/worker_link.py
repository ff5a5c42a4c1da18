"""A connection to the node for one worker, with what a worker's session wants of a client."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from cluster.gateway.broker import TIMEOUT_SECS
from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.network.link import Link, Listener


class WorkerLink:
    """See the module. `open_` makes the link, which tells its listener what the node pushes."""

    # The gateway speaks to one node, which never changes its cluster while it runs.
    cluster_id = ""

    def __init__(self, open_: Callable[[Listener], Link]) -> None:
        self.listener: Listener | None = None
        self._link = open_(self)

    def send(
        self,
        command: Any,
        timeout: Duration | None = None,
        *,
        wait: float = 0.0,
        **how: Any,
    ) -> asyncio.Future[Any]:
        """The future of the reply. `how`: see `Link.send`."""
        secs = TIMEOUT_SECS if timeout is None else seconds_of(timeout, "timeout")
        return self._link.send(command, secs + wait, **how)

    @property
    def channel(self) -> WorkerLink:
        """What knows the cluster."""
        return self

    def pushed(self, command: Any) -> None:
        """What the node sends by itself."""
        if self.listener is not None:
            self.listener.pushed(command)

    def end(self) -> None:
        """Closes the connection."""
        self._link.end()
