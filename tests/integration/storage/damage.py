"""Builds data folders with known contents, and damages them as a failing disk would."""

import random
import shutil
from pathlib import Path

from cluster.storage.leveldb.wal import HEAD_SIZE, WalReader
from cluster.storage.log.log_records import LogBatch
from cluster.storage.log.log_store import LogStore
from cluster.storage.state.state_store import StateStore

UNTOUCHED_BY_RULE = {"LOG", "LOG.old", "LOCK"}  # These files of LevelDB hold no data.


def command(index: int, size: int = 300) -> bytes:
    """Returns reproducible bytes for the entry at `index`, which differ for every index."""
    return random.Random(index).randbytes(size)


def write_entries(log: LogStore, first: int, last: int, size: int = 300) -> None:
    """Writes the entries from `first` to `last`, each in its own batch."""
    for index in range(first, last + 1):
        log.write(LogBatch(entries=[(index, 1, command(index, size))], commit_index=index - 1))


def build_log(root: Path, entries: int = 120, *, size: int = 300) -> None:
    """Creates a log and its witness in `root`, with a vote and then one entry per batch.

    Everything is in a single write-ahead file.
    """
    root.mkdir(parents=True, exist_ok=True)
    log = LogStore.open(root / "log", root / "witness")
    log.write(LogBatch(term=1, vote="n1"))
    write_entries(log, 1, entries, size)
    log.close()


def settle(root: Path) -> None:
    """Opens and closes the log, which moves the contents of its write-ahead file into tables."""
    LogStore.open(root / "log", root / "witness").close()


def build_state(root: Path, batches: int = 60) -> None:
    """Creates a state in `root`. Batch N sets `key-N` and `shared`, and has the index N."""
    root.mkdir(parents=True, exist_ok=True)
    state = StateStore.open(root / "state")
    for index in range(1, batches + 1):
        state.write({b"key-%d" % index: command(index), b"shared": b"%d" % index}, index, (1, 1), 0)
    state.close()


def wal(directory: Path) -> Path:
    """Returns the path of the current write-ahead file."""
    return max(directory.glob("*.log"), key=lambda path: path.name)


def record_offsets(path: Path) -> list[int]:
    """Returns the offset of each record in a write-ahead file."""
    return [record.offset for record in WalReader(path.read_bytes()).records()]


def flip(path: Path, offset: int, bit: int = 0) -> None:
    """Flips a bit of the byte at `offset`."""
    data = bytearray(path.read_bytes())
    data[offset] ^= 1 << bit
    path.write_bytes(data)


def flip_length(path: Path, record: int, bit: int = 8) -> int:
    """Flips a bit in the length of a record, and returns the record's offset."""
    offset = record_offsets(path)[record]
    flip(path, offset + 4 + bit // 8, bit % 8)
    return offset


def flip_value(path: Path, record: int) -> int:
    """Flips a bit in the value of a record, and returns the record's offset."""
    offset = record_offsets(path)[record]
    flip(path, offset + HEAD_SIZE + 60)
    return offset


def cut(path: Path, size: int) -> None:
    """Truncates a file to `size` bytes."""
    data = path.read_bytes()
    path.write_bytes(data[:size])


def content(root: Path) -> dict[str, bytes]:
    """Returns the contents of the data files under `root`, by their relative paths."""
    return {
        str(path.relative_to(root)): path.read_bytes()
        for path in sorted(root.rglob("*"))
        if path.is_file() and path.name not in UNTOUCHED_BY_RULE
    }


def clone(source: Path, target: Path) -> Path:
    shutil.copytree(source, target)
    return target


def assert_holds(log: LogStore, last: int, size: int = 300) -> None:
    """Asserts that the log has exactly the entries 1 to `last`, as `build_log` wrote them."""
    assert (log.first_index, log.last_index) == (1, last)
    assert log.read(1, last) == [(index, 1, command(index, size)) for index in range(1, last + 1)]
    assert (log.term, log.vote) == (1, "n1")
