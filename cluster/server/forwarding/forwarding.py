"""Forwards clients' requests to the leader, and holds them while there is no leader.

A request is first *held* in a queue. Normally it is sent in the next iteration of the event loop,
on the `ForwardStream` to the leader. Without a leader it stays held, until its deadline at most. If
the receiver turns out not to be the leader, the request is held again.

If the connection is lost or the leader changes, sent requests have an unknown outcome:

- Reads are sent again, because they change nothing.
- Claims are sent again. Workers number their claims, so the next leader recognizes a retry. If the
  retry is refused, the outcome remains unknown.
- Other commands are reported as unknown. Only the client may retry them.

A request counts against the limits of its *session* (its connection) until it is answered.
"""

import asyncio
import secrets
from collections import deque
from collections.abc import Callable
from typing import Any

from cluster.server.forwarding.forward_messages import Answers, Reset
from cluster.server.forwarding.forward_stream import Forwarded, ForwardStream
from cluster.server.requests.counters import Counters
from cluster.server.requests.quota import LARGE_REQUEST_SIZE
from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Handler, Requester, Tag
from cluster.server.waiting.wait_clock import WaitClock
from taskq.commands import ClaimTask, Heartbeat
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import DEADLINE_MS_DEFAULT
from taskq.protocol.codec import REFUSAL_TYPE, Request, decode_refusal, split_reply
from taskq.registry import Role

# The initial and the maximum backoff when the leader is unavailable. The backoff doubles at each
# retry, and is reset when the leader changes.
BACKOFF_SECS_MIN = 0.002
BACKOFF_SECS_MAX = 0.05
# A new leader executes at most this many held requests per iteration of the event loop.
ROUND_COUNT_MAX = 1_000
# A node at its memory limit checks this often whether it can accept more answers.
CONFIRM_SECS = 0.05
# A newly elected node may receive forwarded requests before it is ready to act as leader. It holds
# them for this long.
CANDIDATE_SECS = 0.1
# How long a former leader has to answer the requests that it has executed.
FORMER_LEADER_SECS = 0.05
# How long a node that was removed from the cluster waits for outstanding answers.
LAST_ANSWERS_SECS = 0.2
# How often to check for requests that the leader has not answered in time.
REVIEW_SECS = 1.0
# A margin that keeps `HeldRequests.prune` from rebuilding a short queue too often.
PRUNE_COUNT = 64
# The delay that refusals recommend to the client before a retry.
RETRY_AFTER_MS = 100

# Refusals after which the same request may be carried out elsewhere.
_RETRYABLE_CODES = (ErrorCode.NO_LEADER.value, ErrorCode.UNAVAILABLE.value)


