"""A task that hangs does not stop its worker for good."""

import asyncio
import inspect
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import pytest

import taskq
from chaos.ports import free_port
from taskq import TaskState
from taskq.testing import Broker
from taskq.worker import WorkerError, supervision, watchdog
from tests.nodes import clean_environment, serving_node
from tests.waiting import until, until_async


class Hanging:
    """Task functions that hang until `may_end` is set."""

    def __init__(self) -> None:
        self.has_begun = threading.Event()
        self.may_end = threading.Event()
        self.pool = ThreadPoolExecutor(1)

    def block(self) -> None:
        self.has_begun.set()
        self.may_end.wait(50)

    async def block_loop(self) -> None:
        self.block()

    async def block_loop_in_subtask(self) -> None:
        await asyncio.gather(self.block_loop())

    async def block_loop_in_cleanup(self) -> None:
        self.has_begun.set()
        try:
            await asyncio.sleep(50)
        finally:
            self.block()

    async def ignore_cancellation(self) -> None:
        self.has_begun.set()
        while not self.may_end.is_set():
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0.01)

    async def fill_default_pool(self) -> None:
        # The default pool has at most 32 threads.
        await asyncio.gather(*(asyncio.to_thread(self.block) for _ in range(32)))

    async def fill_own_pool(self) -> None:
        await asyncio.get_running_loop().run_in_executor(self.pool, self.block)

    async def stop_waiting_for_default_pool(self) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self.fill_default_pool(), 0.1)

    async def use_pools(self) -> None:
        await asyncio.to_thread(int)
        await asyncio.get_running_loop().run_in_executor(self.pool, int)


@pytest.fixture
def hanging(monkeypatch: pytest.MonkeyPatch) -> Iterator[Hanging]:
    monkeypatch.setattr(watchdog, "POLL_SECS", 0.01)
    monkeypatch.setattr(watchdog, "CLEAN_UP_SECS_MIN", 0.1)
    functions = Hanging()
    yield functions
    functions.may_end.set()
    functions.pool.shutdown()


@pytest.fixture
def app(broker: Broker) -> Iterator[taskq.App]:
    with taskq.App(broker.url, queue="work") as app:
        yield app


def register(app: taskq.App, name: str, method: Callable[[], Any], **options: Any) -> Any:
    """Defines a task that calls a method of `Hanging`."""

    async def coroutine() -> None:
        await method()

    def function() -> None:
        method()

    is_async = inspect.iscoroutinefunction(method)
    return app.task(name=name, **options)(coroutine if is_async else function)


async def probe(port: int, path: str) -> int:
    async with httpx.AsyncClient() as http:
        return (await http.get(f"http://127.0.0.1:{port}{path}")).status_code


