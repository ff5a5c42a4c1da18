"""Requests that need the leader: passed to it, or held while there is none.

    elsewhere --end of the round--> under way at the leader --> answered
       ^  |                            |  |
       |  +-- no leader: held, until its deadline at most
       +--------- not carried out -----+  +-- connection lost, or another leads: outcome unknown

If the outcome of a command is unknown, it is not sent again: only the client may repeat it. Reads
are sent again. So are claims, because the next leader knows by a claim's number which tasks it got.
Requests count in the quota of their session until they are answered.
"""

from __future__ import annotations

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
from taskq.commands import ClaimTask
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import DEADLINE_MS_DEFAULT
from taskq.protocol.codec import REFUSAL_TYPE, Request, decode_refusal, split_reply

# If the leader refused a request, or cannot be reached, it is tried again after the first of these
# times, which doubles up to the second. If another node becomes leader, there is no pause. Seconds.
PAUSE_SECS = (0.002, 0.05)
# When this node becomes the leader, it carries out so many held requests in one round of the loop.
ROUND_COUNT_MAX = 1_000
# A node that holds too much checks this often whether it can take answers again. Seconds.
CONFIRM_SECS = 0.05
# Another node may pass requests to this one just before it leads: it was elected, and its first
# entry is on its way. So it holds them for this time. Seconds.
CANDIDATE_SECS = 0.1
# A former leader has this time to answer what it has carried out. Seconds.
FORMER_LEADER_SECS = 0.05
# A removed node waits so long for answers that are on their way. Seconds.
LAST_ANSWERS_SECS = 0.2
# How often to look for requests that the leader has not answered in time. Seconds.
REVIEW_SECS = 1.0
# Ended requests are removed from the queue only if there are more than this.
PRUNE_COUNT = 64
RETRY_AFTER_MS = 100

# Refusals after which the same request may be carried out elsewhere.
_NOT_HERE = (ErrorCode.NO_LEADER.value, ErrorCode.UNAVAILABLE.value)


