"""Requests that this node passed to one other node, which led at that time, and their answers.

    handed --sent--> under way --answer--> handed back      each exactly once
       ^                 +--stream lost--> outcome unknown
       +-- not sent

What is under way is bounded. Requests that want an answer at once share a window of bytes. Requests
that wait for a task or a result have few bytes each, and the quota of their sessions bounds them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from cluster.server.forwarding.forward_messages import MESSAGE_SIZE, pack_requests, pack_scope
from cluster.server.requests.requester import Requester, Tag
from cluster.server.waiting.wait_clock import WaitClock
from taskq.errors import ErrorCode, ProtocolError, Refusal, refuse
from taskq.limits import MIB
from taskq.protocol.codec import encode_request, make_pack
from taskq.protocol.frame import HEAD_SIZE, Frame

# Bytes of requests under way to one node. If there are more, further requests wait here. With 1 ms
# for an answer this allows 16 GB/s, so only a leader that cannot keep up reaches it.
WINDOW_SIZE = 16 * MIB
# If so many bytes of answers are not confirmed, they are confirmed at once; else with the next
# request.
CONFIRM_SIZE = 2 * MIB

# Requests in one message: some milliseconds of work at either end, then other work has its turn.
REQUEST_COUNT_MAX = 1_000

_pack = make_pack()


class Forwarded:
    """A request of a client on its way to the leader. `deadline`, `expire`, `timed` and `answered`
    are for `WaitClock`."""

    __slots__ = (
        "answered",
        "deadline",
        "doubtful",
        "expire",
        "number",
        "session",
        "size",
        "stream",
        "tag",
        "timed",
        "waits",
    )

    def __init__(
        self,
        session: Requester,
        tag: Tag,
        deadline: float,
        expire: Callable[[Any], None],
        *,
        doubtful: bool = False,
    ) -> None:
        self.session = session
        self.doubtful = doubtful  # an earlier leader may have carried it out
        self.tag = tag
        self.deadline = deadline
        self.expire = expire
        self.answered = False
        self.timed = False
        self.waits = getattr(tag.request.command, "wait_ms", 0) > 0  # for a task or a result
        self.number = 0  # in its stream, set when it is sent
        self.size = 0  # of its frame, set when it is sent
        self.stream: ForwardStream | None = None  # while it is under way

    def refuse(self, refusal: Refusal) -> None:
        """Refuses it without an answer of the leader. If it is doubtful, its outcome is unknown."""
        unknown = refusal.unknown or self.doubtful
        self.session.answer(self.tag, refusal._replace(unknown=unknown))


class ForwardStream:
    """Numbers the requests that go to one leader, and matches its answers to them.

    `post(message)` returns false if the message was not sent. `clock` watches requests that wait
    here. `is_over()`: this node holds so much that it should get no more answers.
    `refusal_of(command)`: why the other node must not get it, or None.
    """

    def __init__(
        self,
        number: int,
        post: Callable[[bytes], bool],
        clock: WaitClock,
        is_over: Callable[[], bool],
        refusal_of: Callable[[Any], Refusal | None],
    ) -> None:
        self.number = number
        self.under_way: dict[int, Forwarded] = {}
        self.size = 0  # bytes of those that do not wait
        self._post_message = post
        self._clock = clock
        self._is_over = is_over
        self._refusal_of = refusal_of
        self._last_number = 0
        self._dropped: list[int] = []  # numbers to tell the other node
        self._handed = 0  # bytes of answers that were handed to clients
        self._consumed = 0  # of those, the bytes that the other node may know of
        self._confirmed = 0  # of those, the bytes that it was told of

    def has_room(self, one: Forwarded) -> bool:
        """Whether the window takes one more request. If it is empty, it takes one of any size."""
        return one.waits or self.size < WINDOW_SIZE

    def send(self, queue: deque[Forwarded], now: float) -> bool:
        """Sends one message with requests from the left of the queue, as many as message and window
        take. False if the connection did not take the message."""
        batch, frames = self._encode(queue, now)
        if not batch:
            return self.confirm()
        if not self._post(frames):
            for one in reversed(batch):
                self.size -= 0 if one.waits else one.size
                queue.appendleft(one)
            return False
        for one in batch:
            if one.timed:
                self._clock.remove(one)
            one.stream = self
            self.under_way[one.number] = one
        return True

    def _frame_of(self, one: Forwarded, now: float, number: int) -> bytes | Refusal:
        refusal = self._refusal_of(one.tag.request.command)
        if refusal is not None:
            return refusal
        try:
            return encode_request(_pack, *_as_of(one, now, number))
        except ProtocolError as error:
            return refuse(ErrorCode.PAYLOAD_TOO_LARGE, str(error))

    def _encode(self, queue: deque[Forwarded], now: float) -> tuple[list[Forwarded], list[bytes]]:
        batch: list[Forwarded] = []
        frames: list[bytes] = []
        size = 0
        said = None  # the scope that was written last
        while queue and len(batch) < REQUEST_COUNT_MAX:
            one = queue[0]
            if one.answered:
                queue.popleft()
                continue
            if not self.has_room(one) or (batch and size + one.tag.request.size > MESSAGE_SIZE):
                break
            queue.popleft()
            number = self._last_number + 1
            frame = self._frame_of(one, now, number)
            if not isinstance(frame, bytes):
                self._clock.remove(one)
                one.session.forwarded.discard(one)
                one.session.answer(one.tag, frame)
                continue
            self._last_number = one.number = number
            one.size = len(frame)
            if not one.waits:
                self.size += one.size
            size += one.size
            batch.append(one)
            scope = one.tag.request.scope
            if scope is not said:
                said = scope
                frames.append(pack_scope("" if scope is None else scope.pattern))
            frames.append(frame)
        return batch, frames

    def _post(self, frames: list[bytes]) -> bool:
        if not self._is_over():
            self._consumed = self._handed
        message = pack_requests(self.number, self._consumed, self._dropped, frames)
        if not self._post_message(message):
            return False
        self._dropped.clear()
        self._confirmed = self._consumed
        return True

    def take(self, number: int) -> Forwarded | None:
        """The request with this number, which is answered now. None if its client is gone."""
        one = self.under_way.pop(number, None)
        if one is not None and not one.waits:
            self.size -= one.size
        return one

    def drop(self, one: Forwarded) -> None:
        """The client is gone: the leader need not carry the request out any more."""
        if self.take(one.number) is not None:
            self._dropped.append(one.number)

    def handed(self, frames: list[Frame]) -> None:
        """Answers were handed to clients."""
        self._handed += sum([len(payload) for _, payload in frames]) + HEAD_SIZE * len(frames)

    @property
    def withholds(self) -> bool:
        """Whether many handed bytes are not confirmed."""
        return self._handed - self._confirmed >= CONFIRM_SIZE

    def confirm(self) -> bool:
        """Sends a message without requests, if there is enough to confirm or a request to drop.
        False if the connection did not take it."""
        if not self._is_over():
            self._consumed = self._handed
        owes = self._dropped or self._consumed - self._confirmed >= CONFIRM_SIZE
        return not owes or self._post([])


def _as_of(one: Forwarded, now: float, number: int) -> tuple[Any, int, int]:
    """(command, request id, deadline_ms), with the rest of its wait and its deadline."""
    arrival, request = one.tag
    command = request.command
    spent_ms = int((now - arrival) * 1000)
    if spent_ms and one.waits:
        command = command._replace(wait_ms=max(0, command.wait_ms - spent_ms))
    return command, number, max(1, int((one.deadline - now) * 1000))
