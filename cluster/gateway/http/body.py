"""Reads request bodies and sends response bodies within the gateway's memory budgets.

    request --> `admit` checks the key --> `read` --> `release`

Until the API key has been checked, a body is limited to a few KiB, which is enough for a login. A
body reserves memory as its bytes arrive, and reading pauses while the budget is exhausted. A
response keeps its memory reserved until the client has read the response.

Budgets and CPU time are shared fairly between tenants. A tenant is the group of API keys that are
restricted to the same queue pattern.
"""

import asyncio
import sys
from collections import deque
from contextlib import suppress

from starlette.datastructures import Headers
from starlette.requests import ClientDisconnect, Request
from starlette.types import Message, Receive, Send

from cluster.gateway.http.control import ConnectionControl
from cluster.gateway.http.pacing import Pacer
from cluster.gateway.http.problem import Problem
from cluster.gateway.upstream.broker import Caller
from cluster.gateway.upstream.keys import KeyCheck, Rights
from cluster.gateway.upstream.memory import Memory, Reservation, answer_memory
from taskq.errors import ErrorCode, PermissionDenied
from taskq.limits import KIB, MIB
from taskq.primitives.slices import Steps

# The key under which the ASGI scope holds the request's `Body`.
SCOPE_NAME = "taskq.body"
# The budget for all request bodies, as a multiple of the maximum body size.
LARGEST_COUNT = 2
# How much of a refused body is read and discarded, as a multiple of the maximum body size.
DISCARDED_COUNT = 4
# The two budgets above are based on at least this size, even if the configured maximum is lower.
LARGEST_SIZE_MIN = 4 * MIB
# A body up to this size never waits for memory.
SMALL_SIZE = 16 * KIB
# The size limit for a body before the API key has been checked.
UNCHECKED_SIZE_MAX = 4 * KIB
# Work on more bytes than this counts as heavy, and `Pacer` throttles it.
HEAVY_SIZE = MIB
# How long to wait for the next part of a body that is being discarded.
LINGER_SECS = 1.0
# How long one body may wait for memory in total.
BODY_WAIT_SECS = 60.0
# Smaller parts of a body are merged, because each part has a memory overhead.
_PART_SIZE_MIN = 4 * KIB
# Responses are written in pieces of this size, because a transport copies the data that it cannot
# send at once.
PIECE_SIZE = 64 * KIB
# A client that reads nothing for this long is disconnected if other requests need its memory.
STALL_SECS = 2.0
# A placeholder budget for responses that need no API key. Sizes up to `free_size` are not counted,
# so this budget never counts anything.
_UNCOUNTED = Memory("", 0, free_size=sys.maxsize)


class Bodies:
    """The budgets and services that all requests of one port share.

    `size_max` is the size limit of one request body, in bytes.
    """

    def __init__(self, size_max: int, keys: KeyCheck) -> None:
        self.size_max = size_max
        self.keys = keys
        self.pacer = Pacer()
        self.largest = max(size_max, LARGEST_SIZE_MIN)
        self.memory = Memory("bodies", LARGEST_COUNT * self.largest, SMALL_SIZE)
        self.answer_memory = answer_memory()


