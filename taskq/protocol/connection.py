"""The two ends of a connection without any I/O: bytes in, events out; values in, bytes out.

    server:  NEW --Hello--> OPEN       anything else first: ProtocolError
    client:  NEW --HelloReply--> OPEN  a refusal to Hello: the session does not open

The shells (`cluster/server`, `taskq/client`) own sockets, clocks and limits; after a
ProtocolError they close the connection.
"""

from __future__ import annotations

from typing import Any, Final

from taskq.commands import PROTOCOL_VERSION, Hello
from taskq.errors import ErrorCode, ProtocolError, Refusal, refuse
from taskq.limits import FRAME_SIZE_MAX, KIB
from taskq.protocol.codec import (
    NO_REQUEST,
    Pack,
    Push,
    Rejected,
    Reply,
    Request,
    decode_answer,
    decode_request,
    encode_push,
    encode_reply,
    encode_request,
    make_pack,
)
from taskq.protocol.foreign import BEGINNING_SIZE
from taskq.protocol.frame import HEAD_SIZE, Frame, FrameReader
from taskq.registry import MESSAGE_OF
from taskq.results import HelloReply

# The largest frame before a client is authenticated. Hello with the longest key is much smaller.
HELLO_SIZE_MAX = 4 * KIB

_HELLO = MESSAGE_OF[Hello].code
# The type of the first frame; empty before it has arrived.
_HELLO_OR_LESS = (b"", bytes((_HELLO,)))

# All connections of a node share one packer: with one each, every connection would keep a buffer as
# large as its largest reply. A client may have a loop in each thread, so its connections have their
# own.
_NODE_PACK: Final = make_pack()


class ServerConnection:
    """The node's end of one connection. `beginning`: its first bytes, until they are a frame."""

    __slots__ = ("_frames", "_greeted", "_pack", "beginning", "opened")

    def __init__(self, pack: Pack = _NODE_PACK) -> None:
        self._pack = pack
        self.beginning = b""
        self._frames = FrameReader(HELLO_SIZE_MAX)
        self._greeted = False
        self.opened = False

    @property
    def pending(self) -> int:
        """Bytes of an incomplete frame held."""
        return self._frames.pending

    @property
    def arriving_size(self) -> int:
        """The full size of that frame; 0 if there is none."""
        return self._frames.arriving_size

    def receive(self, data: bytes) -> list[Request | Rejected]:
        """The requests that `data` completes. The first one is Hello, and the client has to wait
        for its answer: a byte that arrives between Hello and `accept` ends the connection.

        Raises ProtocolError. Then send `goodbye`, and close the connection. Requests that arrived
        together with the invalid bytes are dropped.
        """
        if not self._greeted and len(self.beginning) < BEGINNING_SIZE:
            self.beginning += data[:BEGINNING_SIZE]
        frames = self._frames.feed(data)
        if not self.opened:
            self._check_greeting(frames)
        requests = []
        for kind, payload in frames:
            if kind == _HELLO and self.opened:
                raise ProtocolError("a second Hello")
            requests.append(decode_request(kind, payload))
        return requests

    def _check_greeting(self, frames: list[Frame]) -> None:
        if not self._greeted and self.beginning[HEAD_SIZE - 1 : HEAD_SIZE] not in _HELLO_OR_LESS:
            raise ProtocolError("the first frame must be Hello")
        if not frames and not self._greeted:
            return  # the first frame is incomplete
        if len(frames) > (0 if self._greeted else 1) or self._frames.pending:
            raise ProtocolError("the client must wait for the answer to Hello")
        self._greeted = True
        self.beginning = b""

    def accept(self, request_id: int, reply: HelloReply) -> bytes:
        """Opens the session. Returns the frame to send."""
        self.opened = True
        self._frames.allow(FRAME_SIZE_MAX)
        return encode_reply(_NODE_PACK, _HELLO, request_id, reply)

    def reply(self, code: int, request_id: int, value: Any) -> bytes:
        """The frame that answers a request. If a reply is too large for a frame, it is a
        refusal."""
        try:
            return encode_reply(self._pack, code, request_id, value)
        except ProtocolError as error:
            refusal = refuse(ErrorCode.RESULT_TOO_LARGE, str(error))
            return encode_reply(_NODE_PACK, code, request_id, refusal)

    def push(self, command: Any) -> bytes:
        """The frame of a message that answers no request."""
        return encode_push(_NODE_PACK, command)

    def goodbye(self, refusal: Refusal) -> bytes:
        """The frame that says why the node is about to close the connection."""
        return encode_reply(_NODE_PACK, 0, NO_REQUEST, refusal)


def announcement(reply: HelloReply) -> bytes:
    """The frame that names a new leader to open sessions: an answer to Hello without a request."""
    return encode_reply(_NODE_PACK, _HELLO, NO_REQUEST, reply)


class ClientConnection:
    """The client's end of one connection; numbers requests."""

    __slots__ = ("_frames", "_last_request_id", "_pack", "hello", "opened")

    def __init__(self) -> None:
        self._pack: Pack = make_pack()
        self._frames = FrameReader()
        self._last_request_id = 0
        self.opened = False
        self.hello: HelloReply | None = None

    @property
    def arriving_size(self) -> int:
        """The full size of the frame that has begun to arrive; 0 if there is none."""
        return self._frames.arriving_size

    def greet(self, client: str, key: str | None) -> bytes:
        """The first frame to send."""
        _, frame = self.request(Hello([PROTOCOL_VERSION], client, key))
        return frame

    def request(self, command: Any, deadline_ms: int = 0) -> tuple[int, bytes]:
        """A new request id and the frame to send. Raises ProtocolError if it is too large."""
        request_id = self._last_request_id + 1
        frame = encode_request(self._pack, command, request_id, deadline_ms)
        self._last_request_id = request_id
        return request_id, frame

    def receive(self, data: bytes) -> list[Reply | Push]:
        """The answers that `data` completes. The answer to Hello sets `opened` and `hello`.

        Raises ProtocolError. Then close the connection.
        """
        events = []
        for kind, payload in self._frames.feed(data):
            event = decode_answer(kind, payload)
            if not self.opened:
                self._check_first(event)
            events.append(event)
        return events

    def _check_first(self, event: Reply | Push) -> None:
        value = event.value if isinstance(event, Reply) else None
        if isinstance(value, HelloReply):
            self.opened, self.hello = True, value
        elif not isinstance(value, Refusal):
            raise ProtocolError("the first answer must be the one to Hello")
