"""Presents the log on disk to the Raft library PySyncObj, as a list of (command, index, term).

Changes are collected in a *pending* batch. `LogWriter` takes that batch, syncs it to disk, and then
calls `flushed`.

The newest entries are cached in memory: about 4 MiB, or up to 8 MiB while they wait to be applied.
Older entries are read from disk on demand.
"""

from typing import Any

from cluster.replication.log.entry_cache import Entry, EntryCache, index_of
from cluster.replication.log.size_samples import SizeSamples
from cluster.replication.members.roster import Roster
from cluster.replication.members.voters import MEMBERS
from cluster.storage.log.flags import loss_in
from cluster.storage.log.log_records import LogBatch
from cluster.storage.log.log_store import LogStore
from taskq.limits import MIB

MEMORY_SIZE_MAX = 4 * MIB
# A log that starts from a snapshot begins with *placeholders* for the snapshot's last two entries.
# A placeholder has the original index and term, and `STAND_IN` as its command.
STAND_IN = b"\2"


class LogJournal:
    """The entries of the log, and the changes that are not flushed yet.

    It implements the interface of PySyncObj's `Journal`.
    """

    def __init__(self, store: LogStore) -> None:
        # The current values, including changes that are not on disk yet.
        self._first = store.first_index
        self._last = store.last_index  # 0 if the log is empty
        self._term = store.term
        self._vote = store.vote
        self._commit = store.commit_index
        # Only the first two entries can be placeholders.
        first_entries = store.read(self._first, 2) if self._last else []
        placeholders = (index for index, _, command in first_entries if command == STAND_IN)
        self._stand_ins_end = max(placeholders, default=0)  # the index of the last placeholder

        self._cache = EntryCache(store)
        self._sizes = SizeSamples(self._first, len(self), store.size())

        self._pending = LogBatch()
        # The last entry that the store holds once the batches taken so far are written.
        self._taken = self._last

        # The last entry that is known to be on disk.
        self.synced_index = self._last
        # The last entry that Raft treats as stored. It exceeds `synced_index` only with
        # `durability: interval`.
        self.flushed_index = self._last
        # The flags on disk, which record for example that this node has lost entries.
        self.flags = dict(store.flags)
        # (index, term) of the newest entry that changed the cluster's members. The store records
        # this outside the log, so that the loss of that entry can be detected.
        self.noted = (0, 0) if store.note is None else store.note.members
        self._flags_taken: dict[str, int] | None = None  # the flags in the batch being written
        self._members_taken = False  # whether that batch has a membership entry

        # Batches are numbered from 1, and a batch's number is called a *mark*. An outgoing Raft
        # message can wait until the batch with a given mark is on disk.
        self._taken_count = 0
        self.flushed_mark = 0  # the number of the last batch that is on disk
        self.term_mark = 0  # the number of the batch with the current term and vote
        self.roster: Roster | None = None  # is notified of appends and truncations

    # --- what PySyncObj calls ---------------------------------------------------------------------

    def __len__(self) -> int:
        return (self._last - self._first + 1) if self._last else 0

    def __getitem__(self, item: int | slice) -> Any:
        if isinstance(item, slice):
            start, stop, step = item.indices(len(self))
            assert step == 1
            return self.entries(self._first + start, max(stop - start, 0))
        position = item + len(self) if item < 0 else item
        if not 0 <= position < len(self):
            raise IndexError(item)
        return self.entries(self._first + position, 1)[0]

    def add(self, command: bytes, index: int, term: int) -> None:
        """Appends an entry; it is on disk after the next flush."""
        assert index == self._last + 1 or not self._last, f"entry {index} after {self._last}"
        if not self._last:
            self._first = index
            self._cache.start_at(index)
        self._last = index
        self._cache.append(command, index, term)
        self._pending.entries.append((index, term, command))
        if command[:1] == MEMBERS:  # the first byte is the entry's type
            self._pending.members = index, term
        self._sizes.add(index, len(command))
        if self.roster is not None:
            self.roster.appended(index, command)

    def clear(self) -> None:
        """Raises `AssertionError`. Only PySyncObj's own snapshots would call this."""
        raise AssertionError("the log is never cleared")

    def deleteEntriesFrom(self, entryFrom: int) -> None:  # noqa: N802, N803  # PySyncObj's names
        """Drops the entries from a list position to the end, after a conflict with the leader."""
        index = self._first + entryFrom
        if index > self._last:
            return
        assert index > self._commit, f"truncating from {index}, committed up to {self._commit}"
        if self.roster is not None:
            self.roster.truncated(index)
        self._last = index - 1
        self._cache.truncate_from(index)
        # A pending entry is (index, term, command).
        self._pending.entries = [entry for entry in self._pending.entries if entry[0] < index]
        # `members` is the (index, term) of the batch's newest membership entry.
        if self._pending.members is not None and self._pending.members[0] >= index:
            self._pending.members = None
        if index <= self._taken:
            # Some of the entries are on disk or being written, so the store must drop them too.
            self._pending.truncate_from = index
            self._taken = index - 1
        self._sizes.truncate_from(index)
        self.flushed_index = min(self.flushed_index, index - 1)
        self.synced_index = min(self.synced_index, index - 1)

    def deleteEntriesTo(self, entryTo: int) -> None:  # noqa: N802, N803
        """Drops the entries before a list position, because the state includes them."""
        self.drop_below(self._first + entryTo)

    def rebase(self, entries: list[Entry], term: int) -> None:
        """Replaces the whole log with the placeholders `entries` (rule A12 in `cluster/DESIGN.md`).

        Call this only before any other change.
        If `term` is higher than the current term, it is adopted without a vote. Otherwise the term
        and the vote are kept.
        """
        assert not self.dirty, "a rebase comes before anything else"
        if term > self._term:
            self.setCurrentTerm(term, None)
        self._pending.rebase = [
            (index, entry_term, command) for command, index, entry_term in entries
        ]
        self._cache.replace(entries)
        self._first = index_of(entries[0])
        self._last = index_of(entries[-1])
        self._stand_ins_end = self._last
        self._sizes.replace(self._last, self._cache.size)
        # Nothing of the new log is on disk yet.
        self._taken = 0
        self.flushed_index = 0
        self.synced_index = 0

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:  # noqa: N802, N803
        """Sets the commit index. It is written with the next batch, but does not cause a write."""
        self._commit = raftCommitIndex

    def getRaftCommitIndex(self) -> int:  # noqa: N802
        return self._commit

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:  # noqa: N802, N803
        """Sets the term and the vote. No message may be sent until they are flushed (rule A2)."""
        self._term = term
        self._vote = votedForNodeId
        self.term_mark = self._taken_count + 1  # the number of the pending batch
        self._pending.term = term
        self._pending.vote = votedForNodeId

    def getCurrentTerm(self) -> int:  # noqa: N802
        return self._term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802
        return self._vote

    def _destroy(self) -> None:
        """Does nothing, because the store is closed by its owner."""

    # --- what the driver calls --------------------------------------------------------------------

    @property
    def first_index(self) -> int:
        """Index of the oldest entry."""
        return self._first

    @property
    def base_index(self) -> int:
        """Only the entries after this index can be sent to other nodes.

        Earlier entries were dropped or are placeholders. The log's first entry cannot be sent
        either, because an append must state the term of the entry before it.
        """
        return max(self._first, self._stand_ins_end)

    @property
    def last_index(self) -> int:
        """Index of the newest entry, flushed or not."""
        return self._last

    @property
    def last_term(self) -> int:
        """The term of the newest entry, or 0 if the log is empty."""
        cached_term = self._cache.last_term()
        if cached_term is not None:
            return cached_term
        if not len(self):
            return 0
        _command, _index, term = self.entries(self._last, 1)[0]
        return term

    def entries(self, first: int, count: int, size_max: int | None = None) -> list[Entry]:
        """Returns at most `count` entries, starting at the index `first`.

        `size_max` limits their total bytes, but never excludes the first entry.
        """
        count = min(count, self._last - first + 1)
        if count <= 0:
            return []
        return self._cache.read(first, count, size_max)

    @property
    def dirty(self) -> bool:
        """Whether something waits to be flushed."""
        pending = self._pending
        return bool(
            pending.entries
            or pending.rebase is not None
            or pending.term is not None
            or pending.truncate_from is not None
            or pending.drop_below is not None
            or pending.flags is not None
        )

    @property
    def mark(self) -> int:
        """The number of the batch that brings every change so far to disk."""
        return self._taken_count + 1 if self.dirty else self._taken_count

    def set_flags(self, flags: dict[str, int]) -> None:
        """Replaces all flags. The attribute `flags` changes only once they are on disk."""
        self._pending.flags = flags

    @property
    def flag(self) -> int:
        """The id of the stored flag that marks this log as incomplete, or 0 if there is none."""
        return loss_in(self.flags)

    @property
    def only_entries(self) -> bool:
        """Whether all unwritten changes are ordinary entries, whose sync may be postponed.

        A membership entry is not ordinary, because no node may act on it before it is on disk (rule
        L4).
        """
        pending = self._pending
        return (
            pending.term is None
            and pending.truncate_from is None
            and pending.rebase is None
            and pending.flags is None
            and pending.members is None
            and not self._members_taken
        )

    def count_unflushed(self) -> None:
        """Treats all entries as stored before they are on disk, for `durability: interval`."""
        self.flushed_index = self._last

    def take_pending(self) -> tuple[LogBatch, int]:
        """Returns the pending batch and the log's last index, and starts a new batch."""
        batch = self._pending
        self._pending = LogBatch()
        batch.commit_index = min(self._commit, self._last)
        self._taken = self._last
        self._taken_count += 1
        self._flags_taken = batch.flags
        self._members_taken = batch.members is not None
        return batch, self._last

    def flushed(self, last_index: int) -> None:
        """Records that the batch which `take_pending` returned with `last_index` is on disk.

        Entries that were truncated during the write do not count, even if their indexes were
        reused.
        """
        self.flushed_mark = self._taken_count
        self._members_taken = False
        if self._flags_taken is not None:
            self.flags = self._flags_taken
            self._flags_taken = None
        # `_taken` is below `last_index` if some of the entries were truncated during the write.
        self.synced_index = max(self.synced_index, min(last_index, self._taken))
        self.flushed_index = max(self.flushed_index, self.synced_index)

    def forget_applied(self, applied_index: int) -> None:
        """Evicts applied entries from the cache if it is too large.

        A node that is far behind also evicts committed entries, and reads them again to apply them.
        Entries that are not synced always stay in the cache.
        """
        cache = self._cache
        if cache.size > MEMORY_SIZE_MAX:
            cache.evict_below(min(applied_index, self.synced_index), MEMORY_SIZE_MAX // 2)
        if cache.size > 2 * MEMORY_SIZE_MAX:
            cache.evict_below(min(self._commit, self.synced_index), MEMORY_SIZE_MAX)

    def drop_below(self, index: int) -> None:
        """Drops the entries before `index`, but always keeps the last two synced entries."""
        index = min(index, self.synced_index - 1)
        if index <= self._first:
            return
        self._first = index
        self._cache.drop_below(index)
        self._pending.drop_below = index
        self._sizes.drop_below(index)

    def delete_dropped(self) -> None:
        """Asks for a batch that deletes some of the dropped entries from the disk."""
        # The store deletes a limited number per batch, so the same bound is requested again.
        self._pending.drop_below = self._first

    def tail_start(self, size: int) -> int:
        """Returns the index at which the last `size` bytes of the log begin.

        It is accurate to a MiB, and less accurate for entries that were written before startup.
        """
        return self._sizes.tail_start(size, self._first)

    @property
    def size(self) -> int:
        """Bytes of the entries in the log, to within a MiB."""
        return self._sizes.size_from(self._first)

    @property
    def pending_size(self) -> int:
        """Bytes of entries that no flush has taken yet."""
        return sum(len(command) for _, _, command in self._pending.entries)

    @property
    def appended_size(self) -> int:
        """Bytes of all entries that were ever appended."""
        return self._sizes.appended
