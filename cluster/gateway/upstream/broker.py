"""The gateway's way to its node: commands in, replies out, in the name of a client.

The node checks the keys; nothing here knows which are valid. A call is cancelled when its client
hangs up. If it waits, it is then withdrawn from the node, and tasks that it claimed are released.
"""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from collections.abc import Collection, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple

from cluster.gateway.upstream.channel import Bounds
from cluster.gateway.upstream.large_commands import LargeCommands
from cluster.gateway.upstream.links import ANY_ADDRESS, LinkName, LinkPool, PooledLink
from cluster.gateway.upstream.memory import Reservation, fitting_reply
from taskq.client.network.link import Link, PushListener
from taskq.client.runtime.shield import shielded
from taskq.commands import ClaimTask, Nack, Ping, PutQueue, RegisterWorker, plainest
from taskq.errors import ErrorCode, PermissionDenied, TaskqError, Unavailable
from taskq.messages.flow import PauseRun
from taskq.messages.mailbox import Answer
from taskq.messages.output import OutputPage, ValuePage
from taskq.messages.steps import StepPage
from taskq.registry import MESSAGE_OF, Role
from taskq.results import FINAL_STATES, Claimed, PingReply, TaskView

# As long as a client without a deadline of its own waits. Seconds.
TIMEOUT_SECS = 30.0
# Each event is written once for each stream.
EVENT_STREAM_COUNT_MAX = 100
_RETRY_AFTER_SECS = 1.0
# A key that has fewer places than this may use the last tenth.
FEW = 20


class Caller(NamedTuple):
    """A client: its API key, if it sent one, and its address, "host:port"."""

    key: str | None
    address: str


# The gateway itself. The node lets it do what producers and workers may, on every queue.
GATEWAY = Caller(None, "")

# What makes a claim the repeat of another: API key, worker and number.
_ClaimName = tuple[str | None, bytes, int]


def _address_of(caller: Caller) -> str:
    """The address that the node sees. An empty one is the gateway itself, which needs no key."""
    return "" if caller is GATEWAY else caller.address or "unknown"


