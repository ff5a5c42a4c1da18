"""An error of the device is not damage: a node repeats the read, and continues when it succeeds."""

import asyncio
import errno
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from cluster import node
from cluster.config import load_config
from cluster.replication import upkeep
from cluster.replication.folder import rereader, retries
from cluster.replication.replica import Replica
from cluster.storage.directory import DataDirectory
from cluster.storage.errors import DataDamaged, StorageError, StorageFailed
from taskq.limits import KIB
from taskq.machine.records import keys
from tests.integration.replication.group import IDS, Members, members
from tests.integration.replication.node import holds, make, running
from tests.integration.replication.test_space import core_of, written
from tests.waiting import until_async

PAYLOAD_SIZE = 100 * KIB  # large enough for a volume and for an entry file


class Device:
    """Fails the calls that read a file for which `is_failing` is true."""

    def __init__(self) -> None:
        self.is_failing: Callable[[Path], bool] = lambda _: False
        self.errno = errno.EIO
        self.failed_count = 0

    def fail_volumes(self, folder: Path) -> None:
        self.is_failing = lambda path: path.suffix == ".volume" and path.is_relative_to(folder)

    def heal(self) -> None:
        self.is_failing = lambda _: False

    def guard(self, call: Callable[..., Any]) -> Callable[..., Any]:
        def guarded(path: Any, *args: Any, **keywords: Any) -> Any:
            if not isinstance(path, int) and self.is_failing(Path(os.fsdecode(path))):
                self.failed_count += 1
                raise OSError(self.errno, os.strerror(self.errno))
            return call(path, *args, **keywords)

        return guarded

    async def fails_again(self, count: int) -> None:
        """Waits for `count` further failed calls."""
        wanted_count = self.failed_count + count
        await until_async(lambda: self.failed_count >= wanted_count)


@pytest.fixture
def device(monkeypatch: pytest.MonkeyPatch) -> Iterator[Device]:
    device = Device()
    monkeypatch.setattr(os, "open", device.guard(os.open))
    monkeypatch.setattr(Path, "open", device.guard(Path.open))
    monkeypatch.setattr(retries, "REOPEN_SECS", (0.01, 0.05))
    yield device
    device.heal()


def query_payloads(replica: Replica) -> None:
    """Reads the stored payloads, and reports an error to the node as the server does."""
    try:
        list(core_of(replica).state.iterate(keys.PAYLOAD))
    except StorageError as error:
        replica.fail(error)


def set_aside(home: Path) -> list[Path]:
    return list(home.glob("**/set-aside/*"))


def uses_log_only(replica: Replica) -> bool:
    return replica._core is not None and not replica._core.raft.applies


async def store_payload(group: Members) -> None:
    await group.submit(1, size=PAYLOAD_SIZE)
    await group.all_hold(1)
    for replica in group.replicas.values():
        await written(replica)


async def store_payload_alone(folder: Path) -> None:
    async with running(folder) as (_, client):
        await client.submit(1, PAYLOAD_SIZE)
    async with running(folder):
        pass  # moves the records into tables


