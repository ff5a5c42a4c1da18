"""Large payloads are stored in volumes, which callers never see, and whose space comes back."""

import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

from cluster.storage.directory import DataDirectory
from cluster.storage.leveldb.batches import FORMAT, newest_batch
from cluster.storage.state import state_store
from cluster.storage.state.gaps.keeper import GapKeeper
from cluster.storage.state.state_records import DATA, VOLUMES_FORMAT
from cluster.storage.state.volumes import keeper
from cluster.storage.state.volumes.records import Pointer, volume_key
from cluster.storage.state.volumes.scan import FoundValue
from taskq.limits import MIB
from taskq.primitives.pairs import pack_pair, unpack_pairs
from tests.integration.storage.volumes import (
    GIB,
    VALUE_SIZE,
    assert_holds,
    deletions,
    key_of,
    open_state,
    payloads,
    reclaim,
    stored_pairs,
    volume_numbers,
    volume_paths,
    write,
)


@pytest.fixture
def state(tmp_path):
    """An open state whose volumes 1 to 3 hold the payloads 0 to 9, 10 to 19, and 20 to 29."""
    state = open_state(tmp_path)
    for first in (0, 10, 20):
        write(state, payloads(range(first, first + 10)))
    yield state
    state.close()


def head_format(state):
    _number, record = newest_batch(state._db, VOLUMES_FORMAT)
    return record[0]


def test_only_large_payloads_go_into_volumes(tmp_path):
    pairs = {b"p large": bytes(100), b"p small": bytes(99), b"~ large": bytes(200)}
    pairs[b"o result"] = bytes(VALUE_SIZE)
    state = open_state(tmp_path)
    write(state, pairs)
    assert_holds(state, pairs)
    state.close()
    assert [path.stat().st_size for path in volume_paths(tmp_path)] == [300]


def test_the_size_of_a_state_includes_its_volumes(state):
    write(state, deletions(range(5)))
    assert state.size() >= 25 * VALUE_SIZE
    assert state.live_size() == 25 * VALUE_SIZE
    assert state.disk_size() > 30 * VALUE_SIZE


def test_the_format_of_volumes_is_frozen(tmp_path):
    state = open_state(tmp_path)
    write(state, {b"pa": b"a" * 100, b"pb": b"b" * 200})
    write(state, {b"pa": None})
    pointer = state._db.get(DATA + b"pb")
    record = state._db.get(b"v" + (1).to_bytes(8))
    state.close()
    assert pointer.hex() == "c1 0000000000000001 0000000000000064 000000c8 4b144e74".replace(
        " ", ""
    )
    assert record.hex() == "03 000000000000012c 00000000000000c8 0000000000000001".replace(" ", "")
    assert (tmp_path / "state/000001.volume").read_bytes() == b"a" * 100 + b"b" * 200


def test_payloads_that_an_old_release_left_in_leveldb_are_read_beside_volumes(tmp_path):
    state = open_state(tmp_path)
    with mock.patch.object(state_store, "FAMILIES", ()):
        write(state, payloads(range(5)))
    assert head_format(state) == FORMAT
    assert not volume_paths(tmp_path)

    write(state, payloads(range(5, 8)) | deletions(range(2)))
    assert head_format(state) == VOLUMES_FORMAT
    assert state.volumes.live_size() == 3 * VALUE_SIZE
    state.close()
    assert stored_pairs(tmp_path) == payloads(range(2, 8))


def test_a_value_that_looks_like_a_pointer_is_read_back(state):
    lookalike = Pointer(volume=1, offset=0, size=1, checksum=0).encode()
    write(state, {b"p": lookalike, b"t": lookalike})
    assert state.get_many([b"p", b"t"]) == [lookalike, lookalike]


