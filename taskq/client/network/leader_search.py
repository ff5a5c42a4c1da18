"""Keeps a client's `Link` connected to the leader of the cluster.

A node names the leader in its handshake, and in its reply to each ping. The search follows these
rules:

- If the connected node names another node as the leader, the link moves to that node.
- If that leader is unreachable, the connected node is pinged again later.
- If the connected node is quiet, or knows no leader for a while, the other nodes are asked.
- If the connection is silent (see `liveness.py`), the first new connection replaces it. The link
  then avoids the silent node for a while, even if that node leads.
- While long polls are waiting, the node is pinged regularly. A long poll is a request that the node
  holds until it has something to return. Silence is then normal, so only a ping reveals a failure.

Followers forward requests to the leader, so a move is normally just an optimization. It is
essential if the connected node is cut off from the cluster or from the client.
"""

import asyncio
import logging
from collections.abc import Callable

from taskq.client.network.address import Address
from taskq.client.network.connection import Connection
from taskq.client.network.dial import CONNECT_SECONDS, Dialer
from taskq.client.network.tls import TlsRefused
from taskq.client.runtime.jitter import jitter
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.errors import RequestRefused, TaskqError
from taskq.results import HelloReply

_log = logging.getLogger("taskq.client")

# If the leader is unreachable, the connected node is pinged again after this long. The delay
# doubles each time. A long delay does no harm, because nodes announce a new leader without a ping.
RETRY_SECONDS = 0.5
RETRY_SECONDS_MAX = 10.0
# If a node knows no leader, the other nodes are asked after this long. Most elections are over by
# then. The delay doubles each time, but is at most WATCH_SECONDS while long polls are waiting.
LEADERLESS_SECONDS = 0.25
# The time between pings while long polls are waiting. The pings reveal a node that hangs or has
# lost its leader, so that the polls can move to a new leader within three seconds.
WATCH_SECONDS = 1.0
# The longest random delay before a move. It keeps clients from all connecting at the same moment.
MOVE_SECONDS = 0.1
# The timeout for asking another node who the leader is.
ASK_SECONDS = 0.5
# How long the link avoids a node that was silent. A faulty path may still let handshakes through,
# so the time doubles if the node is silent again within RELAPSE_SECONDS after it.
AVOID_SECONDS = 5.0
AVOID_SECONDS_MAX = 300.0
RELAPSE_SECONDS = 30.0