class Broker:
    """Sends commands to the node for the clients of all interfaces, and counts their waiting calls.

    `channel` leads to the node. Unless `auth_enabled`, all clients count as having the same key.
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
        self._claiming: Counter[_ClaimName] = Counter()  # claims whose clients are there
        self._releasing: dict[_ClaimName, asyncio.Task[None]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._large = LargeCommands(bounds.pacing_factor)
        self._tenants: dict[str | None, str] = {}  # by key, as the node last said
        self.refused_count = 0  # waiting calls for which there was no place

    @property
    def waiting_count(self) -> int:
        """Calls and streams that wait now."""
        return self._waiting.count

    async def call(
        self,
        caller: Caller,
        command: Any,
        secs: float = TIMEOUT_SECS,
        room: Reservation | None = None,
    ) -> Any:
        """The reply to a command of the registry.

        Repeats by itself within `secs` seconds, to which the time is added that the command itself
        may wait. Raises what `taskq.Client` does: a subclass of RequestRefused, ConnectionFailed or
        OutcomeUnknown. TOO_MANY_REQUESTS if it would have to wait and there is no place.

        A large reply is counted in `room`, and waits for it: see `fitting_reply`."""
        tenant = self._tenants.get(caller.key)
        # The gateway sends these two by itself, also for a client that only waits.
        if tenant is not None and type(command) not in (Ping, RegisterWorker):
            self._large.activity.note(tenant)
            if self._large.concerns(tenant, command):
                send = partial(self._call, caller, secs=secs)
                return await self._large.send(tenant, command, send)
        if type(command) is ClaimTask:
            return await self._claim(caller, command, secs, room)
        if type(command) is PutQueue:
            command = plainest(command)
        if type(command) is PauseRun:
            return await self._pause(caller, command, secs)
        if room is None:
            return await self._call(caller, command, secs)
        return await fitting_reply(partial(self._call, caller, secs=secs), command, room)

    async def _pause(self, caller: Caller, command: PauseRun, secs: float) -> Any:
        try:
            return await self._call(caller, command, secs)
        except PermissionDenied as error:
            if (release := instead_of(command, error)) is None:
                raise
        return await self._call(caller, release, secs)

    async def _claim(
        self, caller: Caller, command: ClaimTask, secs: float, room: Reservation | None
    ) -> Any:
        name = self._claim_name(caller, command)
        if name in self._releasing:  # a repeat must not get the tasks that are on their way back
            await asyncio.wait({self._releasing[name]})
        granted: list[Nack] = []

        async def ask(claim: ClaimTask) -> Claimed:
            reply: Claimed = await self._call(caller, claim, secs)
            granted[:] = _nacks(reply)
            return reply

        self._claiming[name] += 1
        try:
            reply = await (ask(command) if room is None else fitting_reply(ask, command, room))
            granted.clear()
            return reply
        finally:
            self._claiming[name] -= 1
            if not self._claiming[name]:
                del self._claiming[name]
            if granted:
                self._abandon(caller, name, granted)

    async def _call(self, caller: Caller, command: Any, secs: float) -> Any:
        if not getattr(command, "wait_ms", 0):
            return await self._send(caller, command, secs)
        if not self._links.is_accepted(self._name_of(caller, command)):
            await self._send(caller, Ping(), secs)  # a wrong key gets no place
        key = self.key_of(caller)
        full = self._waiting.why_full(key)
        if full is not None:
            reply = await self._send(caller, command._replace(wait_ms=0), secs)
            if _ends_the_wait(command, reply):
                return reply
            self.refused_count += 1
            raise full
        self._waiting.enter(key)
        try:
            return await self._send(caller, command, secs)
        finally:
            self._waiting.leave(key)

    async def _send(self, caller: Caller, command: Any, secs: float) -> Any:
        name = self._name_of(caller, command)
        wait = getattr(command, "wait_ms", 0) / 1000
        take = self._links.take_to_wait if wait else self._links.take
        pooled = take(name, _address_of(caller))
        try:
            try:
                if wait or type(command) is ClaimTask:
                    reply = await self._until_hung_up(caller, pooled, command, secs + wait)
                else:
                    reply = await pooled.link.send(command, secs)
            finally:
                pooled.leave()
        except PermissionDenied as error:
            if error.code == ErrorCode.UNAUTHENTICATED:
                self._links.refused(name)
            raise
        pooled.accepted = True
        if type(reply) is PingReply and reply.queues:
            self._tenants[caller.key] = reply.queues
        return reply

    async def _until_hung_up(
        self, caller: Caller, pooled: PooledLink, command: Any, secs: float
    ) -> Any:
        answer, withdraw = pooled.link.send_withdrawable(command, secs)
        try:
            return await shielded(answer)
        except asyncio.CancelledError:
            withdraw()
            pooled.calls += 1  # until the node has answered
            answer.add_done_callback(partial(self._answered_late, caller, pooled, command))
            raise

    def _answered_late(
        self, caller: Caller, pooled: PooledLink, command: Any, answer: asyncio.Future[Any]
    ) -> None:
        pooled.leave()
        if answer.cancelled() or answer.exception() or type(command) is not ClaimTask:
            return
        self._abandon(caller, self._claim_name(caller, command), _nacks(answer.result()))

    def _abandon(self, caller: Caller, name: _ClaimName, nacks: list[Nack]) -> None:
        if name in self._claiming or name in self._releasing:
            return  # the client has sent the claim again, and gets its tasks that way
        self._releasing[name] = task = self._spawn(self._release(caller, nacks))
        task.add_done_callback(lambda _: self._releasing.pop(name))

    def release(self, caller: Caller, claimed: Claimed) -> asyncio.Task[None]:
        """Gives back tasks that their client will not get. That costs them no attempt."""
        return self._spawn(self._release(caller, _nacks(claimed)))

    async def _release(self, caller: Caller, nacks: list[Nack]) -> None:
        async def release(nack: Nack) -> None:
            with suppress(TaskqError):  # the lease ends by itself
                await self._send(caller, nack, TIMEOUT_SECS)

        await asyncio.gather(*map(release, nacks))

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # --- streams ----------------------------------------------------------------------------------

    def event_stream(self, caller: Caller) -> AbstractContextManager[None]:
        """A place among the waiting calls. Enter it after the key was checked. Raises Unavailable
        with TOO_MANY_REQUESTS."""
        return self._place(caller, self._event_streams, self._waiting)

    def output_stream(self, caller: Caller) -> AbstractContextManager[None]:
        """As `event_stream`, for a stream that asks for itself with `call_in_stream`."""
        return self._place(caller, self._waiting)

    async def call_in_stream(self, caller: Caller, question: Any, room: Reservation) -> Any:
        """As `call`. The question may wait in the place of its stream."""
        return await fitting_reply(partial(self._send, caller, secs=TIMEOUT_SECS), question, room)

    def worker_stream(self, caller: Caller) -> AbstractContextManager[None]:
        """As `event_stream`, for a stream that has a connection of its own (`open`)."""
        return self._place(caller, self._workers, self._waiting)

    @contextmanager
    def _place(self, caller: Caller, *limits: WaitingLimit) -> Iterator[None]:
        key = self.key_of(caller)
        full: Unavailable | None = next(filter(None, (one.why_full(key) for one in limits)), None)
        if full is not None:
            self.refused_count += 1
            raise full
        for limit in limits:
            limit.enter(key)
        try:
            yield
        finally:
            for limit in limits:
                limit.leave(key)

    def open(self, caller: Caller, listeners: Collection[PushListener]) -> Link:
        """A connection for one client alone, which ends it. `listeners` hear what the node sends by
        itself."""
        return self._links.open(self.key_of(caller), _address_of(caller), listeners)

    # --- names ------------------------------------------------------------------------------------

    def key_of(self, caller: Caller) -> str | None:
        """The caller's key; None if keys make no difference."""
        return caller.key if self._auth_enabled else None

    def _claim_name(self, caller: Caller, command: ClaimTask) -> _ClaimName:
        return self.key_of(caller), command.worker_id, command.claim_number

    def _name_of(self, caller: Caller, command: Any) -> LinkName:
        if caller is GATEWAY:
            return caller
        is_audited = MESSAGE_OF[type(command)].role is Role.ADMIN
        return self.key_of(caller), _address_of(caller) if is_audited else ANY_ADDRESS

    def stop(self) -> None:
        """Ends every connection. What is still under way fails."""
        self._links.stop()


