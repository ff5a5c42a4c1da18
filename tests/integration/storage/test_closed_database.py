"""A closed database is read without LevelDB, gives the same pairs, and needs no disk space."""

import errno
import os
import random
from contextlib import closing
from pathlib import Path

import pytest

from cluster.storage.directory import DataDirectory
from cluster.storage.errors import DataDamaged
from cluster.storage.leveldb.database import Database
from cluster.storage.leveldb.manifest import read_manifest
from cluster.storage.leveldb.opening import Condition, check_folder
from cluster.storage.leveldb.wal import WalReader
from taskq.limits import KIB
from tests.integration.storage import damage


def random_key(chance: random.Random) -> bytes:
    """Returns one of about 3,000 keys. Some are prefixes of others, and some have long sizes."""
    prefix = chance.choice([b"", b"\xff", b"long" * 40])
    return prefix + str(chance.randrange(1000)).encode()


def fill(directory: Path, chance: random.Random) -> None:
    """Spreads puts and deletions over several levels of tables, and a write-ahead file."""
    with closing(Database.open(directory, create=True, write_buffer_size=64 * KIB)) as database:
        for batch_number in range(60):
            sizes = chance.choices([0, 5, 200, 20_000], weights=[5, 20, 20, 2], k=100)
            puts = [(random_key(chance), chance.randbytes(size)) for size in sizes]
            database.write(puts, [random_key(chance) for _ in range(40)])
            if batch_number == 45:
                database.compact_range(None, None)


@pytest.mark.parametrize("seed", range(3))
def test_a_closed_database_reads_as_leveldb_does(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    directory = tmp_path / "database"
    fill(directory, chance)
    assert len({place.level for place in read_manifest(directory).places.values()}) > 1
    ranges = [sorted([random_key(chance), random_key(chance)]) for _ in range(10)]
    keys = [random_key(chance) for _ in range(50)]

    def read_all(database: Database) -> list[object]:
        return [
            list(database.iterate()),
            [list(database.iterate(start, stop)) for start, stop in ranges],
            [list(database.iterate_back(start, stop)) for start, stop in ranges],
            [database.get(key) for key in keys],
        ]

    read_closed: list[object] = []
    before = damage.content(directory)
    check_folder(directory, lambda database, _: read_closed.extend(read_all(database)))
    assert damage.content(directory) == before
    with closing(Database.open(directory, create=False)) as database:
        assert read_closed == read_all(database)


def test_a_manifest_that_ends_after_its_first_record_is_refused(tmp_path: Path) -> None:
    directory = tmp_path / "database"
    Database.open(directory, create=True).close()
    manifest = read_manifest(directory).path
    reader = WalReader(manifest.read_bytes())
    next(reader.records())
    os.truncate(manifest, reader.end)

    def accept(database: Database, condition: Condition) -> None:
        pass

    with pytest.raises(DataDamaged, match=manifest.name):
        check_folder(directory, accept)


def test_checking_a_folder_creates_no_file_and_no_link(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*args: object) -> None:
        raise OSError(errno.EPERM, "Operation not permitted")

    with DataDirectory.open(tmp_path, "n1") as directory:
        log, state = directory.open_stores()
        state.write({b"p1": bytes(100 * KIB)}, 1, (0, 1), 0)
        log.close()
        state.close()
        for name in ("link", "symlink", "mkdir"):
            monkeypatch.setattr(os, name, refuse)
        log, state = directory.open_stores()
        with closing(log), closing(state):
            assert state.get(b"p1") == bytes(100 * KIB)
