"""Tasks that hang, and tasks that start programs. Pool processes also import them by name."""

import asyncio
import contextlib
import ctypes
import faulthandler
import multiprocessing
import os
import re
import signal
import subprocess
import threading
import time
from pathlib import Path

import taskq

app = taskq.App(queue="work")
# Ends the calls that hang in the test's own process.
may_end = threading.Event()


def touch(folder: str, name: str, text: object = "") -> None:
    Path(folder, f"{name}.part").write_text(str(text))
    Path(folder, f"{name}.part").rename(Path(folder, name))


# --- tasks that hang ------------------------------------------------------------------------------


def wait_for_database(folder: str) -> None:
    """Blocks in a way that no signal and no exception from another thread interrupts."""
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    touch(folder, "begun")
    may_end.wait(50)


def match_forever() -> None:
    re.fullmatch(r"(\w+\s?)+", "a" * 60 + "!")


@app.task(name="blocks")
def blocks(folder: str, password: str = "") -> None:
    wait_for_database(folder)


@app.task(name="blocks_once", max_retries=0)
def blocks_once(folder: str) -> None:
    wait_for_database(folder)


@app.task(name="blocks_loop")
async def blocks_loop(folder: str) -> None:
    wait_for_database(folder)


@app.task(name="blocks_thread")
async def blocks_thread(folder: str) -> None:
    call = wait_for_database
    await asyncio.to_thread(call, folder)


@app.task(name="ignores_cancellation")
async def ignores_cancellation(folder: str) -> None:
    async def wait_for_database() -> None:
        while not may_end.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(0.05)

    await wait_for_database()


@app.task(name="hangs_in_cleanup")
async def hangs_in_cleanup() -> None:
    try:
        await asyncio.sleep(600)
    finally:
        await asyncio.sleep(600)


@app.task(name="blocks_batch", batch=2, batch_wait=30)
def blocks_batch(folders: list[str]) -> None:
    wait_for_database(folders[0])


@app.workflow(name="blocks_step")
def blocks_step(folder: str) -> None:
    taskq.step("query", wait_for_database, folder)


@app.workflow(name="blocks_async_step")
async def blocks_async_step(folder: str) -> None:
    await taskq.step_async("query", wait_for_database, folder)


@app.task(name="matches")
def matches() -> None:
    faulthandler.register(signal.SIGUSR1)
    faulthandler.dump_traceback_later(600)
    faulthandler.disable()
    match_forever()


@app.task(name="matches_async")
async def matches_async() -> None:
    match_forever()


@app.task(name="sleeps_with_lock")
def sleeps_with_lock() -> None:
    ctypes.PyDLL(None).sleep(50)  # any signal would end this call


@app.task(name="naps")
def naps(folder: str) -> None:
    touch(folder, "begun")
    while not may_end.wait(0.01):
        pass


# --- tasks that start programs --------------------------------------------------------------------

helpers: list[subprocess.Popen[bytes]] = []


def pipeline(folder: str) -> str:
    """Returns a shell command. Its program has its own process group, and notes its id."""
    program = "echo $$ >program.part; mv program.part program; exec sleep 50"
    return f"cd {folder}; timeout 50 sh -c '{program}' | cat"


def run_pipeline(folder: str) -> None:
    subprocess.run(pipeline(folder), shell=True, check=False)


def note_and_sleep(folder: str) -> None:
    touch(folder, "program", os.getpid())
    time.sleep(50)


@app.task(name="pid")
def pid() -> int:
    return os.getpid()


@app.task(name="starts_helper")
def starts_helper() -> int:
    helpers.append(subprocess.Popen(["cat"], stdin=subprocess.PIPE))
    return helpers[-1].pid


@app.task(name="converts")
def converts(folder: str) -> None:
    run_pipeline(folder)


@app.task(name="converts_async")
async def converts_async(folder: str) -> None:
    shell = await asyncio.create_subprocess_shell(pipeline(folder))
    await shell.wait()


@app.task(name="converts_in_c")
def converts_in_c(folder: str) -> None:
    os.system(pipeline(folder))


@app.task(name="converts_without_environment")
def converts_without_environment(folder: str) -> None:
    program = subprocess.Popen(["/bin/sleep", "50"], env={})
    touch(folder, "program", program.pid)
    program.wait()


@app.task(name="converts_in_process")
def converts_in_process(folder: str) -> None:
    process = multiprocessing.Process(target=note_and_sleep, args=(folder,))
    process.start()
    process.join()


@app.task(name="uses_multiprocessing")
def uses_multiprocessing() -> None:
    process = multiprocessing.Process(target=int)
    process.start()
    process.join()


@app.task(name="converts_until_cancelled")
def converts_until_cancelled(folder: str) -> None:
    subprocess.Popen(pipeline(folder), shell=True)
    while not taskq.current_task().is_cancelled:
        time.sleep(0.01)
    raise RuntimeError("given up")


@app.task(name="converts_and_crashes")
def converts_and_crashes(folder: str) -> None:
    touch(folder, "program", subprocess.Popen(["/bin/sleep", "50"], env={}).pid)
    os.kill(os.getpid(), signal.SIGKILL)


@app.task(name="converts_beside_daemon")
def converts_beside_daemon(folder: str) -> None:
    touch(folder, "daemon", subprocess.Popen(["sleep", "50"], start_new_session=True).pid)
    converts_without_environment(folder)


@app.workflow(name="converts_in_step")
def converts_in_step(folder: str) -> None:
    with contextlib.suppress(taskq.StepFailed):
        taskq.step.options(timeout=2, max_retries=0)("convert", run_pipeline, folder)
    taskq.step("go on", naps.function, folder)


@app.workflow(name="converts_beside_step")
async def converts_beside_step(folder: str) -> int:
    async def await_timeout() -> int:
        neighbour = await asyncio.create_subprocess_exec("cat", stdin=subprocess.PIPE)
        await has_timed_out.wait()
        await neighbour.communicate(b"")
        return await neighbour.wait()

    async def convert() -> None:
        limited = taskq.step_async.options(timeout=2, max_retries=0)
        with contextlib.suppress(taskq.StepFailed):
            await limited("convert", converts_async.function, folder)
        has_timed_out.set()

    has_timed_out = asyncio.Event()
    _, exit_code = await asyncio.gather(convert(), taskq.step_async("neighbour", await_timeout))
    return exit_code
