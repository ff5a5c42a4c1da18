"""Sends commands to the node on behalf of the gateway's clients, and returns the replies.

Each command is sent with the client's API key, which the node checks. This module uses the
following terms:

- A waiting call is a long poll (a command with `wait_ms`) or a stream. Each waiting call occupies a
  slot, and the number of slots is limited.
- A claim is a worker's request for tasks. A repeated claim gets the same tasks again. The command
  `Nack` releases a claimed task, which returns the task to its queue.
- A tenant is the group of API keys that are restricted to the same queue pattern.

When a client disconnects, its call is cancelled. A long poll is then withdrawn from the node, and
any tasks that the call has claimed are released.
"""

import asyncio
import socket
from collections import Counter
from collections.abc import Collection, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from cluster.gateway.upstream.channel import Bounds
from cluster.gateway.upstream.large_commands import LargeCommands
from cluster.gateway.upstream.links import ANY_ADDRESS, LinkName, LinkPool, PooledLink
from cluster.gateway.upstream.memory import Reservation, fitting_reply
from taskq.client.network.link import Link, PushListener
from taskq.client.runtime.shield import shielded
from taskq.client.worker_session import release_to_run
from taskq.commands import ClaimTask, Nack, Ping, PutQueue, RegisterWorker, RunAgain, plainest
from taskq.errors import ErrorCode, PermissionDenied, TaskqError, Unavailable
from taskq.messages.flow import PauseRun
from taskq.messages.mailbox import Answer
from taskq.messages.output import OutputPage, ValuePage
from taskq.messages.steps import StepPage
from taskq.registry import MESSAGE_OF, Role
from taskq.results import FINAL_STATES, Claimed, PingReply, TaskView

# The timeout for clients that have no deadline of their own.
TIMEOUT_SECS = 30.0
# Event streams have a low limit, because each event is written once for each stream.
EVENT_STREAM_COUNT_MAX = 100
_RETRY_AFTER_SECS = 1.0
# An API key that occupies this many slots is busy. Busy keys cannot use the last tenth of slots.
BUSY_KEY_SLOT_COUNT = 20


class Caller(NamedTuple):
    """Identifies a client by its API key (None if it sent none) and its "host:port" address."""

    key: str | None
    address: str


# The caller for the gateway's own commands. It has producer and worker rights on every queue.
GATEWAY = Caller(None, "")

# Identifies a claim and its repeats: the API key, the worker's id and the claim's number.
_ClaimName = tuple[str | None, bytes, int]


def _address_of(caller: Caller) -> str:
    """Returns the client address to report to the node.

    An empty address stands for the gateway itself, which needs no key. A client must therefore
    never get an empty address.
    """
    if caller is GATEWAY:
        return ""
    return caller.address or "unknown"


