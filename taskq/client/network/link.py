"""`Link` delivers a client's calls to the cluster, and reconnects and retries when necessary.

A link belongs to one event loop. It owns the queue of unsent calls and their deadlines. It connects
at the first call. If the connection is lost, it reconnects with backoff for as long as calls are
waiting. Each call has a future, but no asyncio task of its own.

Most calls use the main connection, which `LeaderSearch` moves to the leader. There are three kinds
of extra connection:

- `Overflow` carries long polls that do not fit on the main connection. A long poll is a request
  that the node holds until it has something to return.
- `Bypass` carries heartbeats that would have to wait behind a large value.
- `Direct` lets blocking callers send requests from their own threads.
"""

import asyncio
import logging
from collections.abc import Callable, Collection
from contextvars import Context
from copy import copy
from functools import partial
from typing import Any, Protocol

from taskq.client.calls.call import Call, Unsent, doubled
from taskq.client.calls.capacity import RetryGate, Share, share_of
from taskq.client.calls.deadlines import Deadlines
from taskq.client.calls.refusals import Earlier, is_full
from taskq.client.network.address import Address, ClusterUrl
from taskq.client.network.bypass import URGENT_COMMANDS, Bypass
from taskq.client.network.connection import Connection
from taskq.client.network.credential import Credential
from taskq.client.network.dial import Dialer, Reach
from taskq.client.network.direct import Direct
from taskq.client.network.known_cluster import KnownCluster
from taskq.client.network.leader_search import LeaderSearch
from taskq.client.network.old_nodes import NodeTooOld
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

# After all nodes have failed, the link pauses for a random time, so that the clients of a restarted
# node do not all return at once. The longest possible pause starts at BACKOFF_SECONDS, and doubles
# with each failure up to BACKOFF_SECONDS_MAX.
BACKOFF_SECONDS = 0.05
BACKOFF_SECONDS_MAX = 1.0
# The longest client name that the handshake allows.
CLIENT_NAME_LENGTH_MAX = 200

_CANNOT_SERVE = (ErrorCode.NO_LEADER.value, ErrorCode.UNAVAILABLE.value)

_log = logging.getLogger("taskq.client")


class PushListener(Protocol):
    """Receives the messages that a node sends without a request."""

    def pushed(self, command: object) -> None: ...


