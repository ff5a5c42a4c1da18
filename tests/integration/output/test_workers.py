"""Runs that write, in real workers with each executor."""

import asyncio
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import taskq
from taskq import Again
from tests.integration.app.lab import Lab
from tests.nodes import whole_cluster
from tests.waiting import until

pytestmark = pytest.mark.slow

SHOP = """
import asyncio, ctypes, json, logging, time
app = taskq.App(queue=os.environ["Q"], keep_logs=True)
log = logging.getLogger("shop")

def write(*texts):
    for text in texts:
        taskq.current_task().write(text)

@app.task(name="fast")
def fast(count):
    for number in range(count):
        write(f"{number} ")
        taskq.current_task().progress(number + 1, of=count)
    log.info("done")

@app.task(name="chat")
async def chat(name):
    for number in range(20):
        write(f"{name}{number}")
        log.info(name)
        await asyncio.sleep(0.001)

@app.task(name="hangs")
def hangs():
    try:
        write("a", "b")
        while True:
            time.sleep(0.01)
    finally:
        write("y", "z")

@app.task(name="holds")
def holds():
    write("a")
    time.sleep(0.01)
    write("b")
    ctypes.PyDLL(None).sleep(600)  # keeps the interpreter lock

@app.task(name="crashes")
def crashes():
    write("a", "b", "c")
    log.error("last words")
    os._exit(9)

@app.task(name="forks")
def forks():
    write("a")
    if not os.fork():
        try:
            log.info("in the child")
            write("child")
        except RuntimeError:
            os._exit(7)
    return os.waitstatus_to_exitcode(os.wait()[1])

@app.task(name="batch", batch=3, batch_wait=30)
def batch(names):
    write("all")
    for member, name in zip(taskq.current_task().batch, names):
        member.write(name)

@app.workflow(name="steps")
def steps():
    for number in range(20):
        taskq.step(f"step {number}", write, "a", "b")
        stream = app.handle(taskq.current_task().id).stream(2 * number, timeout=0)
        assert [next(stream), next(stream)] == ["a", "b"]

@app.task(name="long")
def long(count, pause_secs):
    task, written = taskq.current_task(), []
    for number in range(count):
        is_last = number == count - 1
        while (is_last or number % 100 == 0) and not os.path.exists("go on"):
            time.sleep(pause_secs)
            if not is_last:
                break
        written.append(f"{task.attempt}:{number}:{os.urandom(2).hex()}")
        task.write(written[-1])
    with open("written", "w") as file:
        json.dump(written, file)
"""
GEVENT = "from gevent import monkey; monkey.patch_all()\n"


def ended(handle: taskq.Handle) -> list[object]:
    return list(handle.stream(timeout=60))


def begun(handle: taskq.Handle) -> Iterator[object]:
    stream = handle.stream(timeout=60)
    assert [next(stream), next(stream)] == ["a", "b"]
    return stream


@pytest.mark.parametrize("first", ["", GEVENT], ids=["plain", "gevent"])
@pytest.mark.parametrize("executor", ["process", "thread"])
def test_each_executor(lab: Lab, executor: str, first: str) -> None:
    lab.write(shop=first + SHOP)
    lab.work("shop:app", f"--executor={executor}", "--concurrency=2", "--cancel-grace=0.1")
    handle = lab.submit("fast", 20_000)
    assert ended(handle) == [f"{number} " for number in range(20_000)]
    assert handle.status().progress == taskq.Progress(20_000, 20_000)
    assert [line.text[-15:] for line in handle.logs().lines] == ["INFO shop: done"]
    lab.result("steps")
    handles = {name: lab.submit("batch", name) for name in "xyz"}
    assert all(ended(handle) == ["all", name] for name, handle in handles.items())
    if not first:
        for name, handle in {name: lab.submit("chat", name) for name in "xy"}.items():
            assert ended(handle) == [f"{name}{number}" for number in range(20)]
            assert [line.text[-1] for line in handle.logs().lines] == [name] * 20
        assert lab.result("forks") == 7
    assert "Traceback" not in lab.log()