class Broker:
    """Sends the commands of all clients to the node, and limits their waiting calls.

    `channel` is the socket through which connections to the node are opened. If `auth_enabled` is
    false, all clients count as having the same key.
    """

    def __init__(
        self, channel: socket.socket, *, auth_enabled: bool, bounds: Bounds | None = None
    ) -> None:
        bounds = bounds or Bounds()
        self._auth_enabled = auth_enabled
        self._links = LinkPool(channel, bounds.request_count_max)
        self._waiting, self._event_streams, self._workers = _waiting_limits(
            bounds, keyed=auth_enabled
        )
        # The claims in progress whose clients are still connected.
        self._claiming: Counter[_ClaimName] = Counter()
        # The abandoned claims whose tasks are being released.
        self._releasing: dict[_ClaimName, asyncio.Task[None]] = {}
        # The workers that claim for scripts, by id. Only this gateway can repeat their claims.
        self.stand_ins: WeakValueDictionary[bytes, Any] = WeakValueDictionary()
        self._tasks: set[asyncio.Task[None]] = set()  # keeps background tasks alive
        self._large = LargeCommands(bounds.pacing_factor)
        # API key -> tenant. The node's reply to a `Ping` names the key's queue pattern.
        self._tenants: dict[str | None, str] = {}
        self.refused_count = 0  # waiting calls that were refused for lack of a slot

    @property
    def waiting_count(self) -> int:
        """The number of long polls and streams that are open now."""
        return self._waiting.count

    async def call(
        self,
        caller: Caller,
        command: Any,
        secs: float = TIMEOUT_SECS,
        reservation: Reservation | None = None,
    ) -> Any:
        """Sends a command to the node, and returns the reply.

        Temporary failures are retried for `secs` seconds, plus the command's own `wait_ms`. If
        `reservation` is passed, memory for a large reply is reserved there (see `fitting_reply`).

        Raises the same errors as `taskq.Client`: RequestRefused, ConnectionFailed or
        OutcomeUnknown. The error code is TOO_MANY_REQUESTS if the command would have to wait and no
        slot is free.
        """
        tenant = self._tenants.get(caller.key)
        # A tenant's large commands are throttled while another tenant is active. `Ping` and
        # `RegisterWorker` do not make a tenant active: the gateway sends them for idle clients too.
        if tenant is not None and type(command) not in (Ping, RegisterWorker):
            self._large.activity.note(tenant)
            if self._large.concerns(tenant, command):
                send = partial(self._call, caller, secs=secs)
                return await self._large.send(tenant, command, send)
        if type(command) is ClaimTask:
            return await self._claim(caller, command, secs, reservation)
        if type(command) is PutQueue:
            command = plainest(command)  # `CreateQueue` also compares default settings
        if type(command) is PauseRun:
            return await self._pause(caller, command, secs)
        if reservation is None:
            return await self._call(caller, command, secs)
        return await fitting_reply(partial(self._call, caller, secs=secs), command, reservation)

    async def _pause(self, caller: Caller, command: PauseRun, secs: float) -> Any:
        """Sends a `PauseRun`, which delays a task and suspends a limit that other tasks share.

        If the API key may not suspend the limit, only the task is delayed.
        """
        try:
            return await self._call(caller, command, secs)
        except PermissionDenied as error:
            release = fallback_for_denied_pause(command, error)
            if release is None:
                raise
        return await self._call(caller, release, secs)

    async def _claim(
        self, caller: Caller, command: ClaimTask, secs: float, reservation: Reservation | None
    ) -> Any:
        """Sends a claim, and releases the granted tasks if the caller cannot receive them."""
        name = self._claim_name(caller, command)
        if name in self._releasing:  # a repeat must not get tasks that are being released
            await asyncio.wait({self._releasing[name]})
        # These commands release the granted tasks if this method raises after the node has replied.
        # That can happen while `fitting_reply` waits for memory.
        releases_on_failure: list[Nack | RunAgain] = []

        async def ask(claim: ClaimTask) -> Claimed:
            reply: Claimed = await self._call(caller, claim, secs)
            releases_on_failure[:] = self._releases_of(command, reply)
            return reply

        self._claiming[name] += 1
        try:
            if reservation is None:
                reply = await ask(command)
            else:
                reply = await fitting_reply(ask, command, reservation)
            releases_on_failure.clear()
            return reply
        finally:
            self._claiming[name] -= 1
            if not self._claiming[name]:
                del self._claiming[name]
            if releases_on_failure:
                self._abandon(caller, name, releases_on_failure)

    async def _call(self, caller: Caller, command: Any, secs: float) -> Any:
        """Sends a command, and occupies a slot while a long poll waits.

        If no slot is free, the long poll is sent with `wait_ms=0`. A result that is already
        available is returned as usual. Otherwise the call fails with TOO_MANY_REQUESTS.
        """
        if not getattr(command, "wait_ms", 0):
            return await self._send(caller, command, secs)
        if not self._links.is_accepted(self._name_of(caller, command)):
            # The node has not accepted this key yet. The ping raises for an invalid key, before the
            # call can occupy a slot.
            await self._send(caller, Ping(), secs)
        key = self.key_of(caller)
        limit_error = self._waiting.why_full(key)
        if limit_error is not None:
            reply = await self._send(caller, command._replace(wait_ms=0), secs)
            if _ends_the_wait(command, reply):
                return reply
            self.refused_count += 1
            raise limit_error
        self._waiting.enter(key)
        try:
            return await self._send(caller, command, secs)
        finally:
            self._waiting.leave(key)

    async def _send(self, caller: Caller, command: Any, secs: float) -> Any:
        """Sends a command over a pooled connection, and returns the reply."""
        link_name = self._name_of(caller, command)
        wait_secs = getattr(command, "wait_ms", 0) / 1000
        take = self._links.take_to_wait if wait_secs else self._links.take
        pooled = take(link_name, _address_of(caller))
        try:
            try:
                if wait_secs or type(command) is ClaimTask:
                    reply = await self._send_withdrawable(caller, pooled, command, secs + wait_secs)
                else:
                    reply = await pooled.link.send(command, secs)
            finally:
                pooled.leave()
        except PermissionDenied as error:
            if error.code == ErrorCode.UNAUTHENTICATED:
                self._links.refused(link_name)
            raise
        pooled.accepted = True  # the reply proves that the node accepts the connection's key
        if type(reply) is PingReply and reply.queues:
            self._tenants[caller.key] = reply.queues
        return reply

    async def _send_withdrawable(
        self, caller: Caller, pooled: PooledLink, command: Any, secs: float
    ) -> Any:
        """Sends a command, and withdraws it from the node if this coroutine is cancelled."""
        answer, withdraw = pooled.link.send_withdrawable(command, secs)
        try:
            return await shielded(answer)
        except asyncio.CancelledError:
            withdraw()
            pooled.calls += 1  # keep the connection in use until the node has answered
            answer.add_done_callback(partial(self._answered_late, caller, pooled, command))
            raise

    def _answered_late(
        self, caller: Caller, pooled: PooledLink, command: Any, answer: asyncio.Future[Any]
    ) -> None:
        """Handles the reply to a cancelled call, by releasing any tasks that it grants."""
        pooled.leave()
        if answer.cancelled() or answer.exception() or type(command) is not ClaimTask:
            return
        releases = self._releases_of(command, answer.result())
        self._abandon(caller, self._claim_name(caller, command), releases)

    def _releases_of(self, command: ClaimTask, claimed: Claimed) -> list[Nack | RunAgain]:
        """Returns the releases for a claim whose client has gone away."""
        return _releases(claimed, is_repeatable=command.worker_id not in self.stand_ins)

    def _abandon(self, caller: Caller, name: _ClaimName, releases: list[Nack | RunAgain]) -> None:
        """Starts releasing the tasks of a claim whose client will not receive the reply."""
        if name in self._claiming or name in self._releasing:
            # A repeat of the claim will deliver the tasks, or they are already being released.
            return
        task = self._spawn(self._release(caller, releases))
        self._releasing[name] = task
        task.add_done_callback(lambda _: self._releasing.pop(name))

    def release(
        self, caller: Caller, claimed: Claimed, *, is_repeatable: bool
    ) -> asyncio.Task[None]:
        """Releases claimed tasks that the client will not receive, without using up an attempt.

        `is_repeatable` says whether the client may still get them by repeating its claim.
        """
        return self._spawn(self._release(caller, _releases(claimed, is_repeatable=is_repeatable)))

    async def _release(self, caller: Caller, releases: list[Nack | RunAgain]) -> None:
        async def release(command: Nack | RunAgain) -> None:
            with suppress(TaskqError):  # after a failure, the lease simply expires
                await self._send(caller, command, TIMEOUT_SECS)

        await asyncio.gather(*map(release, releases))

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # --- streams ----------------------------------------------------------------------------------

    def event_stream(self, caller: Caller) -> AbstractContextManager[None]:
        """Returns a context manager that occupies a slot for a stream of queue events.

        Enter it only after the key has been checked. Entering raises Unavailable with
        TOO_MANY_REQUESTS if no slot is free.
        """
        return self._slot(caller, self._event_streams, self._waiting)

    def output_stream(self, caller: Caller) -> AbstractContextManager[None]:
        """Like `event_stream`, but for a stream that polls the node with `call_in_stream`."""
        return self._slot(caller, self._waiting)

    async def call_in_stream(self, caller: Caller, query: Any, reservation: Reservation) -> Any:
        """Like `call`, but takes no slot, because the caller's stream already occupies one."""
        return await fitting_reply(
            partial(self._send, caller, secs=TIMEOUT_SECS), query, reservation
        )

    def worker_stream(self, caller: Caller) -> AbstractContextManager[None]:
        """Like `event_stream`, but for a stream that gets a dedicated connection from `open`."""
        return self._slot(caller, self._workers, self._waiting)

    @contextmanager
    def _slot(self, caller: Caller, *limits: WaitingLimit) -> Iterator[None]:
        """Occupies one slot in each of `limits` for the duration of the block."""
        key = self.key_of(caller)
        for limit in limits:
            limit_error = limit.why_full(key)
            if limit_error is not None:
                self.refused_count += 1
                raise limit_error
        for limit in limits:
            limit.enter(key)
        try:
            yield
        finally:
            for limit in limits:
                limit.leave(key)

    def open(self, caller: Caller, listeners: Collection[PushListener]) -> Link:
        """Opens a dedicated connection for one client.

        The calling code must close the connection. `listeners` receive the messages that the node
        pushes.
        """
        return self._links.open(self.key_of(caller), _address_of(caller), listeners)

    # --- names ------------------------------------------------------------------------------------

    def key_of(self, caller: Caller) -> str | None:
        """Returns the caller's API key, or None if authentication is off."""
        return caller.key if self._auth_enabled else None

    def _claim_name(self, caller: Caller, command: ClaimTask) -> _ClaimName:
        return self.key_of(caller), command.worker_id, command.claim_number

    def _name_of(self, caller: Caller, command: object) -> LinkName:
        """Returns the (API key, address) pair that selects the pooled connection for a command.

        Admin commands get one connection per client, because the audit log records the address of
        the connection.
        """
        if caller is GATEWAY:
            return caller
        is_audited = MESSAGE_OF[type(command)].role is Role.ADMIN
        address = _address_of(caller) if is_audited else ANY_ADDRESS
        return self.key_of(caller), address

    def stop(self) -> None:
        """Closes every connection, which fails the calls in progress."""
        self._links.stop()