class Link:
    """Carries calls to the cluster.

    `client` is the client's name, and `listeners` receive the messages that nodes push. `Dialer`
    explains the arguments that control connecting.
    """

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
        self.loop = loop
        self.closed = False
        self.read_count = 0  # The number of unfinished long polls that only read.
        self._listeners = listeners
        self._unsent = Unsent()
        self._connection: Connection | None = None  # The main connection.
        self._draining: set[Connection] = set()  # Former main connections with unanswered calls.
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
        self.retry_gate = RetryGate(loop)
        self._search = LeaderSearch(
            loop, self._dialer, lambda: self._connection, self._adopt, self._has_waiting_calls
        )
        # Extra connections put `SPARE_PREFIX` before the client's name. A node at its connection
        # limit closes such connections to admit other clients.
        spare_name = (SPARE_PREFIX + client)[:CLIENT_NAME_LENGTH_MAX]
        self.overflow = Overflow(
            loop,
            self._unsent,
            lambda main: self._dialer.connect_beside(
                main, Connection(loop, self._unsent, self, spare_name, key.now(), is_overflow=True)
            ),
        )
        self._bypass = Bypass(
            loop,
            lambda main, unsent: self._dialer.connect_beside(
                main, Connection(loop, unsent, self, spare_name, key.now())
            ),
            self._send_again,
        )
        self.direct = Direct(loop, lambda: self._connection, spare_name, key, tls)
        if reach is not None:
            self.direct.stop()  # `reach` replaces TCP, and `Direct` works only over TCP.
        self._avoided: set[Address] = set()  # The previous node's addresses, which are tried last.
        self._reason = ""  # The last connection error, as a suffix for timeout messages.
        self._failures = 0  # How many consecutive connections closed without answering a call.

    # --- calls -------------------------------------------------------------------------------

    def send(
        self,
        command: object,
        timeout: float,
        *,
        retry_full: bool = False,
        late: Callable[[Any], None] | None = None,
        earlier: Earlier | None = None,
        withdrawal: asyncio.Future[None] | None = None,
    ) -> asyncio.Future[Any]:
        """Sends a command, and returns a future for the reply.

        - `timeout`: the time limit in seconds, including retries.
        - `retry_full`: also retry if a queue or a disk is full.
        - `late`: called with a reply that arrives after the future was cancelled or has timed out.
        - `earlier`: an attempt that the caller has already made. The timeout is counted from that
          attempt.
        - `withdrawal`: when this future is done, the command is withdrawn; see `send_withdrawable`.

        The future may fail with RequestRefused, ConnectionFailed or OutcomeUnknown. Cancelling it
        withdraws a long-polling read. Other requests that were already sent are not affected.
        """
        call = self._start(command, timeout, bool(retry_full), late, earlier)
        if withdrawal is not None:
            withdrawal.add_done_callback(lambda _: _withdraw(call))
        return call.future

    def send_withdrawable(
        self, command: object, timeout: float
    ) -> tuple[asyncio.Future[Any], Callable[[], None]]:
        """Sends a long poll. Returns a future for the reply, and a function to withdraw it.

        The effect of withdrawing depends on whether a node may have the command:

        - If no node can have it, the future is cancelled.
        - Otherwise the node is told to stop waiting, and the future soon gets a reply or the error
          DEADLINE_EXCEEDED. If that answer is lost, the command is resent with a wait of 0.
        """
        call = self._start(command, timeout, retry_full=False, late=None, earlier=None)
        return call.future, lambda: _withdraw(call)

    def _start(
        self,
        command: object,
        timeout: float,
        retry_full: bool,
        late: Callable[[Any], None] | None,
        earlier: Earlier | None,
    ) -> Call:
        if current_workflow.get(None) is not None:
            # The caller is a workflow, whose context replaces the loop's clock and timers. Other
            # callers share the link, so start the call in an empty context.
            return Context().run(self._start, command, timeout, retry_full, late, earlier)
        if self.closed:
            raise ConnectionFailed("the client is closed")
        loop = self.loop
        started_at = loop.time() if earlier is None else earlier.sent_at
        deadline = started_at + timeout
        future: asyncio.Future[Any] = loop.create_future()
        call = Call(command, deadline, future, retry_full=retry_full, late=late)
        if earlier is not None:
            # Record the caller's own attempt as this call's first attempt.
            call.next_attempt(earlier.sent_at, earlier.cluster_id)
            if earlier.unknown:  # The attempt may have been carried out.
                call.lose()
        if call.is_long_poll:
            self._search.watch()
            if not call.changes_state:
                self.read_count += 1
                future.add_done_callback(partial(self._read_ended, call))
        self._deadlines.add(call, timeout)
        connection = self._connection
        if connection is None or not connection.usable:
            self._unsent.add(call)
            self._dial()
            return call
        if type(command) in URGENT_COMMANDS and self._bypass.take(call, connection):
            return call
        self._unsent.add(call)
        connection.wake()
        return call

    def _has_waiting_calls(self) -> bool:
        """Returns whether any long poll is in flight or waiting to be sent."""
        # A long poll is either a read, or a worker's claim for tasks.
        if self.read_count or self._unsent.claims:
            return True
        return self._connection is not None and self._connection.has_waiting_calls

    def _read_ended(self, call: Call, future: asyncio.Future[Any]) -> None:
        """Counts the end of a long-polling read, and withdraws the read if it was cancelled.

        A read that has timed out needs no withdrawal, because the node knows its deadline.
        """
        self.read_count -= 1
        if future.cancelled():
            self._deadlines.note_cancelled()
            if call.connection is not None:
                call.connection.withdraw(call)

    @property
    def connected(self) -> bool:
        """Whether the main connection is open and accepts calls."""
        return self._connection is not None and self._connection.usable

    @property
    def hello(self) -> HelloReply | None:
        """The connected node's description of itself and the cluster, or None if not connected."""
        connection = self._connection
        return None if connection is None else connection.hello

    async def close(self) -> None:
        """Fails all calls, closes all connections, and waits until they are closed."""
        tasks = (self._dialing, self.overflow.opening, self._bypass.opening)
        dialing = [task for task in tasks if task is not None]
        self.end()
        await asyncio.gather(*dialing, *self._search.tasks, return_exceptions=True)
        await real_sleep_async(0)  # Transports close their sockets in the loop's next iteration.

    def end(self) -> None:
        """Closes the link like `close`, but does not wait. It must run on the link's loop."""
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
        self.retry_gate.release_all()
        self._give_up(error)
        self._deadlines.clear()

    # --- events from connections -------------------------------------------------------------

    def lost(self, connection: Connection, calls: list[Call], error: TaskqError) -> None:
        """Handles a closed connection, and queues its unanswered calls for a retry."""
        self._draining.discard(connection)
        self.overflow.forget(connection)
        if connection is self._connection:
            self._on_main_lost(connection)
        if calls:
            self._reason = f": {error}"
        for call in calls:
            old_deadline = call.deadline
            call.lose()
            # `lose` may shorten the deadline, because the cluster recognizes a retry as a duplicate
            # only for a limited time.
            if call.deadline < old_deadline:
                assert call.first_sent is not None
                self._deadlines.add(call, call.deadline - call.first_sent)
        self._unsent.give_back(calls)
        if self._unsent:
            self._resume()

    def _on_main_lost(self, connection: Connection) -> None:
        """Handles the loss of the main connection."""
        self._set_main(None)
        self._avoided = self._dialer.addresses_of(connection)
        if connection.has_answered:
            self._failures = 0
        else:
            # The node accepted the connection but answered no call, so try another address first.
            self._failures += 1
            self._dialer.turn()

    def refused(self, connection: Connection, call: Call, refusal: Refusal) -> None:
        """Handles a node's refusal of a call, by retrying or failing the call."""
        if connection is self._connection and connection.usable:
            if refusal.code == ErrorCode.NO_LEADER.value:
                connection.ping()  # The reply names the leader, if there is one by then.
            elif refusal.code == ErrorCode.UNAVAILABLE.value and not refusal.unknown:
                # The node cannot serve requests, and has certainly not carried this one out.
                self._leave(connection)
        elif refusal.code in _CANNOT_SERVE and self._is_misrouted(connection):
            connection.drain()
        if not call.wants_another_attempt(refusal):
            call.refuse(refusal)
            return
        # Retries use the main connection. A retry that goes to another node may skip the pause.
        pause = call.pause(refusal, elsewhere=connection is not self._connection)
        if self.loop.time() + pause >= call.deadline:
            call.refuse(refusal)
        elif is_full(refusal):
            self.loop.call_later(pause, self._await_turn, call, pause)
        elif pause:
            self.loop.call_later(pause, self._send_again, call)
        else:
            self._send_again(call)

    def _await_turn(self, call: Call, pause: float) -> None:
        """Retries a call that waits for room, when it is the call's turn."""
        if call.future.done():
            return
        if not call.has_waited_for_room:
            call.has_waited_for_room = True
            call.future.add_done_callback(partial(self._wait_ended, share_of(call.command)))

        def send() -> bool:
            is_wanted = not call.future.done()
            self._send_again(call)
            return is_wanted

        seconds = 0.0 if self.closed else call.deadline - pause - self.loop.time()
        self.retry_gate.enter(call.command, pause, seconds, send)

    def _wait_ended(self, share: Share | None, future: asyncio.Future[Any]) -> None:
        if not future.cancelled() and future.exception() is None:
            self.retry_gate.accepted(share)

    def _is_misrouted(self, connection: Connection) -> bool:
        """Returns whether a load balancer has sent an overflow connection to the wrong node."""
        if not connection.is_overflow or self.hello is None or connection.hello is None:
            return False
        return connection.hello.node_id != self.hello.node_id

    def _leave(self, connection: Connection) -> None:
        """Leaves a node that is shutting down or has a failing disk, if another node is known."""
        if not self._dialer.others(connection):
            return
        self._set_main(None)
        self._avoided = self._dialer.addresses_of(connection)
        self._draining.add(connection)
        connection.drain()

    def pushed(self, command: object) -> None:
        """Notifies the listeners of a message that a node has pushed."""
        for listener in tuple(self._listeners):
            # Use `call_soon`, so that an exception in a listener cannot close the connection.
            self.loop.call_soon(listener.pushed, command)

    def leader_seen(self, connection: Connection, leader: str) -> None:
        """Handles a node's report of who leads. `leader` is empty if the node does not know."""
        if not leader and connection in self._draining and self._knows_leader():
            # A former main connection is stuck. Closing it moves its calls to the current one.
            connection.abort(ConnectionFailed("the node knew no leader, and another node did"))
        else:
            self._search.seen(connection, leader)

    def _knows_leader(self) -> bool:
        return self.hello is not None and bool(self.hello.leader)

    def announced(self, connection: Connection, hello: HelloReply) -> None:
        """Handles a node's announcement of a new leader."""
        self._search.announced(connection, hello)

    def suspected(self, connection: Connection) -> None:
        """Handles a node that has gone silent while requests are in flight."""
        if connection is self._connection:
            self._search.suspected(connection)
        elif connection.is_silent or self._has_missed_election(connection):
            connection.abandon("the node was silent")  # Its calls go to the main connection.

    def _has_missed_election(self, connection: Connection) -> bool:
        """Returns whether a former main connection has an older Raft term than the present one."""
        if connection not in self._draining or self.hello is None or connection.hello is None:
            return False
        return connection.hello.term < self.hello.term

    def overflowed(self, connection: Connection) -> None:
        """Handles a connection that has no capacity for more long-polling reads."""
        if connection is self._connection:
            self.overflow.take_reads(connection)

    def _expired(self, call: Call, timeout: float) -> None:
        """Fails a call whose deadline has passed."""
        connection = call.connection
        reason = self._reason if connection is None else ""
        call.expire(f"{timeout:g} s", reason)
        if connection is not None:
            connection.ping()  # Check whether the node is still there.

    # --- connecting --------------------------------------------------------------------------

    def _resume(self) -> None:
        """Makes sure that the unsent calls get sent, and connects first if necessary."""
        if self._unsent.claims:
            self._search.watch()  # Claims are long polls, so the node must be pinged regularly.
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
        if not self._has_unsent_calls():
            self._unsent.take_all()  # Discards the calls, which have all ended.
        elif not self.connected:
            self._dial()  # The connection was lost, or a call arrived, while this task was ending.

    async def _open(self) -> None:
        """Tries all nodes repeatedly, until one connects, an error is final, or no call is left."""
        if self._failures > 1:  # After a single failure, reconnect without a pause.
            await real_sleep_async(_backoff_seconds(self._failures))
        round_number = 0
        while self._has_unsent_calls():
            try:
                connection = await self._dialer.round(round_number, self._avoided)
            except RequestRefused as error:
                self._reason = f": {error}"
                if isinstance(error, PermissionDenied) or not _is_temporary(error):
                    self._give_up(error)
                    return
                self._note_refusal(error)
            except NodeTooOld as error:
                self._give_up(error)
                return
            except TlsRefused as error:
                self._give_up(ConnectionFailed(str(error)))
                return
            except TaskqError as error:
                self._reason = f": {error}"
            else:
                self._adopt(connection)
                if not connection.usable:
                    self._on_main_lost(connection)  # It has already closed again.
                elif connection.hello is not None:
                    self.leader_seen(connection, connection.hello.leader)
                return
            self._unsent.prune()
            await real_sleep_async(_backoff_seconds(round_number))
            round_number += 1

    def _has_unsent_calls(self) -> bool:
        return any(not call.future.done() for call in self._unsent)

    def _set_main(self, connection: Connection | None) -> None:
        """Sets the main connection, and closes the old overflow and bypass connections."""
        self._connection = connection
        error = ConnectionFailed("the client has left the node")
        self.overflow.abort(error)
        self._bypass.abort(error)

    def _adopt(self, connection: Connection) -> None:
        """Switches to a new main connection. The old connection finishes its calls, and closes."""
        old = self._connection
        self._set_main(connection)
        if old is not None and old is not connection and old.usable:
            self._draining.add(old)
            old.drain()
        if connection.usable:
            connection.wake()

    def _note_refusal(self, error: RequestRefused) -> None:
        """Records why the handshake was refused. Unsent calls raise this error if they time out."""
        refusal = Refusal(str(error.code), error.message, int(error.retry_after * 1000))
        for call in self._unsent:
            if call.refusal is None:
                call.refusal = refusal

    def _give_up(self, error: TaskqError) -> None:
        """Fails all unsent calls, because no node will accept them."""
        for call in self._unsent.take_all():
            if call.unknown and call.changes_state:
                # The call was sent before, and the outcome of that attempt is unknown.
                call.fail(OutcomeUnknown(f"{call.row.name}: may have been carried out: {error}"))
            else:
                call.fail(copy(error))  # Each call needs its own exception for its own traceback.


def _withdraw(call: Call) -> None:
    """Withdraws a call, as described in `Link.send_withdrawable`."""
    if call.future.done():
        return
    if call.connection is None and not call.unknown:
        # The call is not in flight, and no earlier attempt can have been carried out.
        call.future.cancel()
    elif call.is_long_poll:
        call.command = call.command._replace(wait_ms=0)  # A retry must not wait again.
        if call.connection is not None:
            call.connection.withdraw(call)


def _backoff_seconds(failure_count: int) -> float:
    """Returns the pause before the next attempt, using exponential backoff with full jitter."""
    return jitter().uniform(0, doubled(BACKOFF_SECONDS, failure_count, BACKOFF_SECONDS_MAX))


def _is_temporary(error: RequestRefused) -> bool:
    return error.code in (
        ErrorCode.TOO_MANY_CONNECTIONS.value,
        ErrorCode.NO_LEADER.value,
        ErrorCode.UNAVAILABLE.value,
    )
