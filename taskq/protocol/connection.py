"""Implements the protocol state of both ends of a connection, without performing any I/O.

Both classes turn received bytes into messages, and outgoing messages into bytes.

A connection begins with a handshake. The client sends `Hello`, and waits. The node either opens the
session with `HelloReply`, or sends a refusal. Any other first message is a ProtocolError.

The callers in `cluster/server` and `taskq/client` manage the sockets, timeouts and limits. They
must close the connection after a ProtocolError.
"""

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
# The first frame's type byte must be that of Hello. b"" means that the byte has not arrived yet.
_VALID_FIRST_TYPES = (b"", bytes((_HELLO,)))

# All connections of a node share one encoder. Otherwise, each would keep a buffer as large as its
# largest reply. Client connections cannot share an encoder, because they may run in several
# threads.
_NODE_PACK: Final = make_pack()


class ServerConnection:
    """The node's end of one connection."""

    __slots__ = ("_frames", "_greeted", "_pack", "beginning", "opened")

    def __init__(self, pack: Pack = _NODE_PACK) -> None:
        self._pack = pack
        # The first bytes received, kept until Hello is complete. They can identify a client that
        # speaks another protocol (`foreign.py`).
        self.beginning = b""
        self._frames = FrameReader(HELLO_SIZE_MAX)
        self._greeted = False  # Whether Hello has arrived.
        self.opened = False  # Whether the node has accepted Hello.

    @property
    def pending(self) -> int:
        """The number of buffered bytes that belong to an incomplete frame."""
        return self._frames.pending

    @property
    def arriving_size(self) -> int:
        """The full size of the incomplete frame, or 0 if there is none."""
        return self._frames.arriving_size

    def receive(self, data: bytes) -> list[Request | Rejected]:
        """Consumes received bytes, and returns the requests that are now complete.

        The first request must be Hello. The client must then wait until the node has accepted it.

        Raises ProtocolError if the client violates the protocol. The caller should then send
        `goodbye`, and close the connection. Requests that arrived together with the invalid bytes
        are dropped.
        """
        if not self._greeted and len(self.beginning) < BEGINNING_SIZE:
            self.beginning += data[:BEGINNING_SIZE]
        frames = self._frames.feed(data)
        if not self.opened:
            self._check_greeting(frames)
        requests = []
        for frame_type, payload in frames:
            if frame_type == _HELLO and self.opened:
                raise ProtocolError("a second Hello")
            requests.append(decode_request(frame_type, payload))
        return requests

    def _check_greeting(self, frames: list[Frame]) -> None:
        """Raises ProtocolError if the client has sent anything but a single Hello."""
        if not self._greeted:
            # The type is the last byte of a frame's header.
            type_byte = self.beginning[HEAD_SIZE - 1 : HEAD_SIZE]
            if type_byte not in _VALID_FIRST_TYPES:
                raise ProtocolError("the first frame must be Hello")
            if not frames:
                return  # The first frame is incomplete.
        # Hello is the only frame allowed, and not even part of another frame may follow it.
        allowed_frame_count = 0 if self._greeted else 1
        if len(frames) > allowed_frame_count or self._frames.pending:
            raise ProtocolError("the client must wait for the answer to Hello")
        self._greeted = True
        self.beginning = b""

    def accept(self, request_id: int, reply: HelloReply) -> bytes:
        """Opens the session. Returns the frame to send."""
        self.opened = True
        self._frames.allow(FRAME_SIZE_MAX)
        return encode_reply(_NODE_PACK, _HELLO, request_id, reply)

    def reply(self, code: int, request_id: int, value: Any) -> bytes:
        """Returns the frame that answers a request. An oversized reply becomes a refusal."""
        try:
            return encode_reply(self._pack, code, request_id, value)
        except ProtocolError as error:
            refusal = refuse(ErrorCode.RESULT_TOO_LARGE, str(error))
            return encode_reply(_NODE_PACK, code, request_id, refusal)

    def push(self, command: Any) -> bytes:
        """Returns the frame for a message that the node sends without a request."""
        return encode_push(_NODE_PACK, command)

    def goodbye(self, refusal: Refusal) -> bytes:
        """Returns the frame that tells the client why the node is closing the connection."""
        # `code` is ignored here, because all refusals have the same frame type.
        return encode_reply(_NODE_PACK, code=0, request_id=NO_REQUEST, value=refusal)


def announcement(reply: HelloReply) -> bytes:
    """Returns an unsolicited `HelloReply` frame, which tells clients about a new leader."""
    return encode_reply(_NODE_PACK, _HELLO, NO_REQUEST, reply)


class ClientConnection:
    """The client's end of one connection. It assigns the request ids."""

    __slots__ = ("_frames", "_last_request_id", "_pack", "hello", "opened")

    def __init__(self) -> None:
        self._pack: Pack = make_pack()
        self._frames = FrameReader()
        self._last_request_id = 0
        self.opened = False  # Whether the node has accepted Hello.
        self.hello: HelloReply | None = None  # The reply with which the node accepted it.

    @property
    def arriving_size(self) -> int:
        """The full size of the frame that has begun to arrive; 0 if there is none."""
        return self._frames.arriving_size

    def greet(self, client: str, key: str | None) -> bytes:
        """Returns the Hello frame, with the client's name and API key. It must be sent first."""
        _, frame = self.request(Hello([PROTOCOL_VERSION], client, key))
        return frame

    def request(self, command: Any, deadline_ms: int = 0) -> tuple[int, bytes]:
        """Returns a new request id and the frame to send.

        Raises ProtocolError if the request is too large.
        """
        request_id = self._last_request_id + 1
        frame = encode_request(self._pack, command, request_id, deadline_ms)
        self._last_request_id = request_id
        return request_id, frame

    def receive(self, data: bytes) -> list[Reply | Push]:
        """Consumes received bytes, and returns the messages that are now complete.

        The reply to Hello sets `opened` and `hello`. Raises ProtocolError if the bytes are invalid.
        The caller must then close the connection.
        """
        events = []
        for frame_type, payload in self._frames.feed(data):
            event = decode_answer(frame_type, payload)
            if not self.opened:
                self._check_first(event)
            events.append(event)
        return events

    def _check_first(self, event: Reply | Push) -> None:
        """Handles the node's first message, which must accept or refuse Hello."""
        value = event.value if isinstance(event, Reply) else None
        if isinstance(value, HelloReply):
            self.opened = True
            self.hello = value
        elif not isinstance(value, Refusal):
            raise ProtocolError("the first answer must be the one to Hello")