class Body:
    """Reads the body of one request, and accounts for the memory that it uses.

    `is_admitted` says whether the API key has been checked. `answer` sends the response.
    """

    def __init__(
        self,
        bodies: Bodies,
        headers: Headers,
        receive: Receive,
        connection: ConnectionControl,
        answer: ResponseSender,
    ) -> None:
        self.is_admitted = False
        self.answer = answer
        self._bodies = bodies
        self._receive = receive
        self._connection = connection
        self._tenant = ""
        # Until `admit` replaces it, the reservation belongs to no tenant and no API key.
        self._reservation = bodies.memory.reservation("", None)
        self._wait_secs_left = BODY_WAIT_SECS
        content_length = headers.get("content-length", "")
        self._content_length = int(content_length) if content_length.isdecimal() else 0
        self._has_more = bool(self._content_length) or "transfer-encoding" in headers
        self._awaits_continue = "expect" in headers  # the client waits for "100 Continue"
        self._received = 0  # bytes that have arrived
        self._size = 0  # bytes to reserve, which grows with decompression and parsing

    async def admit(self, caller: Caller) -> Rights:
        """Checks the caller's API key, and returns its rights.

        From then on, the request's memory counts against the caller's tenant. Raises Problem if a
        required key is missing, and passes on the errors of `Broker.call`.
        """
        try:
            rights = await self._bodies.keys.check(caller)
        except PermissionDenied as error:
            if caller.key is not None:
                raise
            text = f"{error.message}; send it as Authorization: Bearer KEY, or as X-API-Key: KEY"
            raise Problem(401, ErrorCode.UNAUTHENTICATED, text) from None
        self.is_admitted = True
        self._tenant = rights.queues  # the key's queue pattern
        self._bodies.pacer.note(self._tenant)  # marks the tenant as active
        # Replace the anonymous reservations with reservations of this tenant.
        self.release()
        self._reservation = self._bodies.memory.reservation(self._tenant, caller.key)
        self.answer.reservation = self._bodies.answer_memory.reservation(self._tenant, caller.key)
        return rights

    async def read(self) -> deque[bytes]:
        """Reads the whole body, and returns its parts.

        Raises Problem if the body is too large, Unavailable if no memory becomes free, and
        ClientDisconnect if the client disconnects.
        """
        self._check_unadmitted(self._content_length)
        parts: deque[bytes] = deque()
        while self._has_more:
            message = await self.receive()
            if message["type"] == "http.disconnect":
                raise ClientDisconnect
            if parts and len(parts[-1]) < _PART_SIZE_MIN:
                parts[-1] += message["body"]
            elif message["body"]:
                parts.append(message["body"])
        return parts

    async def receive(self) -> Message:
        """Returns the next ASGI message, after reserving memory for it.

        Raises Problem if the body is too large.
        """
        message = await self._next()
        if message.get("body"):
            self.hold(self._received)
            await self._reserve_memory()
        return message

    async def _reserve_memory(self) -> None:
        """Reserves the memory that the body needs now, waiting if necessary."""
        if self._reservation.take(self._size):
            return
        began = asyncio.get_running_loop().time()
        with self._connection.held_up():  # this wait does not count against the client's timeout
            await self._reservation.wait(self._size, self._wait_secs_left)
        self._wait_secs_left -= asyncio.get_running_loop().time() - began

    async def _next(self) -> Message:
        if self._has_more and self._received > HEAVY_SIZE:
            await self._bodies.pacer.pause(self._tenant)
        self._awaits_continue = False  # `_receive` sends "100 Continue" if the client expects it
        message = await self._receive()
        self._received += len(message.get("body", b""))
        self._has_more = message.get("more_body", False)
        return message

    def check_announced(self) -> None:
        """Raises Problem if the request's Content-Length exceeds the limit."""
        self._check(self._content_length)

    def hold(self, size: int) -> None:
        """Records that the body has at least `size` bytes.

        Raises Problem if that size exceeds the limit.
        """
        self._check(size)
        self._check_unadmitted(size)
        self._size = max(size, self._size)

    def charge(self, size: int) -> None:
        """Records that the request uses `size` additional bytes of memory."""
        self._size += size

    def _check_unadmitted(self, size: int) -> None:
        if not self.is_admitted and size > UNCHECKED_SIZE_MAX:
            text = f"the body of this request is larger than {UNCHECKED_SIZE_MAX} bytes"
            raise Problem(413, ErrorCode.PAYLOAD_TOO_LARGE, text)

    def _check(self, size: int) -> None:
        if size > self._bodies.size_max:
            text = f"the body is larger than {self._bodies.size_max} bytes (api.body_size_max)"
            raise Problem(413, ErrorCode.PAYLOAD_TOO_LARGE, text, headers={"Connection": "close"})

    async def paced[Value](self, steps: Steps[Value], size: int = 0) -> Value:
        """Runs the generator `steps` in short time slices, and returns its result.

        The generator may report its memory use through `hold` or `charge`, and is paused while that
        memory is not available. For work on a response, pass the size of the response as `size`.
        """
        while True:
            heavy = max(size, self._size) > HEAVY_SIZE
            steps_within_budget = self._run_while_memory_lasts(steps)
            results = await self._bodies.pacer.run(steps_within_budget, self._tenant, heavy=heavy)
            await self._reserve_memory()
            if results:  # empty if `steps` is unfinished, because the memory ran out
                return results[0]

    def _run_while_memory_lasts[Value](self, steps: Steps[Value]) -> Steps[list[Value]]:
        """Runs `steps` for as long as enough memory is free.

        Returns a list with the result, or an empty list if the work must wait for memory.
        """
        try:
            while self._reservation.take(self._size):
                yield next(steps)
        except StopIteration as end:
            return [end.value]
        return []

    def release(self) -> None:
        """Frees the memory that was reserved for the request's body."""
        self._size = 0
        self._reservation.release()

    async def discard(self) -> None:
        """Reads and drops the rest of the body.

        Closing a connection with unread data would reset it, and the client would lose the
        response.
        """
        size_max = DISCARDED_COUNT * self._bodies.largest
        # A client that still waits for "100 Continue" sends no body, so there is nothing to read.
        while self._has_more and not self._awaits_continue and self._received < size_max:
            try:
                async with asyncio.timeout(LINGER_SECS):
                    await self._next()
            except TimeoutError:
                return


