"""Builds frames, and splits a stream of bytes into frames.

A frame consists of a 4-byte big-endian length, a type byte and a payload. The length includes the
type byte, so it ranges from 1 to `FRAME_SIZE_MAX` + 1.

Clients and nodes both use this module through `connection.py`. It does not interpret payloads.
"""

from struct import Struct
from typing import Final

from taskq.errors import ProtocolError
from taskq.limits import FRAME_SIZE_MAX

_LENGTH_SIZE: Final = 4
# The header of a frame: its length and its type.
_HEAD = Struct(">IB")
HEAD_SIZE = _HEAD.size

# (message type, payload)
Frame = tuple[int, bytes]


def pack_frame(frame_type: int, payload: bytes) -> bytes:
    """Returns an encoded frame. Raises ProtocolError if the payload exceeds `FRAME_SIZE_MAX`."""
    if len(payload) > FRAME_SIZE_MAX:
        raise ProtocolError(f"a frame holds at most {FRAME_SIZE_MAX} bytes, not {len(payload)}")
    # The length field counts the payload and the one type byte.
    return _HEAD.pack(len(payload) + 1, frame_type) + payload


class FrameReader:
    """Splits a stream of bytes into frames. The bytes may arrive in pieces of any size."""

    __slots__ = ("_buffer", "_needed_size", "_size_max")

    def __init__(self, size_max: int = FRAME_SIZE_MAX) -> None:
        self._buffer = bytearray()  # The beginning of an incomplete frame.
        self._size_max = size_max
        self._needed_size = HEAD_SIZE  # Parsing resumes when the buffer reaches this size.

    @property
    def pending(self) -> int:
        """The number of buffered bytes that belong to an incomplete frame."""
        return len(self._buffer)

    @property
    def arriving_size(self) -> int:
        """The full size of the incomplete frame as far as it is known, or 0 if there is none."""
        return self._needed_size if self._buffer else 0

    def allow(self, size_max: int) -> None:
        """Sets the maximum payload size. A node raises this limit after the handshake."""
        self._size_max = size_max

    def feed(self, data: bytes) -> list[Frame]:
        """Consumes received bytes, and returns the frames that are now complete, in order.

        Raises ProtocolError if a frame has an invalid length.
        """
        buffer = self._buffer
        if buffer:
            buffer += data
            if len(buffer) < self._needed_size:
                return []
            data = bytes(buffer)
            buffer.clear()
        frames, consumed, self._needed_size = self._split(data)
        if consumed < len(data):  # Keep the incomplete frame for the next call.
            buffer += data[consumed:] if consumed else data
        return frames

    def _split(self, data: bytes) -> tuple[list[Frame], int, int]:
        """Parses all complete frames in `data`.

        Returns the frames, the number of bytes consumed, and the size of the next frame. If the
        next header is incomplete, the last value is the size of a header.
        """
        frames: list[Frame] = []
        position = 0
        end = len(data)
        unpack_header = _HEAD.unpack_from
        while end - position >= HEAD_SIZE:
            length, frame_type = unpack_header(data, position)
            if not 1 <= length <= self._size_max + 1:  # The length includes the type byte.
                raise ProtocolError(
                    f"a frame of {length} bytes; the length must be 1..{self._size_max + 1}"
                )
            frame_end = position + _LENGTH_SIZE + length
            if frame_end > end:
                return frames, position, _LENGTH_SIZE + length
            frames.append((frame_type, data[position + HEAD_SIZE : frame_end]))
            position = frame_end
        return frames, position, HEAD_SIZE
