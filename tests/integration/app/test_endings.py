"""However a run ends: its task has an outcome, its slot is free, what it began is cleaned up."""

import os
import signal
import time
from pathlib import Path

import pytest

from taskq import TaskFailed, TaskState
from tests.integration.app.lab import Lab, processes
from tests.waiting import until

EXECUTORS = ["process", "thread"]
ODD = """
import asyncio, sys
app = taskq.App(queue=os.environ["Q"])

async def give_up():
    inner = asyncio.create_task(asyncio.sleep(9))
    await asyncio.sleep(0)
    inner.cancel()
    await inner

def fork():
    if not os.fork():
        return
    os.wait()

def raise_one(kind):
    raise {"exit": SystemExit(0), "interrupt": KeyboardInterrupt(), "close": GeneratorExit()}[kind]

@app.task
def end(kind):
    if kind == "cancelled": asyncio.run(give_up())
    elif kind == "fork": fork()
    elif kind == "stdout":
        print("closing")
        sys.stdout.close()
    elif kind != "return": raise_one(kind)
    return kind

@app.task
async def end_async(kind):
    if kind == "cancelled": await give_up()
    elif kind == "loop": asyncio.get_running_loop().stop()
    elif kind == "background":
        async def leave(): sys.exit(1)
        asyncio.ensure_future(leave())
        await asyncio.sleep(0.1)
    elif kind != "return": raise_one(kind)
    return kind
"""


@pytest.mark.parametrize("executor", EXECUTORS)
@pytest.mark.slow
def test_every_end_is_an_outcome_and_frees_the_slot(lab: Lab, executor: str) -> None:
    lab.write(odd=ODD)
    lab.work("odd:app", "--concurrency=1", f"--executor={executor}")
    names = {"exit": "SystemExit: 0", "interrupt": "KeyboardInterrupt", "close": "GeneratorExit"}
    names["cancelled"] = "asyncio.exceptions.CancelledError"
    for task in "odd.end", "odd.end_async":
        for kind, name in names.items():
            with pytest.raises(TaskFailed, match=f"{name}\n") as caught:
                lab.result(task, kind)
            assert 'odd.py", line' in str(caught.value)
        assert lab.result(task, "return") == "return"
    for kind in "fork", "stdout", "stdout", "return":
        assert lab.result("odd.end", kind) == kind
    for kind in "loop", "background", "return":
        assert lab.result("odd.end_async", kind) == kind


LONG = """
import re, signal, subprocess, time, asyncio
from pathlib import Path
app = taskq.App(queue=os.environ["Q"])

def program(mark, **options):
    process = subprocess.Popen(["sleep", mark], **options)
    Path("begun").touch()
    return process

@app.task
def wait(secs):
    Path("begun").touch()
    try:
        end = time.monotonic() + secs
        while time.monotonic() < end: time.sleep(0.05)
        return "done"
    finally:
        Path("cleaned").touch()

@app.task
async def wait_async(secs):
    Path("begun").touch()
    try:
        await asyncio.sleep(secs)
        return "done"
    finally:
        Path("cleaned").touch()

@app.task
def convert(mark):
    program(mark).wait()

@app.task
def convert_apart(mark):
    program(mark, start_new_session=True)
    program(mark).wait()

@app.task
def convert_unmarked(mark):
    program(mark, env={}).wait()

@app.task
def convert_and_match(mark):
    subprocess.run(f"timeout 60 sleep {mark} &", shell=True)
    re.fullmatch(r"(a+)+", "a" * 60 + "!")
"""


@pytest.mark.parametrize("executor", EXECUTORS)
@pytest.mark.parametrize("task", ["long.wait", "long.wait_async"])
@pytest.mark.slow
def test_finally_runs_before_others_hear_of_the_end(lab: Lab, executor: str, task: str) -> None:
    lab.write(long=LONG)
    worker = lab.work(
        "long:app", "--concurrency=1", f"--executor={executor}", "--cancel-grace=500ms"
    )
    cleaned = lab.folder / "cleaned"
    handle = lab.running(task, 60, timeout=3)
    with pytest.raises(TaskFailed, match=r"RunStopped: the time limit of 3 s was exceeded\n"):
        handle.result(timeout=30)
    assert cleaned.exists()
    cleaned.unlink()
    handle = lab.running(task, 60)
    handle.cancel()
    until(lambda: handle.status().state is TaskState.CANCELLED)
    assert cleaned.exists()
    cleaned.unlink()
    handle = lab.running(task, 60)
    worker.send_signal(signal.SIGTERM)
    time.sleep(0.3)
    worker.send_signal(signal.SIGTERM)
    assert worker.wait(15) == 0
    assert cleaned.exists()
    assert handle.status().state is TaskState.READY


@pytest.mark.parametrize("executor", EXECUTORS)
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
@pytest.mark.slow
def test_a_signal_to_all_processes_lets_tasks_end(lab: Lab, executor: str, number: int) -> None:
    lab.write(long=LONG)
    worker = lab.work("long:app", "--concurrency=2", f"--executor={executor}")
    handle = lab.running("long.wait", 1.5)
    for pid in (worker.pid, *children(worker.pid)):
        os.kill(pid, number)
    assert worker.wait(30) == 0, lab.log()
    assert handle.result(timeout=1) == "done"


def children(pid: int) -> list[int]:
    """All that a process has started, and what these have."""
    found = [
        int(one)
        for thread in Path(f"/proc/{pid}/task").iterdir()
        for one in (thread / "children").read_text().split()
    ]
    return [*found, *(one for child in found for one in children(child))]


@pytest.mark.parametrize("task", ["long.convert", "long.convert_apart"])
@pytest.mark.parametrize(
    ("executor", "how"),
    # At a time limit a thread goes on waiting for its program.
    [("process", "limit"), *((one, how) for one in EXECUTORS for how in ("twice", "kill"))],
)
@pytest.mark.slow
def test_programs_end_with_the_run_that_started_them(
    lab: Lab, executor: str, task: str, how: str
) -> None:
    lab.write(long=LONG)
    worker = lab.work("long:app", "--concurrency=1", f"--executor={executor}")
    mark = f"{100 + hash((executor, task, how)) % 800}.{os.getpid()}"
    lab.running(task, mark, timeout=2 if how == "limit" else None)
    assert processes("sleep", mark)
    if how == "kill":
        worker.kill()
    elif how == "twice":
        worker.terminate()
        time.sleep(0.3)
        worker.terminate()
    until(lambda: not processes("sleep", mark), within_secs=15)


@pytest.mark.slow
def test_a_program_without_the_mark_ends_when_the_worker_is_killed(lab: Lab) -> None:
    lab.write(long=LONG)
    worker = lab.work("long:app", "--concurrency=1")
    mark = f"91.{os.getpid()}"
    lab.running("long.convert_unmarked", mark)
    assert processes("sleep", mark)
    worker.kill()
    until(lambda: not processes("sleep", mark))


@pytest.mark.slow
def test_a_forked_process_that_holds_the_lock_is_located_and_loses_its_programs(lab: Lab) -> None:
    lab.write(long=LONG)
    lab.work("long:app", "--concurrency=1", "--preload", "--cancel-grace=60s")
    mark = f"92.{os.getpid()}"
    lab.submit("long.convert_and_match", mark, timeout=3)
    until(lambda: processes("sleep", mark))
    until(lambda: "in convert_and_match" in lab.log())
    until(lambda: not processes("sleep", mark))
