"""Starts the requests of a requester until one of its limits is reached. The rest waits.

These are functions, because clients and other nodes share them.
"""

from __future__ import annotations

from collections.abc import Sequence

from cluster.server.access.scope import lacking
from cluster.server.requests.quota import ROUND_SIZE_MAX, TAKE_COUNT_MAX
from cluster.server.requests.requester import Requester, Tag
from taskq.errors import ErrorCode, refuse
from taskq.protocol.codec import Rejected, Request


def take(session: Requester, requests: Sequence[Request | Rejected], arrival: float) -> None:
    """Starts requests that arrived at `arrival` (loop time)."""
    account = session.account
    if len(requests) > TAKE_COUNT_MAX:
        account.backlog.append(requests[TAKE_COUNT_MAX:], arrival)
        requests = requests[:TAKE_COUNT_MAX]
        session.mark_dirty()
        session.apply_reading_state()
    sessions = session.sessions
    count_max, size_max = account.request_count_max, account.size_max
    if sessions.must_wait(session):
        size_max = 0
        sessions.pause_reading(session)
    round_end = account.held - account.reserved + ROUND_SIZE_MAX
    handlers = session.handlers
    for position, request in enumerate(requests):
        if account.in_flight >= count_max or account.held >= size_max or session.stuck_at:
            _put_back(session, requests[position:], arrival)
            return
        if account.held - account.reserved >= round_end:
            _put_back(session, requests[position:], arrival)
            session.mark_dirty()
            return
        if isinstance(request, Rejected):
            session.reject(request)
            continue
        account.begin(request)
        handler = handlers.get(request.message.code)
        tag = tuple.__new__(Tag, (arrival, request))  # the call takes twice as long
        if handler is None:
            session.answer(tag, lacking(request.message))
        elif request.message.weight and not session.remote:  # else its own node has admitted it
            sessions.admit(session, tag, handler)
        else:
            handler(session, tag)
        if session.closed or session.closing_at:
            return


def _put_back(session: Requester, requests: Sequence[Request | Rejected], arrival: float) -> None:
    """Keeps requests that could not be started until there is room."""
    session.account.backlog.put_back(requests, arrival)
    if session.refresh_unread():
        session.mark_dirty()
    session.apply_reading_state()


def take_backlog(session: Requester, now: float) -> None:
    """Starts requests that waited. Those whose deadline has passed are refused."""
    account = session.account
    arrival = account.backlog.arrival
    late, fresh = account.backlog.take(now)
    for request in late:
        account.begin(request)
        text = f"{request.message.name} waited {now - arrival:.1f} s on its connection"
        session.answer(Tag(arrival, request), refuse(ErrorCode.DEADLINE_EXCEEDED, text))
    take(session, fresh, arrival)
    session.apply_reading_state()


def defer_if_full(session: Requester, tag: Tag) -> bool:
    """Keeps a read until there is room for its answer; false if there is room now."""
    session.account.update()
    if not session.is_full():
        if not session.sessions.must_wait(session):
            return False
        session.sessions.pause_reading(session)
    session.deferred.append(tag)
    return True


def answer_deferred(session: Requester) -> None:
    """Answers reads that waited for room, until there is no room again."""
    account = session.account
    round_end = account.unread + ROUND_SIZE_MAX
    deferred, sessions = session.deferred, session.sessions
    for _ in range(len(deferred)):
        if session.is_full() or account.unread >= round_end:
            return
        sessions.answer(session, deferred.popleft())