@pytest.mark.parametrize("executor", ["process", "thread"])
def test_last_pieces_come_before_the_outcome(lab: Lab, executor: str) -> None:
    lab.write(shop=SHOP)
    options = "--concurrency=2", "--cancel-grace=0.5", "--graceful-shutdown-timeout=0"
    worker = lab.work("shop:app", f"--executor={executor}", *options)
    stream = begun(handle := lab.submit("hangs"))
    late = lab.submit("hangs", soft_timeout=0.2)
    handle.cancel()
    assert list(stream) == ["y", "z"]
    assert ended(late) == [*"abyz"]

    stream = begun(handle := lab.submit("hangs"))
    worker.terminate()
    assert worker.wait(30) == 0
    assert handle.status().state.name == "READY"
    handle.cancel()
    assert list(stream) == ["y", "z"]


@pytest.mark.thorough
@pytest.mark.parametrize("executor", ["process", "thread"])
def test_last_pieces_come_before_the_time_limit(lab: Lab, executor: str) -> None:
    lab.write(shop=SHOP)
    lab.work("shop:app", f"--executor={executor}", "--concurrency=1")
    assert ended(lab.submit("hangs", timeout=10)) == [*"abyz"]


def test_a_process_that_computes_or_dies_holds_nothing_back(lab: Lab) -> None:
    lab.write(shop=SHOP)
    lab.work("shop:app", "--concurrency=1", "--cancel-grace=0.1")
    handle = lab.submit("crashes")
    assert ended(handle) == [*"abc"]
    assert handle.logs().lines[0].text.endswith("ERROR shop: last words")
    begun(handle := lab.submit("holds"))
    handle.cancel()


@pytest.mark.parametrize(
    ("count", "kills"),
    [
        (5_000, "WL"),
        pytest.param(100_000, "LWWLWWLWLL", marks=[pytest.mark.thorough, pytest.mark.timeout(300)]),
    ],
)
def test_a_stream_through_kills_of_leader_and_worker(
    tmp_path: Path, count: int, kills: str
) -> None:
    pieces: list[str] = []
    attempts = [1]

    def read(handle: taskq.Handle) -> None:
        for item in handle.stream(timeout=250):
            if item == Again():
                pieces.clear()
                attempts.append(len(attempts) + 1)
            else:
                assert item.startswith(f"{attempts[-1]}:{len(pieces)}:")
                pieces.append(item)

    def work() -> object:
        executor = ("process", "thread")[len(attempts) % 2]
        return lab.work("shop:app", f"--executor={executor}", "--concurrency=1", "--lease=4")

    def wait_for_more(attempt: int) -> None:
        until(lambda: len(attempts) == attempt or reading.done(), within_secs=60)
        wanted = min(len(pieces) + count // 50, count - 1)
        until(lambda: len(pieces) >= wanted or reading.done(), within_secs=60)
        assert not reading.done(), reading.result()

    with ThreadPoolExecutor(1) as pool, whole_cluster(tmp_path / "cluster") as cluster:
        lab = Lab(tmp_path, cluster.url)
        try:
            lab.write(shop=SHOP)
            worker, attempt = work(), 1
            handle = lab.submit("long", count, 2_000 / count, max_retries=9, backoff=0)
            reading = pool.submit(read, handle)
            for kill in kills:
                asyncio.run(cluster.whole())
                wait_for_more(attempt)
                if kill == "L":
                    cluster.kill(leader := asyncio.run(cluster.leader()))
                    cluster.start([leader])
                else:
                    worker.kill()
                    worker, attempt = work(), attempt + 1
            (tmp_path / "go on").touch()
            reading.result()
            handle.result(0)
        finally:
            lab.close()
    assert len(attempts) == 1 + kills.count("W")
    assert len(pieces) == count
    assert pieces == json.loads((tmp_path / "written").read_text())