class LeaderSearch:
    """Finds the leader, and connects to it.

    - `current()`: returns the link's main connection.
    - `adopt(connection)`: replaces the main connection.
    - `has_waiting_calls()`: returns whether any long poll is waiting.
    """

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
        self._watch_timer: asyncio.TimerHandle | None = None  # The next regular ping.
        self._moving: asyncio.Task[None] | None = None  # Connects to the leader.
        self._asking: asyncio.Task[None] | None = None  # Asks the other nodes.
        self._probing: asyncio.Task[None] | None = None  # Checks that a quiet node is reachable.
        self._avoided_node = ""  # The id of the node that was silent last.
        self._avoided_until = float("-inf")
        self._avoid_seconds = AVOID_SECONDS
        self._retry_timer: asyncio.TimerHandle | None = None  # The next ping after a failed move.
        self._retry_seconds = RETRY_SECONDS
        # A connection whose node knows no leader, and the timer for asking the other nodes.
        self._leaderless: tuple[Connection, asyncio.TimerHandle] | None = None
        self._leaderless_seconds = LEADERLESS_SECONDS
        self._stopped = False
        self._has_warned = False  # Whether a TLS failure with the leader has been logged.

    @property
    def tasks(self) -> list[asyncio.Task[None]]:
        """The background tasks that are in progress."""
        return [task for task in (self._moving, self._asking, self._probing) if task is not None]

    def stop(self) -> None:
        """Stops the search permanently."""
        self._stopped = True
        for task in self.tasks:
            task.cancel()
        if self._retry_timer is not None:
            self._retry_timer.cancel()
        if self._watch_timer is not None:
            self._watch_timer.cancel()
        self._cancel_leaderless_timer()

    def watch(self) -> None:
        """Starts pinging the connected node regularly, until no long poll is waiting."""
        if self._watch_timer is None and not self._stopped:
            self._watch_timer = self._loop.call_later(WATCH_SECONDS, self._on_watch_timer)

    def _on_watch_timer(self) -> None:
        self._watch_timer = None
        if not self._has_waiting_calls():
            return
        self.watch()
        connection = self._current()
        if connection is not None and connection.usable and not self._dialer.stays:
            connection.ping()  # A reply leads to `seen`, and silence leads to `suspected`.

    # --- events from connections -------------------------------------------------------------

    def seen(self, connection: Connection, leader: str) -> None:
        """Handles a node's report of who leads. `leader` is empty if the node does not know."""
        hello = connection.hello
        if connection is not self._current() or hello is None or self._stopped:
            return
        if not leader:
            self._start_leaderless_timer(connection)
            return
        self._cancel_leaderless_timer()
        self._leaderless_seconds = LEADERLESS_SECONDS
        if leader == hello.node_id:
            self._retry_seconds = RETRY_SECONDS
        elif leader == self._avoided_node and self._loop.time() < self._avoided_until:
            self._schedule_retry(connection)
        elif self._moving is None:
            self._moving = self._loop.create_task(self._move(connection, leader))

    def announced(self, connection: Connection, hello: HelloReply) -> None:
        """Handles the announcement of a leader, after a short random delay."""
        self._dialer.learn(hello)
        pause = jitter().uniform(0, MOVE_SECONDS)
        self._loop.call_later(pause, self.seen, connection, hello.leader)

    def suspected(self, connection: Connection) -> None:
        """Looks for a better connection, because the main connection has gone quiet."""
        if self._stopped or self._dialer.stays:
            return
        if self._probing is None and connection.may_be_transferring:
            self._probing = self._loop.create_task(self._probe(connection))
        self._start_asking_others(connection, leaderless=False)

    def _start_asking_others(self, connection: Connection, *, leaderless: bool) -> None:
        if self._asking is not None or self._stopped:
            return
        addresses = self._dialer.others(connection)
        # Vary the order, because the first node may also be cut off from the cluster.
        jitter().shuffle(addresses)
        seconds = ASK_SECONDS
        if connection.is_silent and connection.address is not None:
            # A firewall may have forgotten only this connection. The address is tried twice,
            # because a load balancer may send the first attempt down the silent path.
            addresses += [connection.address, connection.address]
            seconds = CONNECT_SECONDS
        if addresses:
            search = self._ask_others(connection, addresses, seconds, leaderless=leaderless)
            self._asking = self._loop.create_task(search)

    # --- moving to the leader ----------------------------------------------------------------

    async def _move(self, connection: Connection, leader: str) -> None:
        """Connects to the leader, and makes that the main connection. Retries later on failure."""
        try:
            address = await self._address_of(connection, leader)
            if address is None:
                self._schedule_retry(connection)
                return
            new_connection = await self._dialer.connect(address, CONNECT_SECONDS)
            if self._current() in (connection, None):
                self._adopt(new_connection)
                assert new_connection.hello is not None
                self.seen(new_connection, new_connection.hello.leader)
                if new_connection.hello.leader != new_connection.hello.node_id:
                    # The new node is not the leader either, so the search must continue.
                    self._schedule_retry(new_connection)
            else:
                new_connection.drain()  # Close it, because the link has moved elsewhere meanwhile.
        except TaskqError as error:
            self._schedule_retry(connection)  # meanwhile the connected node forwards requests
            if isinstance(error, TlsRefused) and not self._has_warned:
                self._has_warned = True
                _log.warning("the leader, %s, is unreachable: %s", leader, error)
        finally:
            self._moving = None

    async def _address_of(self, connection: Connection, leader: str) -> Address | None:
        address = self._dialer.address_of(leader)
        if address is None and connection.address is not None:
            # The node did not know the leader's address at the time of the handshake. A new
            # handshake fetches the current list of members.
            temporary = await self._dialer.connect(connection.address, CONNECT_SECONDS)
            temporary.drain()
            address = self._dialer.address_of(leader)
        return address

    def _schedule_retry(self, connection: Connection) -> None:
        if self._retry_timer is None and not self._stopped:
            self._retry_timer = self._loop.call_later(
                self._retry_seconds, self._on_retry_timer, connection
            )
            self._retry_seconds = min(2 * self._retry_seconds, RETRY_SECONDS_MAX)

    def _on_retry_timer(self, connection: Connection) -> None:
        self._retry_timer = None
        if connection is self._current() and connection.usable:
            connection.ping()  # The reply names the leader, and leads to `seen`.

    # --- leaving a node that is silent or knows no leader ------------------------------------

    def _start_leaderless_timer(self, connection: Connection) -> None:
        """Schedules a query to the other nodes, because the connected node knows no leader.

        The node may be cut off from the cluster, and would hold all requests while that lasts.
        """
        if self._leaderless is not None:
            scheduled_for, _ = self._leaderless
            if scheduled_for is connection:
                return
            self._cancel_leaderless_timer()
        pause = self._leaderless_seconds
        if self._has_waiting_calls():
            pause = min(pause, WATCH_SECONDS)
        pause += jitter().uniform(0, MOVE_SECONDS)
        timer = self._loop.call_later(pause, self._on_leaderless_timer, connection)
        self._leaderless = connection, timer
        self._leaderless_seconds = min(2 * self._leaderless_seconds, RETRY_SECONDS_MAX)

    def _on_leaderless_timer(self, connection: Connection) -> None:
        self._leaderless = None
        if connection is self._current() and connection.usable:
            self._start_asking_others(connection, leaderless=True)
            # Repeat until the reply to a ping names a leader.
            self._start_leaderless_timer(connection)
            connection.ping()

    def _cancel_leaderless_timer(self) -> None:
        if self._leaderless is not None:
            _, timer = self._leaderless
            timer.cancel()
            self._leaderless = None

    async def _probe(self, suspect: Connection) -> None:
        """Tells a slow transfer from a silent path, by opening another connection to the node."""
        assert suspect.address is not None
        try:
            probe = await self._dialer.connect(suspect.address, CONNECT_SECONDS)
        except RequestRefused:
            pass  # A refusal has come over the same path.
        except TaskqError:
            suspect.note_unreachable()
        else:
            probe.drain()
        await real_sleep_async(ASK_SECONDS)  # The pause before the next probe.
        self._probing = None

    async def _ask_others(
        self, suspect: Connection, addresses: list[Address], seconds: float, *, leaderless: bool
    ) -> None:
        """Opens a new connection, and switches to it if it is better than the suspect connection.

        If `leaderless` is true, the suspect node answers but knows no leader. Otherwise it is
        quiet.
        """
        try:
            avoided = self._dialer.addresses_of(suspect)
            other = await self._dialer.race(addresses, seconds, avoided)
        except TaskqError:
            return
        finally:
            self._asking = None
        is_in_use = self._current() is suspect and suspect.usable
        if not is_in_use or not self._should_switch(suspect, other, leaderless=leaderless):
            other.drain()
            return
        assert suspect.hello is not None
        assert other.hello is not None
        if suspect.is_silent:
            self._avoid(suspect.hello.node_id)
        self._adopt(other)
        fault = "knew no leader" if leaderless else "was silent"
        suspect.abandon(f"the node {fault}, and the client left it")
        self.seen(other, other.hello.leader)

    def _should_switch(self, suspect: Connection, other: Connection, *, leaderless: bool) -> bool:
        assert suspect.hello is not None
        assert other.hello is not None
        # The Raft term is a number that increases with each election.
        if other.hello.term < suspect.hello.term:
            return False  # The other node has missed an election.
        if suspect.is_silent:
            return True
        if suspect.hello.node_id in (other.hello.node_id, other.hello.leader):
            return False  # Both connections lead to the same node, or the suspect node still leads.
        if leaderless:
            is_still_leaderless = self._leaderless is not None
            return is_still_leaderless and bool(other.hello.leader)
        # Switch if there has been an election that the suspect node has not reported.
        return other.hello.term > suspect.hello.term

    def _avoid(self, node_id: str) -> None:
        """Keeps the link from moving to a node for a while."""
        now = self._loop.time()
        is_relapse = node_id == self._avoided_node and now < self._avoided_until + RELAPSE_SECONDS
        if is_relapse:
            self._avoid_seconds = min(2 * self._avoid_seconds, AVOID_SECONDS_MAX)
        else:
            self._avoid_seconds = AVOID_SECONDS
        self._avoided_node = node_id
        self._avoided_until = now + self._avoid_seconds
