"""Starts the requests of a session, and applies backpressure when the session reaches a limit.

Requests that cannot start yet wait in the session's *backlog*. Reads that have started are
*deferred* while there is no memory for their answers. A session also gets only a limited share of
each round of the event loop.

Both `ClientSession` and `RemoteSession` use these functions. `session.mark_dirty()` makes a session
continue with its backlog in the next round. `session.apply_reading_state()` pauses or resumes
reading from the connection, as needed.
"""

from collections.abc import Sequence

from cluster.server.access.scope import permission_refusal
from cluster.server.requests.quota import ROUND_SIZE_MAX, TAKE_COUNT_MAX
from cluster.server.requests.requester import Requester, Tag
from taskq.errors import ErrorCode, refuse
from taskq.protocol.codec import Rejected, Request


def take(session: Requester, requests: Sequence[Request | Rejected], arrival: float) -> None:
    """Starts as many requests as the limits allow, and puts the rest into the backlog.

    `arrival` is when the requests arrived, in event loop time.
    """
    account = session.account
    if len(requests) > TAKE_COUNT_MAX:
        account.backlog.append(requests[TAKE_COUNT_MAX:], arrival)
        requests = requests[:TAKE_COUNT_MAX]
        session.mark_dirty()
        session.apply_reading_state()
    sessions = session.sessions
    count_max = account.request_count_max
    size_max = account.size_max
    if sessions.memory.must_wait(session):  # the node as a whole is short of memory
        size_max = 0  # sends all requests to the backlog
        sessions.memory.pause_reading(session)
    # `held - reserved` is the memory that the session really uses. It may grow by `ROUND_SIZE_MAX`.
    round_size_limit = account.held - account.reserved + ROUND_SIZE_MAX
    handlers = session.handlers
    for position, request in enumerate(requests):
        # `stuck_at` is nonzero while the peer is not reading its answers.
        if account.in_flight >= count_max or account.held >= size_max or session.stuck_at:
            _put_back(session, requests[position:], arrival)
            return
        if account.held - account.reserved >= round_size_limit:
            _put_back(session, requests[position:], arrival)
            session.mark_dirty()
            return
        if isinstance(request, Rejected):
            session.reject(request)
            continue
        account.begin(request)
        handler = handlers.get(request.message.code)
        tag = tuple.__new__(Tag, (arrival, request))  # twice as fast as `Tag(arrival, request)`
        if handler is None:
            # A session has handlers only for the messages that its client may send.
            session.answer(tag, permission_refusal(request.message))
        elif request.message.weight and not session.remote:
            # A message with a weight goes into the Raft log, and may have to wait for its turn. A
            # remote session's requests have already waited on the node that forwarded them.
            sessions.admit(session, tag, handler)
        else:
            handler(session, tag)
        if session.closed or session.closing_at:  # `closing_at` is 0 until closing begins
            return


def _put_back(session: Requester, requests: Sequence[Request | Rejected], arrival: float) -> None:
    """Puts requests at the front of the backlog, and stops reading from the connection."""
    session.account.backlog.put_back(requests, arrival)
    if session.refresh_unread():  # the peer has read answers, which has freed memory
        session.mark_dirty()
    session.apply_reading_state()


def take_backlog(session: Requester, now: float) -> None:
    """Starts the requests in the backlog, and refuses any whose deadline has passed."""
    account = session.account
    arrival = account.backlog.arrival
    late, fresh = account.backlog.take(now)
    for request in late:
        account.begin(request)  # `session.answer` releases this charge again
        text = f"{request.message.name} waited {now - arrival:.1f} s on its connection"
        session.answer(Tag(arrival, request), refuse(ErrorCode.DEADLINE_EXCEEDED, text))
    take(session, fresh, arrival)
    session.apply_reading_state()


def defer_if_full(session: Requester, tag: Tag) -> bool:
    """Defers a read if there is no memory for its answer. Returns whether it was deferred."""
    session.account.update()
    if not session.is_full():
        if not session.sessions.memory.must_wait(session):
            return False  # the session's and the node's memory limits both allow the answer
        session.sessions.memory.pause_reading(session)
    session.deferred.append(tag)
    return True


def answer_deferred(session: Requester) -> None:
    """Answers deferred reads until the session is full or has used its share of this round."""
    account = session.account
    round_size_limit = account.unread + ROUND_SIZE_MAX
    deferred = session.deferred
    sessions = session.sessions
    # The number of iterations is fixed, because `sessions.answer` may defer a read again.
    for _ in range(len(deferred)):
        if session.is_full() or account.unread >= round_size_limit:
            return
        sessions.answer(session, deferred.popleft())