@pytest.mark.parametrize("seed", range(4))
def test_random_writes_agree_with_a_dictionary(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(keeper, "REMEMBERED_COUNT_MAX", 5 if seed % 2 else 1_000)
    chance = random.Random(seed)
    expected = {}
    state = open_state(tmp_path)
    for _ in range(80):
        changes = {}
        for _ in range(chance.randrange(12)):
            key = chance.choice([b"p", b"t", b"~"]) + bytes([chance.randrange(25)])
            size = chance.choice([0, 50, 100, 3_000])
            changes[key] = None if chance.random() < 0.35 else chance.randbytes(size)
        write(state, changes)
        expected = {key: value for key, value in (expected | changes).items() if value is not None}
        if chance.random() < 0.3:
            reclaim(state, is_urgent=chance.random() < 0.5)
        if chance.random() < 0.1:
            state.close()
            state = open_state(tmp_path)
        assert_holds(state, expected)
        assert state.volumes.disk_size() == sum(map(os.path.getsize, volume_paths(tmp_path)))
    write(state, dict.fromkeys(expected))
    state.close()
    assert stored_pairs(tmp_path) == {}
    assert not volume_paths(tmp_path)


def test_a_batch_reads_no_record_while_all_pointers_are_remembered(tmp_path, monkeypatch):
    read_keys = []
    get_many = GapKeeper.get_many

    def recording(self, wanted):
        read_keys.extend(wanted)
        return get_many(self, wanted)

    monkeypatch.setattr(GapKeeper, "get_many", recording)
    state = open_state(tmp_path)
    write(state, payloads(range(10)))
    write(state, payloads(range(10, 20)) | deletions(range(5)))
    state.close()
    assert read_keys == []


def test_a_draining_queue_is_never_copied(state, tmp_path):
    for number in range(29):
        write(state, deletions(range(number, number + 1)))
        reclaim(state)
        oldest = (number + 1) // 10 + 1
        assert volume_numbers(tmp_path) == list(range(oldest, 4))


def test_one_old_payload_does_not_keep_its_volume(state, tmp_path):
    write(state, deletions(range(1, 20)))
    index = state.index
    reclaim(state)
    assert volume_numbers(tmp_path) == [1, 3]  # the first volume may still be draining
    reclaim(state)
    assert volume_numbers(tmp_path) == [3, 4]
    assert state.index == index
    assert state.digest == index
    state.close()
    assert stored_pairs(tmp_path) == payloads(range(1)) | payloads(range(20, 30))


@pytest.mark.parametrize("kept_count", [0, 3])
def test_deleted_payloads_leave_the_current_volume_of_an_idle_state(state, tmp_path, kept_count):
    write(state, deletions(range(30 - kept_count)))
    reclaim(state)
    reclaim(state)
    kept = payloads(range(30 - kept_count, 30))
    assert sum(map(os.path.getsize, volume_paths(tmp_path))) == kept_count * VALUE_SIZE
    assert_holds(state, kept)
    open_files = [os.path.realpath(entry) for entry in os.scandir("/dev/fd")]
    assert not [name for name in open_files if f"{tmp_path}/" in name and "(deleted)" in name]


def test_an_urgent_pass_spares_no_volume(state, tmp_path):
    write(state, deletions(range(5)))
    reclaim(state, is_urgent=True)
    assert volume_numbers(tmp_path) == [2, 3, 4]


def test_a_full_disk_loses_its_unused_volumes_and_gets_no_copies(state, tmp_path):
    write(state, deletions(range(15)))
    reclaim(state, is_urgent=True, free_size=0)
    assert volume_numbers(tmp_path) == [2, 3]
    assert not state.failed


def test_the_space_that_is_kept_free_is_enough_to_empty_a_volume(state):
    write(state, {b"p kept": bytes(4 * MIB), b"p deleted": bytes(2 * MIB)})
    kept_free = state.merge_size()
    write(state, {b"p deleted": None})
    reclaim(state, is_urgent=True, free_size=kept_free)
    assert state.volumes.disk_size() == state.volumes.live_size()


def test_unused_volumes_do_not_wait_for_a_pass_if_they_take_much_space(state):
    write(state, deletions(range(20)))
    assert not state.reclaimer.wants_deletion(free_size=GIB)
    assert state.reclaimer.wants_deletion(free_size=100 * VALUE_SIZE)
    for first in (30, 40, 50):
        write(state, payloads(range(first, first + 10)) | deletions(range(first - 10, first)))
    assert state.reclaimer.wants_deletion(free_size=GIB)


def test_a_move_does_not_undo_a_later_write(state):
    keys = [key_of(1), key_of(2)]
    found = [FoundValue(key, state._db.get(DATA + key), state.get(key)) for key in keys]
    write(state, {key_of(1): None, key_of(2): bytes(VALUE_SIZE)})
    state.move_values(found)
    assert state.get_many(keys) == [None, bytes(VALUE_SIZE)]


def test_an_export_keeps_its_volumes_but_not_later_ones(state, tmp_path):
    export = state.export()
    write(state, deletions(range(1, 30)) | payloads(range(30, 40)))
    write(state, deletions(range(30, 40)) | payloads(range(40, 50)))
    reclaim(state, is_urgent=True)
    assert volume_numbers(tmp_path) == [1, 2, 3, 5]
    assert dict(unpack_pairs(export.read(GIB), None)) == payloads(range(30))

    export.close()
    reclaim(state, is_urgent=True)
    assert volume_numbers(tmp_path) == [5, 6]


def test_an_open_reader_keeps_its_volumes(state, tmp_path):
    expected = payloads(range(30))
    reader = state.reader()
    reader.get(key_of(1))
    write(state, deletions(range(20, 30)) | deletions(range(5)))
    reclaim(state, is_urgent=True)
    assert reader.get(key_of(7)) == expected[key_of(7)]

    reader.close()
    reclaim(state)
    assert volume_numbers(tmp_path) == [2, 4]


def test_an_open_scan_keeps_its_volumes(state, tmp_path):
    pairs = state.iterate()
    first = next(pairs)
    write(state, deletions(range(30)))
    reclaim(state)
    assert dict([first, *pairs]) == payloads(range(30))

    reclaim(state)
    assert not volume_paths(tmp_path)


def test_threads_read_while_values_are_written_and_moved(state):
    lasting = payloads(range(3))
    is_over = threading.Event()

    def read():
        while not is_over.is_set():
            assert state.get(key_of(0)) == lasting[key_of(0)]
            assert state.get_many(list(lasting)) == list(lasting.values())
            assert lasting.items() <= dict(state.iterate()).items()
            list(state.scrub())

    def keep_reclaiming():
        while not is_over.is_set():
            reclaim(state, is_urgent=True)

    write(state, deletions(range(3, 30)))
    with ThreadPoolExecutor(2) as threads:
        jobs = [threads.submit(read), threads.submit(keep_reclaiming)]
        try:
            for first in range(30, 630, 4):
                write(state, payloads(range(first, first + 4)) | deletions(range(first - 4, first)))
        finally:
            is_over.set()
    for job in jobs:
        job.result()
    assert_holds(state, lasting | payloads(range(626, 630)))


def test_a_received_state_replaces_the_volumes(tmp_path):
    large = bytes(keeper.VolumeLimits().value_size_min)
    received = {b"p1": b"1" + large, b"t": b"head", b"~1": b"2" + large, b"~2": b"3" + large}
    with DataDirectory.open(tmp_path, "n1") as directory:
        log, state = directory.open_stores()
        write(state, {b"p0": large})
        incoming = directory.begin_state(9, (1, 1), 0)
        for key, value in received.items():
            incoming.add(pack_pair(key, value))
        incoming.finish()
        log.close()
        state.close()

        log, state = directory.open_stores()
        assert dict(state.iterate()) == received
        assert state.volumes.live_size() == len(received[b"~1"]) + len(received[b"~2"])
        write(state, {b"~1": None, b"~2": None})
        assert state._db.get(volume_key(1)) is None
        reclaim(state)
        log.close()
        state.close()
    assert not list(tmp_path.rglob("*.volume"))
