"""Decides when old entries may be dropped from the Raft log.

The state that results from applying the log is written to disk about once a second. A *checkpoint*
only drops the entries that this state already includes, so its cost does not grow with the number
of tasks. The newest entries, the *tail*, are kept for members that are briefly absent.

A connected member may need more than the tail: it is receiving a snapshot, or is catching up. Every
node keeps those entries, because any node may be the next leader. `kept_size_max` bounds them, so
that a member that is permanently too slow fills no disk (rule A11 in `cluster/DESIGN.md`).
"""

from collections.abc import Callable
from typing import Protocol

from taskq.limits import MIB

# This many bytes of log are kept, so that a member needs no snapshot after a short absence.
TAIL_SIZE = 64 * MIB
# The tail on a nearly full disk. It is enough for a member that is only slightly behind.
SHORT_TAIL_SIZE = MIB
# The log that is kept for a connected member may reach this size, plus `KEPT_STATE_FACTOR` times
# the size of the state. A larger state takes longer to send, and the log grows meanwhile.
KEPT_SIZE_MIN = 1024 * MIB
KEPT_STATE_FACTOR = 4


def kept_size_max(*, state_size: int, log_size: int, spare_size: int) -> int:
    """Returns the most bytes of log that a node keeps for a member that is behind.

    `spare_size` is the disk's free space above its reserve. The log takes at most half of the space
    that it could have.
    """
    return min(KEPT_SIZE_MIN + KEPT_STATE_FACTOR * state_size, (log_size + spare_size) // 2)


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

    - `held_index`: returns the index of a snapshot that this node is receiving, or None. The
      entries after that index are always kept.
    - `needed_index`: returns an index after which other members need the entries, or None. Periodic
      checkpoints keep those entries.
    """

    def __init__(
        self,
        interval_secs: float,
        size_max: int,
        now: float,
        held_index: Callable[[], int | None] = lambda: None,
        needed_index: Callable[[], int | None] = lambda: None,
    ) -> None:
        self._interval_secs = interval_secs
        self._size_max = size_max
        self._checkpoint_at = now  # the time of the last checkpoint
        self._held_index = held_index
        self._needed_index = needed_index
        self._appended = 0  # the log's `appended_size` at the last checkpoint

    def due(self, now: float, log: CheckpointLog, written_index: int) -> int | None:
        """Returns the index below which to drop entries if a checkpoint is due, or else None.

        `written_index` is the last entry that the state on disk includes.
        """
        grown = log.appended_size - self._appended
        if now - self._checkpoint_at < self._interval_secs and grown < self._size_max:
            return None
        start = self.start(log, written_index)
        needed = self._needed_index()
        if start is not None and needed is not None and needed <= start:
            # The checkpoint stays due, so that the rest is dropped as soon as nobody needs it.
            return self.start(log, needed)
        self._checkpoint_at = now
        self._appended = log.appended_size
        return start

    def may_drop(self, log: CheckpointLog, written_index: int, index: int) -> bool:
        """Returns whether the entry at `index` is dropped, or is kept only as part of the tail."""
        needed = self._needed_index()
        last_unneeded = written_index if needed is None else min(written_index, needed)
        return index < (self.start(log, last_unneeded, tail_size=0) or log.first_index)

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
