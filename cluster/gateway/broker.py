"""The gateway's way to its node: commands in, replies out, in the name of a client.

One connection for each API key, which all clients with that key share. An act of an admin goes over
a connection for its client alone, because the audit log names the address of the connection. The
node checks the keys; nothing here knows which are valid.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Collection
from functools import partial
from typing import Any, NamedTuple

from cluster.gateway.channel import connect
from taskq.client.network.address import Address, Target
from taskq.client.network.credential import Credential
from taskq.client.network.known_cluster import KnownCluster
from taskq.client.network.link import Link, Listener
from taskq.commands import Nack
from taskq.errors import ErrorCode, PermissionDenied, TaskqError, Unavailable
from taskq.registry import MESSAGE_OF, Role
from taskq.results import Claimed

# Connections to the node at once. The node counts them as it counts those of any client.
LINK_COUNT_MAX = 200
# Those among them whose key the node has not accepted yet. So a crowd of wrong keys, which the node
# is slow to refuse, keeps nobody out who is in.
NEW_COUNT_MAX = 50
# One that was not used for so long is closed. Seconds.
IDLE_SECS = 60.0
LOOK_SECS = 15.0
# As long as a client without a deadline of its own waits. Seconds.
TIMEOUT_SECS = 30.0
# What the address of a link would be. Links of the gateway go through the channel.
_NODE = Target((Address("127.0.0.1", 1),))


class Caller(NamedTuple):
    """A client: its API key, if it sent one, and its address, "host:port"."""

    key: str | None
    address: str


# The gateway itself. The node lets it do what producers and workers may, on every queue.
GATEWAY = Caller(None, "")


def _address_of(caller: Caller) -> str:
    """What the node is told. No address means the gateway itself, which needs no key."""
    return "" if caller is GATEWAY else caller.address or "unknown"


class _Shared:
    """A link and how many calls use it. `accepted`: the node has answered on it."""

    __slots__ = ("accepted", "calls", "link", "used_at")

    def __init__(self, link: Link) -> None:
        self.link = link
        self.accepted = False
        self.calls = 0
        self.used_at = 0.0


class Broker:
    """See the module. `channel`: to the node. `auth_enabled`: whether keys make a difference."""

    def __init__(self, channel: socket.socket, *, auth_enabled: bool) -> None:
        self._channel = channel
        self._auth_enabled = auth_enabled
        self._links: dict[Caller, _Shared] = {}  # those that were not used for longest first
        self._sweeping: asyncio.TimerHandle | None = None
        self._releasing: set[asyncio.Task[None]] = set()

    async def call(
        self,
        caller: Caller,
        command: Any,
        secs: float = TIMEOUT_SECS,
        late: Callable[[Any], None] | None = None,
    ) -> Any:
        """The reply to a command of the registry. If the call is cancelled, a reply that comes all
        the same goes to `late`.

        Repeats by itself within `secs` seconds, to which the time is added that the command itself
        may wait. Raises what `taskq.Client` does: a subclass of RequestRefused, ConnectionFailed or
        OutcomeUnknown."""
        name = self._connection_of(caller, command)
        shared = self._shared(name, _address_of(caller))
        shared.calls += 1
        try:
            wait = getattr(command, "wait_ms", 0) / 1000
            future = shared.link.send(command, secs + wait, late=late)
            try:
                reply = await future
                shared.accepted = True
                return reply
            except PermissionDenied as error:
                last = shared.calls == 1 and self._links.get(name) is shared
                if last and error.code == ErrorCode.UNAUTHENTICATED:
                    del self._links[name]
                    shared.link.end()
                raise
            except asyncio.CancelledError:
                # The reply may have come in the very round of the loop in which the caller went.
                done = future.done() and not future.cancelled() and not future.exception()
                if late is not None and done:
                    late(future.result())
                raise
        finally:
            shared.calls -= 1
            shared.used_at = shared.link.loop.time()

    def open(self, caller: Caller, listeners: Collection[Listener]) -> Link:
        """A connection for one client alone, which ends it. `listeners` hear what the node sends by
        itself."""
        key = caller.key if self._auth_enabled else None
        return self._link(key, _address_of(caller), listeners)

    def releaser(self, caller: Caller) -> Callable[[Claimed], None]:
        """The `late` of a claim: gives back what was claimed for a client that has gone."""

        def release(reply: Claimed) -> None:
            task = asyncio.get_running_loop().create_task(self._release(caller, reply))
            self._releasing.add(task)
            task.add_done_callback(self._releasing.discard)

        return release

    async def _release(self, caller: Caller, reply: Claimed) -> None:
        for task in reply.tasks:
            try:
                await self.call(caller, Nack(task.task_id, task.token))
            except TaskqError:
                return  # the lease ends by itself

    def _connection_of(self, caller: Caller, command: Any) -> Caller:
        """Which link takes it: callers that are equal share one."""
        key = caller.key if self._auth_enabled else None
        if caller is GATEWAY:
            return caller
        if MESSAGE_OF[type(command)].role is Role.ADMIN:
            return Caller(key, _address_of(caller))
        return Caller(key, "*")

    def _shared(self, name: Caller, address: str) -> _Shared:
        shared = self._links.pop(name, None)
        if shared is None:
            self._make_room()
            shared = _Shared(self._link(name.key, address))
        self._links[name] = shared
        return shared

    def _make_room(self) -> None:
        new = {name: shared for name, shared in self._links.items() if not shared.accepted}
        for crowd, most in ((new, NEW_COUNT_MAX), (self._links, LINK_COUNT_MAX)):
            if len(crowd) < most:
                continue
            idle = next((name for name, shared in crowd.items() if not shared.calls), None)
            if idle is None:
                text = f"clients with {most} different keys are waiting for responses"
                raise Unavailable(ErrorCode.TOO_MANY_CONNECTIONS, text, 1.0)
            self._links.pop(idle).link.end()

    def _link(self, key: str | None, address: str, listeners: Collection[Listener] = ()) -> Link:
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

    def _sweep(self) -> None:
        """Closes what nobody uses."""
        loop = asyncio.get_running_loop()
        old = loop.time() - IDLE_SECS
        for name, shared in list(self._links.items()):
            if not shared.calls and shared.used_at < old:
                del self._links[name]
                shared.link.end()
        self._sweeping = loop.call_later(LOOK_SECS, self._sweep)

    def stop(self) -> None:
        """Ends every connection. What is still under way fails."""
        if self._sweeping is not None:
            self._sweeping.cancel()
        for shared in self._links.values():
            shared.link.end()
        self._links.clear()
