"""Large log entries are stored in files, under the same rules as all other data."""

import os

import pytest

from cluster.storage.directory import DataDirectory
from cluster.storage.errors import DataDamaged, FolderGone, StorageFailed
from cluster.storage.leveldb.database import Database
from cluster.storage.log import entry_files
from cluster.storage.log.entry_files import LARGE_COMMAND_SIZE
from cluster.storage.log.log_records import LogBatch
from cluster.storage.log.log_store import LogStore
from cluster.storage.offline.looking import look
from cluster.storage.offline.repair import examine
from tests.integration.storage.file_repair import repair_files


def entry(index, term=1):
    """Returns a large entry for an odd index, and a small one otherwise."""
    size = LARGE_COMMAND_SIZE if index % 2 else 10
    return index, term, bytes([index, term]) * (size // 2)


ENTRIES = [entry(index) for index in range(1, 11)]


def files(root):
    return sorted((root / "log").glob("*.entries"))


def open_log(root):
    return LogStore.open(root / "log", root / "witness")


def stored_entries(root):
    log = open_log(root)
    try:
        return log.read(log.first_index, 100)
    finally:
        log.close()


@pytest.fixture
def log(tmp_path, monkeypatch):
    """An open log whose three files hold the entries 1 and 3, 5 and 7, and 9."""
    monkeypatch.setattr(entry_files, "FULL_FILE_SIZE", 2 * LARGE_COMMAND_SIZE)
    with DataDirectory.open(tmp_path, "n1") as directory:
        for store in directory.open_stores():
            store.close()
    log = open_log(tmp_path)
    for new_entry in ENTRIES:
        log.write(LogBatch(entries=[new_entry], term=1))
    yield log
    log.close()


def flip_bit(path):
    content = bytearray(path.read_bytes())
    content[-5] ^= 1
    path.write_bytes(content)


def cut(path):
    os.truncate(path, path.stat().st_size - 1)


def fail(*args):
    raise OSError("no space left on device")


def test_entries_are_read_back(log, tmp_path):
    assert len(files(tmp_path)) == 3
    assert log.size() >= 5 * LARGE_COMMAND_SIZE
    assert log.read(1, 10, size_max=LARGE_COMMAND_SIZE + 100) == ENTRIES[:2]
    log.close()
    assert stored_entries(tmp_path) == ENTRIES
    seen = []
    look(tmp_path, [], seen.append)
    assert seen == ENTRIES


def test_large_entries_that_an_old_release_left_in_leveldb_are_read_beside_files(tmp_path):
    log = open_log(tmp_path)
    large_command_size = log.large_command_size
    log.large_command_size = 1 << 30
    log.write(LogBatch(entries=ENTRIES[:4], term=1))
    assert not files(tmp_path)
    log.large_command_size = large_command_size
    log.write(LogBatch(entries=ENTRIES[4:]))
    log.close()
    assert len(files(tmp_path)) == 1
    assert stored_entries(tmp_path) == ENTRIES


@pytest.mark.parametrize(("first", "file_count"), [(3, 3), (4, 2), (9, 1), (10, 0)])
def test_a_file_is_deleted_with_its_last_entry(log, tmp_path, first, file_count):
    log.write(LogBatch(drop_below=first))
    log.write(LogBatch())
    assert len(files(tmp_path)) == file_count
    log.write(LogBatch(entries=[entry(11)]))
    log.close()
    assert stored_entries(tmp_path) == [*ENTRIES[first - 1 :], entry(11)]


def test_truncated_entries_are_replaced(log, tmp_path):
    replacements = [entry(index, term=2) for index in range(3, 9)]
    log.write(LogBatch(truncate_from=3, entries=replacements, term=2))
    log.write(LogBatch(drop_below=5))
    log.write(LogBatch())
    assert list(log.scrub())
    log.close()
    assert stored_entries(tmp_path) == replacements[2:]


def test_truncated_entries_keep_no_file(log, tmp_path):
    small_entries = [(index, 2, b"x") for index in range(3, 6)]
    log.write(LogBatch(truncate_from=3, entries=small_entries, term=2))
    log.write(LogBatch(drop_below=3))
    log.write(LogBatch())
    assert not files(tmp_path)
    log.close()
    assert stored_entries(tmp_path) == small_entries


def test_a_rebase_deletes_the_files(log, tmp_path):
    log.write(LogBatch(rebase=[(20, 1, b"x"), (21, 1, b"y")]))
    assert not files(tmp_path)


def test_a_file_without_its_batch_is_deleted_at_opening(log, tmp_path, monkeypatch):
    log.write(LogBatch(entries=[entry(11)]))
    with monkeypatch.context() as patch:
        patch.setattr(Database, "write", fail)
        with pytest.raises(OSError, match="no space"):
            log.write(LogBatch(truncate_from=3, entries=[entry(3, term=2)], term=2))
    log.close()
    assert len(files(tmp_path)) == 4
    assert stored_entries(tmp_path) == [*ENTRIES, entry(11)]
    assert len(files(tmp_path)) == 3


@pytest.mark.parametrize("call", ["write", "fsync"])
def test_nothing_is_written_after_a_failure(log, tmp_path, monkeypatch, call):
    with monkeypatch.context() as patch:
        patch.setattr(os, call, fail)
        with pytest.raises(StorageFailed, match="no space"):
            log.write(LogBatch(entries=[entry(11)]))
    with pytest.raises(StorageFailed, match="accepts no writes"):
        log.write(LogBatch(entries=[entry(11)]))
    log.close()
    assert stored_entries(tmp_path) == ENTRIES


def test_a_write_to_a_deleted_file_fails(log, tmp_path):
    files(tmp_path)[-1].unlink()
    with pytest.raises(StorageFailed, match="deleted while it was in use"):
        log.write(LogBatch(entries=[entry(11)]))


def test_a_missing_folder_is_not_reported_as_damage(log, tmp_path):
    (tmp_path / "log").rename(tmp_path / "moved")
    with pytest.raises(FolderGone, match=r"\.entries"):
        log.read(1, 10)


@pytest.mark.parametrize(("damage", "lost_index"), [(flip_bit, 7), (cut, 7), (os.unlink, 5)])
def test_damage_is_found_and_repaired(log, tmp_path, damage, lost_index):
    path = files(tmp_path)[1]
    damage(path)
    with pytest.raises(DataDamaged, match=path.name):
        log.read(1, 10)
    with pytest.raises(DataDamaged, match=path.name):
        list(log.scrub())
    log.close()
    with pytest.raises(DataDamaged, match=path.name):
        open_log(tmp_path)

    assert examine(tmp_path).lost == [(lost_index, 10)]
    repair_files(tmp_path)
    assert stored_entries(tmp_path) == ENTRIES[: lost_index - 1]
