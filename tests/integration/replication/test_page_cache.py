"""Followers drop large payloads from the page cache, and the leader keeps them."""

import os
from itertools import count
from pathlib import Path

import pytest

from cluster.storage.leveldb.side_files import ENTRIES_SUFFIX, VOLUME_SUFFIX, DiskSideFiles
from cluster.storage.log import entry_files
from cluster.storage.log.entry_files import LARGE_COMMAND_SIZE
from cluster.storage.log.log_records import LogBatch
from cluster.storage.log.log_store import LogStore
from tests.integration.replication.group import members
from tests.integration.replication.node import running
from tests.integration.replication.test_space import written


@pytest.fixture
def uncached(monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    """The files that were dropped from the page cache. An entry file is full after one entry."""
    paths: list[Path] = []
    uncache = DiskSideFiles.uncache

    def noting_uncache(files: DiskSideFiles, number: int) -> None:
        uncache(files, number)
        paths.append(files.path(number))

    monkeypatch.setattr(DiskSideFiles, "uncache", noting_uncache)
    monkeypatch.setattr("cluster.replication.state.state_writer.WRITE_BEHIND_SECS", 0.01)
    monkeypatch.setattr(entry_files, "FULL_FILE_SIZE", LARGE_COMMAND_SIZE)
    return paths


@pytest.mark.lengthy
async def test_followers_drop_entry_files_and_volumes(tmp_path: Path, uncached: list[Path]) -> None:
    def count_nodes(suffix: str) -> int:
        return len({path.parent for path in uncached if path.suffix == suffix})

    async with members(tmp_path) as group:
        for number in count(1):
            await group.submit(number, size=LARGE_COMMAND_SIZE)
            for replica in group.replicas.values():
                await written(replica)
            if min(count_nodes(ENTRIES_SUFFIX), count_nodes(VOLUME_SUFFIX)) >= 2:
                break
        await group.all_hold(*range(1, number + 1))


async def test_a_leader_drops_nothing(tmp_path: Path, uncached: list[Path]) -> None:
    async with running(tmp_path) as (replica, client):
        for number in range(4):
            await client.submit(number, LARGE_COMMAND_SIZE)
            await written(replica)
    assert any(name.endswith(VOLUME_SUFFIX) for name in os.listdir(tmp_path / "state"))
    assert uncached == []


def test_a_file_is_dropped_once_when_no_entry_in_it_is_needed(
    tmp_path: Path, uncached: list[Path]
) -> None:
    entries = [(index, 1, os.urandom(LARGE_COMMAND_SIZE)) for index in range(1, 7)]
    log = LogStore.open(tmp_path / "log", tmp_path / "witness")
    try:
        for entry in entries[:4]:
            log.write(LogBatch(entries=[entry], term=1))
        assert uncached == []
        log.unneeded_index = 2
        for entry in entries[4:]:
            log.write(LogBatch(entries=[entry]))
        assert uncached == sorted((tmp_path / "log").glob("*.entries"))[:2]
        assert log.read(1, len(entries)) == entries
    finally:
        log.close()


@pytest.mark.parametrize("is_call_missing", [False, True])
def test_a_system_that_takes_no_advice_causes_no_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_call_missing: bool
) -> None:
    def refuse(*_: int) -> None:
        raise OSError("not supported")

    monkeypatch.setattr(os, "posix_fadvise", refuse, raising=False)
    if is_call_missing:
        monkeypatch.delattr(os, "posix_fadvise")
    files = DiskSideFiles(tmp_path, VOLUME_SUFFIX)
    files.create(1)
    files.append([b"payload"])
    files.close()
    files.uncache(1)
    assert files.read(1, 0, 7) == b"payload"
