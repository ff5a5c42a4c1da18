"""Keeps a running checksum of all state changes, to detect nodes whose states differ.

The checksum, or *digest*, covers everything that the log entries have written since the first
entry. It is stored with the state and sent with a snapshot. So once two nodes differ, their digests
differ at every later index, even after a restart.

The digest is a CRC-32 over the checksums of the entries' writes. If exactly one of those checksums
differs between two nodes, their digests always differ. If several differ, the digests are equal by
chance in about one of four billion cases.

See rule A14 in `cluster/DESIGN.md`.
"""

from zlib import crc32

# Digests are compared at indices that are multiples of this.
WINDOW = 64
# How many digests are kept, to compare with a peer that is behind.
KEPT = 256


class Digests:
    """The current and recent digests of one node, starting with `digest` at log index `index`."""

    def __init__(self, index: int, digest: int) -> None:
        self._kept: dict[int, int] = {}  # log index -> digest
        self.digest = digest
        # (log index, digest) of the newest digest that is kept, or (0, 0) if there is none.
        self.latest = (0, 0)
        if index and index % WINDOW == 0:
            self._keep(index)

    def add(self, index: int, written: int) -> None:
        """Adds the next applied entry. `written` is the checksum of the data that it wrote."""
        self.digest = crc32(written.to_bytes(4, "big"), self.digest)
        if index % WINDOW == 0:
            self._keep(index)

    def _keep(self, index: int) -> None:
        self._kept[index] = self.digest
        self._kept.pop(index - KEPT * WINDOW, None)  # drops the oldest digest
        self.latest = (index, self.digest)

    def of(self, index: int) -> int | None:
        """Returns the digest at an index; None if it is not kept."""
        return self._kept.get(index)