class Forwarding:
    """Takes the requests that this node cannot carry out, and sees that each is answered.

    `route(session)` returns the handlers that carry out its requests on this node. `is_over()`:
    this node holds as much as it may.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        replica: ReplicaPort,
        counters: Counters,
        count_max: int,
        route: Callable[[Requester], dict[int, Handler]],
        is_over: Callable[[], bool],
    ) -> None:
        self._loop = loop
        self._replica = replica
        self._counters = counters
        self._route = route
        self._is_over = is_over
        self._held = HeldRequests(loop, count_max)
        self._streams: dict[str, ForwardStream] = {}
        self._scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self._reviewing: asyncio.TimerHandle | None = None
        self._pause_secs = PAUSE_SECS[0]
        self._paused_until = 0.0
        self._stopped = False
        replica.on_leader(self._leader_changed)
        replica.on_peer_lost(self.lost)
        replica.on_removed(self._removed)

    @property
    def held_count(self) -> int:
        """Requests that wait for a leader."""
        return self._held.clock.count

    @property
    def under_way_count(self) -> int:
        """Requests that another node has and has not answered."""
        return sum(len(stream.under_way) for stream in self._streams.values())

    # --- in ---------------------------------------------------------------------------------------

    def take(self, session: Requester, tag: Tag) -> None:
        """Takes a request that needs the leader. This node does not lead, or not yet."""
        if not session.wants(tag):
            session.answer(tag, None)
            return
        if self._stopped:
            session.answer(tag, _stopping())
            return
        arrival, request = tag
        self._enter(Forwarded(session, tag, arrival + _timeout_ms(request) / 1000, self._expire))

    def take_again(self, session: Requester, tag: Tag) -> None:
        """Takes a claim that was in this node's log when it stopped leading, or when its disk
        failed."""
        arrival, request = tag
        deadline = arrival + _timeout_ms(request) / 1000
        self._hold(Forwarded(session, tag, deadline, self._expire, doubtful=True))

    def take_remote(self, session: Requester, tag: Tag) -> None:
        """Takes a request from another node, which thinks that this one leads."""
        leader = self._replica.leader
        if self._stopped or leader not in ("", self._replica.node_id):
            session.answer(tag, self._no_leader())
        elif not session.wants(tag):
            session.answer(tag, None)
        else:
            self._enter(Forwarded(session, tag, self._loop.time() + CANDIDATE_SECS, self._expire))

    def refused(self, session: Requester, tag: Tag) -> None:
        """Takes a request that this node could not carry out, because it does not lead any more."""
        if self._replica.is_leader():
            # It is about to step down. Without a pause the request would come back at once.
            self._pause()
        self.take(session, tag)

    def _enter(self, one: Forwarded) -> None:
        if self._held.full:
            text = "too many requests are waiting for the leader on this node"
            one.refuse(refuse(ErrorCode.TOO_MANY_REQUESTS, text, RETRY_AFTER_MS))
            return
        self._held.add(one)
        self._soon()

    # --- out --------------------------------------------------------------------------------------

    def _soon(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Once per round of the loop: sends requests to the leader, or carries them out as
        leader."""
        self._scheduled = False
        replica = self._replica
        leader = replica.leader
        now = self._loop.time()
        if now < self._paused_until:
            self._later(self._paused_until - now)
        elif replica.is_leader():
            self._carry_out()
        elif leader and leader != replica.node_id:
            self._send(self._stream_to(leader), now)
        self._held.watch()

    def _carry_out(self) -> None:
        for _ in range(ROUND_COUNT_MAX):
            one = self._held.take_next()
            if one is None:
                return
            handlers = self._route(one.session)
            handlers[one.tag.request.message.code](one.session, one.tag)
            if self._paused_until > self._loop.time():
                break  # this node does not lead any more
        self._soon()

    def _send(self, stream: ForwardStream, now: float) -> None:
        before = len(stream.under_way)
        queue = self._held.queue
        if not stream.send(queue, now):
            self._pause()
            self._later(self._paused_until - now)
        elif queue and stream.has_room(queue[0]):
            self._soon()
        self._counters.forwarded += len(stream.under_way) - before
        if stream.withholds:
            self._later(CONFIRM_SECS)
        if self._reviewing is None and stream.under_way:
            self._reviewing = self._loop.call_later(REVIEW_SECS, self._review)

    def _stream_to(self, peer_id: str) -> ForwardStream:
        stream = self._streams.get(peer_id)
        if stream is None:

            def post(message: bytes) -> bool:
                return self._replica.send(peer_id, message)

            def refusal_of(command: Any) -> Refusal | None:
                return self._replica.level.too_new_for(peer_id, command)

            number = secrets.randbits(63)
            stream = ForwardStream(number, post, self._held.clock, self._is_over, refusal_of)
            self._streams[peer_id] = stream
        return stream

    def _later(self, secs: float) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(secs, self._ring)

    def _ring(self) -> None:
        self._timer = None
        self._flush()

    def _pause(self) -> None:
        now = self._loop.time()
        if now >= self._paused_until:
            self._paused_until = now + self._pause_secs
            self._pause_secs = min(2 * self._pause_secs, PAUSE_SECS[1])

    # --- answers ----------------------------------------------------------------------------------

    def receive(self, peer_id: str, message: Answers | Reset) -> None:
        """Takes answers of another node, or the end of a stream."""
        stream = self._streams.get(peer_id)
        if stream is None or stream.number != message.stream:
            return
        if isinstance(message, Reset):
            # If it could not read a request now, it could not read it again at once.
            self._pause()
            self._end_stream(peer_id, _is_question)
            return
        for kind, payload in message.frames:
            number, body = split_reply(payload)
            one = stream.take(number)
            if one is None:
                continue
            one.session.forwarded.discard(one)
            if kind != REFUSAL_TYPE:
                self._pause_secs = PAUSE_SECS[0]
                one.session.pass_on(one.tag, kind, body)
            else:
                self._refused_by(peer_id, one, decode_refusal(body))
        stream.handed(message.frames)
        if not stream.confirm() or stream.withholds:
            self._later(CONFIRM_SECS)
        if len(self._held):
            self._soon()  # there may be room in the window now

    def _refused_by(self, peer_id: str, one: Forwarded, refusal: Refusal) -> None:
        if refusal.code not in _NOT_HERE or (refusal.unknown and not _may_repeat(one)):
            one.session.answer(one.tag, refusal)
            return
        if self._replica.leader == peer_id:
            self._pause()
        self._hold_again(one, doubtful=refusal.unknown)

    def _hold_again(self, one: Forwarded, *, doubtful: bool) -> None:
        doubtful = one.doubtful or (doubtful and not _is_question(one))
        self._hold(Forwarded(one.session, one.tag, one.deadline, self._expire, doubtful=doubtful))

    def _hold(self, one: Forwarded) -> None:
        if refusal := _stopping() if self._stopped else self._replica.removed():
            one.refuse(refusal)
        else:
            self._enter(one)

    # --- what happens meanwhile -------------------------------------------------------------------

    def _leader_changed(self, leader: str) -> None:
        self._paused_until = 0.0
        self._pause_secs = PAUSE_SECS[0]
        for peer_id in self._streams:
            if leader and peer_id != leader:
                self._loop.call_later(FORMER_LEADER_SECS, self._give_up_former_leader, peer_id)
        if leader not in ("", self._replica.node_id):
            for one in self._held.take_remote():  # other nodes send them to the new leader
                one.refuse(self._no_leader())
        if len(self._held):
            self._soon()

    def leads(self) -> None:
        """This node leads now and carries requests out."""
        self._leader_changed(self._replica.node_id)

    def _give_up_former_leader(self, peer_id: str) -> None:
        if self._replica.leader not in ("", peer_id):
            self.lost(peer_id)

    def lost(self, peer_id: str) -> None:
        """A connection with a node was lost. Requests and answers on it may be lost, too."""
        self._end_stream(peer_id, _may_repeat)

    def _end_stream(self, peer_id: str, goes_on: Callable[[Forwarded], bool]) -> None:
        """`goes_on(one)`: whether a request under way is sent again. Others end as unknown."""
        stream = self._streams.pop(peer_id, None)
        if stream is None:
            return
        for one in stream.under_way.values():
            one.session.forwarded.discard(one)
            if goes_on(one):
                self._hold_again(one, doubtful=True)
            else:
                self._counters.forwarded_lost += 1
                one.session.answer(one.tag, _unknown(peer_id))
        stream.under_way.clear()  # as a reference cycle, they would stay until a rare collection

    def _review(self) -> None:
        """Ends requests that a connected node has not answered in time. Their clients have given
        up."""
        self._reviewing = None
        overdue = self._loop.time() - REVIEW_SECS
        for peer_id, stream in self._streams.items():
            for one in [one for one in stream.under_way.values() if one.deadline < overdue]:
                stream.drop(one)
                one.session.forwarded.discard(one)
                one.session.answer(one.tag, _unknown(peer_id))
            stream.confirm()
            if stream.under_way and self._reviewing is None:
                self._reviewing = self._loop.call_later(REVIEW_SECS, self._review)

    def _expire(self, one: Forwarded) -> None:
        self._held.end(one)
        self._held.prune()
        one.refuse(self._no_leader())

    def drop(self, session: Requester) -> None:
        """A client's connection was lost: its requests need not be carried out any more."""
        for one in list(session.forwarded):
            self.drop_one(one)

    def drop_one(self, one: Forwarded) -> None:
        """The client of this request is gone."""
        if one.stream is None:
            self._held.end(one)
            self._held.prune()
        else:
            one.stream.drop(one)
            one.session.forwarded.discard(one)
            self._soon()
        one.session.answer(one.tag, None)

    def refuse_all(self) -> None:
        """The node stops, and takes no more requests."""
        self._stopped = True
        self._refuse_waiting(_stopping())

    def _removed(self) -> None:
        """The node was removed. The leader answers it no more, or only for a moment."""
        if refusal := self._replica.removed():
            self._refuse_waiting(refusal)
            for peer_id in self._streams:
                self._loop.call_later(LAST_ANSWERS_SECS, self.lost, peer_id)

    def _refuse_waiting(self, refusal: Refusal) -> None:
        """Held requests are refused. Requests under way that wait for a task or a result are
        refused, too, and their outcome is unknown. The others get their answers."""
        while (held := self._held.take_next()) is not None:
            held.refuse(refusal)
        for stream in self._streams.values():
            for one in [one for one in stream.under_way.values() if one.waits]:
                stream.drop(one)
                one.session.forwarded.discard(one)
                one.session.answer(one.tag, refusal._replace(unknown=not _is_question(one)))
        self._soon()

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