@pytest.mark.slow
async def test_members_that_all_fail_to_read_keep_their_data_however_long_it_lasts(
    tmp_path: Path, device: Device, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with members(tmp_path) as group:
        await store_payload(group)
        device.fail_volumes(tmp_path)
        for replica in group.replicas.values():
            query_payloads(replica)
        await until_async(lambda: all(map(uses_log_only, group.replicas.values())))
        await device.fails_again(len(IDS))
        monkeypatch.setattr(rereader, "UNREADABLE_SECS", 0.0)
        await device.fails_again(2 * len(IDS))

        device.heal()
        await group.submit(2)
        await group.all_hold(1, 2)
    assert set_aside(tmp_path) == []


@pytest.mark.slow
async def test_a_read_error_with_durability_interval_does_not_restrict_the_vote(
    tmp_path: Path, device: Device
) -> None:
    async with members(tmp_path, sync_interval_secs=1.0) as group:
        await store_payload(group)
        await group.submit(2)
        await group.all_hold(1, 2)
        member_id, *other_ids = IDS
        member = group.replicas[member_id]
        device.fail_volumes(group.folder(member_id))
        query_payloads(member)
        await group.stop(*other_ids)  # so that no leader can clear a flag
        await until_async(lambda: uses_log_only(member))
        assert not core_of(member).raft.loss


@pytest.mark.slow
async def test_a_member_replaces_its_state_only_after_lasting_input_output_errors(
    tmp_path: Path, device: Device, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with members(tmp_path) as group:
        await store_payload(group)
        member = await group.leader()
        folder = group.folder(member.node_id)
        device.is_failing = lambda path: path == folder / "state" / "000001.volume"
        query_payloads(member)
        await group.submit(2)
        await device.fails_again(2)
        assert uses_log_only(member)

        device.errno = errno.ESTALE
        await device.fails_again(1)
        monkeypatch.setattr(rereader, "UNREADABLE_SECS", 0.2)
        await device.fails_again(2)
        assert set_aside(tmp_path) == []

        device.errno = errno.EIO
        await until_async(lambda: set_aside(folder))
        device.heal()
        await group.all_hold(1, 2)


@pytest.mark.slow
async def test_a_member_that_is_needed_serves_on_after_its_scrub_fails_to_read(
    tmp_path: Path, device: Device, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(upkeep, "SCRUB_FIRST_SECS", 0.2)
    monkeypatch.setattr(upkeep, "SCRUB_INTERVAL_SECS", 0.2)
    monkeypatch.setattr(rereader, "UNREADABLE_SECS", 0.0)
    async with members(tmp_path) as group:
        await store_payload(group)
        await group.stop((await group.follower()).node_id)
        member = await group.follower()
        device.fail_volumes(group.folder(member.node_id))
        await until_async(lambda: core_of(member).is_damaged)
        await group.submit(2)

        device.heal()
        await until_async(lambda: not core_of(member).is_damaged)
        assert member.reopened == 0
    assert set_aside(tmp_path) == []


@pytest.mark.slow
@pytest.mark.parametrize("is_needed", [False, True])
async def test_damage_that_a_second_read_does_not_confirm_is_forgotten(
    tmp_path: Path, is_needed: bool
) -> None:
    async with members(tmp_path) as group:
        await store_payload(group)
        if is_needed:
            await group.stop((await group.follower()).node_id)
        member = await group.follower()
        # With a shortened log the state cannot be rebuilt, so a member that is needed keeps it.
        core_of(member).raft.journal.drop_below(2)
        await group.submit(2)
        await until_async(lambda: core_of(member).log.first_index > 1)
        volume = group.folder(member.node_id) / "state" / "000001.volume"
        content = volume.read_bytes()
        volume.write_bytes(bytes(len(content)))
        query_payloads(member)
        if is_needed:
            await until_async(lambda: uses_log_only(member))
        volume.write_bytes(content)

        await until_async(lambda: member.reopened)
        await group.all_hold(1)
    assert set_aside(tmp_path) == []


@pytest.mark.parametrize("number", [errno.EIO, errno.ESTALE, errno.EMFILE])
async def test_a_single_broker_stays_closed_until_it_can_read_again(
    tmp_path: Path, device: Device, number: int
) -> None:
    await store_payload_alone(tmp_path)
    async with running(tmp_path) as (replica, client):
        device.errno = number
        device.fail_volumes(tmp_path)
        query_payloads(replica)
        await device.fails_again(3)
        assert replica.reopened == 0

        device.heal()
        await client.insist(2)
        assert holds(replica, 1)


async def test_a_single_broker_exits_after_lasting_input_output_errors(
    tmp_path: Path, device: Device, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rereader, "UNREADABLE_SECS", 0.1)
    await store_payload_alone(tmp_path)
    async with running(tmp_path) as (replica, _):
        device.fail_volumes(tmp_path)
        query_payloads(replica)
        await until_async(replica.stopped.is_set)
        assert isinstance(replica.fatal, DataDamaged)
        assert replica.fatal.path.suffix == ".volume"


async def test_a_folder_that_cannot_be_looked_up_does_not_count_as_gone(
    tmp_path: Path, device: Device, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "stat", device.guard(os.stat))
    async with running(tmp_path) as (replica, client):
        device.is_failing = lambda path: path.is_relative_to(tmp_path)
        await client.submit(1)
        await device.fails_again(5)

        device.heal()
        await client.insist(2)
        assert replica.fatal is None


@pytest.mark.parametrize(
    "pattern", ["CURRENT", "MANIFEST-*", "*.log", "*.ldb", "*.entries", "witness", "skip.json"]
)
async def test_a_start_waits_until_a_file_can_be_read(
    tmp_path: Path, device: Device, pattern: str
) -> None:
    await store_payload_alone(tmp_path)
    with DataDirectory.open(tmp_path, "n1") as directory:
        replica = make(directory)
        device.is_failing = lambda path: path.match(pattern)
        starting = asyncio.create_task(replica.start())
        try:
            await device.fails_again(3)
            device.heal()
            await starting
            assert holds(replica, 1)
        finally:
            starting.cancel()
            await replica.stop()
    assert set_aside(tmp_path) == []


async def test_a_start_waits_until_the_identity_can_be_read(tmp_path: Path, device: Device) -> None:
    config = load_config(None, {}, {"persistence.data_dir": str(tmp_path)})
    with DataDirectory.open(tmp_path, config.raft.node_id) as directory:
        identity = directory.identity
    device.is_failing = lambda path: path.name == "node.json"
    with ExitStack() as stack:
        opening = asyncio.create_task(node._wait_for_folder(config, None, stack))
        await device.fails_again(3)

        device.heal()
        assert (await opening).identity == identity


async def test_a_start_does_not_wait_for_a_permission(tmp_path: Path, device: Device) -> None:
    await store_payload_alone(tmp_path)
    device.errno = errno.EACCES
    device.is_failing = lambda path: path.name == "witness"
    with pytest.raises(StorageFailed, match="Permission denied"):
        async with running(tmp_path):
            pass
