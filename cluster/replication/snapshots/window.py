"""Limits how much of a snapshot may be in flight between the leader and a follower.

The limit is small for two reasons. Heartbeats queue behind the chunks on the same connection, and
the follower keeps the chunks in memory until it has written them. Both sides enforce the same
limit.
"""

from collections import deque

from taskq.limits import KIB, MIB

# The intended size of a chunk. Records are never split, so a chunk with a large record exceeds it.
CHUNK_SIZE = 256 * KIB
# The most chunks, and the most bytes, that may be in flight.
COUNT_MAX = 4
SIZE_MAX = MIB


class Window:
    """Tracks the sizes of the chunks in flight.

    The sender counts a chunk until it is acknowledged. The receiver counts it until it is written.
    """

    __slots__ = ("_sizes", "size")

    def __init__(self) -> None:
        self._sizes: deque[int] = deque()
        self.size = 0

    def __len__(self) -> int:
        return len(self._sizes)

    @property
    def is_open(self) -> bool:
        """Whether one more chunk is allowed.

        The next chunk's size is not known yet, so `CHUNK_SIZE` is assumed.
        """
        return len(self._sizes) < COUNT_MAX and self.size + CHUNK_SIZE <= SIZE_MAX

    def push(self, size: int) -> None:
        """Adds a chunk of `size` bytes."""
        self._sizes.append(size)
        self.size += size

    def pop(self) -> None:
        """Removes the oldest chunk."""
        self.size -= self._sizes.popleft()
