"""A compaction has short steps, and leaves out ranges that are not worth their cost."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from cluster.storage.leveldb import compaction as module
from cluster.storage.leveldb.compaction import compaction
from cluster.storage.leveldb.database import Database

VALUE_SIZE, STEP_SIZE = 10_000, 500_000


@pytest.fixture
def database(tmp_path: Path) -> Iterator[Database]:
    with closing(Database.open(tmp_path / "db", create=True)) as opened:
        yield opened


def fill(database: Database, prefix: bytes, count: int) -> list[bytes]:
    """The keys have a long common beginning, as ids of one hour have."""
    keys = [prefix + bytes(6) + number.to_bytes(10) for number in range(count)]
    database.write([(key, random.randbytes(VALUE_SIZE)) for key in keys])
    return keys


def test_a_large_range_takes_several_steps(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "STEP_SIZE_MAX", STEP_SIZE)
    fill(database, b"a", 400)  # not deleted: the first step would remove a range this small
    sizes = list(compaction(database, [(b"a", b"b")]))
    assert max(sizes) <= STEP_SIZE + 2 * VALUE_SIZE
    assert sum(sizes) == pytest.approx(400 * VALUE_SIZE, rel=0.02)


def test_ranges_with_little_in_them_are_left_out(database: Database) -> None:
    fill(database, b"a", 300)
    keys = fill(database, b"b", 1) + fill(database, b"d", 100)
    database.compact_range(None, None)
    database.write([], keys)
    _, size = compaction(database, [(b"b", b"c"), (b"c", b"d"), (b"d", b"e")])
    assert size >= 99 * VALUE_SIZE
    assert database.approximate_size(b"d", b"e") == 0
    assert len(list(database.iterate())) == 300
