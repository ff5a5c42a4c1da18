"""Sends clients' requests from a follower to one leader, with flow control in both directions.

`Forwarding` keeps one `ForwardStream` for each node that it sends requests to. If a stream is lost,
its unanswered requests have an unknown outcome.

The *window* limits the total size of unanswered requests. Requests that wait for a task or a result
are exempt. They are small, and their number is already limited per *session* (client connection).
The requests of workers may also exceed the window, so that they do not wait behind submits.

In the other direction, this node *confirms* how many bytes of answers it has passed to clients. The
leader holds back large answers while too many bytes are unconfirmed.
"""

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

# The size of the window. At 1 ms per answer it allows 16 GB/s, so it fills only if the leader
# cannot keep up.
WINDOW_SIZE = 16 * MIB
# A confirmation normally travels with the next request. If this many bytes are unconfirmed, it is
# sent immediately.
CONFIRM_SIZE = 2 * MIB

# The maximum number of requests in one message. They take a few milliseconds on each node.
REQUEST_COUNT_MAX = 1_000

_pack = make_pack()


class Forwarded:
    """A client's request that is being forwarded to the leader.

    `tag` holds the request itself and its arrival time. `WaitClock` uses `deadline`, `expire`,
    `timed` and `answered` to time out an unsent request.
    """

    __slots__ = (
        "answered",
        "deadline",
        "expire",
        "is_ahead",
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
    ) -> None:
        self.session = session
        self.tag = tag
        self.deadline = deadline
        self.expire = expire
        self.answered = False  # set by `WaitClock.remove`; the request is then not sent any more
        self.timed = False  # whether `WaitClock` is tracking the deadline
        # Whether the request waits for a task or a result.
        self.waits = getattr(tag.request.command, "wait_ms", 0) > 0
        self.is_ahead = False  # whether it may be sent although the window is full
        # The remaining attributes are set when the request is sent.
        self.number = 0  # the request's id within the stream
        self.size = 0  # the size of its frame
        self.stream: ForwardStream | None = None

    def refuse(self, refusal: Refusal) -> None:
        """Answers the request with a refusal."""
        self.session.answer(self.tag, refusal)


