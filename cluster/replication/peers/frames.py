"""Frames between nodes, and the seal that each of them carries after the handshake. Pure.

    length (4 bytes, big-endian, counts what follows) | kind (1 byte) | payload
    payload of MESSAGE: the message | seal (16 bytes)
    payload of PLACES: a table of `whereabouts.py` | seal (16 bytes)

The seal is HMAC-SHA256 over sequence number, kind and message under a key of this connection and
direction, cut to 128 bits (RFC 2104, section 5: at least half of the digest). The number itself is
not sent: both sides count. So a frame that was injected, lost, repeated or moved is not accepted.
"""

from __future__ import annotations

import hmac
from struct import Struct

from cluster.replication.peers.errors import FrameError
from taskq.limits import KIB, MIB

# Before the peer is authenticated: the largest Hello has about 900 bytes.
GREETING_SIZE_MAX = KIB
# Large enough for a single entry of 16 MiB and its head. A batch has 4 MiB.
FRAME_SIZE_MAX = 32 * MIB
SEAL_SIZE = 16
MESSAGE_SIZE_MAX = FRAME_SIZE_MAX - SEAL_SIZE

HELLO, CHALLENGE, PROOF, VERDICT, MESSAGE, PLACES = range(1, 7)

_HEAD = Struct(">IB")
HEAD_SIZE = _HEAD.size
# Bytes on the wire beside the message itself.
OVERHEAD = HEAD_SIZE + SEAL_SIZE
_NUMBERED = Struct(">QB")

# Its kind and its payload.
Frame = tuple[int, bytes]


def pack_frame(kind: int, payload: bytes) -> bytes:
    """The bytes of one frame without a seal."""
    return _HEAD.pack(len(payload) + 1, kind) + payload


class FrameReader:
    """Cuts a stream of bytes into frames, one at a time, whatever pieces it arrives in."""

    __slots__ = ("_buffer", "_position", "size_max")

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._position = 0
        self.size_max = GREETING_SIZE_MAX  # the largest payload taken from now on

    @property
    def pending(self) -> int:
        """Bytes that were fed and not returned yet."""
        return len(self._buffer) - self._position

    def feed(self, data: bytes) -> None:
        """Appends received bytes."""
        if self._position:
            del self._buffer[: self._position]
            self._position = 0
        self._buffer += data

    def next(self) -> Frame | None:
        """The next whole frame; None if more bytes are needed. Raises FrameError for an invalid
        length, before it allocates memory for the frame."""
        buffer, position = self._buffer, self._position
        if len(buffer) - position < HEAD_SIZE:
            return None
        length, kind = _HEAD.unpack_from(buffer, position)
        if not 1 <= length <= self.size_max + 1:
            raise FrameError(
                f"a frame of {length} bytes; the size must be 1 to {self.size_max + 1}"
            )
        end = position + 4 + length
        if end > len(buffer):
            return None
        payload = memoryview(buffer)[position + HEAD_SIZE : end].tobytes()
        self._position = end
        return kind, payload


class Sealer:
    """Makes the frames of one connection in one direction."""

    __slots__ = ("_key", "_number")

    def __init__(self, key: bytes) -> None:
        self._key = hmac.new(key, digestmod="sha256")
        self._number = 0

    def seal(self, message: bytes, kind: int = MESSAGE) -> bytes:
        """The frame of the next message. Raises ValueError if it exceeds `MESSAGE_SIZE_MAX`."""
        if len(message) > MESSAGE_SIZE_MAX:
            raise ValueError(
                f"a message must be at most {MESSAGE_SIZE_MAX} bytes, not {len(message)}"
            )
        seal = _seal(self._key, self._number, kind, message)
        self._number += 1
        head = _HEAD.pack(len(message) + SEAL_SIZE + 1, kind)
        return b"".join((head, message, seal))


class Opener:
    """Verifies the frames that the `Sealer` with the same key made, in the order it made them."""

    __slots__ = ("_key", "_number")

    def __init__(self, key: bytes) -> None:
        self._key = hmac.new(key, digestmod="sha256")
        self._number = 0

    def open(self, frame: Frame) -> bytes:
        """The message. Raises FrameError unless this is the next frame."""
        kind, payload = frame
        if kind not in (MESSAGE, PLACES) or len(payload) < SEAL_SIZE:
            raise FrameError(
                f"a frame of kind {kind} with {len(payload)} bytes after the handshake"
            )
        message, seal = payload[:-SEAL_SIZE], payload[-SEAL_SIZE:]
        if not hmac.compare_digest(seal, _seal(self._key, self._number, kind, message)):
            raise FrameError(f"message {self._number} of the connection failed authentication")
        self._number += 1
        return message


def _seal(key: hmac.HMAC, number: int, kind: int, message: bytes) -> bytes:
    sealed = key.copy()  # OpenSSL 3 looks its algorithms up for each new one
    sealed.update(_NUMBERED.pack(number, kind))
    sealed.update(message)
    return sealed.digest()[:SEAL_SIZE]
