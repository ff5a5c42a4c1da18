"""Defines the interface between the loads and a measured system, and manages its servers."""

import contextlib
import subprocess
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple, Protocol

import psutil

HOST = "127.0.0.1"
NODE_COUNT = 3
# Tasks that one worker process may hold, in every system.
HELD_COUNT = 320
START_SECS = 300.0


class Connection(Protocol):
    """A client's connection, for one queue."""

    async def create(self) -> str:
        """Makes the queue with three replicas. Returns the address of the node that leads it."""

    async def submit(self, payload: bytes, count: int) -> None:
        """Returns when the system has confirmed `count` new tasks."""

    async def work(self, done: Callable[[int], None]) -> None:
        """Takes and completes tasks until it is cancelled, and tells `done` how many."""

    async def discard(self) -> None:
        """Drops the tasks that are left."""

    async def close(self) -> None: ...


# Takes an address and the name of a queue.
Connect = Callable[[str, str], Awaitable[Connection]]


class System(NamedTuple):
    """Three running nodes. `pids`: their processes."""

    name: str
    version: str
    address: str
    connect: Connect
    pids: Sequence[int]

    def cpu_secs(self) -> float:
        """Processor time that the nodes have used."""
        return cpu_secs(self.pids)

    def written_sizes(self) -> list[int]:
        """Returns the bytes that each node has written to files, as the kernel counts them."""
        return [_written_size(pid) for pid in self.pids]


def _written_size(pid: int) -> int:
    size = 0
    for process in with_children([pid]):
        with contextlib.suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # it has just ended
            size += process.io_counters().write_bytes
    return size


def cpu_secs(pids: Sequence[int]) -> float:
    """Processor time that these processes and their children have used."""
    secs = 0.0
    for process in with_children(pids):
        with contextlib.suppress(psutil.NoSuchProcess):  # RabbitMQ runs `df` now and then
            secs += sum(process.cpu_times()[:2])
    return secs


def with_children(pids: Sequence[int]) -> list[psutil.Process]:
    """These processes, and all that they started."""
    parents = [psutil.Process(pid) for pid in pids]
    return parents + [child for parent in parents for child in parent.children(recursive=True)]


def start_server(
    stack: ExitStack, command: Sequence[str], port: int, log: Path, variables: Mapping[str, str]
) -> int:
    """Starts a server that `stack` ends, and returns its pid when it listens on `port`. Raises
    RuntimeError if it does not, or if it listens on more than loopback."""
    with log.open("w") as output:
        process = subprocess.Popen(
            command,
            cwd=log.parent,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
    stack.callback(kill, process)
    deadline = time.monotonic() + START_SECS
    while process.poll() is None and time.monotonic() < deadline:
        listening = _listening(process.pid)
        if exposed := [address for address in listening if address[0] not in (HOST, "::1")]:
            raise RuntimeError(f"{command[0]} listens beyond loopback: {exposed}")
        if (HOST, port) in listening:
            return process.pid
        time.sleep(0.2)
    raise RuntimeError(f"{command[0]} did not start:\n{log.read_text()[-2000:]}")


def _listening(pid: int) -> list[tuple[str, int]]:
    found = []
    for process in with_children([pid]):
        with contextlib.suppress(psutil.NoSuchProcess):
            for one in process.net_connections("tcp"):
                if one.status == psutil.CONN_LISTEN:
                    found.append((one.laddr.ip, one.laddr.port))
    return found


def kill(process: subprocess.Popen[bytes]) -> None:
    """Ends a process and its children. Its data is thrown away, so it needs no clean stop."""
    if process.poll() is None:
        for one in with_children([process.pid]):
            with contextlib.suppress(psutil.NoSuchProcess):
                one.kill()
        process.wait()
