"""In-memory replacements for `LogStore` and `StateStore`.

Only completed writes survive a simulated crash. As in the real stores, log batches go through
`plan_batch`, and a handle is unusable after a failure.
"""

import uuid
from collections.abc import Iterator, Mapping, Sequence
from types import SimpleNamespace

from cluster.storage.errors import StorageFailed
from cluster.storage.log.log_plan import plan_batch
from cluster.storage.log.log_records import (
    Entry,
    Head,
    LogBatch,
    entry_command,
    entry_index,
    entry_key,
    entry_term,
)
from taskq.machine.records.view import MemoryView


class Disk:
    """The stored log and state. `history` keeps every entry that was ever written, for checks."""

    def __init__(self) -> None:
        self.id = uuid.uuid4().hex
        self.records: dict[bytes, bytes] = {}
        self.head = Head(1)
        self.batches = 0
        self.state = MemoryView()
        self.state_index = 0
        self.state_terms = (0, 0)
        self.state_digest = 0
        self.history: dict[int, tuple[int, bytes]] = {}
        self.members = (0, 0)

    def note_members(self, members: tuple[int, int]) -> None:
        """Records the members, which are stored outside the log."""
        self.members = members

    def entries(self) -> list[Entry]:
        """Returns the entries that the log holds now."""
        indices = range(self.head.first, self.head.last + 1) if self.head.last else ()
        records = [(index, self.records[entry_key(index)]) for index in indices]
        return [(index, entry_term(record), entry_command(record)) for index, record in records]


class MemoryLog:
    """An open log on a `Disk`."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self.note = disk
        self._failed = False
        self._load_head()

    def _load_head(self) -> None:
        head = self._disk.head
        self.first_index = head.first
        self.last_index = head.last
        self.term = head.term
        self.vote = head.vote
        self.commit_index = head.commit_index
        self.flags = dict(head.flags)

    def _term_at(self, index: int) -> int:
        return entry_term(self._disk.records[entry_key(index)]) if index else 0

    def write(self, batch: LogBatch) -> None:
        if self._failed:
            raise StorageFailed("written after a failed write")
        disk = self._disk
        last_term = self._term_at(disk.head.last)
        plan = plan_batch(disk.head, last_term, batch, 1, self._term_at)
        if batch.members is not None:
            disk.note_members(batch.members)
        for key in plan.deletes:
            disk.records.pop(key, None)
        for key, record in plan.puts:
            disk.records[key] = record
            index = entry_index(key)
            disk.history[index] = (entry_term(record), entry_command(record))
        assert plan.head.term >= disk.head.term, "the term went back"
        disk.head = plan.head
        disk.batches += 1
        self._load_head()

    def fail(self) -> None:
        """Makes all further writes fail, as they do in LevelDB after a failed write."""
        self._failed = True

    def read(self, first: int, count: int, size_max: int | None = None) -> list[Entry]:
        if first < self.first_index or first < 1:
            raise LookupError(f"entry {first} is not in the log")
        entries: list[Entry] = []
        size = 0
        for index in range(first, min(first + count, self.last_index + 1)):
            record = self._disk.records[entry_key(index)]
            size += len(record)
            if size_max is not None and size > size_max and entries:
                break
            entries.append((index, entry_term(record), entry_command(record)))
        return entries

    def size(self) -> int:
        return sum(map(len, self._disk.records.values()))


class MemoryState:
    """An open state on a `Disk`."""

    wants_search = False

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._failed = False
        self.index = disk.state_index
        self.terms = disk.state_terms
        self.digest = disk.state_digest

    def reader(self) -> SimpleNamespace:
        """Returns a snapshot, which does not see later writes."""
        values = dict(self._disk.state.values)
        return SimpleNamespace(get=values.get, close=values.clear)

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]:
        return [self.get(key) for key in wanted]

    def get(self, key: bytes) -> bytes | None:
        return self._disk.state.get(key)

    def iterate(
        self, prefix: bytes = b"", start: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        for key in self._keys(prefix):
            if key >= (start or b""):
                yield key, self._disk.state.values[key]

    def iterate_back(self, prefix: bytes, before: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        for key in reversed(self._keys(prefix)):
            if before is None or key < before:
                yield key, self._disk.state.values[key]

    def _keys(self, prefix: bytes) -> list[bytes]:
        state = self._disk.state
        return [key for key, _ in state.scan(prefix, None, len(state.values))]

    def write(
        self,
        changes: Mapping[bytes, bytes | None],
        index: int,
        terms: tuple[int, int],
        digest: int,
    ) -> None:
        if self._failed:
            raise StorageFailed("written after a failed write")
        assert index >= self.index, "the state went back"
        assert index <= self._disk.head.last, "the state is ahead of the log"
        for key, value in changes.items():
            if value is None:
                self._disk.state.delete(key)
            else:
                self._disk.state.put(key, value)
        self.index = index
        self.terms = terms
        self.digest = digest
        self._disk.state_index = index
        self._disk.state_terms = terms
        self._disk.state_digest = digest

    def fail(self) -> None:
        self._failed = True
