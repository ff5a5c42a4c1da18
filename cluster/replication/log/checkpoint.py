"""Decides when old entries may be dropped from the Raft log.

The state that results from applying the log is written to disk about once a second. A *checkpoint*
only drops the entries that this state already includes, so its cost does not grow with the number
of tasks. The newest entries, the *tail*, are kept for members that are briefly absent.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from taskq.limits import MIB

# This many bytes of log are kept, so that a member needs no snapshot after a short absence.
TAIL_SIZE = 64 * MIB
# The tail on a nearly full disk. It is enough for a member that is only slightly behind.
SHORT_TAIL_SIZE = MIB


class CheckpointLog(Protocol):
    """The part of `LogJournal` that checkpoints use."""

    @property
    def first_index(self) -> int: ...

    @property
    def appended_size(self) -> int: ...

    def tail_start(self, size: int) -> int: ...


class Checkpoints:
    """Schedules a checkpoint every `interval_secs`, and after every `size_max` appended bytes.

    The log that exists at startup counts as appended. Otherwise a node that restarts often would
    never shorten its log.

    `held_index` returns the index of a snapshot that is being transferred, or None. The entries
    after that index are kept (rule A11 in `cluster/DESIGN.md`).
    """

    def __init__(
        self,
        interval_secs: float,
        size_max: int,
        now: float,
        held_index: Callable[[], int | None] = lambda: None,
    ) -> None:
        self._interval_secs = interval_secs
        self._size_max = size_max
        self._checkpoint_at = now  # the time of the last checkpoint
        self._held_index = held_index
        self._appended = 0  # the log's `appended_size` at the last checkpoint

    def due(self, now: float, log: CheckpointLog, written_index: int) -> int | None:
        """Returns the index below which to drop entries if a checkpoint is due, or else None.

        `written_index` is the last entry that the state on disk includes.
        """
        grown = log.appended_size - self._appended
        if now - self._checkpoint_at < self._interval_secs and grown < self._size_max:
            return None
        self._checkpoint_at = now
        self._appended = log.appended_size
        return self.start(log, written_index)

    def start(
        self, log: CheckpointLog, written_index: int, tail_size: int = TAIL_SIZE
    ) -> int | None:
        """Returns the first index that the log must keep, or None if nothing can be dropped."""
        # The tail is never larger than the growth that triggers a checkpoint.
        tail_size = min(tail_size, self._size_max)
        # Always keep the last two entries that the state includes (rule A12).
        start = written_index - 1
        if tail_size:
            start = min(log.tail_start(tail_size), start)
        held = self._held_index()
        if held is not None:
            # Likewise, keep the last two entries that the snapshot includes.
            start = min(start, held - 1)
        return start if start > log.first_index else None