async def wait_for_polls(worker: taskq.Worker, count: int = 30) -> None:
    """Waits until the worker's watchdog has had ample time to find a hang."""
    polls: list[object] = []
    check = worker.watchdog.check

    def counted_check(*arguments: Any) -> None:
        polls.append(arguments)
        check(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(worker.watchdog, "check", counted_check)
        await until_async(lambda: len(polls) >= count)


@pytest.mark.lengthy
@pytest.mark.parametrize(
    ("method", "concurrency", "cause"),
    [
        ("block_loop", 4, "blocks the event loop"),
        ("block_loop_in_subtask", 4, "blocks the event loop"),
        ("block_loop_in_cleanup", 4, "blocks the event loop"),
        ("block", 1, "occupy all slots"),
        ("ignore_cancellation", 1, "occupy all slots"),
        ("fill_default_pool", 4, "occupy all threads"),
        ("fill_own_pool", 4, "occupy all threads"),
    ],
)
async def test_a_stuck_worker_claims_nothing_until_the_hang_ends(
    app: taskq.App,
    work: Any,
    hanging: Hanging,
    caplog: pytest.LogCaptureFixture,
    method: str,
    concurrency: int,
    cause: str,
) -> None:
    hang = register(app, "hang", getattr(hanging, method))
    healthy = register(app, "healthy", hanging.use_pools)
    port = free_port()
    worker, _ = await work(
        app, executor="thread", concurrency=concurrency, cancel_grace=0, health=port
    )
    culprit = await hang.submit_async()
    await until_async(hanging.has_begun.is_set)
    await culprit.cancel()
    await wait_for_polls(worker, count=5)
    await healthy.submit_async()
    await until_async(lambda: cause in caplog.text)
    assert f"Task hang {culprit.id}" in caplog.text
    assert "test_hangs.py" in caplog.text
    assert await probe(port, "/livez") == 503
    assert await probe(port, "/readyz") == 503

    await wait_for_polls(worker)
    later = await healthy.submit_async()
    await wait_for_polls(worker)
    assert (await later.status()).state is TaskState.READY

    hanging.may_end.set()
    await later.result(timeout=15)
    assert await probe(port, "/livez") == 200


@pytest.mark.slow
@pytest.mark.parametrize("loop_library", ["asyncio", "uvloop"])
async def test_a_worker_in_a_program_raises_and_releases_the_other_tasks(
    app: taskq.App, work: Any, hanging: Hanging, monkeypatch: pytest.MonkeyPatch, loop_library: str
) -> None:
    monkeypatch.setattr(watchdog, "RECOVERY_SECS_MIN", 0.1)
    new_event_loop = pytest.importorskip(loop_library).new_event_loop
    hang = register(app, "hang", hanging.block_loop_in_subtask, timeout=0.2)
    nap = app.task(name="nap")(asyncio.sleep)
    neighbour = await nap.submit_async(50)
    await hang.submit_async()
    monkeypatch.setattr(asyncio, "new_event_loop", new_event_loop)
    _, serving = await work(app, cancel_grace=0)
    with pytest.raises(WorkerError, match="blocks the event loop"):
        await asyncio.wait_for(serving, 20)
    status = await neighbour.status()
    assert status.state is TaskState.READY
    assert status.attempt == 0


@pytest.mark.lengthy
async def test_a_run_that_was_not_told_to_stop_may_block_the_loop(
    app: taskq.App, work: Any, hanging: Hanging, caplog: pytest.LogCaptureFixture
) -> None:
    slow = register(app, "slow", hanging.block_loop_in_subtask)
    nap = app.task(name="nap")(asyncio.sleep)
    neighbour = await nap.submit_async(50)
    handle = await slow.submit_async()
    worker, _ = await work(app, cancel_grace=0)
    await until_async(hanging.has_begun.is_set)
    await neighbour.cancel()
    await wait_for_polls(worker)
    hanging.may_end.set()
    await handle.result(timeout=15)
    assert "stuck" not in caplog.text


@pytest.mark.lengthy
@pytest.mark.parametrize("method", ["block", "block_loop", "fill_default_pool"])
async def test_a_worker_whose_other_tasks_can_run_is_not_stuck(
    app: taskq.App, work: Any, hanging: Hanging, caplog: pytest.LogCaptureFixture, method: str
) -> None:
    hang = register(app, "hang", getattr(hanging, method))
    healthy = register(app, "healthy", int)
    worker, _ = await work(app, executor="thread", concurrency=2, cancel_grace=0)
    culprit = await hang.submit_async()
    await until_async(hanging.has_begun.is_set)
    await culprit.cancel()
    await wait_for_polls(worker)
    await (await healthy.submit_async()).result(timeout=15)
    assert "stuck" not in caplog.text


@pytest.mark.lengthy
async def test_calls_that_a_run_stops_waiting_for_by_itself_are_no_hang(
    app: taskq.App, work: Any, hanging: Hanging, caplog: pytest.LogCaptureFixture
) -> None:
    impatient = register(app, "impatient", hanging.stop_waiting_for_default_pool)
    healthy = register(app, "healthy", hanging.use_pools)
    worker, _ = await work(app, cancel_grace=0)
    await (await impatient.submit_async()).result(timeout=15)
    waiting = await healthy.submit_async()
    await wait_for_polls(worker)
    hanging.may_end.set()
    await waiting.result(timeout=15)
    assert "stuck" not in caplog.text


@pytest.mark.lengthy
@pytest.mark.parametrize("method", ["fill_own_pool", "block_loop"])
async def test_a_stuck_worker_recovers_when_another_run_succeeds(
    app: taskq.App, work: Any, hanging: Hanging, caplog: pytest.LogCaptureFixture, method: str
) -> None:
    may_finish = threading.Event()
    hang = register(app, "hang", getattr(hanging, method))
    victim = register(app, "victim", hanging.use_pools)
    slow = register(app, "slow", lambda: may_finish.wait(50))
    await slow.submit_async()
    await work(app, executor="thread", cancel_grace=0)
    culprit = await hang.submit_async()
    await until_async(hanging.has_begun.is_set)
    await victim.submit_async()
    await culprit.cancel()
    await until_async(lambda: "The worker is stuck" in caplog.text)
    may_finish.set()
    await until_async(lambda: "no longer stuck" in caplog.text)


@pytest.mark.slow
async def test_a_hanging_run_does_not_deny_a_waiting_task_its_extra_slot(
    app: taskq.App, work: Any, hanging: Hanging
) -> None:
    hang = register(app, "hang", hanging.block, timeout=0.2)
    child = register(app, "child", int)
    parent = register(app, "parent", lambda: child.submit().result())
    await hang.submit_async()
    handle = await parent.submit_async()
    await work(app, executor="thread", concurrency=2, cancel_grace=0)
    await handle.result(timeout=15)


HANGING_APP = """
import asyncio, os, threading
from concurrent.futures import ThreadPoolExecutor
import taskq
from taskq.worker import watchdog
from taskq.worker.executors.runtime import thread_calls

watchdog.RECOVERY_SECS_MIN = 0.1
thread_calls.DETACH_SECS = 0.1
app = taskq.App(queue="work")

@app.task(name="join_pool")
def join_pool():
    with ThreadPoolExecutor() as pool:  # Python waits for this pool's thread at exit
        pool.submit(threading.Event().wait)

@app.task(name="fill_default_pool")
async def fill_default_pool():
    await asyncio.gather(*(asyncio.to_thread(threading.Event().wait) for _ in range(32)))

@app.task(name="pid")
async def pid():
    return await asyncio.to_thread(os.getpid)

if __name__ == "__main__":
    app.worker(executor="thread", concurrency=1, cancel_grace=0).run()
"""
WORKER = ["-m", "taskq.cli", "worker", "hanging:app", "--cancel-grace", "0s"]
NO_ARGUMENTS = b'{"args": [], "kwargs": {}}'


class Site:
    """A real node, and workers that run `HANGING_APP` in processes of their own."""

    def __init__(self, folder: Path, url: str) -> None:
        self.folder = folder
        self.url = url
        self.client = taskq.Client(url)
        self.processes: list[subprocess.Popen[bytes]] = []
        (folder / "hanging.py").write_text(HANGING_APP)

    def submit(self, name: str, **options: Any) -> Any:
        return self.client.submit("work", NO_ARGUMENTS, name=name, max_retries=0, **options)

    def start(self, *arguments: str, **variables: str) -> subprocess.Popen[bytes]:
        environment = {**clean_environment(), "TASKQ_URL": self.url, **variables}
        with open(self.folder / "worker.log", "wb") as log:
            process = subprocess.Popen(
                [sys.executable, *arguments], cwd=self.folder, env=environment, stderr=log
            )
        self.processes.append(process)
        return process

    def log(self) -> str:
        return (self.folder / "worker.log").read_text()


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with serving_node(tmp_path) as node:
        site = Site(tmp_path, node.url)
        yield site
        site.client.close()
        for process in site.processes:
            process.kill()
            process.wait()


@pytest.mark.slow
def test_the_command_exits_although_python_would_wait_for_a_thread(site: Site) -> None:
    site.submit("join_pool", run_timeout=0.5)
    worker = site.start(*WORKER, "--executor", "thread", "--concurrency", "1")
    assert worker.wait(30) == 1
    assert "in join_pool" in site.log()


@pytest.mark.slow
def test_a_script_exits_with_the_error_although_its_default_pool_hangs(site: Site) -> None:
    site.submit("fill_default_pool", run_timeout=0.5)
    victim = site.submit("pid")
    script = site.start("hanging.py")
    assert script.wait(30) == 1
    assert "WorkerError: The worker has stopped because calls of runs" in site.log()
    assert site.client.status(victim.id).state is TaskState.READY


@pytest.mark.slow
def test_a_retired_worker_exits_if_only_hanging_runs_are_left(site: Site) -> None:
    site.submit("join_pool", run_timeout=0.5)
    supervised = {
        supervision.PARENT_VARIABLE: str(os.getpid()),
        supervision.REPORT_VARIABLE: os.devnull,
    }
    worker = site.start(*WORKER, "--executor", "thread", **supervised)
    until(lambda: "does not stop" in site.log(), seen=site.log)
    worker.send_signal(signal.SIGHUP)
    assert worker.wait(30) == 0


@pytest.mark.slow
def test_a_pool_process_is_replaced_when_its_threads_are_used_up(site: Site) -> None:
    before = site.submit("pid")
    site.submit("fill_default_pool", run_timeout=0.5)
    after = site.submit("pid")
    site.start(*WORKER, "--executor", "process", "--concurrency", "1", "--prefetch", "0")
    assert after.result(timeout=20) != before.result(timeout=20)
