"""Defines the interfaces through which request handlers use a session.

A session is a source of requests (`Requester`). There are two implementations. `ClientSession`
serves a client of this node. `RemoteSession` serves another node, which forwards the requests of
its own clients.
"""

from collections import deque
from collections.abc import Callable, Iterator, MutableSet
from typing import Any, ClassVar, NamedTuple, Protocol

from cluster.server.requests.account import Account
from taskq.protocol.codec import Rejected, Request


class Tag(NamedTuple):
    """A request and its arrival time. Handlers pass it back to the session with the answer."""

    arrival: float
    request: Request

    @property
    def size(self) -> int:
        """The size of the request in bytes. The leader uses it to plan its log entries."""
        return self.request.size


class ParkedRequests(Protocol):
    """A set-like collection, used for the waiting requests of a session."""

    def add(self, waiter: Any, /) -> None: ...
    def discard(self, waiter: Any, /) -> None: ...
    def __iter__(self) -> Iterator[Any]: ...


class NodeMemory(Protocol):
    """The limit for the memory that all sessions use. `MemoryLimit` implements it."""

    def must_wait(self, session: Requester) -> bool:
        """Returns whether the session must wait until the node uses less memory."""

    def pause_reading(self, session: Requester) -> None:
        """Stops reading from a session until the node uses less memory."""

    def is_full(self) -> bool:
        """Returns whether the node has reached its memory limit for requests and answers."""

    def is_fully_reserved(self) -> bool:
        """Returns whether used and reserved memory together reach the node's limit."""


class SessionPool(Protocol):
    """The operations that concern all sessions of a node. `Sessions` implements them."""

    admit: Callable[[Requester, Tag, Handler], None]  # starts a command now, or in its turn
    answer: Handler  # answers a read from the applied state
    # Retries a worker's request for tasks at the next leader. Used when this node cannot tell
    # whether the request was executed.
    forward_again: Handler

    @property
    def memory(self) -> NodeMemory:
        """The node's memory limit."""


class Requester(Protocol):
    """A session, which receives requests and sends their answers. Times are event loop times."""

    account: Account  # the session's memory use
    peer: str  # the client's address or the other node's id, for logs
    remote: ClassVar[bool]  # whether the peer is another node
    handlers: dict[int, Handler]  # the handler of each permitted message, by message code
    deferred: deque[Tag]  # reads that wait until there is memory for their answers
    forwarded: MutableSet[Any]  # requests that are being forwarded to the leader
    workers: dict[bytes, None]  # the ids of the workers that use this session
    stuck_at: float  # when the peer stopped reading its answers, or 0 if it is reading
    closing_at: float  # when the session began to close, or 0 if it has not
    closed: bool

    @property
    def sessions(self) -> SessionPool:
        """All sessions of the node."""

    @property
    def rights(self) -> tuple[str, str]:
        """The role and queue pattern of the client's API key. Both are empty without a key."""

    @property
    def parked(self) -> ParkedRequests:
        """The session's requests that are waiting on this node for a task or a result."""

    def wants(self, tag: Tag) -> bool:
        """Returns whether the client is still waiting for the answer."""

    def deliver(self, tag: Tag, value: object) -> None:
        """Answers a request with a reply or a `Refusal`, or forwards it to the leader.

        The request is forwarded if `value` is a NO_LEADER refusal, and the request has certainly
        not been executed.
        """

    def answer(self, tag: Tag, value: object) -> None:
        """Answers a request without ever forwarding it. Each request is answered once."""

    def pass_on(self, tag: Tag, kind: int, body: bytes) -> None:
        """Answers a request with a reply that another node has already encoded."""

    def reject(self, rejected: Rejected) -> None:
        """Answers a frame that is not a valid request."""

    def push(self, command: object) -> None:
        """Sends a message that the peer did not request."""

    def is_full(self) -> bool:
        """Returns whether large answers must wait until the peer has read earlier ones."""

    def refresh_unread(self) -> bool:
        """Updates `account.unread`, and returns whether it has decreased."""

    def mark_dirty(self) -> None:
        """Schedules a `flush` for the next iteration of the event loop."""

    def flush(self, now: float) -> None:
        """Writes the buffered answers, and continues with requests that had to wait."""

    def pause_reading(self) -> None:
        """Stops reading, because the node has reached its memory limit."""

    def resume_reading(self) -> None:
        """Undoes `pause_reading`, because the node is below its memory limit again."""

    def apply_reading_state(self) -> None:
        """Pauses the connection if there is any reason not to read, and otherwise resumes it."""

    def abort(self, reason: str) -> None:
        """Closes the session immediately."""


Handler = Callable[[Requester, Tag], None]
