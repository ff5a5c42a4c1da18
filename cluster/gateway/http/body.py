"""How much of request bodies the process holds: of one request, and of all together."""

from __future__ import annotations

from starlette.datastructures import Headers
from starlette.types import Message, Receive

from cluster.gateway.http.problem import Problem
from taskq.errors import ErrorCode

# All bodies together may hold so many of the largest.
LARGEST_COUNT_MAX = 4


class Bodies:
    """See the module. `size_max`: of one body, in bytes."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self.held = 0

    def arriving(self, headers: Headers, receive: Receive) -> Body:
        """The body of a request that begins. Raises Problem if it says that it is too large."""
        said = headers.get("content-length", "")
        if said.isdecimal() and int(said) > self._size_max:
            raise self.too_large()
        return Body(self, receive)

    def too_large(self) -> Problem:
        """What the client is told."""
        text = f"the body is larger than {self._size_max} bytes (api.body_size_max)"
        return Problem(413, ErrorCode.PAYLOAD_TOO_LARGE, text, headers={"Connection": "close"})

    def check(self, size: int) -> None:
        """Raises Problem if a body of which `size` bytes are there must not go on."""
        if size > self._size_max:
            raise self.too_large()
        if self.held > LARGEST_COUNT_MAX * self._size_max:
            text = "too much memory is in use for the bodies of other requests; retry later"
            raise Problem(429, ErrorCode.TOO_MANY_REQUESTS, text, headers={"Connection": "close"})


class Body:
    """Counts one body. It is held from its first part until `release`."""

    def __init__(self, bodies: Bodies, receive: Receive) -> None:
        self._bodies = bodies
        self._receive = receive
        self._size = 0

    async def receive(self) -> Message:
        """The next part, as ASGI has it. Raises Problem if it is one too many."""
        message = await self._receive()
        size = len(message.get("body", b""))
        self._size += size
        self._bodies.held += size
        self._bodies.check(self._size)
        return message

    def release(self) -> None:
        """The request has been answered."""
        self._bodies.held -= self._size
        self._size = 0
