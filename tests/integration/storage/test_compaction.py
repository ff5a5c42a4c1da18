"""Whatever was deleted or overwritten, a database comes back to about the size of its records."""

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest

from cluster.storage.errors import StorageFailed
from cluster.storage.leveldb import compaction
from cluster.storage.leveldb.database import Database
from cluster.storage.state.state_store import StateStore
from taskq.limits import MIB

GIB = 1024 * MIB


@pytest.fixture
def state(tmp_path: Path) -> Iterator[StateStore]:
    with closing(StateStore.open(tmp_path / "state")) as opened:
        yield opened


def write(state: StateStore, keys: list[bytes], value: bytes | None) -> None:
    count = 2 * MIB // (len(value or b"") + 40)
    for start in range(0, len(keys), count):
        state.write(dict.fromkeys(keys[start : start + count], value), 1, (1, 1), 0)


def fill(state: StateStore, prefix: bytes, count: int, size: int = 10_000) -> list[bytes]:
    """The keys have a long common beginning, as ids of one hour have."""
    keys = [prefix + bytes(6) + number.to_bytes(10) for number in range(count)]
    write(state, keys, bytes(size))
    return keys


def compact(state: StateStore, free: int = GIB) -> list[tuple[bytes, bytes]]:
    """One pass; the ranges that it compacted."""
    original = Database.compact_range
    with mock.patch.object(Database, "compact_range", autospec=True, side_effect=original) as spy:
        list(state.compactor.steps(lambda: free))
    return [(start, stop) for (_, start, stop), _ in spy.call_args_list if start != stop]


def folder_size(state: StateStore) -> int:
    return state._db.file_size("")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_any_pattern_of_deletions_gives_its_space_back(tmp_path: Path, seed: int) -> None:
    draw, sizes = random.Random(seed), {}
    for _ in range(3):
        with closing(StateStore.open(tmp_path / "state")) as state:
            for _ in range(draw.randrange(4)):
                size, prefix = draw.choice([0, 300, 5_000, MIB]), draw.randbytes(1)
                count = draw.randrange(2, 40) * MIB // (size + 800)
                keys = [prefix + draw.randbytes(16) for _ in range(count)]
                write(state, draw.choice([keys, sorted(keys)]), bytes(size))
                sizes |= dict.fromkeys(keys, size)
                share, value = draw.choice([0.6, 0.99, 1]), draw.choice([None, None, b"x"])
                chosen = [key for key in sizes if draw.random() < share]
                write(state, chosen, value)
                sizes |= dict.fromkeys(chosen, 1 if value else -1)
                sizes = {key: size for key, size in sizes.items() if size >= 0}
            if draw.random() < 0.3:
                continue  # left to the next process
            compact(state)
            assert folder_size(state) < 1.3 * state.compactor.live_size + 2 * MIB
            assert folder_size(state) < 2 * (17 * len(sizes) + sum(sizes.values())) + 4 * MIB
            assert {key: len(value) for key, value in state.iterate()} == sizes
            write(state, [b"absent"], None)
            assert not compact(state)


def test_records_that_were_deleted_in_the_buffer(state: StateStore) -> None:
    """Their table is the only one of its range, and LevelDB would never rewrite it."""
    state.compact()
    write(state, fill(state, b"a", 600), None)
    compact(state)
    assert folder_size(state) < MIB


def test_live_ranges_are_left_alone_and_an_unchanged_state_is_not_read(state: StateStore) -> None:
    live = fill(state, b"a", 300)
    write(state, fill(state, b"d", 100), None)
    ((start, _),) = compact(state)
    assert start > b"d" + live[200]
    assert state.compactor.live_size == pytest.approx(3_000_000, rel=0.01)
    assert state.compactor.disk_size() == pytest.approx(3_000_000, rel=0.02)
    assert not list(state.compactor.steps(lambda: GIB))


def test_a_large_range_takes_several_steps(
    state: StateStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compaction, "STEP_SIZE_MAX", 500_000)
    write(state, fill(state, b"a", 600)[::2], None)
    assert len(compact(state)) > 4


def test_it_waits_for_an_export(state: StateStore) -> None:
    write(state, fill(state, b"a", 300), None)
    with closing(state.export()):
        assert not compact(state)
    compact(state)
    assert folder_size(state) < MIB


def test_tables_that_a_reader_kept_are_deleted_by_the_next_pass(state: StateStore) -> None:
    keys = fill(state, b"a", 300)
    state.compact()
    write(state, keys, None)
    with state._db.reading():
        compact(state)
    assert folder_size(state) > MIB
    compact(state)
    assert folder_size(state) < MIB


def test_it_does_not_begin_without_room(state: StateStore) -> None:
    write(state, fill(state, b"a", 300), None)
    with pytest.raises(StorageFailed, match="free bytes"):
        compact(state, free=MIB)
    assert not state.failed
    compact(state, free=4 * MIB)
    assert folder_size(state) < MIB