class ForwardStream:
    """Numbers the requests that go to one leader, and matches the answers to them.

    - `number`: identifies this stream in the messages of both nodes.
    - `post(message)`: sends a message, and returns whether it was sent.
    - `clock`: tracks the deadlines of unsent requests.
    - `is_memory_full()`: returns whether this node is at its memory limit. No further answers are
      confirmed while it is.
    - `refusal_of(command)`: returns a refusal if the command must not be sent to this leader.
    """

    def __init__(
        self,
        number: int,
        post: Callable[[bytes], bool],
        clock: WaitClock,
        is_memory_full: Callable[[], bool],
        refusal_of: Callable[[Any], Refusal | None],
    ) -> None:
        self.number = number
        self.unanswered: dict[int, Forwarded] = {}  # the sent, unanswered requests by number
        self.size = 0  # the bytes of the window that are in use
        self._post_message = post
        self._clock = clock
        self._is_memory_full = is_memory_full
        self._refusal_of = refusal_of
        self._last_number = 0
        self._dropped: list[int] = []  # abandoned requests to report in the next message
        self._relayed_size = 0  # the total bytes of answers passed to clients
        # The part of `_relayed_size` that may be confirmed. It stops growing while memory is full.
        self._confirmable = 0
        self._confirmed = 0  # the part of `_confirmable` that has been confirmed

    def has_room(self, pending: Forwarded) -> bool:
        """Returns whether `pending` may be sent. The last request may overfill the window."""
        return pending.waits or pending.is_ahead or self.size < WINDOW_SIZE

    def send(self, queue: deque[Forwarded], now: float) -> bool:
        """Sends one message with as many requests from the front of `queue` as fit.

        If the message cannot be sent, puts the requests back and returns False.
        """
        batch, frames = self._encode(queue, now)
        if not batch:
            return self.confirm()
        if not self._post(frames):
            for pending in reversed(batch):
                if not pending.waits:  # `_encode` has counted it against the window
                    self.size -= pending.size
                queue.appendleft(pending)
            return False
        for pending in batch:
            if pending.timed:
                self._clock.remove(pending)
            pending.stream = self
            self.unanswered[pending.number] = pending
        return True

    def _frame_of(self, pending: Forwarded, now: float, number: int) -> bytes | Refusal:
        refusal = self._refusal_of(pending.tag.request.command)
        if refusal is not None:
            return refusal
        try:
            return encode_request(_pack, *_fields_to_send(pending, now, number))
        except ProtocolError as error:
            return refuse(ErrorCode.PAYLOAD_TOO_LARGE, str(error))

    def _encode(self, queue: deque[Forwarded], now: float) -> tuple[list[Forwarded], list[bytes]]:
        """Takes one message's requests from `queue`, and returns them and their frames.

        A request that cannot be forwarded is refused here.
        """
        batch: list[Forwarded] = []
        frames: list[bytes] = []
        size = 0
        # A scope is the set of queues that a client's API key permits. A scope in the message
        # applies to all following requests, so it is written only when it changes.
        current_scope = None
        while queue and len(batch) < REQUEST_COUNT_MAX:
            pending = queue[0]
            if pending.answered:
                queue.popleft()
                continue
            if not self.has_room(pending):
                break
            if batch and size + pending.tag.request.size > MESSAGE_SIZE:
                break
            queue.popleft()
            number = self._last_number + 1
            frame_or_refusal = self._frame_of(pending, now, number)
            if not isinstance(frame_or_refusal, bytes):
                self._clock.remove(pending)
                pending.session.forwarded.discard(pending)
                pending.refuse(frame_or_refusal)
                continue
            self._last_number = number
            pending.number = number
            pending.size = len(frame_or_refusal)
            if not pending.waits:
                self.size += pending.size
            size += pending.size
            batch.append(pending)
            scope = pending.tag.request.scope
            if scope is not current_scope:
                current_scope = scope
                frames.append(pack_scope("" if scope is None else scope.pattern))
            frames.append(frame_or_refusal)
        return batch, frames

    def _post(self, frames: list[bytes]) -> bool:
        if not self._is_memory_full():
            self._confirmable = self._relayed_size
        message = pack_requests(self.number, self._confirmable, self._dropped, frames)
        if not self._post_message(message):
            return False
        self._dropped.clear()
        self._confirmed = self._confirmable
        return True

    def take(self, number: int) -> Forwarded | None:
        """Removes and returns the request with this number, or None if it was already dropped."""
        pending = self.unanswered.pop(number, None)
        if pending is not None and not pending.waits:
            self.size -= pending.size
        return pending

    def drop(self, pending: Forwarded) -> None:
        """Abandons a request. The next message reports this, so the leader can skip the request."""
        if self.take(pending.number) is not None:
            self._dropped.append(pending.number)

    def count_relayed(self, frames: list[Frame]) -> None:
        """Counts answers that were passed to clients."""
        self._relayed_size += sum([len(payload) for _, payload in frames]) + HEAD_SIZE * len(frames)

    @property
    def owes_confirmation(self) -> bool:
        """Whether at least `CONFIRM_SIZE` bytes of answers are still unconfirmed."""
        return self._relayed_size - self._confirmed >= CONFIRM_SIZE

    def confirm(self) -> bool:
        """Sends a message without requests, if there are confirmations or drops to report.

        Returns False if such a message was needed but could not be sent.
        """
        if not self._is_memory_full():
            self._confirmable = self._relayed_size
        if self._dropped or self._confirmable - self._confirmed >= CONFIRM_SIZE:
            return self._post([])
        return True


def _fields_to_send(pending: Forwarded, now: float, number: int) -> tuple[Any, int, int]:
    """Returns the command, request id and `deadline_ms` to send.

    The time already spent on this node is subtracted from the wait and from the deadline.
    """
    arrival, request = pending.tag
    command = request.command
    spent_ms = int((now - arrival) * 1000)
    if spent_ms and pending.waits:
        command = command._replace(wait_ms=max(0, command.wait_ms - spent_ms))
    remaining_ms = int((pending.deadline - now) * 1000)
    return command, number, max(1, remaining_ms)  # 0 would select the default deadline