def _is_question(one: Forwarded) -> bool:
    """Whether it is a read, which may be sent any number of times."""
    return hasattr(one.tag.request.command, "stale")


def _may_repeat(one: Forwarded) -> bool:
    """Whether the next leader may get it, although the last one may have carried it out."""
    return _is_question(one) or type(one.tag.request.command) is ClaimTask


def _timeout_ms(request: Request) -> int:
    """How long after its arrival a client waits for the answer."""
    wait_ms: int = getattr(request.command, "wait_ms", 0)
    return request.deadline_ms or DEADLINE_MS_DEFAULT + wait_ms


def _stopping() -> Refusal:
    return refuse(ErrorCode.UNAVAILABLE, "the node is stopping", RETRY_AFTER_MS)


def _unknown(peer_id: str) -> Refusal:
    text = f"the request was forwarded to {peer_id}, and the reply was lost"
    return Refusal(ErrorCode.UNAVAILABLE.value, text, 0, True)


class HeldRequests:
    """Requests that wait on this node until they can be sent to the leader, in order.

    Most wait for one round of the loop: `ForwardStream.send` takes them from the left of `queue`.
    `clock` watches the deadlines of those that wait longer, at most `count_max` of them.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, count_max: int) -> None:
        self.clock = WaitClock(loop, count_max)
        self.queue: deque[Forwarded] = deque()
        self._ended_count = 0  # since the queue was last cleaned
        self._has_ended_large = False  # whether a large request is among those

    def __len__(self) -> int:
        return len(self.queue)

    @property
    def full(self) -> bool:
        """Whether no more can wait."""
        return self.clock.full

    def add(self, one: Forwarded) -> None:
        """The request waits from now on."""
        one.session.forwarded.add(one)
        self.queue.append(one)

    def end(self, one: Forwarded) -> None:
        """The request waits no more. The caller answers it or carries it out."""
        self._ended_count += 1
        self._has_ended_large |= one.tag.size > LARGE_REQUEST_SIZE
        self.clock.remove(one)
        one.session.forwarded.discard(one)

    def watch(self) -> None:
        """Called at the end of a round: requests that are still here are watched from now on. All
        in front of a watched one are watched already."""
        for one in reversed(self.queue):
            if one.timed:
                break
            if not one.answered:
                self.clock.add(one)

    def take_next(self) -> Forwarded | None:
        """Removes and returns the oldest request, or returns None if no request is held."""
        while self.queue:
            one = self.queue.popleft()
            if not one.answered:
                self.end(one)
                return one
        return None

    def take_remote(self) -> list[Forwarded]:
        """Takes out the requests of other nodes."""
        found = [one for one in self.queue if one.session.remote and not one.answered]
        for one in found:
            self.end(one)
        self.prune()
        return found

    def prune(self) -> None:
        """Removes requests that have ended: there may be no leader for long."""
        queue = self.queue
        while queue and queue[0].answered:
            queue.popleft()
        if self._has_ended_large or 2 * self._ended_count > len(queue) + PRUNE_COUNT:
            self._ended_count = 0
            self._has_ended_large = False
            left = [one for one in queue if not one.answered]
            queue.clear()
            queue.extend(left)

    def stop(self) -> None:
        """Cancels all timers."""
        self.clock.stop()
