"""Handles `Withdraw`, with which a client cancels a request that waits for a task or a result."""

from typing import TYPE_CHECKING

from cluster.server.requests.requester import Tag
from taskq.commands import ClaimTask
from taskq.errors import ErrorCode, Refusal

if TYPE_CHECKING:
    from cluster.server.connections.session import ClientSession


class Withdrawals:
    """Tracks the waiting requests that a client has cancelled without disconnecting.

    Handlers treat a withdrawn request as if its connection were lost (see `ClientSession.wants`).
    The request is still answered, so that the client can forget it.
    """

    def __init__(self, session: ClientSession) -> None:
        self._session = session
        # When each request id was withdrawn, oldest first. A later request may reuse the id.
        self._times: dict[int, float] = {}
        self._forwarded: Tag | None = None  # the forwarded request that `_drop` is ending now
        self._is_due = False  # whether a call of `_drop` is scheduled

    def add(self, request_id: int, arrival: float) -> None:
        """Records a withdrawal. The request is ended in the next iteration of the event loop."""
        self._times.pop(request_id, None)  # so that a reused id moves to the end
        self._times[request_id] = arrival
        if len(self._times) > self._session.account.request_count_max:
            del self._times[next(iter(self._times))]  # forgets the oldest withdrawal
        if not self._is_due:
            self._is_due = True
            self._session.sessions.loop.call_soon(self._drop)

    def has(self, tag: Tag) -> bool:
        """Returns whether the request was withdrawn.

        Only requests that can wait are withdrawn. A later request that reuses the id is unaffected.
        """
        arrival, request = tag
        withdrawn_at = self._times.get(request.request_id)
        return withdrawn_at is not None and arrival <= withdrawn_at and request.message.may_wait

    def refusal(self, tag: Tag) -> Refusal:
        """Returns the answer to a withdrawn request.

        The outcome of a forwarded claim is unknown, because the leader may have granted it.
        """
        unknown = type(tag.request.command) is ClaimTask and tag is self._forwarded
        text = "the request was withdrawn"
        return Refusal(ErrorCode.DEADLINE_EXCEEDED.value, text, retry_after_ms=0, unknown=unknown)

    def _drop(self) -> None:
        """Ends all withdrawn requests that are waiting here or are being forwarded."""
        self._is_due = False
        session = self._session
        withdrawn_waiters = [waiter for waiter in session.parked if self.has(waiter.tag)]
        for waiter in withdrawn_waiters:
            session.sessions.drop_parked(waiter)
        withdrawn_requests = [request for request in session.forwarded if self.has(request.tag)]
        for request in withdrawn_requests:
            self._forwarded = request.tag
            session.sessions.forwarding.drop_one(request)
        self._forwarded = None
