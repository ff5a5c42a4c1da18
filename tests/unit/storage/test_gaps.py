"""Scans of the state give the right pairs, and pass few deleted keys."""

import random
from contextlib import closing
from itertools import islice

import pytest

from cluster.storage.leveldb.batches import batch_key
from cluster.storage.state.gaps import keeper, known, revision
from cluster.storage.state.gaps import records as records_of_gaps
from cluster.storage.state.state_records import DATA, encode_state_head
from cluster.storage.state.state_store import read_state_head
from tests.unit.storage.counting import Batch, CountingDisk

FEW = 300


def write(store, changes):
    store.write(changes, store.index + 1, (1, 1), 0)


def write_as_0_2_0(disk, changes):
    """A batch of a version that knows no gaps."""
    number, floor, index, *_ = read_state_head(disk.database())
    batch = disk.write_batch()
    for key, value in changes.items():
        batch.put(DATA + key, value)
    batch.put(batch_key(number + 1), encode_state_head(floor, index + 1, (1, 1), 0))
    batch.write()


def numbered(family, numbers):
    return [family + number.to_bytes(4) for number in numbers]


def passed_by_reads(disk, store, family):
    """The most deleted keys that one of several reads in a family passes."""
    reads = (
        lambda: store.scan(family, None, 3),
        lambda: store.scan(family + b"\0\0\1", None, 3),
        lambda: list(islice(store.iterate_back(family, None), 3)),
        lambda: store.get_many(numbered(family, range(0, 900, 100))),
    )
    most = 0
    for read in reads:
        before = disk.passed
        read()
        most = max(most, disk.passed - before)
    return most


def search(store):
    while store.wants_search:
        store.search_gaps()


def check(store, model, chance):
    pairs = sorted(model.items())
    assert list(store.iterate()) == pairs
    assert list(store.iterate_back(b"", None)) == pairs[::-1]
    for _ in range(5):
        key = random_key(chance)
        prefix = key[: chance.randrange(3)]
        within = [pair for pair in pairs if pair[0].startswith(prefix)]
        assert list(store.iterate(prefix, key)) == [pair for pair in within if pair[0] >= key]
        assert list(store.iterate_back(prefix, key)) == [p for p in within[::-1] if p[0] < key]
    wanted = [random_key(chance) for _ in range(20)]
    assert store.get_many(wanted) == [model.get(key) for key in wanted]
    with closing(store.reader()) as reader:
        for key in filter(None, wanted + sorted(wanted)):
            assert reader.get(key) == model.get(key)


def random_key(chance):
    return bytes(chance.choices(b"\0\1ab\xff", k=chance.randrange(5)))


def random_changes(model, chance):
    """Applies them to the model."""
    keys = sorted(model)
    first = chance.randrange(len(keys) + 1)
    changes = dict.fromkeys(keys[first : first + chance.choice((0, 1, 5, 100))])
    for _ in range(chance.choice((0, 2, 40))):
        changes[random_key(chance)] = chance.choice((None, b"", chance.randbytes(2)))
    model.update(changes)
    for key in [key for key, value in changes.items() if value is None]:
        del model[key]
    return changes


def know_many_gaps(patch):
    patch.setattr(revision, "SAMPLE_COUNT", 3)
    patch.setattr(revision, "DELETED_COUNT_MIN", 1)
    patch.setattr(revision, "GAP_COUNT_MAX", 30)
    patch.setattr(revision, "SPLIT_COUNT_MAX", 3)
    patch.setattr(revision, "GAP_MARK_COUNT_MAX", 4)
    patch.setattr(keeper, "SURVEY_COUNT", 20)
    patch.setattr(keeper, "SLOW_SECS", 0.0)
    patch.setattr("cluster.storage.state.gaps.cursor.SLOW_SECS", 1e-6)


@pytest.mark.lengthy
@pytest.mark.parametrize("seed", range(8))
def test_reads_give_what_was_written(seed, monkeypatch):
    """Also just before and after the disk takes a batch, when other threads may read and search."""
    know_many_gaps(monkeypatch)
    chance, disk, model, old = random.Random(seed), CountingDisk(), {}, {}
    store, take = disk.open(), Batch.write

    def take_between_reads(batch):
        check(store, old, chance)
        store.search_gaps()
        take(batch)
        store.search_gaps()
        check(store, model, chance)

    for _ in range(80):
        old, luck = dict(model), chance.random()
        changes = random_changes(model, chance)
        if luck < 0.05:
            write_as_0_2_0(disk, changes)
        else:
            with monkeypatch.context() as patch:
                if luck > 0.7:
                    patch.setattr(Batch, "write", take_between_reads)
                write(store, changes)
        if luck < 0.2:
            store = disk.open()
        check(store, model, chance)
        store.search_gaps()