class WaitingLimit:
    """Limits one kind of waiting call: requests with a wait, event streams or workers' streams.

    Each API key has a limit, and so has the gateway. The last tenth of the gateway's places is kept
    for keys that have few, so that several keys at their limits cannot lock the others out.

    `what` names the calls in errors. `in_all` and `per_key` are each a number and the setting that
    it comes from. `per_key` is None if clients have no keys.
    """

    def __init__(self, what: str, in_all: tuple[int, str], per_key: tuple[int, str] | None) -> None:
        self._what = what
        self._in_all = in_all
        self._per_key = per_key
        self._counts: Counter[str | None] = Counter()
        self.count = 0

    def why_full(self, key: str | None) -> Unavailable | None:
        """The error for one more call with this key; None if there is a place."""
        own, (most, setting) = self._counts[key], self._in_all
        if self._per_key is not None and own >= self._per_key[0]:
            return self._full("this API key", *self._per_key)
        if self.count >= most:
            return self._full("this node", most, setting)
        if self._per_key is not None and own >= FEW and self.count >= most - most // 10:
            return self._full("this node", most, f"{setting}; the last tenth is for other keys")
        return None

    def _full(self, who: str, most: int, setting: str) -> Unavailable:
        text = f"{who} has reached its limit of {most} {self._what} ({setting})"
        return Unavailable(ErrorCode.TOO_MANY_REQUESTS, text, _RETRY_AFTER_SECS)

    def enter(self, key: str | None) -> None:
        """Takes a place."""
        self._counts[key] += 1
        self.count += 1

    def leave(self, key: str | None) -> None:
        """Gives a place back."""
        self.count -= 1
        self._counts[key] -= 1
        if not self._counts[key]:
            del self._counts[key]


def _waiting_limits(
    bounds: Bounds, *, keyed: bool
) -> tuple[WaitingLimit, WaitingLimit, WaitingLimit]:
    """For all waiting calls, and for the event streams and the streams of workers among them."""

    def limit(what: str, in_all: tuple[int, str], per_key: tuple[int, str]) -> WaitingLimit:
        return WaitingLimit(what, in_all, per_key if keyed else None)

    in_all = bounds.waiting_count_max, "api.max_waiting_calls"
    per_key = bounds.waiting_per_key_max, "api.max_waiting_calls_per_key"
    events = EVENT_STREAM_COUNT_MAX, "a fixed limit"
    connections = bounds.connection_count_max
    return (
        limit("waiting calls", in_all, per_key),
        limit("event streams", in_all if keyed else events, events),
        limit(
            "worker streams",
            (max(1, connections * 3 // 4), "three quarters of broker.max_connections"),
            (max(1, connections // 2), "half of broker.max_connections"),
        ),
    )


def instead_of(report: Any, answer: object) -> Nack | None:
    """If a key may not close a limit, its task waits all the same, and the limit stays open."""
    is_denied = isinstance(answer, PermissionDenied) and answer.code == ErrorCode.PERMISSION_DENIED
    if not is_denied or type(report) is not PauseRun:
        return None
    return Nack(report.task_id, report.token, report.pause_ms)


def _nacks(claimed: Claimed) -> list[Nack]:
    return [Nack(one.task_id, one.token) for one in claimed.tasks]


def _ends_the_wait(command: Any, reply: Any) -> bool:
    """Whether the node would have given this reply at once to a call that waits."""
    if type(reply) is TaskView:
        return reply.state in FINAL_STATES
    if type(reply) is Answer:
        return bool(reply.outcome)
    if type(reply) is ValuePage:
        return reply.version != command.version or reply.state in FINAL_STATES
    if type(reply) is StepPage:
        return not reply.may_linger or reply.ended + reply.told != command.known_count
    if type(reply) is OutputPage:
        return bool(reply.entries) or reply.state in FINAL_STATES
    return bool(reply.tasks if type(reply) is Claimed else reply.pairs)
