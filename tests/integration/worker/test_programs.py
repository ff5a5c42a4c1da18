"""In the process pool, the programs of a stopped run end with it, and other programs do not."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import taskq
from taskq.testing import Broker
from taskq.worker.executors.runtime import run_programs
from tests.waiting import until_async

APP = "tests.integration.worker.hanging_app:app"

pytestmark = pytest.mark.slow


@pytest.fixture
def app(broker: Broker) -> Iterator[taskq.App]:
    with taskq.App(broker.url, queue="work") as app:
        yield app


async def submit(app: taskq.App, name: str, *arguments: Any, **options: Any) -> Any:
    return await app.by_name(name).options(max_retries=0, **options).submit_async(*arguments)


async def result_of(app: taskq.App, name: str) -> Any:
    return await (await submit(app, name)).result(timeout=40)


async def pid_in(path: Path) -> int:
    await until_async(path.exists)
    return int(await asyncio.to_thread(path.read_text))


def is_alive(pid: int) -> bool:
    """Returns False also for a process that was killed, but has not had the CPU time to exit."""
    try:
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
        status = {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
    except OSError:
        return False
    is_killed = int(status["ShdPnd"], 16) & 1 << (signal.SIGKILL - 1)
    return not is_killed and not status["State"].startswith(("Z", "X"))


async def await_failure(handle: Any) -> None:
    with pytest.raises((taskq.TaskFailed, taskq.TaskCancelled)):
        await handle.result(timeout=40)


@pytest.mark.parametrize(
    ("name", "limit"),
    [
        ("converts", "soft_timeout"),
        ("converts_without_environment", "soft_timeout"),
        ("converts_async", "soft_timeout"),
        ("converts_async", "timeout"),
        ("converts_in_c", "timeout"),
        ("converts_async", "cancellation"),
        ("converts_until_cancelled", "cancellation"),
    ],
)
async def test_programs_have_ended_when_the_failure_is_known_and_a_helper_lives_on(
    app: taskq.App, work: Any, tmp_path: Path, name: str, limit: str
) -> None:
    await work(APP, concurrency=1, cancel_grace=30)
    await result_of(app, "pid")
    starting = await submit(app, "starts_helper")
    options = {} if limit == "cancellation" else {limit: 2}
    handle = await submit(app, name, str(tmp_path), **options)
    helper = await starting.result(timeout=40)
    program = await pid_in(tmp_path / "program")
    if limit == "cancellation":
        await handle.cancel()
    await await_failure(handle)
    assert not is_alive(program)
    if name != "converts_in_c":  # RunStopped ends the helper's own process
        await result_of(app, "pid")
        assert is_alive(helper)


async def test_a_process_from_the_server_of_multiprocessing_ends_with_its_run(
    app: taskq.App, work: Any, tmp_path: Path
) -> None:
    await work(APP, concurrency=1)
    await result_of(app, "uses_multiprocessing")
    handle = await submit(app, "converts_in_process", str(tmp_path), soft_timeout=8)
    program = await pid_in(tmp_path / "program")
    await await_failure(handle)
    assert not is_alive(program)


async def test_a_process_that_has_lost_its_program_is_replaced_and_spares_another_session(
    app: taskq.App, work: Any, tmp_path: Path
) -> None:
    await work(APP, concurrency=1)
    before = await result_of(app, "pid")
    await await_failure(await submit(app, "converts_beside_daemon", str(tmp_path), soft_timeout=2))
    assert await result_of(app, "pid") != before
    await until_async(lambda: not is_alive(before))
    daemon = await pid_in(tmp_path / "daemon")
    assert is_alive(daemon)
    os.kill(daemon, signal.SIGKILL)


async def test_a_program_without_the_mark_ends_when_its_process_dies(
    app: taskq.App, work: Any, tmp_path: Path
) -> None:
    await work(APP, concurrency=1)
    await await_failure(await submit(app, "converts_and_crashes", str(tmp_path)))
    assert not is_alive(await pid_in(tmp_path / "program"))


async def test_programs_end_with_the_lease(cluster: Any, start: Any, tmp_path: Path) -> None:
    await start(APP, concurrency=1, heartbeat_interval=0.05)
    task = cluster.submit(str(tmp_path), name="converts_async")
    program = await pid_in(tmp_path / "program")
    cluster.invalid.append(task.token)
    await until_async(lambda: not is_alive(program))


async def test_a_shutdown_kills_programs_before_it_releases_their_task(
    cluster: Any, start: Any, tmp_path: Path
) -> None:
    worker, serving = await start(APP, concurrency=1, graceful_shutdown_timeout=0)
    cluster.submit(str(tmp_path), name="converts_in_c")
    program = await pid_in(tmp_path / "program")
    was_alive = []

    async def release(_releases: object) -> None:
        was_alive.append(is_alive(program))

    cluster.release = release
    worker.stop()
    await serving
    assert was_alive == [False]


async def test_the_programs_of_a_step_end_at_its_timeout(
    app: taskq.App, work: Any, tmp_path: Path
) -> None:
    await work(APP, concurrency=1)
    await submit(app, "converts_in_step", str(tmp_path))
    await until_async((tmp_path / "begun").exists)  # the next step
    assert not is_alive(await pid_in(tmp_path / "program"))


async def test_the_timeout_of_a_step_spares_the_programs_of_a_concurrent_step(
    app: taskq.App, work: Any, tmp_path: Path
) -> None:
    await work(APP, concurrency=1)
    handle = await submit(app, "converts_beside_step", str(tmp_path))
    assert await handle.result(timeout=40) == 0
    assert not is_alive(await pid_in(tmp_path / "program"))


# Like the first process of a container, this program adopts the orphans of its own session. Its
# children have only process groups of their own, like the pool processes of `--preload`.
ADOPTER = """
import ctypes, subprocess, sys
PR_SET_CHILD_SUBREAPER = 36
ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1)
run = "orphan=$(sleep 50 >&- & echo $!); echo $$ $orphan; exec sleep 50"
with subprocess.Popen(["sh", "-c", run], process_group=0) as leader:
    with subprocess.Popen(["sleep", "50"], process_group=0) as neighbour:
        print(neighbour.pid, file=sys.stderr, flush=True)
        sys.stdin.read()
        neighbour.kill()
    leader.kill()
"""


def test_an_orphan_ends_with_its_run_although_the_worker_has_adopted_it() -> None:
    pipes: Any = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", ADOPTER], start_new_session=True, **pipes) as init:
        leader, orphan = map(int, init.stdout.readline().split())
        neighbour = int(init.stderr.readline())
        run_programs.kill_programs(leader, "mark", run_programs.Origin())
        assert not is_alive(orphan)
        assert is_alive(neighbour)


def test_ps_lists_a_process_no_earlier_than_it_has_started(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "platform", "darwin")
    before_ticks, _ = run_programs._read_moment(None)
    rows = list(run_programs._rows_of_ps())
    ps_ticks = max(ticks for _, parent, _, ticks in rows if parent == os.getpid())
    assert ps_ticks > before_ticks
    assert (os.getpid(), os.getppid()) in [row[:2] for row in rows]
