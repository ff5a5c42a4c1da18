"""Starts the real server of a simulated node, with `lines.py` in place of its TCP port."""

from typing import Any

from cluster.server.access.access import Access
from cluster.server.connections.tcp import BrokerServer
from cluster.server.requests.quota import Quota

# Small, so that connections are closed for it in a minute.
QUOTA = Quota(idle_secs=8.0)


def serve(replica: Any) -> BrokerServer:
    """On the running loop."""
    server = BrokerServer(replica, Access(enabled=False), QUOTA, on_failure=replica.fail)
    server.sessions.start()
    return server
