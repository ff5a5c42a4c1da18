"""Avoids most disk reads for random task ids that are not stored.

Each submit checks whether its id already exists. For a random id, such as a uuid4, that check reads
a block from every level of LevelDB. So a busy node keeps a filter of the stored random ids: a
bitmap in which each id sets one bit. An id whose bit is clear is not on disk. Any other id is
looked up normally, so a full filter costs time but never changes an answer.

The filter has one *segment* for each first byte of an id. A segment is built by reading its keys,
when it is first needed. Deleting an id cannot clear its bit, so a segment is built again after many
ids have been added.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final
from zlib import crc32

from cluster.replication.state.newest_id import FIRST_BYTE_END

# The bits of one segment. All segments together take 2 MiB. With a million stored ids, 6 % of the
# bits are set.
_BIT_COUNT: Final = 65_536
# A segment is built again when this many further bits have been set.
ADDED_COUNT_MAX = _BIT_COUNT // 8
# A segment with more keys than this would rule out few ids, so all of its bits are set.
KEY_COUNT_MAX = _BIT_COUNT
# `build` begins no further segment after reading this many keys, which takes about 30 ms.
READ_COUNT_MAX = 32_768

# Returns the stored records whose keys begin with a prefix.
Iterate = Callable[[bytes], Iterator[tuple[bytes, bytes]]]


class _Segment:
    """The bitmap of the keys whose ids have the same first byte."""

    __slots__ = ("_bits", "added_count")

    def __init__(self, *, is_full: bool) -> None:
        self._bits = bytearray((b"\xff" if is_full else b"\0") * (_BIT_COUNT // 8))
        self.added_count = 0  # the bits that were set after the segment was built

    def may_have(self, key: bytes) -> bool:
        position = crc32(key) % _BIT_COUNT
        return bool(self._bits[position // 8] & (1 << position % 8))

    def add(self, key: bytes) -> None:
        position = crc32(key) % _BIT_COUNT
        byte = self._bits[position // 8]
        bit = 1 << position % 8
        if not byte & bit:
            self._bits[position // 8] = byte | bit
            self.added_count += 1


class RandomIds:
    """A filter of the stored keys that consist of the byte `family` and a random id.

    The thread that writes the state calls `build`, and the event loop calls the other methods.
    They need no lock, because `add` is not called during a write.
    """

    def __init__(self, family: bytes) -> None:
        self.family = family
        # Both lists are indexed by the first byte of an id.
        self._segments: list[_Segment | None] = [None] * 256
        self._is_wanted = [False] * 256  # whether a lookup found the segment missing or outdated
        self._has_segments = False

    def rules_out(self, key: bytes) -> bool:
        """Returns whether the key is certainly not on disk."""
        if len(key) < 2 or key[1] < FIRST_BYTE_END:
            return False  # these are mostly UUIDv7, which `NewestId` rules out
        segment = self._segments[key[1]]
        if segment is None or segment.added_count >= ADDED_COUNT_MAX:
            self._is_wanted[key[1]] = True
        return segment is not None and not segment.may_have(key)

    def add(self, keys: Iterable[bytes]) -> None:
        """Adds keys that are about to be written to disk."""
        if not self._has_segments:
            return
        for key in keys:
            segment = self._segments[key[1]] if len(key) > 1 else None
            if segment is not None:
                segment.add(key)

    def build(self, iterate: Iterate) -> None:
        """Builds some of the segments that lookups have needed. Call it right after a write."""
        read_count = 0
        for first_byte in range(256):
            if self._is_wanted[first_byte] and read_count < READ_COUNT_MAX:
                read_count += self._build_segment(first_byte, iterate)
                self._is_wanted[first_byte] = False

    def _build_segment(self, first_byte: int, iterate: Iterate) -> int:
        """Builds one segment, and returns how many keys it has read."""
        segment = _Segment(is_full=False)
        key_count = 0
        for key, _ in iterate(self.family + bytes((first_byte,))):
            segment.add(key)
            key_count += 1
            if key_count > KEY_COUNT_MAX:
                segment = _Segment(is_full=True)
                break
        segment.added_count = 0
        self._has_segments = True
        self._segments[first_byte] = segment
        return key_count
