"""Pools the gateway's connections to its node, which are called links.

All clients with the same API key share a link, with two exceptions:

- Admin commands use one link per client, because the audit log records the address of the link.
- Long polls use separate links, so that they never delay other calls.
"""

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

# The maximum number of links for calls other than long polls. They count against the node's
# connection limit.
LINK_COUNT_MAX = 200
# How many of these links may have a key that the node has not accepted yet. The node is slow to
# refuse invalid keys, and a flood of them must not displace the links of valid keys.
NEW_COUNT_MAX = 50
# The maximum number of long polls on one link. The pool lowers this number if
# `broker.max_requests_in_flight` is low, because the node stops reading from a connection that
# reaches that limit.
WAITING_COUNT_MAX = 250
# A link is closed after it has been unused for this long.
IDLE_SECS = 60.0
# How often the pool checks for idle links.
SWEEP_SECS = 15.0


class _OwnNode(Address):
    """A placeholder address for error messages.

    Links are local socket pairs, so they have no network address.
    """

    def __str__(self) -> str:
        return "this node"


_NODE = ClusterUrl((_OwnNode("127.0.0.1", 1),))

# The key of the pool: (API key, a client's address or `ANY_ADDRESS`). Calls with the same
# `LinkName` share links.
LinkName = tuple[str | None, str]
ANY_ADDRESS = "*"


class PooledLink:
    """A link, together with the pool's record of its use."""

    __slots__ = ("accepted", "calls", "link", "used_at")

    def __init__(self, link: Link) -> None:
        self.link = link
        self.accepted = False  # whether a call has succeeded, which proves that the key is valid
        self.calls = 0  # the number of calls in progress
        self.used_at = 0.0  # when the latest call ended

    def leave(self) -> None:
        """Records that a call on this link has ended."""
        self.calls -= 1
        self.used_at = self.link.loop.time()


class LinkPool:
    """Opens connections on demand, and closes those that are idle.

    `request_count_max` is the node's `broker.max_requests_in_flight`.
    """

    def __init__(self, channel: socket.socket, request_count_max: int) -> None:
        self._channel = channel
        # Long polls must stay below half of the requests that the node allows on a connection.
        just_below_half = (request_count_max - 1) // 2
        self._waiting_count_max = max(1, min(WAITING_COUNT_MAX, just_below_half))
        self._links: dict[LinkName, PooledLink] = {}  # least recently used first
        # The separate links for long polls.
        self._waiting: dict[LinkName, list[PooledLink]] = {}
        self._sweeping: asyncio.TimerHandle | None = None

    def is_accepted(self, name: LinkName) -> bool:
        """Returns whether the node has accepted this key on a link that is still in the pool."""
        pooled = self._links.get(name)
        return name in self._waiting or (pooled is not None and pooled.accepted)

    def take(self, name: LinkName, address: str) -> PooledLink:
        """Returns the link for a call that is not a long poll.

        Call the link's `leave` afterwards. Raises Unavailable if the pool is full of busy links.
        """
        pooled = self._links.pop(name, None)
        if pooled is None:
            self._make_room()
            key, _ = name
            pooled = PooledLink(self.open(key, address))
        self._links[name] = pooled
        pooled.calls += 1
        return pooled

    def take_to_wait(self, name: LinkName, address: str) -> PooledLink:
        """Returns a link with capacity for another long poll.

        Call the link's `leave` afterwards.
        """
        links = self._waiting.setdefault(name, [])
        pooled = next((link for link in links if link.calls < self._waiting_count_max), None)
        if pooled is None:
            key, _ = name
            pooled = PooledLink(self.open(key, address))
            links.append(pooled)
        pooled.calls += 1
        return pooled

    def refused(self, name: LinkName) -> None:
        """Closes the idle links of a key that the node has refused, even recently used links."""
        self._close_idle([name], unused_since=float("inf"))

    def open(self, key: str | None, address: str, listeners: Collection[PushListener] = ()) -> Link:
        """Opens a new link without adding it to the pool.

        The caller must close the link.
        """
        if self._sweeping is None:
            self._sweep()  # the first link starts the periodic sweeps
        return Link(
            asyncio.get_running_loop(),
            _NODE,
            Credential(key, {}),
            "gateway",
            None,
            listeners,
            KnownCluster(),
            stays=True,  # never switch to another node
            reach=partial(connect, self._channel, address),  # opens a socket pair instead of TCP
        )

    def _make_room(self) -> None:
        """Closes the least recently used idle link if the pool is at a limit.

        One limit counts the links whose key is not accepted yet, and a second limit counts all
        links. Raises Unavailable if a limit is reached and none of the counted links is idle.
        """
        unaccepted = {name: pooled for name, pooled in self._links.items() if not pooled.accepted}
        for links, count_max in ((unaccepted, NEW_COUNT_MAX), (self._links, LINK_COUNT_MAX)):
            if len(links) < count_max:
                continue
            idle = next((name for name, pooled in links.items() if not pooled.calls), None)
            if idle is None:
                text = f"clients with {count_max} different keys are waiting for responses"
                raise Unavailable(ErrorCode.TOO_MANY_CONNECTIONS, text, retry_after=1.0)
            self._links.pop(idle).link.end()

    def _sweep(self) -> None:
        """Closes the links that have been idle for too long, and schedules the next sweep."""
        loop = asyncio.get_running_loop()
        self._close_idle({*self._links, *self._waiting}, loop.time() - IDLE_SECS)
        self._sweeping = loop.call_later(SWEEP_SECS, self._sweep)

    def _close_idle(self, names: Collection[LinkName], unused_since: float) -> None:
        """Closes the idle links of these names whose last call ended before `unused_since`."""

        def is_idle(pooled: PooledLink) -> bool:
            return not pooled.calls and pooled.used_at < unused_since

        for name in names:
            if name in self._links and is_idle(self._links[name]):
                self._links.pop(name).link.end()
            for pooled in self._waiting.pop(name, ()):
                if is_idle(pooled):
                    pooled.link.end()
                else:
                    self._waiting.setdefault(name, []).append(pooled)

    def stop(self) -> None:
        """Closes every link, which fails the calls in progress."""
        if self._sweeping is not None:
            self._sweeping.cancel()
        for links in (self._links.values(), *self._waiting.values()):
            for pooled in links:
                pooled.link.end()
        self._links.clear()
        self._waiting.clear()
