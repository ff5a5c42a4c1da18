"""Splits the byte stream between two nodes into frames, and authenticates each frame.

A frame has this layout. The length counts the kind and the payload.

    length (4 bytes, big-endian) | kind (1 byte) | payload

After the handshake, each payload ends with a *seal*. This is an HMAC-SHA256 of the frame's sequence
number, kind and message, truncated to 16 bytes (RFC 2104, section 5). Each connection has its own
key.

The sequence number is not sent, because both sides count the frames. So the receiver detects any
frame that was injected, lost, repeated or reordered.
"""

import hmac
from struct import Struct

from cluster.replication.peers.errors import FrameError
from taskq.limits import KIB, MIB

# The payload limit during the handshake, whose largest frame has about 900 bytes.
GREETING_SIZE_MAX = KIB
# The payload limit after the handshake. It must fit a log entry of 16 MiB with its header.
FRAME_SIZE_MAX = 32 * MIB
SEAL_SIZE = 16
MESSAGE_SIZE_MAX = FRAME_SIZE_MAX - SEAL_SIZE

# The kinds of frames. The first four make up the handshake (see `handshake.py`).
HELLO = 1
CHALLENGE = 2
PROOF = 3
VERDICT = 4
MESSAGE = 5
PLACES = 6  # a table of node addresses (see `whereabouts.py`)

_HEAD = Struct(">IB")  # length, kind
HEAD_SIZE = _HEAD.size
# The bytes that a frame adds to its message.
OVERHEAD = HEAD_SIZE + SEAL_SIZE
_NUMBERED = Struct(">QB")  # sequence number, kind

# A frame's kind and payload.
Frame = tuple[int, bytes]


def pack_frame(kind: int, payload: bytes) -> bytes:
    """Returns the bytes of one frame without a seal."""
    return _HEAD.pack(len(payload) + 1, kind) + payload  # 1 byte for the kind


class FrameReader:
    """Reassembles frames from bytes that arrive in pieces of any size."""

    __slots__ = ("_buffer", "_position", "size_max")

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._position = 0
        self.size_max = GREETING_SIZE_MAX  # the largest payload that is currently accepted

    @property
    def pending(self) -> int:
        """The number of received bytes that have not been returned as a frame yet."""
        return len(self._buffer) - self._position

    def feed(self, data: bytes) -> None:
        """Appends received bytes."""
        if self._position:
            del self._buffer[: self._position]
            self._position = 0
        self._buffer += data

    def next(self) -> Frame | None:
        """Returns the next complete frame, or None if more bytes are needed.

        Raises `FrameError` for an invalid length, without waiting for the payload.
        """
        buffer = self._buffer
        position = self._position
        if len(buffer) - position < HEAD_SIZE:
            return None
        length, kind = _HEAD.unpack_from(buffer, position)
        if not 1 <= length <= self.size_max + 1:  # the length includes 1 byte for the kind
            raise FrameError(
                f"a frame of {length} bytes; the size must be 1 to {self.size_max + 1}"
            )
        end = position + 4 + length  # the length does not count its own 4 bytes
        if end > len(buffer):
            return None
        payload = memoryview(buffer)[position + HEAD_SIZE : end].tobytes()
        self._position = end
        return kind, payload


class Sealer:
    """Builds the sealed frames that are sent on one connection."""

    __slots__ = ("_key", "_number")

    def __init__(self, key: bytes) -> None:
        self._key = hmac.new(key, digestmod="sha256")
        self._number = 0

    def seal(self, message: bytes, kind: int = MESSAGE) -> bytes:
        """Returns the frame for the next message.

        Raises `ValueError` if the message is too large.
        """
        if len(message) > MESSAGE_SIZE_MAX:
            raise ValueError(
                f"a message must be at most {MESSAGE_SIZE_MAX} bytes, not {len(message)}"
            )
        seal = _seal(self._key, self._number, kind, message)
        self._number += 1
        head = _HEAD.pack(len(message) + SEAL_SIZE + 1, kind)  # 1 byte for the kind
        return b"".join((head, message, seal))


class Opener:
    """Verifies the frames from a `Sealer` with the same key, in their original order."""

    __slots__ = ("_key", "_number")

    def __init__(self, key: bytes) -> None:
        self._key = hmac.new(key, digestmod="sha256")
        self._number = 0

    def open(self, frame: Frame) -> bytes:
        """Returns the frame's message. Raises `FrameError` if its kind or its seal is wrong."""
        kind, payload = frame
        if kind not in (MESSAGE, PLACES) or len(payload) < SEAL_SIZE:
            raise FrameError(
                f"a frame of kind {kind} with {len(payload)} bytes after the handshake"
            )
        message = payload[:-SEAL_SIZE]
        seal = payload[-SEAL_SIZE:]
        if not hmac.compare_digest(seal, _seal(self._key, self._number, kind, message)):
            raise FrameError(f"message {self._number} of the connection failed authentication")
        self._number += 1
        return message


def _seal(key: hmac.HMAC, number: int, kind: int, message: bytes) -> bytes:
    sealed = key.copy()  # faster than a new HMAC, for which OpenSSL 3 looks up the algorithm
    sealed.update(_NUMBERED.pack(number, kind))
    sealed.update(message)
    return sealed.digest()[:SEAL_SIZE]