class Forwarding:
    """Takes the requests that need the leader, and ensures that each is answered.

    - `count_max`: the maximum number of held requests.
    - `route(session)`: returns the session's request handlers, for when this node becomes leader.
    - `is_memory_full()`: returns whether this node is at its memory limit.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        replica: ReplicaPort,
        counters: Counters,
        count_max: int,
        route: Callable[[Requester], dict[int, Handler]],
        is_memory_full: Callable[[], bool],
    ) -> None:
        self._loop = loop
        self._replica = replica
        self._counters = counters
        self._route = route
        self._is_memory_full = is_memory_full
        self._held = HeldRequests(loop, count_max)
        self._streams: dict[str, ForwardStream] = {}  # by node id
        self._scheduled = False  # whether an immediate `_flush` is pending
        self._timer: asyncio.TimerHandle | None = None  # the timer of a delayed `_flush`
        self._reviewing: asyncio.TimerHandle | None = None  # the timer of the next `_review`
        self._pause_secs = BACKOFF_SECS_MIN  # the length of the next backoff
        self._paused_until = 0.0
        self._stopped = False
        replica.on_leader(self._leader_changed)
        replica.on_peer_lost(self.lost)
        replica.on_removed(self._removed)

    @property
    def held_count(self) -> int:
        """The number of requests that are waiting for a leader."""
        return self._held.clock.count

    @property
    def under_way_count(self) -> int:
        """The number of requests that were sent and are not answered yet."""
        return sum(len(stream.unanswered) for stream in self._streams.values())

    # --- accepting requests -----------------------------------------------------------------------

    def take(self, session: Requester, tag: Tag) -> None:
        """Accepts a request from a client of this node for forwarding."""
        if not session.wants(tag):
            session.answer(tag, None)  # the client has stopped waiting, so there is no reply
            return
        if self._stopped:
            session.answer(tag, _stopping())
            return
        arrival, request = tag
        pending = Forwarded(session, tag, arrival + _timeout_ms(request) / 1000, self._expire)
        # A request counts as held only if it could not be sent at once.
        if not (self.held_count and _is_work(pending) and self._send_ahead(pending)):
            self._enter(pending)

    def _send_ahead(self, pending: Forwarded) -> bool:
        """Sends a worker's request ahead of those that wait. Returns false if it must wait, too.

        A connection keeps its order, so its earlier requests go along. If one of them is not a
        worker's request, only a heartbeat may pass.
        """
        now = self._loop.time()
        stream = self._streams.get(self._replica.leader)
        if stream is None or now < self._paused_until:
            return False
        earlier = [other for other in pending.session.forwarded if other.stream is None]
        if not all(map(_is_work, earlier)):
            if type(pending.tag.request.command) is not Heartbeat:
                return False
            earlier = []
        ahead = self._held.take_session(pending.session) if earlier else deque()
        ahead.append(pending)
        pending.session.forwarded.add(pending)
        for request in ahead:
            request.is_ahead = True
        unanswered_before = len(stream.unanswered)
        while ahead and stream.send(ahead, now):
            pass  # each call sends one message
        self._counters.forwarded += len(stream.unanswered) - unanswered_before
        self._held.put_first(ahead)  # the connection has failed, if any are left
        self._flush_soon()
        return True

    def take_again(self, session: Requester, tag: Tag) -> None:
        """Accepts a claim with an unknown outcome, to retry it at the next leader.

        The claim was in this node's log when the node lost leadership or its disk failed.
        """
        arrival, request = tag
        deadline = arrival + _timeout_ms(request) / 1000
        self._hold(Forwarded(session, _with_unknown_outcome(tag), deadline, self._expire))

    def take_remote(self, session: Requester, tag: Tag) -> None:
        """Briefly holds a request from another node, in case this node is about to be leader."""
        leader = self._replica.leader
        if self._stopped or leader not in ("", self._replica.node_id):  # "" means no leader
            session.answer(tag, self._no_leader())
        elif not session.wants(tag):
            session.answer(tag, None)
        else:
            self._enter(Forwarded(session, tag, self._loop.time() + CANDIDATE_SECS, self._expire))

    def refused(self, session: Requester, tag: Tag) -> None:
        """Accepts a request that this node failed to execute because it lost leadership."""
        if self._replica.is_leader():
            # This node has not finished stepping down. Without a pause, `_flush` would execute the
            # request locally again.
            self._pause()
        self.take(session, tag)

    def _enter(self, pending: Forwarded) -> None:
        if self._held.full:
            text = "too many requests are waiting for the leader on this node"
            pending.refuse(refuse(ErrorCode.TOO_MANY_REQUESTS, text, RETRY_AFTER_MS))
            return
        self._held.add(pending)
        self._flush_soon()

    # --- sending ----------------------------------------------------------------------------------

    def _flush_soon(self) -> None:
        """Schedules `_flush` for the next iteration of the event loop."""
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Sends the held requests to the leader, or executes them if this node is the leader."""
        self._scheduled = False
        replica = self._replica
        leader = replica.leader
        now = self._loop.time()
        if now < self._paused_until:
            self._flush_later(self._paused_until - now)
        elif replica.is_leader():
            self._execute_locally()
        elif leader and leader != replica.node_id:
            self._send(self._stream_to(leader), now)
        self._held.watch()

    def _execute_locally(self) -> None:
        """Executes held requests locally, because this node has become the leader."""
        for _ in range(ROUND_COUNT_MAX):
            pending = self._held.take_next()
            if pending is None:
                return
            handlers = self._route(pending.session)
            handlers[pending.tag.request.message.code](pending.session, pending.tag)
            if self._paused_until > self._loop.time():
                break  # the handler caused a pause through `refused`: leadership is lost
        self._flush_soon()

    def _send(self, stream: ForwardStream, now: float) -> None:
        unanswered_before = len(stream.unanswered)
        queue = self._held.queue
        if not stream.send(queue, now):
            self._pause()
            self._flush_later(self._paused_until - now)
        elif queue and stream.has_room(queue[0]):
            self._flush_soon()
        self._counters.forwarded += len(stream.unanswered) - unanswered_before
        if stream.owes_confirmation:
            # The leader holds back large answers until this node confirms the earlier ones.
            self._flush_later(CONFIRM_SECS)
        if self._reviewing is None and stream.unanswered:
            self._reviewing = self._loop.call_later(REVIEW_SECS, self._review)

    def _stream_to(self, peer_id: str) -> ForwardStream:
        stream = self._streams.get(peer_id)
        if stream is None:

            def post(message: bytes) -> bool:
                return self._replica.send(peer_id, message)

            def refusal_of(command: Any) -> Refusal | None:
                return self._replica.level.too_new_for(peer_id, command)

            number = secrets.randbits(63)
            stream = ForwardStream(number, post, self._held.clock, self._is_memory_full, refusal_of)
            self._streams[peer_id] = stream
        return stream

    def _flush_later(self, secs: float) -> None:
        """Schedules `_flush` after `secs`, unless a timer is already set."""
        if self._timer is None:
            self._timer = self._loop.call_later(secs, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._flush()

    def _pause(self) -> None:
        """Starts a backoff unless one is running, and doubles the length of the next."""
        now = self._loop.time()
        if now >= self._paused_until:
            self._paused_until = now + self._pause_secs
            self._pause_secs = min(2 * self._pause_secs, BACKOFF_SECS_MAX)

    # --- answers ----------------------------------------------------------------------------------

    def receive(self, peer_id: str, message: Answers | Reset) -> None:
        """Relays another node's answers to the clients, or handles its reset of the stream."""
        stream = self._streams.get(peer_id)
        if stream is None or stream.number != message.stream:
            return
        if isinstance(message, Reset):
            # The leader may have failed to decode a request, so an immediate retry would fail, too.
            self._pause()
            self._end_stream(peer_id, _is_read)  # only reads are retried
            return
        for kind, payload in message.frames:
            number, body = split_reply(payload)
            pending = stream.take(number)
            if pending is None:
                continue
            pending.session.forwarded.discard(pending)
            if kind != REFUSAL_TYPE:
                self._pause_secs = BACKOFF_SECS_MIN
                pending.session.pass_on(pending.tag, kind, body)
            else:
                self._refused_by(peer_id, pending, decode_refusal(body))
        stream.count_relayed(message.frames)
        has_send_failed = not stream.confirm()  # tells the leader how much was relayed
        if has_send_failed or stream.owes_confirmation:
            self._flush_later(CONFIRM_SECS)
        if len(self._held):
            self._flush_soon()  # the answers may have freed capacity for more requests

    def _refused_by(self, peer_id: str, pending: Forwarded, refusal: Refusal) -> None:
        """Retries a refused request if that is useful and safe, or else relays the refusal."""
        is_safe_to_retry = not refusal.unknown or _may_repeat(pending)
        if refusal.code not in _RETRYABLE_CODES or not is_safe_to_retry:
            pending.refuse(refusal)
            return
        if self._replica.leader == peer_id:
            self._pause()  # the retry would go to the same node
        self._hold_again(pending, may_have_run=refusal.unknown)

    def _hold_again(self, pending: Forwarded, *, may_have_run: bool) -> None:
        """Queues a request for a retry. `may_have_run` describes only the latest attempt."""
        tag = pending.tag
        if may_have_run and not _is_read(pending):
            tag = _with_unknown_outcome(tag)
        self._hold(Forwarded(pending.session, tag, pending.deadline, self._expire))

    def _hold(self, pending: Forwarded) -> None:
        """Holds a request, or refuses it if this node is stopping or has left the cluster."""
        refusal = _stopping() if self._stopped else self._replica.removed()
        if refusal is not None:
            pending.refuse(refusal)
        else:
            self._enter(pending)

    # --- leader changes, timeouts and shutdown ----------------------------------------------------

    def _leader_changed(self, leader: str) -> None:
        self._paused_until = 0.0
        self._pause_secs = BACKOFF_SECS_MIN
        for peer_id in self._streams:
            if leader and peer_id != leader:
                self._loop.call_later(FORMER_LEADER_SECS, self._give_up_former_leader, peer_id)
        if leader not in ("", self._replica.node_id):
            # Do not forward other nodes' requests a second time. After the refusal, those nodes
            # send them to the new leader themselves.
            for pending in self._held.take_remote():
                pending.refuse(self._no_leader())
        if len(self._held):
            self._flush_soon()

    def leads(self) -> None:
        """Starts executing the held requests, because this node has become the leader."""
        self._leader_changed(self._replica.node_id)

    def _give_up_former_leader(self, peer_id: str) -> None:
        has_other_leader = self._replica.leader not in ("", peer_id)
        if has_other_leader:
            self.lost(peer_id)

    def lost(self, peer_id: str) -> None:
        """Ends the stream to a node after the connection, and any messages on it, were lost."""
        self._end_stream(peer_id, _may_repeat)

    def _end_stream(self, peer_id: str, should_retry: Callable[[Forwarded], bool]) -> None:
        """Ends a stream. Each unanswered request is retried, or gets an unknown outcome."""
        stream = self._streams.pop(peer_id, None)
        if stream is None:
            return
        for pending in stream.unanswered.values():
            pending.session.forwarded.discard(pending)
            if should_retry(pending):
                self._hold_again(pending, may_have_run=True)
            else:
                self._counters.forwarded_lost += 1
                pending.refuse(_unknown(peer_id))
        # Break the reference cycle, so that the requests are freed without the garbage collector.
        stream.unanswered.clear()

    def _review(self) -> None:
        """Ends sent requests that are well past their deadline. Their clients have given up."""
        self._reviewing = None
        cutoff_time = self._loop.time() - REVIEW_SECS
        for peer_id, stream in self._streams.items():
            late = [
                pending for pending in stream.unanswered.values() if pending.deadline < cutoff_time
            ]
            for pending in late:
                stream.drop(pending)
                pending.session.forwarded.discard(pending)
                pending.refuse(_unknown(peer_id))
            stream.confirm()
            if stream.unanswered and self._reviewing is None:
                self._reviewing = self._loop.call_later(REVIEW_SECS, self._review)

    def _expire(self, pending: Forwarded) -> None:
        self._held.end(pending)
        self._held.prune()
        pending.refuse(self._no_leader())

    def drop(self, session: Requester) -> None:
        """Abandons all requests of a session whose connection was lost."""
        for pending in list(session.forwarded):
            self.drop_one(pending)

    def drop_one(self, pending: Forwarded) -> None:
        """Abandons a request whose client is no longer waiting."""
        if pending.stream is None:
            self._held.end(pending)
            self._held.prune()
        else:
            pending.stream.drop(pending)
            pending.session.forwarded.discard(pending)
            self._flush_soon()
        pending.session.answer(pending.tag, None)

    def refuse_all(self) -> None:
        """Refuses all waiting and future requests, because the node is stopping."""
        self._stopped = True
        self._refuse_waiting(_stopping())

    def _removed(self) -> None:
        """Ends forwarding after this node was removed from the cluster.

        The leader will stop answering, so sent requests get only a short time to finish.
        """
        if refusal := self._replica.removed():
            self._refuse_waiting(refusal)
            for peer_id in self._streams:
                self._loop.call_later(LAST_ANSWERS_SECS, self.lost, peer_id)

    def _refuse_waiting(self, refusal: Refusal) -> None:
        """Refuses all held requests, and the sent requests that wait for a task or a result.

        A sent claim gets an unknown outcome. Sent requests that do not wait are unaffected.
        """
        while (held := self._held.take_next()) is not None:
            held.refuse(refusal)
        for stream in self._streams.values():
            waiting = [pending for pending in stream.unanswered.values() if pending.waits]
            for pending in waiting:
                stream.drop(pending)
                pending.session.forwarded.discard(pending)
                pending.refuse(refusal._replace(unknown=not _is_read(pending)))
        self._flush_soon()

    def stop(self) -> None:
        """Cancels all timers."""
        self._held.stop()
        for timer in (self._timer, self._reviewing):
            if timer is not None:
                timer.cancel()

    def _no_leader(self) -> Refusal:
        replica = self._replica
        leader = replica.leader
        if not leader or leader == replica.node_id:
            why = "this node knows no leader"
        else:
            why = f"the leader {leader} is unreachable from this node"
        text = f"{replica.node_id} is not the leader: {why}"
        return refuse(ErrorCode.NO_LEADER, text, RETRY_AFTER_MS)


def _with_unknown_outcome(tag: Tag) -> Tag:
    """Marks a request as possibly executed. Its session then reports any refusal as unknown."""
    return Tag(tag.arrival, tag.request._replace(may_have_run=True))


def _is_work(pending: Forwarded) -> bool:
    return pending.tag.request.message.role is Role.WORKER


def _is_read(pending: Forwarded) -> bool:
    """Returns whether the request is a read. Only reads have the field `stale`."""
    return hasattr(pending.tag.request.command, "stale")


def _may_repeat(pending: Forwarded) -> bool:
    """Returns whether the request is safe to retry even if it was already executed."""
    return _is_read(pending) or type(pending.tag.request.command) is ClaimTask


def _timeout_ms(request: Request) -> int:
    """Returns how long the client waits for the answer, counted from the request's arrival."""
    wait_ms: int = getattr(request.command, "wait_ms", 0)
    return request.deadline_ms or (DEADLINE_MS_DEFAULT + wait_ms)


def _stopping() -> Refusal:
    return refuse(ErrorCode.UNAVAILABLE, "the node is stopping", RETRY_AFTER_MS)


def _unknown(peer_id: str) -> Refusal:
    text = f"the request was forwarded to {peer_id}, and the reply was lost"
    return Refusal(ErrorCode.UNAVAILABLE.value, text, retry_after_ms=0, unknown=True)


class HeldRequests:
    """The queue of requests that have not been sent to the leader yet.

    `ForwardStream.send` takes most requests from `queue` within one iteration of the event loop.
    `clock` tracks the deadlines of up to `count_max` requests that stay longer.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, count_max: int) -> None:
        self.clock = WaitClock(loop, count_max)
        self.queue: deque[Forwarded] = deque()
        self._ended_count = 0  # the requests that have ended since the queue was last rebuilt
        self._has_ended_large = False  # whether any of them was large

    def __len__(self) -> int:
        return len(self.queue)

    @property
    def full(self) -> bool:
        """Whether the maximum number of requests is waiting."""
        return self.clock.full

    def add(self, pending: Forwarded) -> None:
        """Appends a request to the queue."""
        pending.session.forwarded.add(pending)
        self.queue.append(pending)

    def end(self, pending: Forwarded) -> None:
        """Marks a request as no longer held. The caller must answer or execute it.

        `clock.remove` sets the request's `answered` flag. The request may stay in `queue` until
        `prune` frees it, and is skipped in the meantime.
        """
        self._ended_count += 1
        if pending.tag.size > LARGE_REQUEST_SIZE:
            self._has_ended_large = True
        self.clock.remove(pending)
        pending.session.forwarded.discard(pending)

    def watch(self) -> None:
        """Starts tracking the deadlines of the requests that could not be sent right away."""
        for pending in reversed(self.queue):
            if pending.timed:
                break  # all older requests are tracked already
            if not pending.answered:
                self.clock.add(pending)

    def take_next(self) -> Forwarded | None:
        """Removes and returns the oldest request, or returns None if no request is held."""
        while self.queue:
            pending = self.queue.popleft()
            if not pending.answered:
                self.end(pending)
                return pending
        return None

    def take_session(self, session: Requester) -> deque[Forwarded]:
        """Takes a session's requests out of the queue. They stay held until they are sent."""
        taken = deque(pending for pending in self.queue if pending.session is session)
        others = [pending for pending in self.queue if pending.session is not session]
        self.queue.clear()
        self.queue.extend(others)
        return taken

    def put_first(self, requests: deque[Forwarded]) -> None:
        """Puts requests at the front of the queue, and tracks their deadlines."""
        self.queue.extendleft(reversed(requests))
        for pending in requests:
            if not pending.timed and not pending.answered:
                self.clock.add(pending)

    def take_remote(self) -> list[Forwarded]:
        """Removes and returns the requests that came from other nodes."""
        found = [
            pending for pending in self.queue if pending.session.remote and not pending.answered
        ]
        for pending in found:
            self.end(pending)
        self.prune()
        return found

    def prune(self) -> None:
        """Frees ended requests, which would otherwise pile up while there is no leader."""
        queue = self.queue
        while queue and queue[0].answered:
            queue.popleft()
        # Rebuild the queue once more than about half of it has ended, or to free a large request.
        have_many_ended = 2 * self._ended_count > len(queue) + PRUNE_COUNT
        if self._has_ended_large or have_many_ended:
            self._ended_count = 0
            self._has_ended_large = False
            remaining = [pending for pending in queue if not pending.answered]
            queue.clear()
            queue.extend(remaining)

    def stop(self) -> None:
        """Cancels all timers."""
        self.clock.stop()
