"""Knows without a look at the disk that most new task ids are not there.

Each submit asks whether its id is known. Most ids are UUIDv7, which begin with the time at which
they were made. So nearly all are greater than the greatest one that was ever written. Any other id
is looked up: a clock that is wrong costs time, and never changes an answer.

Records that ids share are named after their first bytes. Random ids share none, and most of them
are greater than every such name.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

# A key is the byte of its family and an id.
_KEY_SIZE: Final = 17
_VERSION_AT: Final = 7
# The first byte of a UUIDv7 is less than this until the year 2109. That of most random ids is not.
_FIRST_BYTE_END: Final = 4
# Keys of other ids that the search for the greatest UUIDv7 passes at most.
_PASSED_COUNT_MAX: Final = 10_000


class NewestId:
    """For one family of keys. It rules nothing out before `learn`. If the records are `shared`,
    every key counts, otherwise only those of a UUIDv7."""

    def __init__(self, family: bytes, *, shared: bool = False) -> None:
        self.family = family
        self._shared = shared
        # Greater than each key that counts.
        self.end = bytes((family[0] + 1,)) if shared else family + bytes((_FIRST_BYTE_END,))
        self.is_known = False
        self._bound = self.end  # no key on disk that counts is greater
        self._noted = family  # nor is any that was given to `note`

    def rules_out(self, key: bytes) -> bool:
        """Whether the disk certainly lacks this key of the family."""
        return key > self._bound and self._counts(key)

    def is_new(self, key: bytes) -> bool:
        """Whether neither the disk nor memory has this key of the family."""
        return key > self._noted and self.rules_out(key)

    def learn(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        """`pairs`: those of the family on disk before `end`, the greatest first."""
        bound = self.family
        for count, (key, _) in enumerate(pairs):
            if self._counts(key) or count == _PASSED_COUNT_MAX:
                bound = key
                break
        self._bound, self.is_known = bound, True

    def note(self, key: bytes) -> None:
        """A key is written to memory."""
        if key > self._noted and self._counts(key):
            self._noted = key

    def freeze(self) -> None:
        """The keys that were noted are about to be written to the disk."""
        if self._noted > self._bound:
            self._bound = self._noted

    def _counts(self, key: bytes) -> bool:
        return self._shared or _is_timed(key)


def _is_timed(key: bytes) -> bool:
    return len(key) == _KEY_SIZE and key[1] < _FIRST_BYTE_END and key[_VERSION_AT] >> 4 == 7
