"""The gateway's connections to its node, and which call takes which.

All clients with one API key share a connection. An admin's command goes over a connection for its
client alone, because the audit log names the address of the connection. Calls that wait have
connections of their own, as many as they need, so they never hold up the others.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Collection
from functools import partial

from cluster.gateway.upstream.channel import connect
from taskq.client.network.address import Address, ClusterUrl
from taskq.client.network.credential import Credential
from taskq.client.network.known_cluster import KnownCluster
from taskq.client.network.link import Link, PushListener
from taskq.errors import ErrorCode, Unavailable

# Connections for calls that do not wait. The node counts them as it counts those of any client.
LINK_COUNT_MAX = 200
# Those among them whose key the node has not accepted yet. So a crowd of wrong keys, which the node
# is slow to refuse, keeps nobody out who is in.
NEW_COUNT_MAX = 50
# Waiting calls on one connection. The node reads nothing more from a connection that has
# `broker.max_requests_in_flight` requests, so there are fewer if that is low.
WAITING_COUNT_MAX = 250
# One that was not used for so long is closed. Seconds.
IDLE_SECS = 60.0
LOOK_SECS = 15.0


class _OwnNode(Address):
    """Links of the gateway go through the channel, so errors have no address to name."""

    def __str__(self) -> str:
        return "this node"


_NODE = ClusterUrl((_OwnNode("127.0.0.1", 1),))

# Calls with the same name share connections: an API key, and an address or `ANY_ADDRESS`.
LinkName = tuple[str | None, str]
ANY_ADDRESS = "*"


class PooledLink:
    """A link and how many calls use it. `accepted`: the node has answered on it."""

    __slots__ = ("accepted", "calls", "link", "used_at")

    def __init__(self, link: Link) -> None:
        self.link = link
        self.accepted = False
        self.calls = 0
        self.used_at = 0.0

    def leave(self) -> None:
        """A call has ended."""
        self.calls -= 1
        self.used_at = self.link.loop.time()


class LinkPool:
    """Opens connections on demand, and closes those that are idle.

    `request_count_max` is the node's `broker.max_requests_in_flight`.
    """

    def __init__(self, channel: socket.socket, request_count_max: int) -> None:
        self._channel = channel
        self._waiting_count_max = max(1, min(WAITING_COUNT_MAX, (request_count_max - 1) // 2))
        self._links: dict[LinkName, PooledLink] = {}  # those that were not used for longest first
        self._waiting: dict[LinkName, list[PooledLink]] = {}
        self._sweeping: asyncio.TimerHandle | None = None

    def is_accepted(self, name: LinkName) -> bool:
        """Whether the node has accepted the key on a connection that is still kept."""
        pooled = self._links.get(name)
        return name in self._waiting or (pooled is not None and pooled.accepted)

    def take(self, name: LinkName, address: str) -> PooledLink:
        """The link for a call that does not wait. The caller calls `leave`. Raises Unavailable."""
        pooled = self._links.pop(name, None)
        if pooled is None:
            self._make_room()
            pooled = PooledLink(self.open(name[0], address))
        self._links[name] = pooled
        pooled.calls += 1
        return pooled

    def take_to_wait(self, name: LinkName, address: str) -> PooledLink:
        """A link with room for a call that waits. The caller calls `leave`."""
        links = self._waiting.setdefault(name, [])
        pooled = next((one for one in links if one.calls < self._waiting_count_max), None)
        if pooled is None:
            pooled = PooledLink(self.open(name[0], address))
            links.append(pooled)
        pooled.calls += 1
        return pooled

    def refused(self, name: LinkName) -> None:
        """The node does not know the key: closes its connections that no call uses."""
        self._close_idle([name], float("inf"))

    def open(self, key: str | None, address: str, listeners: Collection[PushListener] = ()) -> Link:
        """A new link, which the caller ends."""
        if self._sweeping is None:
            self._sweep()
        return Link(
            asyncio.get_running_loop(),
            _NODE,
            Credential(key, {}),
            "gateway",
            None,
            listeners,
            KnownCluster(),
            stays=True,
            reach=partial(connect, self._channel, address),
        )

    def _make_room(self) -> None:
        new = {name: pooled for name, pooled in self._links.items() if not pooled.accepted}
        for crowd, most in ((new, NEW_COUNT_MAX), (self._links, LINK_COUNT_MAX)):
            if len(crowd) < most:
                continue
            idle = next((name for name, pooled in crowd.items() if not pooled.calls), None)
            if idle is None:
                text = f"clients with {most} different keys are waiting for responses"
                raise Unavailable(ErrorCode.TOO_MANY_CONNECTIONS, text, 1.0)
            self._links.pop(idle).link.end()

    def _sweep(self) -> None:
        loop = asyncio.get_running_loop()
        self._close_idle({*self._links, *self._waiting}, loop.time() - IDLE_SECS)
        self._sweeping = loop.call_later(LOOK_SECS, self._sweep)

    def _close_idle(self, names: Collection[LinkName], before: float) -> None:
        def is_idle(pooled: PooledLink) -> bool:
            return not pooled.calls and pooled.used_at < before

        for name in names:
            if name in self._links and is_idle(self._links[name]):
                self._links.pop(name).link.end()
            for pooled in self._waiting.pop(name, ()):
                if is_idle(pooled):
                    pooled.link.end()
                else:
                    self._waiting.setdefault(name, []).append(pooled)

    def stop(self) -> None:
        """Ends every connection. What is still under way fails."""
        if self._sweeping is not None:
            self._sweeping.cancel()
        for links in (self._links.values(), *self._waiting.values()):
            for pooled in links:
                pooled.link.end()
        self._links.clear()
        self._waiting.clear()
