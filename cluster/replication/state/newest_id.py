"""Avoids disk reads for task ids that are newer than every stored id.

Each submit checks whether its id already exists. Most ids are UUIDv7, which begin with their
creation time. A new id is therefore almost always greater than all stored ids, and cannot be on
disk. Any other id is looked up normally, so a wrong clock costs time but never changes an answer.

Some kinds of record are *shared*: one record holds several time-based ids, and its key is their
common prefix. Such a key cannot be on disk either if it is greater than all stored keys of its
kind. This also saves most lookups of random ids among the shared records, because a random id
usually sorts after all time-based prefixes.
"""

from collections.abc import Iterable
from typing import Final

# A key consists of one byte for its family (the kind of record) and a 16-byte id.
_KEY_SIZE: Final = 17
# The position in a key of the byte whose upper four bits are the UUID's version.
_VERSION_AT: Final = 7
# The first byte of a UUIDv7 stays below this until the year 2109. In most random ids it is higher.
FIRST_BYTE_END: Final = 4
# The search for the greatest stored UUIDv7 stops after skipping this many ids of other kinds. The
# key at which it stops is still a valid upper bound.
_SKIPPED_COUNT_MAX: Final = 10_000


class NewestId:
    """Keeps an upper bound on the keys that begin with the byte `family`.

    The bound covers only the *tracked* keys. If `shared` is true, these are all keys of the family.
    Otherwise they are the keys with a UUIDv7. No key is ruled out until `learn` has been called.
    """

    def __init__(self, family: bytes, *, shared: bool = False) -> None:
        self.family = family
        self._shared = shared
        # `end` is greater than every key that can be tracked.
        if shared:
            self.end = bytes((family[0] + 1,))
        else:
            self.end = family + bytes((FIRST_BYTE_END,))
        self.is_known = False  # whether `learn` has been called
        self._bound = self.end  # an upper bound on the tracked keys on disk
        self._noted = family  # the greatest tracked key that was written to memory

    def rules_out(self, key: bytes) -> bool:
        """Returns whether the key is certainly not on disk."""
        return key > self._bound and self._is_tracked(key)

    def is_new(self, key: bytes) -> bool:
        """Returns whether the key is certainly neither on disk nor in memory."""
        return key > self._noted and self.rules_out(key)

    def learn(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        """Sets the bound. `pairs` are the family's stored records below `end`, greatest first."""
        bound = self.family  # the bare family byte sorts before all keys of the family
        for skipped_count, (key, _) in enumerate(pairs):
            if self._is_tracked(key) or skipped_count == _SKIPPED_COUNT_MAX:
                bound = key
                break
        self._bound = bound
        self.is_known = True

    def note(self, key: bytes) -> None:
        """Records that a key was written to memory."""
        if key > self._noted and self._is_tracked(key):
            self._noted = key

    def freeze(self) -> None:
        """Raises the bound to cover the keys in memory, which are about to be written to disk."""
        if self._noted > self._bound:
            self._bound = self._noted

    def _is_tracked(self, key: bytes) -> bool:
        return self._shared or _has_uuid7(key)


def _has_uuid7(key: bytes) -> bool:
    """Returns whether the key contains a UUIDv7."""
    return len(key) == _KEY_SIZE and key[1] < FIRST_BYTE_END and key[_VERSION_AT] >> 4 == 7
