"""Measures the pass that erases deleted data from a large backlog: `python -m bench.erasure`.

A single node runs in this process, without a server. Its backlog has a few marked tasks, which are
spread evenly. The first pass follows the deletion of one such task, and the second that of all the
others. Afterwards, no file of the data folder may contain the mark.

Meanwhile, a probe submits 20 tasks a second. Its longest delays are compared with those of a period
without a pass. The command keeps no results, and needs Linux.
"""

import asyncio
import random
import tempfile
import time
from collections.abc import Awaitable
from pathlib import Path
from typing import Any
from unittest.mock import patch

import click

from cluster.replication import erasure
from cluster.replication.core import DiskPolicy
from cluster.replication.disk_space import DiskSpace
from cluster.replication.replica import Replica
from cluster.sinks import CallbackSink
from cluster.storage.directory import DataDirectory
from taskq.client.identifier import new_task_id
from taskq.commands import SubmitTask
from taskq.errors import Refusal
from taskq.limits import MIB
from taskq.machine.settings import UNLIMITED, Settings
from taskq.messages.actions import ActOnIds
from taskq.messages.flow import Enqueue, NewTask

MARK = b"carol@example.org"
MARKED_COUNT = 100
BATCH_COUNT = 250
PROBE_SECS = 0.05
QUIET_SECS = 20.0
POLICY = DiskPolicy(sync_interval_secs=0.0, checkpoint_interval_secs=300, checkpoint_size=64 * MIB)
SETTINGS = Settings(queue_depth_threshold=UNLIMITED, queue_bytes_threshold=UNLIMITED)


async def _propose(replica: Replica, command: object) -> Any:
    reply: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    replica.propose(command, CallbackSink(reply.set_result), None)
    if isinstance(await reply, Refusal):
        raise click.ClickException(str(reply.result()))
    return reply.result()


async def _fill(
    replica: Replica, count: int, payload_size: int, terms: dict[str, str]
) -> list[bytes]:
    """Submits the backlog, and returns the ids of the marked tasks."""
    payload = random.randbytes(payload_size)
    marked_ids = []
    for first in range(0, count, BATCH_COUNT):
        tasks = []
        for number in range(first, first + BATCH_COUNT):
            task_id = new_task_id()
            is_marked = number % (count // MARKED_COUNT) == 0
            if is_marked:
                marked_ids.append(task_id)
            content = MARK + payload[len(MARK) :] if is_marked else payload
            tasks.append(NewTask(task_id, "backlog", "f", content, terms=terms))
        reply = await _propose(replica, Enqueue(tasks))
        assert all(is_accepted for is_accepted, _ in reply.answers)
    return marked_ids


async def _erase(replica: Replica, task_ids: list[bytes]) -> None:
    """Deletes tasks, and waits until the node has erased them."""
    await _propose(replica, ActOnIds("delete", task_ids))
    core = replica._core
    assert core is not None
    count = replica.machine.state.deletion_count
    while core.state.read_erasure_progress().erased_count != count:  # noqa: ASYNC110
        await asyncio.sleep(PROBE_SECS)


def _written_size() -> int:
    """Returns the bytes that this process has written to files."""
    counters = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return int(counters["wchar"])


async def _measure(replica: Replica, name: str, work: Awaitable[None]) -> None:
    """Prints the cost of `work`, and the longest delays that the probe has seen."""
    began = time.perf_counter()
    cpu_before = time.process_time()
    written_before = _written_size()
    stall_secs = 0.0
    submit_secs = 0.0
    working = asyncio.ensure_future(work)
    while not working.done():
        asked = time.perf_counter()
        submitting = asyncio.create_task(
            _propose(replica, SubmitTask(new_task_id(), "probe", "f", b""))
        )
        answered = 0.0
        while not answered or time.perf_counter() < asked + PROBE_SECS:
            slept = time.perf_counter()
            await asyncio.sleep(0.005)
            stall_secs = max(stall_secs, time.perf_counter() - slept - 0.005)
            if not answered and submitting.done():
                answered = time.perf_counter()
        submitting.result()
        submit_secs = max(submit_secs, answered - asked)
    working.result()
    print(
        f"{name}: {time.perf_counter() - began:.0f} s,"
        f" {time.process_time() - cpu_before:.1f} s of CPU,"
        f" {(_written_size() - written_before) / MIB:.0f} MiB written,"
        f" longest stall of the loop {stall_secs * 1000:.0f} ms,"
        f" slowest submit {submit_secs * 1000:.0f} ms",
        flush=True,
    )


def _has_mark(folder: Path) -> bool:
    return any(MARK in path.read_bytes() for path in folder.rglob("*") if path.is_file())


async def _run(folder: Path, count: int, payload_size: int, terms: dict[str, str]) -> None:
    with DataDirectory.open(folder, "n1") as directory:
        space = DiskSpace(directory.free_bytes, reserve_bytes=0)
        replica = Replica(directory, POLICY, space, SETTINGS, compact_secs=3_600)
        await replica.start()
        try:
            marked_ids = await _fill(replica, count, payload_size, terms)
            await asyncio.sleep(QUIET_SECS)  # LevelDB finishes the merges of the filling.
            print(f"{count:,} tasks, {replica.state_sizes()[0] / MIB:.0f} MiB of state", flush=True)
            await _measure(replica, "no pass", asyncio.sleep(QUIET_SECS))
            await _measure(replica, "first pass, one task", _erase(replica, marked_ids[:1]))
            await _measure(replica, "next pass, scattered tasks", _erase(replica, marked_ids[1:]))
        finally:
            await replica.stop()


@click.command()
@click.option("--mib", default=1_024, help="The size of all payloads.")
@click.option("--payload-size", default=4_000, help="The bytes of one payload.")
@click.option("--keep-args", is_flag=True, help="Keeps the tasks out of pages, like any option.")
def main(mib: int, payload_size: int, keep_args: bool) -> None:
    """Measure the erasure of deleted tasks from a backlog."""
    terms = {"keep_args": "1"} if keep_args else {}
    with (
        tempfile.TemporaryDirectory(prefix="taskq-erasure-") as home,
        patch.multiple(erasure, DELAY_SECS=0.0, LOOK_SECS=1.0, RETRY_SECS=1.0),
    ):
        asyncio.run(_run(Path(home), mib * MIB // payload_size, payload_size, terms))
        if _has_mark(Path(home)):
            raise click.ClickException("a deleted payload is still in the data folder")
    print("no file has a deleted payload")


if __name__ == "__main__":
    main()
