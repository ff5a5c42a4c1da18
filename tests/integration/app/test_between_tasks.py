"""What one run leaves behind, and what the next one finds."""

import signal
from typing import Any

import pytest

from tests.integration.app.lab import Lab

EXECUTORS = ["process", "thread", "coroutine"]
STATE = """
import asyncio, contextvars, decimal, threading, time
app = taskq.App(queue=os.environ["Q"])
user = contextvars.ContextVar("user", default="none")
decimal.getcontext().prec = 10
pool = asyncio.Queue(1)

def look():
    found = [user.get(), decimal.getcontext().prec, str(decimal.Decimal(1) / 3)]
    user.set("ann")
    decimal.getcontext().prec = 3
    return found

@app.task
def plain(): return look()

@app.task
async def coroutine(): return look()

@app.task
async def pooled(n):
    if n == 0: pool.put_nowait("connection")
    connection = await pool.get()
    waiter = asyncio.ensure_future(pool.get())      # binds the queue to its loop
    await asyncio.sleep(0)
    pool.put_nowait(connection)
    pool.put_nowait(await waiter)
    return n

async def endless_audit():
    await asyncio.sleep(600)

@app.task
async def leave_coroutine():
    asyncio.ensure_future(endless_audit())

@app.task
def leave_thread():
    threading.Thread(target=time.sleep, args=(600,), name="endless-thread").start()

kept = []
@app.task
def leak(size):
    kept.append(b"x" * size)
    return [os.getpid(), len(kept)]
"""


def work(lab: Lab, executor: str, *options: str, concurrency: int = 1) -> Any:
    lab.write(state=STATE)
    return lab.work("state:app", f"--concurrency={concurrency}", f"--executor={executor}", *options)


@pytest.mark.parametrize("executor", EXECUTORS)
def test_context_variables_and_decimal_settings_are_as_the_module_left_them(
    lab: Lab, executor: str
) -> None:
    work(lab, executor)
    for task in ("state.plain", "state.coroutine") * 2:
        assert lab.result(task) == ["none", 10, "0.3333333333"]


@pytest.mark.lengthy
@pytest.mark.parametrize("executor", EXECUTORS)
def test_coroutines_share_a_loop(lab: Lab, executor: str) -> None:
    work(lab, executor)
    assert [lab.result("state.pooled", n) for n in range(3)] == [0, 1, 2]


@pytest.mark.parametrize("executor", EXECUTORS)
@pytest.mark.slow
def test_what_goes_on_in_the_background_is_named_at_the_end(lab: Lab, executor: str) -> None:
    worker = work(lab, executor)
    lab.result("state.leave_coroutine")
    if executor == "process":
        lab.result("state.leave_thread")
    worker.send_signal(signal.SIGTERM)
    assert worker.wait(30) == 0
    assert "Background task endless_audit is cancelled" in lab.log()
    assert executor != "process" or "Background thread endless-thread is killed" in lab.log()


@pytest.mark.slow
def test_processes_are_replaced_after_some_tasks(lab: Lab) -> None:
    work(lab, "process", "--max-tasks-per-child=3")
    found = [lab.result("state.leak", 1) for _ in range(7)]
    assert [count for _, count in found] == [1, 2, 3, 1, 2, 3, 1]
    assert len({pid for pid, _ in found}) == 3
    many = [lab.submit("state.leak", 1) for _ in range(30)]
    assert max(handle.result(timeout=30)[1] for handle in many) == 3


@pytest.mark.slow
def test_processes_are_replaced_when_they_hold_much_memory(lab: Lab) -> None:
    work(lab, "process", "--max-memory-per-child=150MB")
    found = [lab.result("state.leak", 100_000_000) for _ in range(4)]
    assert max(count for _, count in found) <= 2
    assert len({pid for pid, _ in found}) >= 2
