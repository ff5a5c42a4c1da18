"""Keeps a link connected to the leader.

- If a node names another node as the leader, the link moves there.
- If a node names no leader that can be reached, it is asked again later.
- If a node is silent, or knows no leader for long, the other nodes are asked.
- While calls wait at a node, it is asked regularly. Their silence shows nothing by itself.

A node that does not lead forwards requests. So this only saves time, unless the node is cut off.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from taskq.client.network.address import Address
from taskq.client.network.connection import Connection
from taskq.client.network.dial import CONNECT_SECONDS, Dialer
from taskq.client.network.tls import TlsRefused
from taskq.client.runtime.jitter import jitter
from taskq.errors import ConnectionFailed, TaskqError
from taskq.results import HelloReply

_log = logging.getLogger("taskq.client")

# A node that names no leader that can be reached is asked again after this long. The time doubles.
# When another node leads, nodes announce it by themselves.
SEEK_SECONDS = 0.5
SEEK_SECONDS_MAX = 10.0
# If a node knows no leader, the others are asked after this long: most elections are over by then.
# The time doubles as well; while calls wait, only up to WATCH_SECONDS.
LEADERLESS_SECONDS = 0.25
# While claims or reads wait at a node, it is asked this often who leads. So they reach a new leader
# within three seconds, even if their node hangs or never learns of the election.
WATCH_SECONDS = 1.0
# Clients that hear of a new leader at the same moment move there at random moments within this
# time.
MOVE_SECONDS = 0.1
# Time-out for another node that is asked whether a silent one still leads.
ASK_SECONDS = 0.5


class LeaderSearch:
    """Asks nodes for the leader, and connects to it. `current()` returns the connection in use;
    `adopt(connection)` replaces it. `has_waiting_calls()`: whether any claim or read waits."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        dialer: Dialer,
        current: Callable[[], Connection | None],
        adopt: Callable[[Connection], None],
        has_waiting_calls: Callable[[], bool],
    ) -> None:
        self._loop = loop
        self._dialer = dialer
        self._current = current
        self._adopt = adopt
        self._has_waiting_calls = has_waiting_calls
        self._watching: asyncio.TimerHandle | None = None
        self._moving: asyncio.Task[None] | None = None
        self._looking: asyncio.Task[None] | None = None
        self._seeking: asyncio.TimerHandle | None = None
        self._seek_seconds = SEEK_SECONDS
        self._leaderless: tuple[Connection, asyncio.TimerHandle] | None = None
        self._leaderless_seconds = LEADERLESS_SECONDS
        self._stopped = False
        self._has_warned = False

    @property
    def tasks(self) -> list[asyncio.Task[None]]:
        """What is under way."""
        return [task for task in (self._moving, self._looking) if task is not None]

    def stop(self) -> None:
        """Ends the search; no new one begins."""
        self._stopped = True
        for task in self.tasks:
            task.cancel()
        if self._seeking is not None:
            self._seeking.cancel()
        if self._watching is not None:
            self._watching.cancel()
        self._forget_leaderless()

    def watch(self) -> None:
        """Asks the connected node regularly who leads, for as long as calls wait."""
        if self._watching is None and not self._stopped:
            self._watching = self._loop.call_later(WATCH_SECONDS, self._ask_again)

    def _ask_again(self) -> None:
        self._watching = None
        if not self._has_waiting_calls():
            return
        self.watch()
        connection = self._current()
        if connection is not None and connection.usable and self._dialer.others(connection):
            connection.ping()  # its answer names the leader, and without one the node is suspected

    # --- what nodes tell ---------------------------------------------------------------------

    def seen(self, connection: Connection, leader: str) -> None:
        """Called when a node names the leader. If that is another node, the link moves there."""
        hello = connection.hello
        if connection is not self._current() or hello is None or self._stopped:
            return
        if not leader:
            self._look_soon(connection)
            return
        self._forget_leaderless()
        self._leaderless_seconds = LEADERLESS_SECONDS
        if leader == hello.node_id:
            self._seek_seconds = SEEK_SECONDS
        elif self._moving is None:
            self._moving = self._loop.create_task(self._move(connection, leader))

    def announced(self, connection: Connection, hello: HelloReply) -> None:
        """Called when a node announces a new leader."""
        self._dialer.learn(hello)
        pause = jitter().uniform(0, MOVE_SECONDS)
        self._loop.call_later(pause, self.seen, connection, hello.leader)

    def suspected(self, connection: Connection) -> None:
        """Called when a node that owes answers is silent: asks other nodes who leads."""
        self._look(connection, "the node was silent, and another node answered")

    def _look(self, connection: Connection, why: str, *, leaderless: bool = False) -> None:
        if connection is self._current() and self._looking is None and not self._stopped:
            others = self._dialer.others(connection)
            if others:
                jitter().shuffle(others)  # the first may be cut off together with this one
                look = self._look_around(connection, others, why, leaderless=leaderless)
                self._looking = self._loop.create_task(look)

    # --- going there -------------------------------------------------------------------------

    async def _move(self, connection: Connection, leader: str) -> None:
        try:
            address = await self._address_of(connection, leader)
            if address is None:
                self._seek(connection)
                return
            better = await self._dialer.connect(address, CONNECT_SECONDS)
            if self._current() in (connection, None):
                self._adopt(better)
                assert better.hello is not None
                self.seen(better, better.hello.leader)
                if better.hello.leader != better.hello.node_id:
                    self._seek(better)
            else:
                better.drain()
        except TaskqError as error:
            self._seek(connection)  # meanwhile the connected node forwards requests
            if isinstance(error, TlsRefused) and not self._has_warned:
                self._has_warned = True
                _log.warning("the leader, %s, is unreachable: %s", leader, error)
        finally:
            self._moving = None

    async def _address_of(self, connection: Connection, leader: str) -> Address | None:
        address = self._dialer.address_of(leader)
        if address is None and connection.address is not None:
            # When the connection opened, its node did not yet know the leader's address for
            # clients.
            again = await self._dialer.connect(connection.address, CONNECT_SECONDS)
            again.drain()
            address = self._dialer.address_of(leader)
        return address

    def _seek(self, connection: Connection) -> None:
        if self._seeking is None and not self._stopped:
            self._seeking = self._loop.call_later(self._seek_seconds, self._ask, connection)
            self._seek_seconds = min(2 * self._seek_seconds, SEEK_SECONDS_MAX)

    def _ask(self, connection: Connection) -> None:
        self._seeking = None
        if connection is self._current() and connection.usable:
            connection.ping()  # its answer names the leader

    # --- away from a node that knows of none -------------------------------------------------

    def _look_soon(self, connection: Connection) -> None:
        """The node knows no leader. If it is cut off from the others, it would hold requests back
        as long as that lasts."""
        if self._leaderless is not None:
            if self._leaderless[0] is connection:
                return
            self._forget_leaderless()
        pause = self._leaderless_seconds
        if self._has_waiting_calls():
            pause = min(pause, WATCH_SECONDS)
        pause += jitter().uniform(0, MOVE_SECONDS)
        timer = self._loop.call_later(pause, self._look_further, connection)
        self._leaderless = connection, timer
        self._leaderless_seconds = min(2 * self._leaderless_seconds, SEEK_SECONDS_MAX)

    def _look_further(self, connection: Connection) -> None:
        self._leaderless = None
        if connection is self._current() and connection.usable:
            self._look(connection, "the node knew no leader, and another node did", leaderless=True)
            self._look_soon(connection)  # until its ping's answer names one
            connection.ping()

    def _forget_leaderless(self) -> None:
        if self._leaderless is not None:
            self._leaderless[1].cancel()
            self._leaderless = None

    async def _look_around(
        self, left: Connection, others: list[Address], why: str, *, leaderless: bool
    ) -> None:
        """`leaderless`: the node answers; the link leaves it only for one that names a leader."""
        try:
            own = self._dialer.addresses_of(left)
            other = await self._dialer.race(others, ASK_SECONDS, own)
        except TaskqError:
            return
        finally:
            self._looking = None
        before, now = left.hello, other.hello
        assert before is not None
        assert now is not None
        stays = before.node_id in (now.node_id, now.leader) or now.term < before.term
        if leaderless and (not now.leader or self._leaderless is None):
            stays = True  # the other node knows no leader either, or this one has found it
        if not leaderless and now.term == before.term and left.may_be_uploading:
            stays = True  # the upload would begin again, and that node would seem silent, too
        if self._current() is not left or not left.usable or stays:
            other.drain()
            return
        self._adopt(other)
        left.abort(ConnectionFailed(why))
        self.seen(other, now.leader)
