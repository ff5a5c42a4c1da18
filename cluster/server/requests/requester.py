"""A requester: the source of requests, as everything behind the connections sees it.

`ClientSession` is a client of this node. `RemoteSession` is another node, which passes on requests
of its clients.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, MutableSet
from typing import Any, ClassVar, NamedTuple, Protocol

from cluster.server.requests.account import Account
from taskq.protocol.codec import Rejected, Request


class Tag(NamedTuple):
    """A request, and when it arrived in loop time. It comes back with the answer."""

    arrival: float
    request: Request

    @property
    def size(self) -> int:
        """The bytes of the request, by which the leader plans its entries."""
        return self.request.size


class Bag(Protocol):
    """Things that belong to a requester, such as its waiting requests."""

    def add(self, thing: Any, /) -> None: ...
    def discard(self, thing: Any, /) -> None: ...
    def __iter__(self) -> Iterator[Any]: ...


class SessionPool(Protocol):
    """What the code behind the connections asks of all sessions together (`Sessions`)."""

    admit: Callable[[Requester, Tag, Handler], None]  # starts a command now, or in its turn
    answer: Handler  # answers a read from the applied state
    forward_again: Handler  # sends a claim that may be in the log to the next leader

    def must_wait(self, session: Requester) -> bool:
        """Whether the node holds too much to read more for this session."""

    def pause_reading(self, session: Requester) -> None:
        """Reads no more from a session until the node holds less."""

    def is_over(self) -> bool:
        """Whether the node holds as much as it may."""

    def is_promised(self) -> bool:
        """Whether the node reaches its limit once the claims in the log are answered."""


class Requester(Protocol):
    """Takes the answers to its requests, and counts what they hold. Times are the loop's."""

    account: Account
    peer: str  # for logs: the address of a client, the id of a node
    remote: ClassVar[bool]  # another node, which passes on requests of its clients
    handlers: dict[int, Handler]  # message code -> what carries it out
    deferred: deque[Tag]  # reads that wait until there is room for their answers
    forwarded: MutableSet[Any]  # requests that wait for the leader, or are there
    workers: dict[bytes, None]  # workers whose pushes go here
    stuck_at: float  # since when the peer does not read its answers; 0: it reads
    closing_at: float  # since when it is being closed; 0: it is not
    closed: bool

    @property
    def sessions(self) -> SessionPool:
        """All sessions of the node."""

    @property
    def rights(self) -> tuple[str, str]:
        """Role and queues of the client's key; empty if nobody needs one."""

    @property
    def parked(self) -> Bag:
        """Requests that wait on this node."""

    def wants(self, tag: Tag) -> bool:
        """Whether the client still waits for the answer."""

    def deliver(self, tag: Tag, value: Any) -> None:
        """Takes the result of a request: a reply or a `Refusal`. If the request was certainly not
        carried out because this node does not lead, it goes to the leader and is not answered."""

    def answer(self, tag: Tag, value: Any) -> None:
        """Answers a request, whatever the value is. Each request is answered once."""

    def pass_on(self, tag: Tag, kind: int, body: bytes) -> None:
        """Answers with a reply that another node packed."""

    def reject(self, rejected: Rejected) -> None:
        """Answers a frame that is no valid request."""

    def push(self, command: Any) -> None:
        """Sends a message that answers no request."""

    def is_full(self) -> bool:
        """Whether so much is unread that nothing large should be added."""

    def refresh_unread(self) -> bool:
        """Updates `account.unread`. True if that is less than was known."""

    def mark_dirty(self) -> None:
        """Asks for a `flush` in the next round of the loop."""

    def flush(self, now: float) -> None:
        """Once per round: writes answers, goes on with requests that waited."""

    def pause_reading(self) -> None:
        """The node as a whole holds too much: nothing is read until `resume_reading`."""

    def resume_reading(self) -> None:
        """The node as a whole has room again."""

    def apply_reading_state(self) -> None:
        """Pauses or resumes the connection if there is a reason to read no more, or none left."""

    def abort(self, reason: str) -> None:
        """Ends it at once."""


Handler = Callable[[Requester, Tag], None]