class WaitingLimit:
    """Limits one kind of waiting call, both per API key and in total.

    The last tenth of all slots is reserved for keys that occupy few slots. Several busy keys
    therefore cannot lock out the others.

    - `what`: the name of these calls in error messages.
    - `in_all`: the total number of slots, and the name of the setting that it comes from.
    - `per_key`: the same pair for one key, or None if authentication is off.
    """

    def __init__(self, what: str, in_all: tuple[int, str], per_key: tuple[int, str] | None) -> None:
        self._what = what
        self._in_all = in_all
        self._per_key = per_key
        self._counts: Counter[str | None] = Counter()
        self.count = 0

    def why_full(self, key: str | None) -> Unavailable | None:
        """Returns the error that refuses another call with this key, or None if a slot is free."""
        key_count = self._counts[key]
        count_max, setting = self._in_all
        if self._per_key is not None:
            key_count_max, key_setting = self._per_key
            if key_count >= key_count_max:
                return self._full("this API key", key_count_max, key_setting)
        if self.count >= count_max:
            return self._full("this node", count_max, setting)
        only_reserve_is_left = self.count >= count_max - count_max // 10
        is_busy_key = self._per_key is not None and key_count >= BUSY_KEY_SLOT_COUNT
        if is_busy_key and only_reserve_is_left:
            return self._full(
                "this node", count_max, f"{setting}; the last tenth is for other keys"
            )
        return None

    def _full(self, who: str, count_max: int, setting: str) -> Unavailable:
        text = f"{who} has reached its limit of {count_max} {self._what} ({setting})"
        return Unavailable(ErrorCode.TOO_MANY_REQUESTS, text, _RETRY_AFTER_SECS)

    def enter(self, key: str | None) -> None:
        """Occupies a slot for this key."""
        self._counts[key] += 1
        self.count += 1

    def leave(self, key: str | None) -> None:
        """Frees a slot of this key."""
        self.count -= 1
        self._counts[key] -= 1
        if not self._counts[key]:
            del self._counts[key]


