"""A task that kills or blocks its worker takes no other task with it."""

import asyncio
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import pytest

import taskq
from taskq import TaskState
from taskq.limits import ATTEMPT_HISTORY_MAX
from taskq.testing import Broker
from tests.nodes import clean_environment, serving_node
from tests.waiting import until_async

LONGEST_BACKOFF_SECS = 2 * 3600


def lose_leases(broker: Broker, task_count: int, times: int) -> None:
    """Claims the ready tasks of the queue "work", and lets their leases expire."""
    with broker.client() as client:
        for _ in range(times):
            assert len(client.worker().claim(["work"], task_count, lease=1)) == task_count
            broker.advance(2)


async def test_suspects_take_turns_while_other_tasks_run(broker: Broker, work: Any) -> None:
    started: list[str] = []
    may_end: set[str] = set()

    async def hold(name: str) -> None:
        started.append(name)
        await until_async(lambda: name in may_end)

    with taskq.App(broker.url, queue="work") as app:
        task = app.task(name="hold")(hold)
        await task.submit_async("first suspect")
        second = await task.submit_async("second suspect")
        await asyncio.to_thread(lose_leases, broker, 2, times=1)
        await task.submit_async("lost once")
        await asyncio.to_thread(lose_leases, broker, 3, times=1)
        await task.submit_async("new")
        worker, _ = await work(app)
        await until_async(lambda: len(started) == 3)
        assert set(started) == {"first suspect", "lost once", "new"}
        held_back = await second.status()
        assert held_back.state is TaskState.SCHEDULED
        assert held_back.attempt == 2

        may_end.update(["first suspect", "second suspect", "lost once", "new"])
        await until_async(lambda: worker.counts["completed"] == 3)
        broker.advance(2)
        await until_async(lambda: worker.counts["completed"] == 4)


@pytest.mark.parametrize(
    ("endings", "expected"),
    [
        (["timeout", "timeout"], 2),
        (["lease", "timeout"], 2),
        (["timeout", "lease", "timeout"], 3),
        (["failure", "failure"], 0),
        (["failure", "timeout"], 1),
        (["lease", "timeout", "failure"], 1),
        (["timeout", "release", "timeout"], 2),
        (["timeout"] * 25, ATTEMPT_HISTORY_MAX),
    ],
)
def test_a_claim_counts_the_lost_runs(broker: Broker, endings: list[str], expected: int) -> None:
    with broker.client() as client:
        client.submit("work", b"", run_timeout=10, max_retries=30)
        for ending in endings:
            worker = client.worker()
            (task,) = worker.claim(["work"], 1, lease=1 if ending == "lease" else 20)
            if ending == "failure":
                worker.fail(task, "broken")
            elif ending == "release":
                worker.release(task)
            broker.advance(2 if ending == "lease" else 11)
            broker.advance(LONGEST_BACKOFF_SECS)
        (task,) = client.worker().claim(["work"], 1)
    assert task.lost_runs == expected


def test_timeouts_before_a_redrive_are_not_lost_runs(broker: Broker) -> None:
    def time_out() -> None:
        assert client.worker().claim(["work"], 1)
        broker.advance(11)
        broker.advance(LONGEST_BACKOFF_SECS)

    with broker.client() as client:
        handle = client.submit("work", b"", run_timeout=10, max_retries=1)
        time_out()
        time_out()
        assert client.redrive([handle.id]) == [None]
        time_out()
        (task,) = client.worker().claim(["work"], 1)
    assert task.lost_runs == 1


