"""The client's way to the cluster on one event loop. It takes calls and delivers their replies.

    idle --first call--> dialing --open--> connected --lost--> dialing (while calls wait), else idle
                            ^                  |
                            +-- back-off       +-- leader elsewhere: a second connection takes over

It owns unsent calls and the deadlines, reconnects, and repeats calls. Each call has one future.
Its only tasks are those that connect. Waiting reads that do not fit on the connection go to
`Overflow`, and heartbeats that would wait behind a large value to `Bypass`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection
from contextvars import Context
from copy import copy
from functools import partial
from typing import Any, Protocol

from taskq.client.calls.call import Call, Unsent, doubled
from taskq.client.calls.deadlines import Deadlines
from taskq.client.calls.refusals import Earlier
from taskq.client.network.address import Address, ClusterUrl
from taskq.client.network.bypass import URGENT_COMMANDS, Bypass
from taskq.client.network.connection import Connection
from taskq.client.network.credential import Credential
from taskq.client.network.dial import Dialer, Reach
from taskq.client.network.direct import Direct
from taskq.client.network.known_cluster import KnownCluster
from taskq.client.network.leader_search import LeaderSearch
from taskq.client.network.overflow import Overflow
from taskq.client.network.tls import ClientTls, TlsRefused
from taskq.client.runtime.current_run import current_workflow
from taskq.client.runtime.jitter import jitter
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.commands import SPARE_PREFIX
from taskq.errors import (
    ConnectionFailed,
    ErrorCode,
    OutcomeUnknown,
    PermissionDenied,
    Refusal,
    RequestRefused,
    TaskqError,
)
from taskq.results import HelloReply

# Pause after all nodes were tried: random, up to a limit that doubles, so that the clients of a
# restarted node do not all come back at the same moment.
BACKOFF_SECONDS = 0.05
BACKOFF_SECONDS_MAX = 1.0

_CANNOT_SERVE = (ErrorCode.NO_LEADER.value, ErrorCode.UNAVAILABLE.value)

_log = logging.getLogger("taskq.client")


class PushListener(Protocol):
    """Gets messages that a node sends without a request."""

    def pushed(self, command: Any) -> None: ...


class Link:
    """Carries calls to the cluster. A link belongs to one event loop."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        target: ClusterUrl,
        key: Credential,
        client: str,
        tls: ClientTls | None,
        listeners: Collection[PushListener],
        cluster: KnownCluster,
        *,
        stays: bool = False,
        reach: Reach | None = None,
    ) -> None:
        """`stays`, `reach`: see `Dialer`."""
        self.loop = loop
        self.closed = False
        self.read_count = 0  # open reads that may wait
        self._listeners = listeners
        self._unsent = Unsent()
        self._connection: Connection | None = None
        self._draining: set[Connection] = set()
        self._dialer = Dialer(
            target,
            lambda: Connection(loop, self._unsent, self, client, key.now()),
            tls,
            cluster,
            stays=stays,
            reach=reach,
        )
        self._dialing: asyncio.Task[None] | None = None
        self._deadlines = Deadlines(loop, self._expired)
        self._search = LeaderSearch(
            loop, self._dialer, lambda: self._connection, self._adopt, self._has_waiting_calls
        )
        # A node that is full closes connections with such a name to make room for other clients.
        spare = (SPARE_PREFIX + client)[:200]  # the longest that Hello takes
        self.overflow = Overflow(
            loop,
            self._unsent,
            lambda main: self._dialer.connect_beside(
                main, Connection(loop, self._unsent, self, spare, key.now(), is_overflow=True)
            ),
        )
        self._bypass = Bypass(
            loop,
            lambda main, unsent: self._dialer.connect_beside(
                main, Connection(loop, unsent, self, spare, key.now())
            ),
            self._send_again,
        )
        self.direct = Direct(loop, lambda: self._connection, spare, key, tls)
        if reach is not None:
            self.direct.stop()  # the node has no port
        self._avoided: set[Address] = set()  # where we come from
        self._reason = ""
        self._failures = 0  # connections in a row that opened and answered nothing

    # --- calls -------------------------------------------------------------------------------

    def send(
        self,
        command: Any,
        timeout: float,
        *,
        retry_full: bool = False,
        late: Callable[[Any], None] | None = None,
        earlier: Earlier | None = None,
        withdrawal: asyncio.Future[None] | None = None,
    ) -> asyncio.Future[Any]:
        """The future of the reply to a command, to come within `timeout` seconds.

        It ends with the reply, or with RequestRefused, ConnectionFailed or OutcomeUnknown.
        Cancelling it withdraws a read that waits, and leaves any other request as it is. `late`
        gets a reply that comes after that.
        After an `earlier` attempt, `timeout` counts from that. When `withdrawal` is done, the
        command is withdrawn; see `send_withdrawable`.
        """
        call = self._start(command, timeout, bool(retry_full), late, earlier)
        if withdrawal is not None:
            withdrawal.add_done_callback(lambda _: _withdraw(call))
        return call.future

    def send_withdrawable(
        self, command: Any, timeout: float
    ) -> tuple[asyncio.Future[Any], Callable[[], None]]:
        """As `send`, with a function that ends the command's wait at the node. The future then ends
        soon: with DEADLINE_EXCEEDED, or with the reply if there is one. It is cancelled if no node
        can have carried the command out. Otherwise the command is still repeated, without a wait,
        if its answer is lost."""
        call = self._start(command, timeout, False, None, None)
        return call.future, lambda: _withdraw(call)

    def _start(
        self,
        command: Any,
        timeout: float,
        retry_full: bool,
        late: Callable[[Any], None] | None,
        earlier: Earlier | None,
    ) -> Call:
        if current_workflow.get(None) is not None:
            # A workflow has its own clock and timers, but other callers share those of the link.
            return Context().run(self._start, command, timeout, retry_full, late, earlier)
        if self.closed:
            raise ConnectionFailed("the client is closed")
        loop = self.loop
        deadline = (loop.time() if earlier is None else earlier.sent_at) + timeout
        future: asyncio.Future[Any] = loop.create_future()
        call = Call(command, deadline, future, retry_full=retry_full, late=late)
        if earlier is not None:
            call.next_attempt(earlier.sent_at, earlier.cluster_id)
            if earlier.unknown:
                call.lose()
        if call.parks:
            self._search.watch()
            if not call.changes_state:
                self.read_count += 1
                future.add_done_callback(partial(self._read_ended, call))
        self._deadlines.add(call, timeout)
        connection = self._connection
        if connection is None or not connection.usable:
            self._unsent.add(call)
            self._dial()
        elif type(command) not in URGENT_COMMANDS or not self._bypass.take(call, connection):
            self._unsent.add(call)
            connection.wake()
        return call

    def _has_waiting_calls(self) -> bool:
        """Whether any claim or read waits, or is about to."""
        if self.read_count or self._unsent.claims:
            return True
        return self._connection is not None and self._connection.has_waiting_calls

    def _read_ended(self, call: Call, future: asyncio.Future[Any]) -> None:
        """Frees the place of a cancelled read. If its deadline has passed, the node does that."""
        self.read_count -= 1
        if future.cancelled():
            self._deadlines.note_cancelled()
            if call.connection is not None:
                call.connection.withdraw(call)

    @property
    def connected(self) -> bool:
        """Whether a node is listening to us now."""
        return self._connection is not None and self._connection.usable

    @property
    def hello(self) -> HelloReply | None:
        """What the node of the current connection has announced."""
        connection = self._connection
        return None if connection is None else connection.hello

    async def close(self) -> None:
        """Ends all calls and connections; nothing can be sent any more."""
        tasks = (self._dialing, self.overflow.opening, self._bypass.opening)
        dialing = [task for task in tasks if task is not None]
        self.end()
        await asyncio.gather(*dialing, *self._search.tasks, return_exceptions=True)
        await real_sleep_async(0)  # transports close their sockets in the next round

    def end(self) -> None:
        """`close` without waiting; must run on the link's loop."""
        if self.closed:
            return
        self.closed = True
        error = ConnectionFailed("the client was closed")
        self.direct.stop()
        self._search.stop()
        self._dialer.stop()
        self._bypass.abort(error)
        if self._dialing is not None:
            self._dialing.cancel()
        for connection in (self._connection, *self._draining):
            if connection is not None:
                connection.abort(error)
        self._give_up(error)
        self._deadlines.clear()

    # --- what connections tell ---------------------------------------------------------------

    def lost(self, connection: Connection, calls: list[Call], error: TaskqError) -> None:
        """Called when a connection ended. Its unanswered calls are repeated on the next one."""
        self._draining.discard(connection)
        self.overflow.forget(connection)
        if connection is self._connection:
            self._forget(connection)
        if calls:
            self._reason = f": {error}"
        for call in calls:
            before = call.deadline
            call.lose()
            if call.deadline < before:
                self._deadlines.add(call, before - self.loop.time())
        self._unsent.give_back(calls)
        if self._unsent:
            self._resume()

    def _forget(self, connection: Connection) -> None:
        """The connection in use has ended."""
        self._use(None)
        self._avoided = self._dialer.addresses_of(connection)
        self._failures = 0 if connection.productive else self._failures + 1
        if not connection.productive:
            self._dialer.turn()  # it accepts connections and answers no call: try the next

    def refused(self, connection: Connection, call: Call, refusal: Refusal) -> None:
        """Called when a node refused a call: sends it again, or ends it."""
        if connection is self._connection and connection.usable:
            if refusal.code == ErrorCode.NO_LEADER.value:
                connection.ping()  # its answer names the leader
            elif refusal.code == ErrorCode.UNAVAILABLE.value and not refusal.unknown:
                self._leave(connection)
        elif refusal.code in _CANNOT_SERVE and self._has_strayed(connection):
            connection.drain()
        if not call.wants_another_attempt(refusal):
            call.refuse(refusal)
            return
        # A new connection takes calls before it is adopted. On uvloop it may answer by then.
        is_next = self._connection is None and connection.usable
        pause = call.pause(refusal, elsewhere=connection is not self._connection and not is_next)
        if self.loop.time() + pause >= call.deadline:
            call.refuse(refusal)
        elif pause:
            self.loop.call_later(pause, self._send_again, call)
        else:
            self._send_again(call)

    def _has_strayed(self, connection: Connection) -> bool:
        """Whether a load balancer has led an overflow connection to another node."""
        ours, theirs = self.hello, connection.hello
        return connection.is_overflow and bool(ours and theirs and ours.node_id != theirs.node_id)

    def _leave(self, connection: Connection) -> None:
        """Called when a node cannot serve, because it is stopping or its disk fails. If another
        node is known, calls go there from now on."""
        if not self._dialer.others(connection):
            return
        self._use(None)
        self._avoided = self._dialer.addresses_of(connection)
        self._draining.add(connection)
        connection.drain()

    def pushed(self, command: Any) -> None:
        """Called with a message that a node sent without a request."""
        for listener in tuple(self._listeners):
            # Called from the loop: an exception in a listener must not end the connection.
            self.loop.call_soon(listener.pushed, command)

    def leader_seen(self, connection: Connection, leader: str) -> None:
        """Called when the answer to a ping names the leader."""
        if not leader and connection in self._draining and self._knows_leader():
            connection.abort(ConnectionFailed("the node knew no leader, and another node did"))
        else:
            self._search.seen(connection, leader)

    def _knows_leader(self) -> bool:
        return self.hello is not None and bool(self.hello.leader)

    def announced(self, connection: Connection, hello: HelloReply) -> None:
        """Called when a node announces a new leader."""
        self._search.announced(connection, hello)

    def suspected(self, connection: Connection) -> None:
        """Called when a node that owes answers is silent."""
        if connection in self._draining and self._has_missed_election(connection):
            connection.abort(ConnectionFailed("the node was silent, and another node answered"))
        else:
            self._search.suspected(connection)

    def _has_missed_election(self, connection: Connection) -> bool:
        """Whether the node in use has named a later term than the node of this connection."""
        if self.hello is None or connection.hello is None:
            return False
        return connection.hello.term < self.hello.term

    def overflowed(self, connection: Connection) -> None:
        """Called when a connection has no place for further reads that may wait."""
        if connection is self._connection:
            self.overflow.take_reads(connection)

    def _expired(self, call: Call, timeout: float) -> None:
        held = call.connection
        call.expire(f"{timeout:g} s", "" if held else self._reason)
        if held is not None:
            held.ping()  # if the node is gone, the missing answer shows it

    # --- connecting --------------------------------------------------------------------------

    def _resume(self) -> None:
        if self._unsent.claims:
            self._search.watch()
        if self._connection is not None and self._connection.usable:
            self._connection.wake()
        else:
            self._dial()

    def _send_again(self, call: Call) -> None:
        if call.future.done():
            return
        self._unsent.add(call)
        if self.closed:
            self._give_up(ConnectionFailed("the client was closed"))
        else:
            self._resume()

    def _dial(self) -> None:
        if self._dialing is None and not self.closed:
            self._dialing = self.loop.create_task(self._dial_until_open())

    async def _dial_until_open(self) -> None:
        try:
            await self._open()
        except asyncio.CancelledError:
            self._give_up(ConnectionFailed("connecting was cancelled"))
            raise
        except Exception as error:  # noqa: BLE001  # otherwise the waiting calls would never end
            _log.exception("connecting to the cluster failed unexpectedly")
            self._give_up(ConnectionFailed(f"connecting failed: {type(error).__name__}: {error}"))
        finally:
            self._dialing = None
        if not self._wanted():
            self._unsent.take_all()
        elif not self.connected:
            self._dial()  # the connection was lost, or a call came, while the last lines ran

    async def _open(self) -> None:
        if self._failures > 1:
            await real_sleep_async(_pause(self._failures))
        number = 0
        while self._wanted():
            try:
                connection = await self._dialer.round(number, self._avoided)
            except RequestRefused as error:
                self._reason = f": {error}"
                if isinstance(error, PermissionDenied) or not _passes(error):
                    self._give_up(error)
                    return
                self._note_refusal(error)
            except TlsRefused as error:
                self._give_up(ConnectionFailed(str(error)))
                return
            except TaskqError as error:
                self._reason = f": {error}"
            else:
                self._adopt(connection)
                if not connection.usable:
                    self._forget(connection)  # it took calls and ended before this task went on
                elif connection.hello is not None:
                    self.leader_seen(connection, connection.hello.leader)
                return
            self._unsent.prune()
            await real_sleep_async(_pause(number))
            number += 1

    def _wanted(self) -> bool:
        return any(not call.future.done() for call in self._unsent)

    def _use(self, connection: Connection | None) -> None:
        self._connection = connection
        error = ConnectionFailed("the client has left the node")
        self.overflow.abort(error)
        self._bypass.abort(error)

    def _adopt(self, connection: Connection) -> None:
        old = self._connection
        self._use(connection)
        if old is not None and old is not connection and old.usable:
            self._draining.add(old)
            old.drain()
        if connection.usable:
            connection.wake()

    def _note_refusal(self, error: RequestRefused) -> None:
        refusal = Refusal(str(error.code), error.message, int(error.retry_after * 1000))
        for call in self._unsent:
            if call.refusal is None:
                call.refusal = refusal

    def _give_up(self, error: TaskqError) -> None:
        """Ends all waiting calls, because no node will take them."""
        for call in self._unsent.take_all():
            if call.unknown and call.changes_state:
                call.fail(OutcomeUnknown(f"{call.row.name}: may have been carried out: {error}"))
            else:
                call.fail(copy(error))  # a copy each, because a traceback is stored in it


def _withdraw(call: Call) -> None:
    if call.future.done():
        return
    if call.connection is None and not call.unknown:
        call.future.cancel()
    elif call.parks:
        call.command = call.command._replace(wait_ms=0)  # for attempts that follow
        if call.connection is not None:
            call.connection.withdraw(call)


def _pause(number: int) -> float:
    """Seconds before the next attempt, after `number` earlier failures; with full jitter."""
    return jitter().uniform(0, doubled(BACKOFF_SECONDS, number, BACKOFF_SECONDS_MAX))


def _passes(error: RequestRefused) -> bool:
    return error.code in (
        ErrorCode.TOO_MANY_CONNECTIONS.value,
        ErrorCode.NO_LEADER.value,
        ErrorCode.UNAVAILABLE.value,
    )
