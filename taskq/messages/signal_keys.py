"""The keys that taskq generates for signals whose senders give none.

Such a key only has to outlast the automatic repeats of one request, so a workflow forgets it a
repeat window after its restart. The cluster recognises it by its form: a UUIDv8 in hex, with a
fixed mark in the middle. To have the key kept like a user's, send its signal a second time.
"""

from __future__ import annotations

from typing import Final

_MARK: Final = "8a51b9e0"
_MARK_START: Final = 12
_MARK_END: Final = _MARK_START + len(_MARK)
_LENGTH: Final = 32


def key_from(random: bytes) -> str:
    """Returns a generated key that has 96 bits of these 16 random bytes."""
    digits = random.hex()
    return digits[:_MARK_START] + _MARK + digits[_MARK_END:]


def is_generated(key: str) -> bool:
    """Whether a key has the form that `key_from` gives."""
    return len(key) == _LENGTH and key[_MARK_START:_MARK_END] == _MARK