@pytest.mark.parametrize("order", ["ascending", "descending", "random"])
@pytest.mark.parametrize("batch_count", [7, 5_000])
def test_deleted_keys_are_not_passed(order, batch_count):
    disk = CountingDisk()
    store = disk.open()
    keys = numbered(b"m", range(3_000 if batch_count < 100 else 20_000))
    write(store, dict.fromkeys([b"a", *keys, b"z"], b""))
    gone = [key for at, key in enumerate(keys) if at != 1_500]
    if order == "descending":
        gone.reverse()
    elif order == "random":
        random.Random(1).shuffle(gone)
    for first in range(0, len(gone), batch_count):
        write(store, dict.fromkeys(gone[first : first + batch_count]))
    assert disk.passed < 20 * len(keys), "the writes do not walk the same keys again and again"
    for opened in (store, disk.open()):
        for family in (b"a", b"b", b"m", b"x"):
            assert passed_by_reads(disk, opened, family) == 0


def test_keys_that_are_written_among_deleted_ones_leave_the_rest_known():
    disk = CountingDisk()
    store = disk.open()
    keys = numbered(b"m", range(20_000))
    write(store, dict.fromkeys(keys, b""))
    write(store, dict.fromkeys(keys))
    for key in keys[:50]:
        write(store, {key: b""})
    write(store, dict.fromkeys(keys[5_000::5_000], b""))
    before = disk.passed
    assert len(store.scan(b"m", None, 100)) == 53
    assert disk.passed - before < FEW


def test_a_dense_run_stays_known_when_many_keys_are_written_around_it():
    disk = CountingDisk()
    store = disk.open()
    write(store, dict.fromkeys([*numbered(b"a", range(99)), *numbered(b"z", range(99))]))
    write(store, dict.fromkeys(numbered(b"m", range(3_000))))
    write(store, dict.fromkeys(numbered(b"k", range(900)) + numbered(b"n", range(900)), b""))
    assert passed_by_reads(disk, store, b"m") == 0


def test_random_keys_that_come_and_go_do_not_pile_up_gaps():
    chance, disk = random.Random(1), CountingDisk()
    store, live = disk.open(), []
    write(store, dict.fromkeys(numbered(b"m", range(3_000))))
    for _ in range(30):
        live += [b"t" + chance.randbytes(8) for _ in range(1_000)]
        write(store, dict.fromkeys(live[-1_000:], b"") | dict.fromkeys(live[:-3_000]))
        del live[:-3_000]
    records = list(disk.database().iterate(records_of_gaps.GAP, records_of_gaps.STOP))
    assert len(records) < 4 * revision.SPLIT_COUNT_MAX
    assert passed_by_reads(disk, store, b"m") == 0


def test_gaps_of_an_older_version_are_found_and_kept():
    disk = CountingDisk()
    write_as_0_2_0(disk, dict.fromkeys(numbered(b"k", range(2_500)), b""))
    write_as_0_2_0(disk, dict.fromkeys(numbered(b"m", range(20_000))))
    store = disk.open()
    search(store)
    assert passed_by_reads(disk, store, b"m") == 0
    write(store, {})
    store = disk.open()
    assert not store.wants_search
    assert passed_by_reads(disk, store, b"m") == 0


def test_a_slow_read_is_not_repeated(monkeypatch):
    monkeypatch.setattr(keeper, "samples_of", lambda *_: ())
    disk = CountingDisk()
    store = disk.open()
    write(store, dict.fromkeys(numbered(b"m", range(5_000))))
    assert not store.wants_search
    assert passed_by_reads(disk, store, b"m") >= 5_000
    search(store)
    assert passed_by_reads(disk, store, b"m") == 0


def test_gaps_are_not_trusted_after_an_older_version_has_written():
    disk = CountingDisk()
    keys = numbered(b"m", range(1_000))
    write(disk.open(), dict.fromkeys(keys))
    write_as_0_2_0(disk, {keys[500]: b"back"})
    for _ in range(2):
        store = disk.open()
        assert store.scan(b"m", None, 5) == [(keys[500], b"back")]
        write(store, {})


@pytest.mark.parametrize("key_count", [1, 2, 7])
def test_splitting_and_joining_a_gap_does_not_inflate_its_estimate(key_count):
    # The estimate once grew with each round, until it no longer fitted its record.
    chance = random.Random(key_count)
    gap = known.Gap(b"a", b"z", ((b"b", 5_000), (b"y", 5_000)))
    for _ in range(300):
        parts = revision.split(gap, [b"m" + chance.randbytes(4) for _ in range(key_count)])
        marks = revision._limit_marks([mark for part in parts for mark in part.marks])
        gap = gap._replace(marks=marks)
        assert 0 < gap.deleted_count <= 10_000
