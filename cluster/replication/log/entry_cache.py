"""Keeps the newest entries of the Raft log in memory, and reads older ones from disk.

`LogJournal` reports each change of the log to this cache, and decides when to evict entries.
"""

from cluster.storage.log.log_store import LogStore

# (command, index, term), as in PySyncObj. `LogStore` and `LogBatch` use (index, term, command).
Entry = tuple[bytes, int, int]


class EntryCache:
    """The newest entries of the log, without gaps. Entries that are not on disk are always here."""

    def __init__(self, store: LogStore) -> None:
        self._store = store
        self._recent: list[Entry] = []  # the newest entries
        self._recent_first: int = store.last_index + 1  # the index of `_recent[0]`
        self.size = 0  # the bytes in `_recent`
        self._reread: list[Entry] = []  # the older entries that were last read from disk

    def start_at(self, index: int) -> None:
        """Sets the index of the first entry that an empty log will receive."""
        self._recent_first = index

    def append(self, command: bytes, index: int, term: int) -> None:
        """Adds the log's newest entry."""
        self._recent.append((command, index, term))
        self.size += len(command)

    def replace(self, entries: list[Entry]) -> None:
        """Replaces all entries, because the log now consists of `entries`."""
        self._reread = []
        self._recent = list(entries)
        self.size = _total_size(entries)
        self._recent_first = index_of(entries[0])

    def truncate_from(self, index: int) -> None:
        """Drops the entry at `index` and all later entries."""
        self._reread = []
        kept = max(index - self._recent_first, 0)
        self.size -= _total_size(self._recent[kept:])
        del self._recent[kept:]
        self._recent_first = min(self._recent_first, index)

    def drop_below(self, index: int) -> None:
        """Drops the entries before `index`."""
        dropped = max(index - self._recent_first, 0)
        self.size -= _total_size(self._recent[:dropped])
        del self._recent[:dropped]
        self._recent_first = max(self._recent_first, index)

    def evict_below(self, index: int, kept_size: int) -> None:
        """Evicts entries before `index`, until at most `kept_size` bytes are cached."""
        count = 0
        size = self.size
        for command, entry_index, _ in self._recent:
            if size <= kept_size or entry_index >= index:
                break
            size -= len(command)
            count += 1
        del self._recent[:count]
        self._recent_first += count
        self.size = size

    def last_term(self) -> int | None:
        """Returns the term of the newest entry, or None if the cache is empty."""
        if self._recent:
            _command, _index, term = self._recent[-1]
            return term
        return None

    def read(self, first: int, count: int, size_max: int | None) -> list[Entry]:
        """Returns up to `count` entries from the index `first`. That range must be in the log.

        `size_max` limits their total bytes, but never excludes the first entry.
        """
        found: list[Entry] = []
        if first < self._recent_first:
            uncached_count = min(count, self._recent_first - first)
            found = self._read_from_disk(first, uncached_count, size_max)
            if len(found) < uncached_count or len(found) == count:
                # Either the read stopped at `size_max`, or no cached entries are needed.
                return _within(found, size_max)
            first = first + len(found)
            count = count - len(found)
        start = first - self._recent_first
        found += self._recent[start : start + count]
        return _within(found, size_max)

    def _read_from_disk(self, first: int, count: int, size_max: int | None) -> list[Entry]:
        """Returns entries that are too old to be in `_recent`.

        A call with `size_max` keeps the entries in `_reread`, where the next such call looks first.
        This speeds up applying a long log: Raft may run out of time before it has applied all
        entries that it read, and then requests the rest again.
        """
        entries = self._reread
        has_first = bool(entries) and index_of(entries[0]) <= first <= index_of(entries[-1])
        if size_max is None or not has_first:
            stored = self._store.read(first, count, size_max)
            entries = [(command, index, term) for index, term, command in stored]
            if size_max is None:
                return entries
            self._reread = entries
        offset = (first - index_of(entries[0])) if entries else 0
        return entries[offset : offset + count]


def _total_size(entries: list[Entry]) -> int:
    """Returns the total size of the entries' commands, in bytes."""
    return sum(len(command) for command, _, _ in entries)


def index_of(entry: Entry) -> int:
    """Returns an entry's index in the log."""
    _command, index, _term = entry
    return index


def _within(entries: list[Entry], size_max: int | None) -> list[Entry]:
    """Returns the leading entries that fit into `size_max` bytes, but at least one."""
    if size_max is not None:
        size = 0
        for position, entry in enumerate(entries):
            size += len(entry[0])  # the entry's command
            if size > size_max and position:  # the entry at position 0 is always returned
                return entries[:position]
    return entries
