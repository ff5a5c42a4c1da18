"""Waiting requests that their client has withdrawn, while its connection stays open.

A withdrawn request is treated like one whose connection was lost (`Requester.wants`), but it is
answered, so that the client can forget it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from cluster.server.requests.requester import Tag
from taskq.commands import ClaimTask
from taskq.errors import ErrorCode, Refusal

if TYPE_CHECKING:
    from cluster.server.connections.session import ClientSession


class Withdrawals:
    """The withdrawals of one session."""

    def __init__(self, session: ClientSession) -> None:
        self._session = session
        # Request id -> when it was withdrawn; the oldest first. A later request may reuse the id.
        self._times: dict[int, float] = {}
        self._forwarded: Tag | None = None  # the one that is being dropped
        self._is_due = False

    def add(self, request_id: int, arrival: float) -> None:
        """Withdraws a request. All of one round are looked for together."""
        self._times.pop(request_id, None)
        self._times[request_id] = arrival
        if len(self._times) > self._session.account.request_count_max:
            del self._times[next(iter(self._times))]
        if not self._is_due:
            self._is_due = True
            self._session.sessions.loop.call_soon(self._drop)

    def has(self, tag: Tag) -> bool:
        """Whether the request was withdrawn."""
        arrival, request = tag
        withdrawn_at = self._times.get(request.request_id)
        return withdrawn_at is not None and arrival <= withdrawn_at and request.message.may_wait

    def refusal(self, tag: Tag) -> Refusal:
        """The answer to a withdrawn request. The leader may have granted a forwarded claim."""
        unknown = tag is self._forwarded and type(tag.request.command) is ClaimTask
        return Refusal(ErrorCode.DEADLINE_EXCEEDED.value, "the request was withdrawn", 0, unknown)

    def _drop(self) -> None:
        self._is_due = False
        session = self._session
        for waiter in [one for one in session.parked if self.has(one.tag)]:
            session.sessions.drop_parked(waiter)
        for one in [one for one in session.forwarded if self.has(one.tag)]:
            self._forwarded = one.tag
            session.sessions.forwarding.drop_one(one)
        self._forwarded = None
