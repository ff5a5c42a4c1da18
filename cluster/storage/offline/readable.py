"""Reads the records of a damaged LevelDB database directly from its files.

LevelDB's own repair is of no use here. It ignores the checksums of write-ahead files, drops a whole
table after a read error, and does not report what it has dropped.

Every change has a sequence number, so the newest readable change of each key wins. If a newer one
was lost, an older value reappears.
"""

import heapq
import math
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import groupby
from operator import itemgetter
from pathlib import Path

from cluster.storage.errors import DataDamaged, StorageFailed
from cluster.storage.folder.files import is_there
from cluster.storage.leveldb.changes import Change, changes_in_batch, changes_in_block, read_varint
from cluster.storage.leveldb.manifest import live_logs, read_manifest, table_path
from cluster.storage.leveldb.table import TRAILER_SIZE, data_blocks
from cluster.storage.leveldb.wal import masked_crc, readable_records, scan_data

_RESTART_INTERVAL = 16  # LevelDB's default number of entries for each restart point of a block
_RESTART_SIZE = 4
_FIRST_RESTART = bytes(_RESTART_SIZE)  # follows a block's entries; no entry begins like this


class ReadableFiles:
    """The intact parts of a database's files. A read error raises OSError, and is never skipped.

    `is_complete` is false if a part is unreadable, or is known to be missing.
    """

    def __init__(self, directory: Path) -> None:
        tables, logs = _files_in_use(directory)
        self.is_complete = True
        self._blocks: dict[Path, list[tuple[int, int]]] = {}
        for path in tables:
            self._blocks[path], is_whole = _intact_blocks(path)
            self.is_complete &= is_whole
        self._newest: list[Change] = []
        for path in logs:
            self._read_log(path)
        self._newest.sort(key=_order)

    def _read_log(self, path: Path) -> None:
        content = path.read_bytes()
        if scan_data(path, content).later_survives:
            self.is_complete = False
        for batch in readable_records(content):
            self._newest += changes_in_batch(batch)

    def pairs(self) -> Iterator[tuple[bytes, bytes]]:
        """Yields each key with its newest readable value, in ascending order."""
        sources: list[Iterable[Change]] = [self._newest]
        sources += [_changes_in_table(path, blocks) for path, blocks in self._blocks.items()]
        for key, changes in groupby(heapq.merge(*sources, key=_order), key=itemgetter(0)):
            _, _, value = next(changes)
            if value is not None:
                yield key, value


_order = itemgetter(0, 1)


def _files_in_use(directory: Path) -> tuple[list[Path], list[Path]]:
    """Returns the tables and the write-ahead files that the manifest lists, or else all."""
    with suppress(DataDamaged):
        manifest = read_manifest(directory)
        logs = list(live_logs(directory, manifest))
        # A manifest that has lost its end names files that were deleted since.
        has_its_log = any(int(path.stem) == manifest.log_number for path in logs)
        if has_its_log and manifest.bad is None:
            return [table_path(directory, number) for number in manifest.tables], logs
    numbered = sorted(path for path in directory.iterdir() if path.stem.isdecimal())
    tables = [path for path in numbered if path.suffix in (".ldb", ".sst")]
    return tables, [path for path in numbered if path.suffix == ".log"]


def _intact_blocks(path: Path) -> tuple[list[tuple[int, int]], bool]:
    """Returns the (offset, size) of a table's intact data blocks, and whether these are all."""
    content = path.read_bytes() if is_there(path) else b""
    try:
        blocks = data_blocks(path, content)
    except DataDamaged:
        return list(_leading_blocks(content)), False
    intact = [block for block in blocks if _is_intact(content, *block)]
    return intact, len(intact) == len(blocks)


def _leading_blocks(content: bytes) -> Iterator[tuple[int, int]]:
    """Finds the blocks of a table whose index is lost, up to the first that is not intact."""
    start = 0
    with suppress(ValueError):
        while (size := _size_of_block(content, start)) and _is_intact(content, start, size):
            yield start, size
            start += size + TRAILER_SIZE


def _size_of_block(content: bytes, start: int) -> int:
    """Measures a block by its entries, or returns 0 if it has none. Raises ValueError."""
    offset = start
    entry_count = 0
    while not content.startswith(_FIRST_RESTART, offset):
        _shared_key_size, offset = read_varint(content, offset)
        key_size, offset = read_varint(content, offset)
        value_size, offset = read_varint(content, offset)
        offset += key_size + value_size
        entry_count += 1
    restart_count = math.ceil(entry_count / _RESTART_INTERVAL)
    # The restart points are followed by their count.
    return offset - start + (restart_count + 1) * _RESTART_SIZE if entry_count else 0


def _is_intact(content: bytes, start: int, size: int) -> bool:
    checked_end = start + size + 1  # the checksum also covers the trailer's first byte
    checksum = content[checked_end : start + size + TRAILER_SIZE]
    return checksum == masked_crc(content[start:checked_end]).to_bytes(4, "little")


def _changes_in_table(path: Path, blocks: list[tuple[int, int]]) -> Iterator[Change]:
    for start, size in blocks:
        # All tables are merged at once, so none of them stays open or in memory.
        with path.open("rb", buffering=0) as file:
            file.seek(start)
            block = file.read(size + TRAILER_SIZE)
        if not _is_intact(block, 0, size):
            raise StorageFailed(f"two reads of {path} have returned different data")
        yield from changes_in_block(block[:size])
