"""Wraps a LevelDB iterator so that it skips known gaps.

LevelDB would step over each deleted key between the existing keys `low` and `high`. The cursor
instead seeks from one end of the gap to the other. `Gaps.before(key)` finds the known gap with `low
< key <= high`, if there is one.
"""

from collections.abc import Callable
from typing import Any

from cluster.storage.state.gaps.known import END, START, Gaps

# The approximate time that LevelDB needs to step over one deleted key.
DELETED_KEY_SECS = 0.3e-6
# A move of the cursor that takes longer than this may have crossed an unknown gap.
SLOW_SECS = 256 * DELETED_KEY_SECS


class Cursor:
    """A position among the keys of the state.

    Each move returns the key that it reaches. Beyond the last key it returns `END`, and before the
    first it returns `START`.

    - `pairs`: LevelDB's raw iterator.
    - `gaps`: the gaps in the snapshot that the iterator reads.
    - `clock`: returns the time in seconds, for timing moves.
    - `on_slow(key)`: is called after a slow move, with the upper end of the range that was crossed.
    """

    __slots__ = ("_clock", "_pairs", "gaps", "on_slow", "value")

    def __init__(
        self, pairs: Any, gaps: Gaps, clock: Callable[[], float], on_slow: Callable[[bytes], None]
    ) -> None:
        self._pairs = pairs
        self.gaps = gaps
        self._clock = clock
        self.on_slow = on_slow
        self.value: Callable[[], bytes] = pairs.value  # returns the value of the current key

    def seek(self, key: bytes, stop: bytes = END) -> bytes:
        """Moves to the first key at or after `key`.

        `stop` is the end of the caller's range. If a gap reaches that far, this returns the gap's
        `high` key without moving the iterator. So use `value` only if the result is below `stop`.
        """
        gap = self.gaps.before(key)
        if gap is not None:
            key = gap.high
            if key >= stop:
                return key
        began = self._clock()
        self._pairs.seek(key)
        return self._arrived(began)

    def next(self, key: bytes, stop: bytes = END) -> bytes:
        """Moves forward from `key`, which must be the current key. See `seek` for `stop`."""
        gap = self.gaps.by_low.get(key)
        if gap is not None:
            return self.seek(gap.high, stop)
        began = self._clock()
        self._pairs.next()
        return self._arrived(began)

    def _arrived(self, began: float) -> bytes:
        """Returns the key that a forward move has reached, and reports the move if it was slow."""
        key: bytes = self._pairs.key() if self._pairs.valid() else END
        if key > END:  # the database also has records that are not part of the state
            key = END
        if self._clock() - began > SLOW_SECS:
            self.on_slow(key)
        return key

    def seek_before(self, key: bytes) -> bytes:
        """Moves to the last key before `key`."""
        # A key in a known gap needs no seek, because `previous` then jumps straight to `gap.low`.
        if self.gaps.before(key) is None:
            key = self.seek(key)
        return self.previous(key)

    def previous(self, key: bytes) -> bytes:
        """Moves back from `key`, which must be the current key or lie in a known gap."""
        pairs = self._pairs
        gap = self.gaps.before(key)
        if gap is not None:
            if gap.low != START:  # `START` is not a stored key
                pairs.seek(gap.low)
            return gap.low
        began = self._clock()
        if pairs.valid():
            pairs.prev()
        else:  # the iterator is past the database's last key
            pairs.seek_to_last()
        if self._clock() - began > SLOW_SECS:
            self.on_slow(key)
        if not pairs.valid():
            return START
        previous_key: bytes = pairs.key()
        return max(previous_key, START)  # records below `START` are not part of the state
