"""Crashes, failing writes and damage never give a state with wrong or missing payloads."""

import errno
import os
from contextlib import closing

import pytest

from cluster.storage.directory import DataDirectory
from cluster.storage.errors import DataDamaged, FolderGone, StorageFailed, Unreadable
from cluster.storage.leveldb import side_files
from cluster.storage.leveldb.database import Database
from cluster.storage.leveldb.side_files import DiskSideFiles
from cluster.storage.log.log_records import LogBatch
from cluster.storage.offline.examination import StatePlan
from cluster.storage.offline.looking import look
from cluster.storage.offline.repair import examine
from cluster.storage.state.volumes import keeper
from tests.integration.storage import damage
from tests.integration.storage.dying import crash_everywhere
from tests.integration.storage.file_repair import repair_files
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

PAYLOADS = payloads(range(30))


@pytest.fixture
def root(tmp_path):
    """A folder whose state is at entry 3, and whose log has the entries 2 to 10.

    The volumes 1 to 3 hold the payloads 0 to 9, 10 to 19, and 20 to 29.
    """
    root = tmp_path / "data"
    with DataDirectory.open(root, "n1") as directory:
        log, state = directory.open_stores()
        state.close()
        log.write(LogBatch(term=1, vote="n1"))
        damage.write_entries(log, 1, 10)
        log.write(LogBatch(drop_below=2))
        log.close()
    state = open_state(root)
    for first in (0, 10, 20):
        write(state, payloads(range(first, first + 10)))
    state.close()
    return root


@pytest.fixture
def state(root):
    state = open_state(root)
    yield state
    state.close()


def flip_last_value(path):
    damage.flip(path, path.stat().st_size - 5)


def cut_last_value(path):
    os.truncate(path, path.stat().st_size - 1)


def fail(*args):
    raise OSError("no space left on device")


def test_a_volume_and_its_name_are_synced_before_the_batch(state, monkeypatch):
    events = []

    def record(owner, name):
        real = getattr(owner, name)

        def recording(*args):
            events.append(name)
            return real(*args)

        monkeypatch.setattr(owner, name, recording)

    record(side_files, "sync_directory")
    record(os, "fsync")
    record(Database, "write")
    write(state, payloads(range(30, 32)))
    assert events == ["sync_directory", "fsync", "fsync", "write"]


def test_a_crash_at_any_step_leaves_the_state_of_some_batch(root, tmp_path):
    expected = {
        3: PAYLOADS,
        4: payloads(range(15, 35)),
        5: payloads(range(15, 32)) | payloads(range(35, 37)),
    }

    def run(copy):
        state = open_state(copy)
        write(state, payloads(range(30, 35)) | deletions(range(15)))
        reclaim(state, is_urgent=True)
        write(state, payloads(range(35, 37)) | deletions(range(32, 35)))
        reclaim(state, is_urgent=True)
        state.close()

    def check(left):
        assert examine(left).healthy
        state = open_state(left)
        assert_holds(state, expected[state.index])
        write(state, dict.fromkeys(expected[state.index]))
        reclaim(state)
        state.close()
        assert not volume_paths(left)

    steps = crash_everywhere(root, tmp_path, run, check)
    assert {"create", "append", "write", "remove"} <= set(steps)


@pytest.mark.parametrize("call", ["write", "fsync"])
def test_a_failed_append_frees_its_space_and_ends_all_writes(state, root, monkeypatch, call):
    write(state, payloads(range(30, 31)))
    with monkeypatch.context() as patch:
        patch.setattr(os, call, fail)
        with pytest.raises(StorageFailed, match="no space"):
            write(state, payloads(range(31, 33)))
    with pytest.raises(StorageFailed, match="accepts no writes"):
        write(state, payloads(range(31, 33)))
    assert volume_paths(root)[-1].stat().st_size == VALUE_SIZE
    state.close()
    assert stored_pairs(root) == payloads(range(31))


def test_no_volume_is_deleted_after_a_failed_write(state, root, monkeypatch):
    write(state, deletions(range(10)))
    with monkeypatch.context() as patch:
        patch.setattr(DiskSideFiles, "append", fail)
        with pytest.raises(StorageFailed, match="no space"):
            write(state, payloads(range(30, 31)))
    with pytest.raises(StorageFailed, match="accepts no writes"):
        reclaim(state)
    assert 1 in volume_numbers(root)


def test_the_torn_end_of_a_volume_is_ignored_and_reclaimed(root):
    with volume_paths(root)[-1].open("ab") as file:
        file.write(bytes(5 * VALUE_SIZE))
    state = open_state(root)
    reclaim(state)
    assert_holds(state, PAYLOADS)
    state.close()
    assert volume_numbers(root) == [1, 2, 4]


def test_a_write_to_a_deleted_volume_fails(state, root):
    write(state, payloads(range(30, 31)))
    volume_paths(root)[-1].unlink()
    with pytest.raises(StorageFailed, match=r"000004\.volume"):
        write(state, payloads(range(31, 32)))


def test_a_write_notices_that_an_older_volume_was_deleted(state, root, monkeypatch):
    monkeypatch.setattr(keeper, "TABLES_SECS", 0.0)
    write(state, {b"t": b"1"})
    volume_paths(root)[0].unlink()
    with pytest.raises(StorageFailed, match=r"000001\.volume was deleted while it was in use"):
        write(state, {b"t": b"2"})


def test_a_missing_folder_is_not_reported_as_damage(state, root):
    state.get(key_of(1))  # opens LevelDB's table
    (root / "state").rename(root / "moved")
    with pytest.raises(FolderGone, match=r"\.volume"):
        state.get(key_of(1))


