"""A group of replicas on real folders and sockets in one process, without servers."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from chaos.ports import free_ports
from cluster.replication.core import DiskPolicy
from cluster.replication.disk_space import DiskSpace
from cluster.replication.links.build import OWN_BUILD
from cluster.replication.links.environment import Environment
from cluster.replication.links.group_settings import GroupSettings
from cluster.replication.members.founding_record import claim_folder
from cluster.replication.peers.trust import trust_loopback
from cluster.replication.replica import Replica
from cluster.storage.directory import DataDirectory
from taskq.errors import Refusal
from taskq.levels import Build
from taskq.machine.settings import Settings
from tests.integration.replication.node import Client, holds
from tests.waiting import until_async

IDS = ("n1", "n2", "n3")


class Members:
    """Three members, with their data folders in `home`.

    - `replicas`: the members that are running.
    - `addresses`: the address at which each member listens for the others.
    - `builds`: the build that a member claims when it starts, if that is not this version.
    """

    def __init__(self, home: Path, **policy: Any) -> None:
        self.home = home
        ports = free_ports(len(IDS))
        self.builds: dict[str, Build] = {}
        self._ports = dict(zip(IDS, ports, strict=True))
        self.addresses = {node_id: f"127.0.0.1:{port}" for node_id, port in self._ports.items()}
        self._policy = policy
        self._directories: dict[str, DataDirectory] = {}
        self.replicas: dict[str, Replica] = {}

    def folder(self, node_id: str) -> Path:
        """Returns the data folder of a member."""
        return self.home / node_id

    async def start(self, *node_ids: str) -> None:
        """Starts these members, or by default all."""
        for node_id in node_ids or IDS:
            directory = DataDirectory.open(self.folder(node_id), node_id)
            self._directories[node_id] = directory
            claim_folder(directory, member=True)
            replica = Replica(
                directory,
                DiskPolicy(
                    self._policy.get("sync_interval_secs", 0.0),
                    self._policy.get("checkpoint_interval_secs", 1e9),
                    self._policy.get("checkpoint_size", 1 << 40),
                ),
                DiskSpace(directory.free_bytes, 0),
                Settings(),
                compact_secs=self._policy.get("compact_secs"),
                group=GroupSettings(
                    node_id, self.addresses, "127.0.0.1", self._ports[node_id], trust_loopback()
                ),
                environment=Environment(
                    aside=asyncio.to_thread, build=self.builds.get(node_id, OWN_BUILD)
                ),
            )
            try:
                await replica.start()
            except BaseException:
                directory.close()
                raise
            self.replicas[node_id] = replica

    async def stop(self, *node_ids: str) -> None:
        """Stops these members cleanly, or by default all that are running."""
        for node_id in node_ids or tuple(self.replicas):
            replica = self.replicas.pop(node_id)
            try:
                await replica.stop()
            finally:
                self._directories.pop(node_id).close()

    async def leader(self) -> Replica:
        """Waits until a leader serves requests, and returns it."""

        def serving() -> list[Replica]:
            leading = (replica for replica in self.replicas.values() if replica.is_leader())
            return [replica for replica in leading if replica.level.below_floor() is None]

        await until_async(serving)
        return serving()[0]

    async def follower(self) -> Replica:
        """Waits until a member other than the leader has joined the group, and returns it."""
        leader = await self.leader()

        def following() -> list[Replica]:
            others = (replica for replica in self.replicas.values() if replica is not leader)
            return [replica for replica in others if replica._core is not None]

        await until_async(following)
        return following()[0]

    async def submit(self, *numbers: int, size: int = 0) -> None:
        """Submits a task for each number, and retries until it is acknowledged."""
        for number in numbers:
            while True:
                answer = await Client(await self.leader()).submit(number, size)
                if not isinstance(answer, Refusal):
                    break
                await asyncio.sleep(0.01)

    async def all_hold(self, *numbers: int) -> None:
        """Waits until every running member has these tasks, and may vote."""

        def done() -> bool:
            return all(
                replica.unavailable() is None
                and replica._core is not None
                and not replica._core.raft.loss
                and all(holds(replica, number) for number in numbers)
                for replica in self.replicas.values()
            )

        await until_async(done)


@asynccontextmanager
async def members(home: Path, **policy: Any) -> AsyncIterator[Members]:
    """Starts three members, and yields them once they have a leader. Stops them afterwards."""
    group = Members(home, **policy)
    try:
        await group.start()
        await group.leader()
        yield group
    finally:
        await group.stop()
