"""A position among the keys of the state, which moves over known gaps without walking them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cluster.storage.state.gaps.known import END, START, Gaps

# What LevelDB needs to pass one deleted key, about.
DELETED_KEY_SECS = 0.3e-6
# A move that takes longer may have passed a gap that is not known.
SLOW_SECS = 256 * DELETED_KEY_SECS


class Cursor:
    """Each move returns the key that it found: `END` if no key follows, `START` if none precedes.

    `pairs`: LevelDB's raw iterator. `gaps`: those of the moment that it shows.
    `on_slow(key)`: the move over the range that ends at this key was slow by `clock`.
    """

    __slots__ = ("_clock", "_pairs", "gaps", "on_slow", "value")

    def __init__(
        self, pairs: Any, gaps: Gaps, clock: Callable[[], float], on_slow: Callable[[bytes], None]
    ) -> None:
        self._pairs = pairs
        self.gaps = gaps
        self._clock = clock
        self.on_slow = on_slow
        self.value: Callable[[], bytes] = pairs.value  # of the key that was found last

    def seek(self, key: bytes, stop: bytes = END) -> bytes:
        """The first key from `key` on. One that is not less than `stop` has no `value`."""
        gap = self.gaps.before(key)
        if gap is not None:
            key = gap.high
            if key >= stop:
                return key
        began = self._clock()
        self._pairs.seek(key)
        return self._arrived(began)

    def next(self, key: bytes, stop: bytes = END) -> bytes:
        """The key after `key`, which was found last. `stop` as for `seek`."""
        gap = self.gaps.by_low.get(key)
        if gap is not None:
            return self.seek(gap.high, stop)
        began = self._clock()
        self._pairs.next()
        return self._arrived(began)

    def _arrived(self, began: float) -> bytes:
        key: bytes = self._pairs.key() if self._pairs.valid() else END
        if key > END:
            key = END
        if self._clock() - began > SLOW_SECS:
            self.on_slow(key)
        return key

    def seek_before(self, key: bytes) -> bytes:
        """The last key that is less than `key`."""
        if self.gaps.before(key) is None:
            key = self.seek(key)
        return self.previous(key)

    def previous(self, key: bytes) -> bytes:
        """The key before `key`, which was found last or is in a known gap."""
        pairs, gap = self._pairs, self.gaps.before(key)
        if gap is not None:
            if gap.low != START:
                pairs.seek(gap.low)
            return gap.low
        began = self._clock()
        if pairs.valid():
            pairs.prev()
        else:
            pairs.seek_to_last()
        if self._clock() - began > SLOW_SECS:
            self.on_slow(key)
        return max(pairs.key(), START) if pairs.valid() else START
