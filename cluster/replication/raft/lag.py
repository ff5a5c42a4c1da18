"""Measures how far this node's state is behind the cluster, in time.

A count of entries says little, because an entry may hold one task or a thousand. The *lag* is
therefore the age of the oldest committed entry that this node has not applied. It includes entries
that are already stored. See rule A14 in `cluster/DESIGN.md`.
"""

from collections.abc import Callable

# A member with a longer lag is behind. Shorter lags are normal in a burst or on a slow disk.
BEHIND_SECS = 5.0


class Lag:
    """Tracks this node's lag, from the opening of its data folder."""

    def __init__(self) -> None:
        # The lag, or None until this node leads or hears from a leader.
        self.behind_ms: int | None = None
        # Whether this node could not take over promptly. That is so until it has applied what it
        # missed while it was away, and later whenever its lag exceeds `BEHIND_SECS`.
        self.is_behind = True
        self.on_change: Callable[[], None] = lambda: None  # called when `is_behind` changes
        self._missed_index = 0  # the commit index at the first contact with a leader
        self._caught_up_ms = 0  # the last cluster time at which nothing was left to apply

    def update(
        self, *, commit_index: int, applied_index: int, now_ms: int, applied_ms: int
    ) -> None:
        """Updates the lag. `now_ms` is the cluster time, and `applied_ms` that of the state."""
        if self.behind_ms is None:
            self._missed_index = commit_index
        if applied_index >= commit_index:
            self._caught_up_ms = now_ms
        # The oldest unapplied entry is newer than both times. In an idle cluster, the state's time
        # alone would be far too old.
        behind_ms = max(now_ms - max(applied_ms, self._caught_up_ms), 0)
        self.behind_ms = behind_ms
        is_behind = applied_index < self._missed_index or behind_ms > BEHIND_SECS * 1000
        if is_behind != self.is_behind:
            self.is_behind = is_behind
            self.on_change()
