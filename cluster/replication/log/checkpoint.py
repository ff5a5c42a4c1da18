"""When the log may drop entries that the state on disk includes.

The applier writes the state about once a second. A checkpoint only decides to drop log entries that
this state includes. A tail of them stays, so that a node can catch up after a short absence. The
cost of a checkpoint does not grow with the number of tasks.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from taskq.limits import MIB

# A11: this much log stays, so that a node needs no snapshot after a short absence.
TAIL_SIZE = 64 * MIB
# On a disk that is nearly full: enough for a member that is only a moment behind.
SHORT_TAIL_SIZE = MIB


class CheckpointLog(Protocol):
    """What a checkpoint asks of the journal."""

    @property
    def first_index(self) -> int: ...

    @property
    def appended_size(self) -> int: ...

    def tail_start(self, size: int) -> int: ...


class Checkpoints:
    """A checkpoint is due every `interval_secs`, or when `size_max` bytes were appended since the
    last one. Bytes that earlier processes appended count, too: otherwise a node that often restarts
    would keep its log for ever. `held_index()`: entries above it stay, because a snapshot is under
    way (A11)."""

    def __init__(
        self,
        interval_secs: float,
        size_max: int,
        now: float,
        held_index: Callable[[], int | None] = lambda: None,
    ) -> None:
        self._interval_secs = interval_secs
        self._size_max = size_max
        self._at = now
        self._held_index = held_index
        self._appended = 0

    def due(self, now: float, log: CheckpointLog, written_index: int) -> int | None:
        """The index below which entries may be dropped, or None. `written_index`: the last entry
        that the state on disk includes."""
        grown = log.appended_size - self._appended
        if now - self._at < self._interval_secs and grown < self._size_max:
            return None
        self._at, self._appended = now, log.appended_size
        return self.start(log, written_index)

    def start(
        self, log: CheckpointLog, written_index: int, tail_size: int = TAIL_SIZE
    ) -> int | None:
        """Like `due`, at any time, and with a tail of at most `tail_size` bytes."""
        tail_size = min(tail_size, self._size_max)
        # Two entries stay at or below the state's index (A12).
        start = min(log.tail_start(tail_size) if tail_size else written_index, written_index - 1)
        held = self._held_index()
        if held is not None:
            start = min(start, held - 1)
        return start if start > log.first_index else None