def _waiting_limits(
    bounds: Bounds, *, keyed: bool
) -> tuple[WaitingLimit, WaitingLimit, WaitingLimit]:
    """Returns three limits: for all waiting calls, for event streams, and for worker streams."""

    def limit(what: str, in_all: tuple[int, str], per_key: tuple[int, str]) -> WaitingLimit:
        return WaitingLimit(what, in_all, per_key if keyed else None)

    in_all = bounds.waiting_count_max, "api.max_waiting_calls"
    per_key = bounds.waiting_per_key_max, "api.max_waiting_calls_per_key"
    fixed_limit = EVENT_STREAM_COUNT_MAX, "a fixed limit"
    # The fixed limit applies to each API key. Without keys, it applies to all streams together.
    event_streams_in_all = in_all if keyed else fixed_limit
    connections = bounds.connection_count_max
    return (
        limit("waiting calls", in_all, per_key),
        limit("event streams", event_streams_in_all, fixed_limit),
        limit(
            "worker streams",
            (max(1, connections * 3 // 4), "three quarters of broker.max_connections"),
            (max(1, connections // 2), "half of broker.max_connections"),
        ),
    )


def fallback_for_denied_pause(report: Any, answer: object) -> Nack | None:
    """Returns the command to send instead of a `PauseRun` that the key was not allowed to send.

    `PauseRun` delays a task and also suspends a named limit that other tasks share. The returned
    `Nack` only delays the task. Returns None for any other report or answer.
    """
    is_denied = isinstance(answer, PermissionDenied) and answer.code == ErrorCode.PERMISSION_DENIED
    if not is_denied or type(report) is not PauseRun:
        return None
    return Nack(report.task_id, report.token, report.pause_ms)


def _releases(claimed: Claimed, *, is_repeatable: bool) -> list[Nack | RunAgain]:
    """Returns the releases for tasks that this gateway has not delivered.

    Another gateway may deliver the tasks of a repeatable claim, so their runs may have begun.
    """
    if is_repeatable:
        return [Nack(task.task_id, task.token) for task in claimed.tasks]
    return [release_to_run(task) for task in claimed.tasks]


def _ends_the_wait(command: Any, reply: Any) -> bool:
    """Returns whether `reply` already contains what the long poll `command` was waiting for."""
    if type(reply) is TaskView:
        return reply.state in FINAL_STATES
    if type(reply) is Answer:
        return bool(reply.outcome)
    if type(reply) is ValuePage:
        return reply.version != command.version or reply.state in FINAL_STATES
    if type(reply) is StepPage:
        # The caller is a running workflow that waits for its next event.
        if not reply.may_linger:
            return True  # the node does not allow the workflow to wait
        # `ended` counts ended child tasks. `told` counts signals, timers and cancellations.
        event_count = reply.ended + reply.told
        has_new_event: bool = event_count != command.known_count
        return has_new_event
    if type(reply) is OutputPage:
        return bool(reply.entries) or reply.state in FINAL_STATES
    if type(reply) is Claimed:
        return bool(reply.tasks)
    return bool(reply.pairs)  # the remaining long polls wait for entries of a stored map