def body_of(request: Request) -> Body:
    """Returns the `Body` that the application has attached to a request."""
    body: Body = request.scope[SCOPE_NAME]
    return body


class ResponseSender:
    """Sends the response to one request, and disconnects a client that reads too slowly.

    `reservation` accounts for the memory of the response, and stays empty for a small response. The
    client must read a large response within `timeout_secs`.
    """

    def __init__(self, send: Send, connection: ConnectionControl, timeout_secs: float) -> None:
        self.reservation: Reservation = _UNCOUNTED.reservation("", None)  # until the key is checked
        self._send = send
        self._connection = connection
        self._timeout_secs = timeout_secs
        self._deadline = 0.0  # when the client must have read the reserved data; 0 if not set

    async def send(self, message: Message) -> None:
        """Sends an ASGI message, and splits a large body into pieces."""
        data = message.get("body", b"")
        is_last = not message.get("more_body", False)
        if data and is_last:
            self.reservation.count(len(data))
        if not data:
            await self._send(message)
            return
        needs_deadline = len(data) > PIECE_SIZE or self.reservation.size
        if not needs_deadline:
            await self._send(message)
            return
        deadline = self._deadline
        if not deadline:
            deadline = asyncio.get_running_loop().time() + self._timeout_secs
        if self.reservation.size:
            # Later messages share this deadline, until the reserved memory is released.
            self._deadline = deadline
        for start in range(0, len(data), PIECE_SIZE):
            end = start + PIECE_SIZE
            piece = {
                **message,
                "body": data[start:end],
                "more_body": end < len(data) or not is_last,
            }
            if not await self._try_send(piece, deadline):
                self._connection.cut_off()
                return

    async def _try_send(self, piece: Message, deadline: float) -> bool:
        """Sends one piece, and returns False if the client does not accept it in time."""
        while (secs_left := deadline - asyncio.get_running_loop().time()) > 0:
            with suppress(TimeoutError):
                # `_send` waits only before it writes, so a retry never sends data twice.
                async with asyncio.timeout(min(secs_left, STALL_SECS)):
                    await self._send(piece)
                return True
            if self.reservation.is_awaited:  # other requests need the stalled client's memory
                break
        return False

    def release(self) -> None:
        """Frees the reserved memory, after its data has been sent or dropped."""
        self.reservation.release()
        self._deadline = 0.0
