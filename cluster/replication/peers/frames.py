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
# A smaller piece is joined with the next one. Otherwise a frame that arrives in tiny pieces would
# take many times its size in memory.
_PIECE_SIZE_MIN = KIB

# A frame's kind and payload.
Frame = tuple[int, bytes]


def pack_frame(kind: int, payload: bytes) -> bytes:
    """Returns the bytes of one frame without a seal."""
    return _HEAD.pack(len(payload) + 1, kind) + payload  # 1 byte for the kind


class FrameReader:
    """Reassembles frames from bytes that arrive in pieces of any size."""

    __slots__ = ("_pieces", "_position", "pending", "size_max")

    def __init__(self) -> None:
        # The pieces stay as they arrived, so that a large payload is copied only once.
        self._pieces: list[bytes] = []
        self._position = 0  # of the first unread byte in the first piece
        self.pending = 0  # the received bytes that have not been returned as a frame yet
        self.size_max = GREETING_SIZE_MAX  # the largest payload that is currently accepted

    def feed(self, data: bytes) -> None:
        """Appends received bytes."""
        pieces = self._pieces
        if pieces and len(pieces[-1]) < _PIECE_SIZE_MIN:
            pieces[-1] += data
        else:
            pieces.append(data)
        self.pending += len(data)

    def next(self) -> Frame | None:
        """Returns the next complete frame, or None if more bytes are needed.

        Raises `FrameError` for an invalid length, without waiting for the payload.
        """
        if self.pending < HEAD_SIZE:
            return None
        pieces = self._pieces
        if len(pieces[0]) - self._position < HEAD_SIZE:  # the head continues in the next piece
            pieces[:2] = [pieces[0][self._position :] + pieces[1]]
            self._position = 0
        length, kind = _HEAD.unpack_from(pieces[0], self._position)
        if not 1 <= length <= self.size_max + 1:  # the length includes 1 byte for the kind
            raise FrameError(
                f"a frame of {length} bytes; the size must be 1 to {self.size_max + 1}"
            )
        payload_size: int = length - 1
        if HEAD_SIZE + payload_size > self.pending:
            return None
        self.pending -= HEAD_SIZE + payload_size
        return kind, self._take(self._position + HEAD_SIZE, payload_size)

    def _take(self, start: int, size: int) -> bytes:
        """Returns `size` bytes from `start` in the first piece, and drops all bytes before them."""
        pieces = self._pieces
        parts: list[memoryview] = []
        end = start + size
        while end > len(pieces[len(parts)]):
            piece = pieces[len(parts)]
            parts.append(memoryview(piece)[start:])
            end -= len(piece)
            start = 0
        del pieces[: len(parts)]
        last = pieces[0]
        self._position = end
        if end == len(last):
            del pieces[0]
            self._position = 0
        return b"".join([*parts, memoryview(last)[:end]]) if parts else last[start:end]


class Sealer:
    """Builds the sealed frames that are sent on one connection."""

    __slots__ = ("_key", "_number")

    def __init__(self, key: bytes) -> None:
        self._key = hmac.new(key, digestmod="sha256")
        self._number = 0

    def seal(self, message: bytes, kind: int = MESSAGE) -> tuple[bytes, bytes, bytes]:
        """Returns the parts of the frame for the next message: its head, the message and its seal.

        Raises `ValueError` if the message is too large.
        """
        if len(message) > MESSAGE_SIZE_MAX:
            raise ValueError(
                f"a message must be at most {MESSAGE_SIZE_MAX} bytes, not {len(message)}"
            )
        seal = _seal(self._key, self._number, kind, message)
        self._number += 1
        head = _HEAD.pack(len(message) + SEAL_SIZE + 1, kind)  # 1 byte for the kind
        return head, message, seal


class Opener:
    """Verifies the frames from a `Sealer` with the same key, in their original order."""

    __slots__ = ("_key", "_number")

    def __init__(self, key: bytes) -> None:
        self._key = hmac.new(key, digestmod="sha256")
        self._number = 0

    def open(self, frame: Frame) -> memoryview:
        """Returns the frame's message. Raises `FrameError` if its kind or its seal is wrong."""
        kind, payload = frame
        if kind not in (MESSAGE, PLACES) or len(payload) < SEAL_SIZE:
            raise FrameError(
                f"a frame of kind {kind} with {len(payload)} bytes after the handshake"
            )
        message = memoryview(payload)[:-SEAL_SIZE]
        seal = payload[-SEAL_SIZE:]
        if not hmac.compare_digest(seal, _seal(self._key, self._number, kind, message)):
            raise FrameError(f"message {self._number} of the connection failed authentication")
        self._number += 1
        return message


def _seal(key: hmac.HMAC, number: int, kind: int, message: bytes | memoryview) -> bytes:
    sealed = key.copy()  # faster than a new HMAC, for which OpenSSL 3 looks up the algorithm
    sealed.update(_NUMBERED.pack(number, kind))
    sealed.update(message)
    return sealed.digest()[:SEAL_SIZE]
