"""Reads a closed LevelDB database directly from its files, without changing any of them.

LevelDB has no read-only mode: it rewrites files whenever it opens a database. This reader returns
the pairs that LevelDB would return. Each change has a sequence number, and the newest change of a
key wins, whether it is in a table or in a write-ahead file.
"""

import heapq
from bisect import bisect_left
from collections.abc import Generator, Iterable, Iterator, Mapping
from functools import lru_cache
from itertools import chain, groupby
from operator import itemgetter
from pathlib import Path

from cluster.storage.errors import DataDamaged
from cluster.storage.leveldb.changes import Change, changes_in_batch
from cluster.storage.leveldb.database import Database
from cluster.storage.leveldb.manifest import Manifest, table_path
from cluster.storage.leveldb.table import TableReader
from cluster.storage.leveldb.wal import WalReader

# The number of tables whose index stays in memory. A check reads the same few ranges repeatedly.
CACHED_TABLE_COUNT = 32


class ClosedDatabase(Database):
    """A read-only `Database`. It has `get` and the scans.

    `logs` maps the write-ahead files, oldest first, to the size of their valid part. The
    constructor and the reads raise DataDamaged or OSError.
    """

    def __init__(self, directory: Path, manifest: Manifest, logs: Mapping[Path, int]) -> None:
        super().__init__(None, directory)
        self.fail("it is only being checked")
        if not manifest.is_complete:
            raise DataDamaged(manifest.path, "its last records are missing", offset=manifest.end)
        self._manifest = manifest
        self._table = lru_cache(CACHED_TABLE_COUNT)(self._open_table)
        self._logged: dict[bytes, Change] = {}  # the newest change of each key
        for path, size in logs.items():
            self._read_log(path, size)
        self._logged_keys = sorted(self._logged)

    def _open_table(self, number: int) -> TableReader:
        return TableReader(table_path(self.directory, number), self._manifest.tables[number])

    def _read_log(self, path: Path, size: int) -> None:
        reader = WalReader(path.read_bytes()[:size])
        for record in reader.records():
            try:
                self._logged.update({change[0]: change for change in changes_in_batch(record.data)})
            except ValueError as error:
                raise DataDamaged(path, str(error), offset=record.offset) from error
        if reader.bad is not None:
            raise DataDamaged(path, "a batch is unreadable", offset=reader.bad)

    def get(self, key: bytes) -> bytes | None:
        pair = self.last(key, key + b"\0")
        return None if pair is None else pair[1]

    def iterate(
        self, start: bytes | None = None, stop: bytes | None = None, *, fill_cache: bool = True
    ) -> Generator[tuple[bytes, bytes]]:
        previous_key = None
        for key, _, value in self._changes(start or b"", stop, reverse=False):
            if key != previous_key and value is not None:
                yield key, value
            previous_key = key

    def iterate_back(self, start: bytes, stop: bytes) -> Generator[tuple[bytes, bytes]]:
        for key, changes in groupby(self._changes(start, stop, reverse=True), itemgetter(0)):
            _, _, value = min(changes)
            if value is not None:
                yield key, value

    def _changes(self, start: bytes, stop: bytes | None, *, reverse: bool) -> Iterable[Change]:
        """Returns all changes of the keys in a range, in order."""
        first = bisect_left(self._logged_keys, start)
        end = None if stop is None else bisect_left(self._logged_keys, stop)
        keys = self._logged_keys[first:end]
        logged = map(self._logged.__getitem__, reversed(keys) if reverse else keys)
        runs = [
            chain.from_iterable(self._blocks(numbers, start, stop, reverse=reverse))
            for numbers in self._manifest.runs(start, stop)
        ]
        return heapq.merge(logged, *runs, reverse=reverse)

    def _blocks(
        self, numbers: list[int], start: bytes, stop: bytes | None, *, reverse: bool
    ) -> Iterator[list[Change]]:
        for number in reversed(numbers) if reverse else numbers:
            yield from self._table(number).blocks(start, stop, reverse=reverse)
