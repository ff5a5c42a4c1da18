"""Bundles the clocks, threads and network that a node uses, so that tests can replace them."""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from concurrent.futures import Executor, ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any, Protocol

from cluster.replication.links.build import OWN_BUILD
from cluster.replication.links.write_thread import Writer, WriteThread
from cluster.replication.peers.dialler import Obstacle
from cluster.replication.peers.network import PeerNetwork
from taskq.levels import Build


class Network(Protocol):
    """The connections with the other nodes; see `PeerNetwork`."""

    async def start(self, host: str, port: int) -> int: ...
    async def stop(self) -> None: ...
    def set_peers(
        self, addresses: Mapping[str, str], spare: Mapping[str, str], anew: Collection[str]
    ) -> None: ...
    def set_cluster(self, cluster_id: str) -> None: ...
    def set_disk(self, disk_id: str) -> None: ...
    def send(self, peer_id: str, message: bytes) -> bool: ...
    def flush(self) -> None: ...
    def connected(self) -> set[str]: ...
    def heard_from(self) -> set[str]: ...
    def obstacle(self, peer_id: str) -> Obstacle | None: ...
    def expect_stop(self, peer_id: str, stops: bool) -> None: ...


def _thread(name: str) -> Executor:
    return ThreadPoolExecutor(1, name)


def _at_once(work: Callable[[], Any]) -> asyncio.Future[Any]:
    """Runs `work` immediately, and returns a completed future with its result or error."""
    done = asyncio.get_running_loop().create_future()
    try:
        done.set_result(work())
    except Exception as error:  # noqa: BLE001  # the future passes the error on
        done.set_exception(error)
    return done


@dataclass(frozen=True)
class Environment:
    """A node's access to the outside world. Tests replace the defaults with simulations.

    All clocks return seconds.
    """

    monotonic: Callable[[], float] = time.monotonic
    wall: Callable[[], float] = time.time
    # Processor time of the calling thread.
    thread_secs: Callable[[], float] = time.thread_time
    random: random.Random = field(default_factory=random.Random)
    # Takes a name, and makes an executor that runs one task at a time.
    executor: Callable[[str], Executor] = _thread
    # Takes a name, and makes a cheaper executor that returns no futures.
    writer: Callable[[str], Writer] = WriteThread
    # Creates the network. It takes the same arguments as `PeerNetwork`.
    network: Callable[..., Network] = PeerNetwork
    # Runs a long, blocking function. The default blocks the event loop. A replacement can use a
    # thread to keep the loop responsive.
    aside: Callable[[Callable[[], Any]], Awaitable[Any]] = _at_once
    build: Build = OWN_BUILD
