"""A busy overlay reads LevelDB through iterators that stay open until the next write."""

import random
from contextlib import closing

import pytest

from cluster.replication.state.overlay import DIRECT_READ_COUNT, Overlay
from cluster.storage.state.state_store import StateStore
from taskq.machine.records import keys
from tests.unit.storage.test_gaps import numbered, write

HEADS = numbered(keys.TASK, range(2 * DIRECT_READ_COUNT))


@pytest.fixture
def store(tmp_path):
    with closing(StateStore.open(tmp_path / "state")) as opened:
        write(opened, dict.fromkeys(HEADS, b"old"))
        yield opened


def read_all(overlay):
    values = [overlay.get(key) for key in HEADS]
    assert overlay.get_many(HEADS[::-1]) == values[::-1]
    return values


def test_changes_are_seen_before_during_and_after_their_write(store):
    overlay = Overlay(store)
    expected = [b"old"] * len(HEADS)
    for position in (-1, -3):
        overlay.put(HEADS[position], b"new")
        overlay.delete(HEADS[position - 1])
        expected[position] = b"new"
        expected[position - 1] = None
        assert read_all(overlay) == expected
        write(store, overlay.begin_write())
        assert read_all(overlay) == expected
        overlay.end_write()
        assert read_all(overlay) == expected


def test_a_reader_is_opened_only_if_a_write_will_close_it(store, monkeypatch):
    """An idle node would otherwise keep replaced tables on its disk."""
    unused = [store.reader()]
    monkeypatch.setattr(store, "reader", unused.pop)
    overlay = Overlay(store)
    read_all(overlay)
    assert unused
    overlay.put(keys.CLOCKS, b"")
    read_all(overlay)
    assert not unused


def test_a_state_can_be_reopened_while_its_reader_is_open(store):
    reader = store.reader()
    assert reader.get(HEADS[0]) == b"old"
    store.close()
    with closing(StateStore.open(store.directory)) as reopened:
        reader.close()
        assert reopened.get(HEADS[0]) == b"old"


def test_a_reader_finds_exactly_the_stored_keys_in_any_order(store):
    chance = random.Random(1)
    asked = numbered(keys.PAGE, range(200))
    stored = {key: key for key in chance.sample(asked, 40)}
    write(store, stored)
    with closing(store.reader()) as reader:
        for _ in range(2_000):
            first = chance.randrange(len(asked))
            for key in asked[first : first + chance.randint(1, 4)]:
                assert reader.get(key) == stored.get(key)
