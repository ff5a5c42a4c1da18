"""Gaps on LevelDB itself."""

import random
import threading
import time
from itertools import pairwise

from cluster.storage.state.state_store import StateStore
from tests.unit.storage.test_gaps import (
    check,
    know_many_gaps,
    numbered,
    random_changes,
    search,
    write,
)


def test_reads_give_what_was_written(tmp_path, monkeypatch):
    know_many_gaps(monkeypatch)
    chance, model = random.Random(1), {}
    for _ in range(4):
        store = StateStore.open(tmp_path / "state")
        for _ in range(25):
            write(store, random_changes(model, chance))
            check(store, model, chance)
            store.search_gaps()
        store.close()


def test_a_reader_beside_the_writer_sees_whole_batches(tmp_path):
    """Each batch replaces all keys by others, among those that were deleted before."""
    store = StateStore.open(tmp_path / "state")
    batches = [numbered(b"m", range(turn % 7, 1_400, 7)) for turn in range(60)]
    write(store, dict.fromkeys(batches[0], b""))

    def replace():
        for old, new in pairwise(batches):
            write(store, dict.fromkeys(old) | dict.fromkeys(new, b""))
            search(store)

    writer = threading.Thread(target=replace)
    writer.start()
    try:
        while writer.is_alive():
            assert [key for key, _ in store.iterate(b"m")] in batches
    finally:
        writer.join()
    assert store.index == len(batches)
    store.close()


def test_a_scan_does_not_pay_for_deleted_keys(tmp_path):
    """Compared with the same scan by LevelDB's own iterator."""
    store = StateStore.open(tmp_path / "state")
    write(store, dict.fromkeys(numbered(b"m", range(50_000))))
    store.close()
    store = StateStore.open(tmp_path / "state")

    def secs_of(read):
        began = time.thread_time()
        for _ in range(20):
            assert not list(read())
        return time.thread_time() - began

    assert 10 * secs_of(lambda: store.iterate(b"a")) < secs_of(
        lambda: store._db.iterate(b"da", b"db")
    )
    store.close()