def test_a_lack_of_file_descriptors_is_not_reported_as_damage(state, monkeypatch):
    def refuse(*args):
        raise OSError(errno.EMFILE, "Too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", refuse)
        with pytest.raises(StorageFailed, match="Too many open files"):
            state.get(key_of(1))


@pytest.mark.parametrize("number", [errno.EIO, errno.ESTALE, errno.ETIMEDOUT, errno.ENOMEM])
def test_an_error_of_the_device_is_no_damage_and_its_read_can_be_repeated(
    state, monkeypatch, number
):
    def refuse(*args):
        raise OSError(number, os.strerror(number))

    with monkeypatch.context() as patch:
        patch.setattr(os, "pread", refuse)
        with pytest.raises(Unreadable, match=r"000001\.volume") as raised:
            state.get(key_of(1))
        with pytest.raises(Unreadable):
            raised.value.read_again()
    assert raised.value.may_pass
    state.close()
    assert raised.value.read_again() == PAYLOADS[key_of(1)]


@pytest.mark.parametrize("harm", [flip_last_value, cut_last_value, os.unlink])
def test_every_read_reports_a_damaged_volume(state, root, harm):
    write(state, deletions(range(10, 15)))
    path = volume_paths(root)[1]
    harm(path)
    reader = state.reader()
    export = state.export()
    reads = [
        lambda: state.get(key_of(19)),
        lambda: state.get_many([key_of(19)]),
        lambda: reader.get(key_of(19)),
        lambda: list(state.iterate()),
        lambda: list(state.iterate_back(b"p", None)),
        lambda: export.read(GIB),
        lambda: export.read(GIB),
        lambda: list(state.scrub()),
    ]
    for read in reads:
        with pytest.raises(DataDamaged, match=path.name) as raised:
            read()
        assert raised.value.path.is_relative_to(root / "state")
    reader.close()
    export.close()
    with pytest.raises(DataDamaged, match=path.name):
        reclaim(state, is_urgent=True)


def test_damage_to_a_deleted_payload_has_no_effect(state, root):
    write(state, deletions(range(19, 20)))
    flip_last_value(volume_paths(root)[1])
    list(state.scrub())
    state.close()
    assert examine(root).healthy


@pytest.mark.parametrize("harm", [cut_last_value, os.unlink])
def test_a_state_with_an_incomplete_volume_is_refused_unchanged(root, harm):
    path = volume_paths(root)[1]
    harm(path)
    before = damage.content(root)
    with pytest.raises(DataDamaged, match=path.name):
        open_state(root)
    assert damage.content(root) == before


@pytest.mark.parametrize("harm", [cut_last_value, os.unlink])
def test_a_member_with_an_incomplete_volume_keeps_its_log_and_refuses_to_use_its_state(root, harm):
    path = volume_paths(root)[1]
    harm(path)
    remaining_paths = volume_paths(root)
    with DataDirectory.open(root, "n1") as directory:
        stores = directory.open_member_stores(listed=True)
        with closing(stores.log), closing(stores.state):
            assert (stores.loss, stores.log.last_index, stores.state.index) == ("", 10, 3)
            with pytest.raises(DataDamaged, match=path.name):
                write(stores.state, payloads(range(30, 40)))
            with pytest.raises(DataDamaged, match=path.name):
                stores.state.export()
    assert volume_paths(root) == remaining_paths


def test_opening_reads_no_payload(root, monkeypatch):
    monkeypatch.setattr(DiskSideFiles, "read", fail)
    open_state(root).close()


@pytest.mark.parametrize(
    ("harm", "lost"),
    [(flip_last_value, range(19, 20)), (cut_last_value, range(19, 20)), (os.unlink, range(10, 20))],
)
def test_a_repair_salvages_the_readable_payloads(root, harm, lost):
    path = volume_paths(root)[1]
    harm(path)
    examination = examine(root)
    assert path.name in str(examination.state.damage)
    assert examination.state.plan is StatePlan.SALVAGE
    assert not examination.lossless
    assert path.name in look(root, [], lambda entry: None).state_damage

    repair_files(root)
    assert stored_pairs(root) == dict(PAYLOADS.items() - payloads(lost).items())


def test_offline_commands_read_the_values(root):
    pairs = {}
    summary = look(root, [key_of(1)], lambda entry: None, pairs.__setitem__)
    assert pairs == PAYLOADS
    assert summary.records == payloads(range(1, 2))


def test_a_state_that_loses_its_last_batch_still_has_its_volumes(state, root):
    write(state, deletions(range(20)) | payloads(range(30, 32)))
    state.close()
    damage.flip_value(damage.wal(root / "state"), record=-1)
    assert stored_pairs(root) == PAYLOADS
    assert volume_numbers(root) == [1, 2, 3]


def test_a_repair_cuts_a_state_back_only_to_batches_whose_volumes_exist(state, root):
    write(state, deletions(range(10)))
    reclaim(state)
    write(state, deletions(range(10, 20)))
    write(state, payloads(range(30, 32)))
    state.close()
    assert volume_numbers(root) == [2, 3, 4]
    damage.flip_value(damage.wal(root / "state"), record=0)

    assert examine(root).state.plan is StatePlan.CUT
    [original] = repair_files(root)
    assert stored_pairs(root) == payloads(range(10, 30))
    assert len(list(original.glob("*.volume"))) == 3


def test_a_state_that_is_cut_back_to_a_deleted_volume_is_refused(state, root):
    write(state, deletions(range(10)))
    reclaim(state, free_size=0)  # without space for a flush
    state.close()
    damage.flip_value(damage.wal(root / "state"), record=-1)
    with pytest.raises(DataDamaged, match=r"000001\.volume is missing"):
        open_state(root)
    assert examine(root).state.plan is StatePlan.SALVAGE
