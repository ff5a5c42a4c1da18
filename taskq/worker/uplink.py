"""Holds a worker's connection to the cluster, which all parts of the worker share."""

import logging
from typing import NamedTuple

from taskq.client import AsyncClient
from taskq.client.leases.link import WorkerLink
from taskq.commands import Ping
from taskq.errors import PermissionDenied, TaskqError

_log = logging.getLogger("taskq.worker")

# A starting worker logs a warning if no broker answers within this time.
PING_TIMEOUT_SECS = 0.5


class Uplink(NamedTuple):
    """A connection to the cluster. If the program has supplied its own link, only `link` is set."""

    # Sends claims, heartbeats and the outcomes of tasks.
    link: WorkerLink
    # The client through which `link` sends its requests.
    client: AsyncClient | None = None
    # The id under which the worker registers.
    worker_id: bytes = b""

    async def warn_if_unreachable(self) -> None:
        """Pings the cluster, and warns if none of its brokers answers.

        The ping has a short timeout, so the user is warned long before a normal request would fail.
        """
        if self.client is None:
            return
        try:
            await self.client.send(Ping(), PING_TIMEOUT_SECS)
        except PermissionDenied:
            pass  # a broker has answered, and the worker's first request will report this error
        except TaskqError as error:
            _log.warning("Cannot reach a broker yet; the worker keeps trying. %s", error)
