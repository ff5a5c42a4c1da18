"""The worker with real processes, threads and coroutines, on the broker in memory or a script."""

import asyncio
import itertools
import json
import os
import signal
import sys
from pathlib import Path
from typing import Any

import pytest

from taskq import TaskState
from taskq.errors import ErrorCode, OutcomeUnknown, PermissionDenied, Refusal, as_exception
from taskq.worker import Worker, WorkerError, WorkerLost
from tests.waiting import until_async


def alive(pid: int) -> bool:
    """Whether a process runs (a zombie does not)."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError:
        return False
    return state != "Z"


@pytest.mark.lengthy
async def test_runs_the_function_and_hands_in_its_result(work: Any, tried: Any) -> None:
    await work("add", concurrency=1)
    status = await tried(2, kwargs={"b": 3})
    assert (status.state, status.result) == (TaskState.COMPLETED, b"5")


@pytest.mark.lengthy
async def test_raw_function_gets_and_gives_bytes(work: Any, tried: Any) -> None:
    await work("reverse", concurrency=1)
    assert (await tried(payload=b"\x00abc")).result == b"cba\x00"


@pytest.mark.lengthy
async def test_exception_fails_the_task_with_its_traceback(work: Any, tried: Any) -> None:
    await work("fail", concurrency=1)
    status = await tried("no such luck")
    assert status.state is TaskState.RETRYING
    error = status.attempts[0].error
    assert error.startswith("RuntimeError: no such luck\n")
    assert 'functions.py", line' in error
    assert "RuntimeError: no such luck (functions.py, line" in error.split("\n")[-1]
    assert "taskq/worker/" not in error


@pytest.mark.lengthy
async def test_sys_exit_in_the_function_is_a_failure(work: Any, tried: Any) -> None:
    await work("sys_exit", concurrency=1)
    assert "SystemExit: the library wants to end the program" in (await tried()).attempts[0].error


@pytest.mark.lengthy
async def test_result_that_is_no_json_completes_its_task(work: Any, tried: Any) -> None:
    await work("unwritable", concurrency=1)
    status = await tried()
    assert status.state is TaskState.COMPLETED
    assert json.loads(status.result) == "<object>"


@pytest.mark.lengthy
@pytest.mark.parametrize(
    ("function", "argument", "reason"),
    [
        ("crash", int(signal.SIGSEGV), "was ended by signal 11 (SIGSEGV) while running the task"),
        ("quit_hard", 7, "exited with status 7 while running the task"),
    ],
)
async def test_crashed_process_fails_its_task_and_is_replaced(
    work: Any, tried: Any, function: str, argument: int, reason: str
) -> None:
    await work(function, concurrency=1)
    for _ in range(2):
        status = await tried(argument)
        assert status.state is TaskState.RETRYING
        assert reason in status.attempts[0].error


@pytest.mark.slow
async def test_claims_as_many_as_slots_are_free(cluster: Any, start: Any) -> None:
    for _ in range(5):
        cluster.submit(0.2)
    await start("sleep", concurrency=3)
    await until_async(lambda: len(cluster.outcomes) == 5)
    assert cluster.claims[0] == 3
    assert max(cluster.claims) == 3


@pytest.mark.slow
async def test_processes_run_side_by_side(cluster: Any, start: Any) -> None:
    await start("hold_interpreter_lock", concurrency=2)
    loop = asyncio.get_running_loop()
    first = cluster.submit(0.05)
    await cluster.outcome(first)
    began = loop.time()
    tasks = [cluster.submit(1.0), cluster.submit(1.0)]
    for task in tasks:
        await cluster.outcome(task)
    assert loop.time() - began < 1.9


@pytest.mark.slow
async def test_task_that_holds_the_interpreter_lock_keeps_its_lease(
    cluster: Any, start: Any
) -> None:
    await start("hold_interpreter_lock", concurrency=1)
    task = cluster.submit(1.6, lease_ms=1_000)
    await cluster.outcome(task)
    times = cluster.heartbeat_times
    assert cluster.heartbeats[0] == [task.token]
    assert len(times) >= 4  # a third of the lease
    assert max(b - a for a, b in itertools.pairwise(times)) < 0.7


@pytest.mark.slow
async def test_unanswered_heartbeat_is_repeated_within_two_seconds(
    cluster: Any, start: Any
) -> None:
    await start("sleep", concurrency=1, heartbeat_interval=0.3)
    await until_async(lambda: cluster.heartbeats)
    cluster.hang = True
    count = len(cluster.heartbeat_times)
    await until_async(lambda: len(cluster.heartbeat_times) >= count + 2)
    assert cluster.heartbeat_times[count + 1] - cluster.heartbeat_times[count] <= 2.2


@pytest.mark.slow
async def test_lost_token_stops_the_run_and_drops_its_outcome(cluster: Any, start: Any) -> None:
    worker, _ = await start("sleep", concurrency=1, cancel_grace=0.1)
    lost = cluster.submit(30, lease_ms=1_000)
    await until_async(lambda: [lost.token] in cluster.heartbeats)
    cluster.invalid = [lost.token]
    await until_async(lambda: worker.counts["dropped"] == 1, within_secs=5)
    await cluster.outcome(cluster.submit(0))
    assert lost.token not in cluster.outcomes


@pytest.mark.lengthy
async def test_pushed_cancellation_terminates_the_process(
    cluster: Any, start: Any, tmp_path: Path
) -> None:
    await start("start_child", concurrency=1, cancel_grace=0.1)
    pid_file = tmp_path / "pid"
    task = cluster.submit(str(pid_file))
    await until_async(pid_file.exists)
    cluster.on_cancel(task.token)
    outcome = await cluster.outcome(task)
    assert not outcome.ok
    assert "cancelled" in outcome.error
    grandchild = int(pid_file.read_text())
    await until_async(lambda: not alive(grandchild), within_secs=5)


async def test_cancellation_kills_what_ignores_sigterm(
    cluster: Any, start: Any, tmp_path: Path
) -> None:
    await start("ignore_signals", concurrency=1, cancel_grace=0.2)
    task = cluster.submit(str(tmp_path / "started"))
    await until_async((tmp_path / "started").exists)
    cluster.on_cancel(task.token)
    assert not (await cluster.outcome(task, 5)).ok


@pytest.mark.parametrize("executor", ["process", "thread"])
async def test_cancellation_is_seen_through_the_flag(
    cluster: Any, start: Any, executor: str
) -> None:
    await start("wait_for_cancel", concurrency=1, executor=executor)
    task = cluster.submit(lease_ms=1_000)
    await until_async(lambda: [task.token] in cluster.heartbeats)
    cluster.cancel = [task.token]  # the fallback: in the answer to a heartbeat
    outcome = await cluster.outcome(task)
    assert (outcome.ok, json.loads(outcome.result)) == (True, "stopped by the flag")


@pytest.mark.usefixtures("steady_clock")
async def test_coroutine_functions_run_on_the_loop_and_are_cancelled(
    cluster: Any, start: Any
) -> None:
    await start("nap", concurrency=50)
    tasks = [cluster.submit(0.3) for _ in range(50)]
    hung = cluster.submit(60)
    began = asyncio.get_running_loop().time()
    for task in tasks:
        assert (await cluster.outcome(task)).result == b'"napped"'
    assert asyncio.get_running_loop().time() - began < 3
    await until_async(cluster.ready.empty)
    await asyncio.sleep(0)
    cluster.on_cancel(hung.token)
    assert "cancelled" in (await cluster.outcome(hung, 3)).error


async def test_outcomes_of_one_moment_share_a_frame(cluster: Any, start: Any) -> None:
    for _ in range(40):
        cluster.submit(0)
    await start("nap", concurrency=40)
    await until_async(lambda: len(cluster.outcomes) == 40)
    assert len(cluster.batches) < 30, "on a busy machine they end at several moments"


@pytest.mark.parametrize(
    ("function", "executor"),
    [
        ("who", "process"),
        ("who", "thread"),
        ("who", "auto"),
        ("async_who", "auto"),
        ("async_who", "process"),
        ("async_who", "coroutine"),
    ],
)
async def test_function_can_ask_for_its_task(
    work: Any, tried: Any, function: str, executor: str
) -> None:
    await work(function, concurrency=1, executor=executor)
    status = await tried(headers={"traceparent": "00-abc"})
    assert json.loads(status.result) == [str(status.id), "work", 1, "00-abc"]


@pytest.mark.slow
async def test_outcomes_are_sent_again_until_answered(cluster: Any, start: Any) -> None:
    await start("sleep", concurrency=1)
    task = cluster.submit(0.3)
    await until_async(cluster.ready.empty)
    cluster.down = True
    await until_async(lambda: cluster.log.count("outcomes") >= 2)
    assert not cluster.outcomes
    cluster.down = False
    assert (await cluster.outcome(task)).ok


@pytest.mark.lengthy
async def test_refused_result_becomes_a_failure(cluster: Any, start: Any) -> None:
    cluster.refusals = [as_exception(Refusal(ErrorCode.RESULT_TOO_LARGE.value, "at most 1 KiB"))]
    await start("add", concurrency=1)
    outcome = await cluster.outcome(cluster.submit(1))
    assert (outcome.ok, outcome.retry) == (False, False)
    assert "at most 1 KiB" in outcome.error


@pytest.mark.slow
async def test_outcome_is_repeated_when_refused_for_now(cluster: Any, start: Any) -> None:
    full = as_exception(Refusal(ErrorCode.DISK_FULL.value, "full", 50))
    cluster.refusals = [full, OutcomeUnknown("no answer")]
    await start("add", concurrency=1)
    assert (await cluster.outcome(cluster.submit(1))).ok


@pytest.mark.lengthy
async def test_drain_lets_running_tasks_end_and_claims_no_more(
    cluster: Any, start: Any, tmp_path: Path
) -> None:
    running = tmp_path / "running"
    worker, serving = await start("wait_for_removal", concurrency=1)
    task = cluster.submit(str(running))
    await until_async(running.exists)
    worker.stop()
    left = cluster.submit(str(running))
    await asyncio.sleep(0.3)
    assert not serving.done()
    running.unlink()
    await asyncio.wait_for(serving, 10)
    assert cluster.outcomes[task.token].ok
    assert left.token not in cluster.outcomes
    assert cluster.log[:2] == ["register", "claim"]
    assert cluster.log[-2:] == ["deregister", "close"]
    assert cluster.released == []


@pytest.mark.lengthy
async def test_drain_gives_back_what_does_not_end_in_time(cluster: Any, start: Any) -> None:
    worker, serving = await start("sleep", concurrency=1, graceful_shutdown_timeout=0.3)
    task = cluster.submit(60)
    await until_async(cluster.ready.empty)
    worker.stop()
    await asyncio.wait_for(serving, 5)
    assert cluster.released == [task.token]
    assert not cluster.outcomes


@pytest.mark.lengthy
async def test_prefetched_tasks_start_without_another_claim(cluster: Any, start: Any) -> None:
    for _ in range(5):
        cluster.submit(0)
    await start("sleep", concurrency=1, prefetch=4)
    await until_async(lambda: len(cluster.outcomes) == 5)
    assert cluster.claims[0] == 5


@pytest.mark.slow
async def test_drain_gives_back_at_once_what_was_not_started(cluster: Any, start: Any) -> None:
    tasks = [cluster.submit(1.0), cluster.submit(0), cluster.submit(0)]
    worker, serving = await start("sleep", concurrency=1, prefetch=2)
    await until_async(cluster.ready.empty)
    await asyncio.sleep(0.2)
    worker.stop()
    await until_async(lambda: cluster.released == [tasks[1].token, tasks[2].token], within_secs=0.5)
    assert not serving.done()
    await asyncio.wait_for(serving, 10)
    assert list(cluster.outcomes) == [tasks[0].token]


@pytest.mark.lengthy
async def test_cancelled_before_its_start_is_not_run(
    cluster: Any, start: Any, tmp_path: Path
) -> None:
    running = tmp_path / "running"
    await start("wait_for_removal", concurrency=1, prefetch=1)
    cluster.submit(str(running))
    second = cluster.submit(str(tmp_path / "second"))
    await until_async(lambda: running.exists() and cluster.ready.empty())
    await asyncio.sleep(0.1)
    cluster.on_cancel(second.token)
    running.unlink()
    assert "before it was started" in (await cluster.outcome(second, 5)).error


@pytest.mark.slow
async def test_second_stop_is_quick(cluster: Any, start: Any) -> None:
    worker, serving = await start("sleep", concurrency=2)
    tasks = [cluster.submit(60), cluster.submit(60)]
    await until_async(cluster.ready.empty)
    worker.stop()
    await asyncio.sleep(0.1)
    assert not serving.done()
    worker.stop()
    await asyncio.wait_for(serving, 5)
    assert sorted(cluster.released) == [task.token for task in tasks]


@pytest.mark.slow
async def test_worker_without_contact_gives_up(cluster: Any, start: Any) -> None:
    _, serving = await start("sleep", concurrency=1, max_inactivity=1.0)
    cluster.submit(60)
    await until_async(cluster.ready.empty)
    cluster.down = True
    with pytest.raises(WorkerLost, match="max_inactivity"):
        await asyncio.wait_for(serving, 10)
    assert "deregister" not in cluster.log


@pytest.mark.lengthy
async def test_worker_that_may_not_claim_ends_with_the_reason(
    cluster: Any, start: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_: Any) -> None:
        raise PermissionDenied("PERMISSION_DENIED", "this key may not claim")

    monkeypatch.setattr(cluster, "claim", refuse)
    _, serving = await start("sleep", concurrency=1)
    with pytest.raises(PermissionDenied, match="may not claim"):
        await asyncio.wait_for(serving, 10)


@pytest.mark.parametrize(
    ("function", "text"),
    [
        ("no_such_module_xyz:f", "there is no module 'no_such_module_xyz'"),
        ("functions:nothing", "module 'functions' has no 'nothing'"),
        ("functions:HERE.x", "has no 'HERE'"),
        ("functions:signal", "expected a function or an app, not module"),
        ("functions", "write MODULE:APP"),
    ],
)
def test_function_that_cannot_be_found_is_named(
    function: str, text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(str(Path(__file__).parent))
    with pytest.raises(WorkerError) as caught:
        Worker(None, function, "work")
    assert text in str(caught.value)


@pytest.mark.lengthy
async def test_pool_processes_end_when_the_worker_is_killed(tmp_path: Path) -> None:
    script = tmp_path / "victim.py"
    script.write_text(
        "import asyncio, sys, time, types\n"
        "from taskq.functions.target import Target\n"
        "from taskq.worker.executors.pool.process_pool import ProcessPool\n"
        "from taskq.worker.executors.pool.launcher import Spawner\n"
        "from taskq.worker.executors.pace import Pace\n"
        "async def main():\n"
        "    pool = ProcessPool(Spawner(Target('time', 'sleep')), 2, Pace(2, 0), 5.0)\n"
        "    await pool.start(types.SimpleNamespace(queues=[]))\n"
        "    print(*pool.child_pids(), flush=True)\n"
        "    await asyncio.sleep(60)\n"
        "asyncio.run(main())\n"
    )
    victim = await asyncio.create_subprocess_exec(
        sys.executable,
        str(script),
        stdout=asyncio.subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": os.getcwd()},
    )
    assert victim.stdout is not None
    pids = [int(word) for word in (await victim.stdout.readline()).split()]
    assert len(pids) == 2
    assert all(alive(pid) for pid in pids)
    victim.kill()
    await victim.wait()
    await until_async(lambda: not any(alive(pid) for pid in pids), within_secs=5)


@pytest.mark.lengthy
async def test_working_folder_does_not_hide_our_modules(tmp_path: Path) -> None:
    for name in ("cluster.py", "queue.py", "taskq.py"):
        (tmp_path / name).write_text("raise ImportError('the wrong module was imported')\n")
    (tmp_path / "work.py").write_text("def hello():\n    return 'hello'\n")
    script = (
        "import asyncio, os, sys\n"
        "sys.path.append(os.getcwd())\n"
        "from taskq.results import ClaimedTask\n"
        "from taskq.worker.executors.executor import TaskRun\n"
        "from taskq.worker.executors.pool.process_pool import ProcessPool\n"
        "from taskq.functions.target import Target\n"
        "from taskq.worker.executors.pool.launcher import Spawner\n"
        "from taskq.worker.executors.pace import Pace\n"
        "class Runs:\n"
        "    queues = []\n"
        "    def run_ended(self, token, ended, secs):\n"
        "        print(ended.result)\n"
        "        over.set()\n"
        "async def main():\n"
        "    global over\n"
        "    over = asyncio.Event()\n"
        "    pool = ProcessPool(Spawner(Target('work', 'hello')), 1, Pace(1, 0), 5.0)\n"
        "    await pool.start(Runs())\n"
        "    task = ClaimedTask(bytes(16), 1, 'q', '', b'', {}, 150, 1, 30_000, None, 0)\n"
        "    pool.run(TaskRun(task, 0.0, None))\n"
        "    await over.wait()\n"
        "    await pool.close()\n"
        "asyncio.run(main())\n"
    )
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-P",
        "-c",
        script,
        cwd=tmp_path,
        stdout=asyncio.subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": os.getcwd()},
    )
    output, _ = await process.communicate()
    assert output == b"b'\"hello\"'\n"
