"""Data that cannot be read is an error of every call that needs it, and never looks missing."""

import errno
import os
import resource
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from unittest.mock import patch

import pytest

from cluster.storage.errors import DataDamaged, StorageError, StorageFailed
from cluster.storage.leveldb.binding import plyvel
from cluster.storage.leveldb.database import Database
from cluster.storage.state.gaps.keeper import GapKeeper
from cluster.storage.state.gaps.reader import StateReader
from tests.integration.storage.damage import flip

COUNT = 2_000
PAIRS = [(b"d%05d" % number, b"x" * 50) for number in range(COUNT)]


def build(directory: Path) -> Path:
    """One table with all pairs; its file."""
    database = Database.open(directory, create=True, bloom_filter_bits=10)
    database.write(PAIRS)
    database.compact_range(b"a", b"z")
    database.close()
    return max(directory.glob("*.ldb"), key=lambda path: path.stat().st_size)


def many(database: Database) -> list[tuple[bytes, bytes]]:
    values = GapKeeper(database, 1).get_many([key for key, _ in PAIRS])
    return [(key, value) for (key, _), value in zip(PAIRS, values, strict=True) if value]


def by_reader(database: Database) -> list[tuple[bytes, bytes]]:
    with closing(StateReader(GapKeeper(database, 1).lookup)) as reader:
        return [(key, reader.get(key[1:]) or b"") for key, _ in PAIRS]


READS: dict[str, Callable[[Database], list[tuple[bytes, bytes]]]] = {
    "scan": lambda database: list(database.iterate()),
    "range": lambda database: list(database.iterate(b"d", b"e")),
    "many": many,
    "reader": by_reader,
    "gets": lambda database: [(key, database.get(key) or b"") for key, _ in PAIRS],
}


def wrong_reads(directory: Path) -> list[str]:
    """The calls that gave something else than all pairs or an error."""
    try:
        database = Database.open(directory, create=False, bloom_filter_bits=10)
    except StorageError:
        return []
    wrong = []
    try:
        for name, read in READS.items():
            try:
                if read(database) != PAIRS:
                    wrong.append(name)
            except StorageError:
                continue
        try:
            if database.last(b"d", b"e") != PAIRS[-1]:
                wrong.append("last")
        except StorageError:
            pass
    finally:
        database.close()
    return wrong


@pytest.mark.lengthy
def test_one_bit_anywhere_in_a_table(tmp_path: Path) -> None:
    table = build(tmp_path / "state")
    size = table.stat().st_size
    # In the data, and more of them at the end, where filter, index and footer are.
    places = [*range(0, size, 9_001), *range(size - 4_000, size, 197), *range(size - 48, size, 5)]
    wrong = {}
    for place in places:
        flip(table, place, place % 8)
        found = wrong_reads(tmp_path / "state")
        if found:
            wrong[place] = found
        flip(table, place, place % 8)
    assert wrong == {}
    assert wrong_reads(tmp_path / "state") == []


def test_the_last_block(tmp_path: Path) -> None:
    """Nothing is readable behind it, which looked like the end."""
    table = build(tmp_path / "state")
    flip(table, table.read_bytes().rfind(b"x" * 50) + 10)
    database = Database.open(tmp_path / "state", create=False)
    for start in (b"d", PAIRS[-1][0]):
        with pytest.raises(DataDamaged, match="checksum"):
            list(database.iterate(start, b"e"))
    with pytest.raises(DataDamaged, match="checksum"):
        database.last(b"d", b"e")
    with pytest.raises(DataDamaged, match="checksum"):
        GapKeeper(database, 1).get_many([key for key, _ in PAIRS[-20:]])
    with pytest.raises(DataDamaged, match="checksum"):
        by_reader(database)
    database.close()


@contextmanager
def no_free_descriptor() -> Iterator[None]:
    """This process can open no further file."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowest_free = os.open("/dev/null", os.O_RDONLY)
    os.close(lowest_free)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest_free, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.parametrize("name", READS)
def test_no_file_descriptor_is_free(tmp_path: Path, name: str) -> None:
    """Tables that were not read yet cannot be opened. They are neither damaged nor empty."""
    for number in range(3):  # with a fourth table LevelDB would begin to merge, and open them
        database = Database.open(tmp_path / "state", create=number == 0)
        database.write(PAIRS[number::3])
        database.close()
    database = Database.open(tmp_path / "state", create=False)
    with no_free_descriptor(), pytest.raises(StorageFailed):
        READS[name](database)
    assert READS[name](database) == PAIRS
    database.close()


def test_damage_that_a_compaction_meets_is_no_failed_disk(tmp_path: Path) -> None:
    """LevelDB merges tables by itself, and refuses all writes when it cannot: opening the database
    again would end the same way, for ever."""
    table = build(tmp_path / "state")
    flip(table, table.read_bytes().rfind(b"x" * 50) + 10)
    database = Database.open(tmp_path / "state", create=False)
    database.write(PAIRS)
    with suppress(StorageError):
        database.compact_range(b"a", b"z")
    with pytest.raises(DataDamaged, match="checksum") as caught:
        database.write(PAIRS)
    assert caught.value.path == table
    with pytest.raises(StorageFailed, match="accepts no writes"):
        database.write(PAIRS)
    database.close()


def test_an_error_of_the_device_that_only_leveldb_has_met_may_pass(tmp_path: Path) -> None:
    table = build(tmp_path / "database")
    error = plyvel.IOError(f"IO error: {table}: {os.strerror(errno.EIO)}".encode())

    with patch.object(plyvel, "DB", side_effect=error), pytest.raises(StorageFailed) as raised:
        Database.open(table.parent, create=False)

    assert raised.value.errno == errno.EIO
    assert raised.value.may_pass
