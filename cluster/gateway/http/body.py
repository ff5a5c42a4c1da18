"""Request bodies: who may send one, and how much of them the process holds.

    request --> `admit` checks the key --> `read` --> `release`

Until the key is checked, a body may have only the size of a login.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque

from starlette.datastructures import Headers
from starlette.requests import ClientDisconnect, Request
from starlette.types import Message, Receive

from cluster.gateway.broker import Caller
from cluster.gateway.http.pacing import Pacer, Steps, Value
from cluster.gateway.http.problem import Problem
from cluster.gateway.keys import KeyCheck, Rights
from taskq.errors import ErrorCode, PermissionDenied
from taskq.limits import KIB, MIB

# Where the ASGI scope has the `Body` of its request.
SCOPE_NAME = "taskq.body"
# All bodies together may hold so many of the largest, and those of one tenant.
LARGEST_COUNT_MAX = 4
TENANT_COUNT_MAX = 2
# The largest counts as at least so large.
LARGEST_SIZE_MIN = 4 * MIB
# A body up to this size is never refused for the sake of others. Connections bound their number.
SMALL_SIZE = 16 * KIB
UNCHECKED_SIZE_MAX = 4 * KIB
# Work on more bytes than these is heavy.
HEAVY_SIZE = MIB
# How long the rest of a refused body may pause. Seconds.
LINGER_SECS = 1.0
_PART_SIZE_MIN = 4 * KIB


class Bodies:
    """See the module. `size_max`: of one body, in bytes."""

    def __init__(self, size_max: int, keys: KeyCheck) -> None:
        self.size_max = size_max
        self.keys = keys
        self.pacer = Pacer()
        self._held: Counter[str] = Counter()

    def hold(self, tenant: str, before: int, size: int) -> None:
        """A body holds `size` bytes instead of `before`. Raises Problem if there is no room."""
        held, more, largest = self._held, size - before, max(self.size_max, LARGEST_SIZE_MIN)
        own_max = (TENANT_COUNT_MAX if tenant else LARGEST_COUNT_MAX) * largest
        if more > 0 and (
            held[tenant] + more > own_max or held.total() + more > LARGEST_COUNT_MAX * largest
        ):
            text = "too much memory is in use for the bodies of other requests; retry later"
            raise Problem(429, ErrorCode.TOO_MANY_REQUESTS, text)
        held[tenant] += more


class Body:
    """The body of one request. `is_admitted`: its key was checked."""

    def __init__(self, bodies: Bodies, headers: Headers, receive: Receive) -> None:
        self.is_admitted = False
        self._bodies = bodies
        self._receive = receive
        self._tenant = ""
        said = headers.get("content-length", "")
        self._announced = int(said) if said.isdecimal() else 0
        self._has_more = bool(self._announced) or "transfer-encoding" in headers
        self._awaits_continue = "expect" in headers
        self._received = self._size = self._held = 0

    async def admit(self, caller: Caller) -> Rights:
        """Checks the key. Raises Problem, or what `Broker.call` raises."""
        try:
            rights = await self._bodies.keys.check(caller)
        except PermissionDenied as error:
            if caller.key is not None:
                raise
            text = f"{error.message}; send it as Authorization: Bearer KEY, or as X-API-Key: KEY"
            raise Problem(401, ErrorCode.UNAUTHENTICATED, text) from None
        self.is_admitted, self._tenant = True, rights.queues
        self._bodies.pacer.note(self._tenant)
        return rights

    async def read(self) -> deque[bytes]:
        """All parts of the body. Raises Problem or ClientDisconnect."""
        self.hold(self._announced)
        parts: deque[bytes] = deque()
        while self._has_more:
            message = await self.receive()
            if message["type"] == "http.disconnect":
                raise ClientDisconnect
            if parts and len(parts[-1]) < _PART_SIZE_MIN:
                parts[-1] += message["body"]  # each part costs memory of its own
            elif message["body"]:
                parts.append(message["body"])
        return parts

    async def receive(self) -> Message:
        """The next message, as ASGI has it. Raises Problem if the body is too large."""
        message = await self._next()
        self.hold(self._received)
        return message

    async def _next(self) -> Message:
        if self._has_more and self._received > HEAVY_SIZE:
            await self._bodies.pacer.rest(self._tenant)
        self._awaits_continue = False
        message = await self._receive()
        self._received += len(message.get("body", b""))
        self._has_more = message.get("more_body", False)
        return message

    def check_announced(self) -> None:
        """Raises Problem if the request says that its body is too large."""
        self._check(self._announced)

    def hold(self, size: int) -> None:
        """The body has at least so many bytes. Raises Problem if it must not."""
        self._check(size)
        if not self.is_admitted and size > UNCHECKED_SIZE_MAX:
            text = f"the body of this request is larger than {UNCHECKED_SIZE_MAX} bytes"
            raise Problem(413, ErrorCode.PAYLOAD_TOO_LARGE, text)
        self.charge(max(size - self._size, 0))

    def charge(self, more: int) -> None:
        """The body takes the memory of `more` bytes. Raises Problem if there is no room."""
        self._size += more
        if self._size > max(self._held, SMALL_SIZE):
            self._bodies.hold(self._tenant, self._held, self._size)
            self._held = self._size

    def _check(self, size: int) -> None:
        if size > self._bodies.size_max:
            text = f"the body is larger than {self._bodies.size_max} bytes (api.body_size_max)"
            raise Problem(413, ErrorCode.PAYLOAD_TOO_LARGE, text, headers={"Connection": "close"})

    async def paced(self, steps: Steps[Value], size: int = 0) -> Value:
        """The result of work on this body, or on `size` bytes of the answer."""
        heavy = max(size, self._held) > HEAVY_SIZE
        return await self._bodies.pacer.run(steps, self._tenant, heavy=heavy)

    def release(self) -> None:
        """The body is not needed any more."""
        if self._held:
            self._bodies.hold(self._tenant, self._held, 0)
            self._held = 0

    async def discard(self) -> None:
        """Drops what is still on its way. If the connection were closed with unread data, it
        would be reset, and the client would lose the answer."""
        size_max = LARGEST_COUNT_MAX * max(self._bodies.size_max, LARGEST_SIZE_MIN)
        while self._has_more and not self._awaits_continue and self._received < size_max:
            try:
                async with asyncio.timeout(LINGER_SECS):
                    await self._next()
            except TimeoutError:
                return


def body_of(request: Request) -> Body:
    """The body of a request."""
    body: Body = request.scope[SCOPE_NAME]
    return body