@pytest.mark.slow
async def test_a_coroutine_that_was_frozen_twice_runs_apart_from_the_blocker(
    broker: Broker, work: Any
) -> None:
    blocks = threading.Semaphore(0)
    started: list[str] = []

    async def neighbour() -> None:
        started.append("neighbour")
        await asyncio.sleep(50)

    async def blocker() -> None:
        await until_async(lambda: len(started) % 2)
        started.append("blocker")
        blocks.acquire(timeout=50)

    with taskq.App(broker.url, queue="work") as app:
        handles = [
            await app.task(name=function.__name__, timeout=20)(function).submit_async()
            for function in (neighbour, blocker)
        ]
        for start_count in (2, 4):
            worker, serving = await work(app, concurrency=2, heartbeat_interval=0.1)
            await until_async(lambda count=start_count: len(started) == count)
            broker.advance(21)
            worker.stop()
            blocks.release()
            await serving
            broker.advance(LONGEST_BACKOFF_SECS)

        async def take_turns() -> bool:
            states = {(await handle.status()).state for handle in handles}
            return states == {TaskState.LEASED, TaskState.SCHEDULED}

        await work(app, concurrency=2)
        await until_async(take_turns)


@pytest.mark.slow
@pytest.mark.parametrize("prefetch", [None, 0, 5])
async def test_a_task_that_a_blocked_loop_cannot_start_is_given_back(
    broker: Broker, work: Any, prefetch: int | None
) -> None:
    has_begun = threading.Event()
    may_end = threading.Event()

    async def block() -> None:
        has_begun.set()
        may_end.wait(50)

    with taskq.App(broker.url, queue="work") as app, broker.client() as client:
        await app.task(name="block")(block).submit_async()
        nap = app.task(name="nap", timeout=3, max_retries=0)(asyncio.sleep)
        await work(app, concurrency=4, prefetch=prefetch)
        await until_async(has_begun.is_set)
        handle = await nap.submit_async(0)
        try:
            await until_async(lambda: client.stats().totals["released"])
        finally:
            may_end.set()
        await handle.result(timeout=15)


@pytest.mark.lengthy
async def test_a_process_pool_holds_back_no_task(broker: Broker, work: Any) -> None:
    async with broker.async_client() as client:
        for _ in range(2):
            await client.submit("work", b'{"args": [1, 2], "kwargs": {}}')
    await asyncio.to_thread(lose_leases, broker, 2, times=2)
    worker, _ = await work("add", concurrency=2)
    # The broker's clock stands still, so a task that was released with a delay would never return.
    await until_async(lambda: worker.counts["completed"] == 2)


CRASHING_APP = """
import asyncio, os, time
import taskq

app = taskq.App(queue="work")

@app.task(name="crash")
def crash():
    os._exit(9)

@app.task(name="thread")
def thread():
    time.sleep(0.3)

@app.task(name="coroutine")
async def coroutine():
    await asyncio.sleep(0.3)

@app.task(name="batch", batch=10, batch_wait=0.05)
def batch(numbers):
    time.sleep(0.3)
"""


@pytest.mark.slow
def test_only_the_task_that_crashes_at_once_becomes_a_dead_letter(tmp_path: Path) -> None:
    (tmp_path / "crashing.py").write_text(CRASHING_APP)
    command = [sys.executable, "-m", "taskq.cli", "worker", "crashing:app"]
    command += ["--executor", "thread", "--concurrency", "20", "--lease", "1s"]
    no_arguments = b'{"args": [], "kwargs": {}}'
    with serving_node(tmp_path) as node, taskq.Client(node.url) as client:
        culprit = client.submit("work", no_arguments, name="crash")
        others = [
            client.submit("work", no_arguments, name=name) for name in ("thread", "coroutine")
        ]
        others += [client.submit("work", b'{"args": [1]}', name="batch") for _ in range(2)]
        for _ in range(6):
            worker = subprocess.run(
                [*command, "--url", node.url],
                cwd=tmp_path,
                env=clean_environment(),
                capture_output=True,
                text=True,
                timeout=30,
            )
            assert worker.returncode == 9, worker.stderr
        with pytest.raises(taskq.TaskFailed, match="6 leases ended without an outcome"):
            culprit.result(timeout=20)
        states = [client.status(handle.id).state for handle in others]
    assert states == [TaskState.COMPLETED] * 4
