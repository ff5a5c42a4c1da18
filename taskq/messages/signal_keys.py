"""Generates and recognizes the default deduplication keys of signals.

Every signal to a workflow has a key, by which the cluster detects duplicates. If the sender
provides no key, taskq generates one. A generated key is a UUIDv8 in hex, with a fixed mark in the
middle.

The cluster recognizes generated keys so that it can forget them early. When a workflow restarts,
its processed signals are deleted, but their keys are kept to detect late duplicates. A generated
key is normally reused only by the automatic retries of one request, so it is kept only briefly. The
exception is a generated key that has already arrived twice, which is kept like a user's key.
"""

from typing import Final

_MARK: Final = "8a51b9e0"
_MARK_START: Final = 12
_MARK_END: Final = _MARK_START + len(_MARK)
_LENGTH: Final = 32


def key_from(random: bytes) -> str:
    """Builds a key from 16 random bytes. The mark replaces 4 bytes, leaving 96 random bits."""
    digits = random.hex()
    return digits[:_MARK_START] + _MARK + digits[_MARK_END:]


def is_generated(key: str) -> bool:
    """Returns whether a key has the length and the mark of a generated key."""
    return len(key) == _LENGTH and key[_MARK_START:_MARK_END] == _MARK
