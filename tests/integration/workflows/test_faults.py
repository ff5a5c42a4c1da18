"""Workflows on real processes, through killed workers and leaders, a full cluster and a deploy."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import taskq
from tests.integration.app.lab import Lab
from tests.nodes import serving_node, whole_cluster
from tests.waiting import until

pytestmark = pytest.mark.slow

WAITING_MAX = 12
HEAD = """
import time

app = taskq.App(queue=os.environ["Q"])

def note(line: str) -> str:
    with open("lines", "a") as file:
        file.write(f"{line}\\n")
    return line
"""
TEN_STEPS = """
@app.workflow(name="ten")
def ten():
    done = []
    for number in range(10):
        done.append(taskq.step(f"step {number}", note, f"{number} {os.environ['LIFE']}"))
        if os.environ["LIFE"] == str(number):
            open(f"after {number}", "w").close()
            time.sleep(600)
    return done
"""
TREE = """
@app.task(name="leaf")
def leaf(path: str) -> int:
    note(path)
    return 1

@app.workflow(name="tree")
def tree(path: str, depth: int) -> int:
    paths = [f"{path}.{side}" for side in "ab"]
    specs = [tree.spec(one, depth - 1) if depth > 1 else leaf.spec(one) for one in paths]
    return sum(taskq.gather("below", specs))
"""
FAN_OUT = """
@app.task(name="square")
def square(number: int) -> int:
    note(str(number))
    while number >= int(open("allowed").read()):
        time.sleep(0.01)
    return number * number

@app.workflow(name="squares")
def squares(count: int) -> list[int]:
    return taskq.gather("squares", [square.spec(number) for number in range(count)])
"""
HEARTBEAT = """
import asyncio

go = taskq.Signal("go")

@app.task(name="child")
def child():
    pass

async def beat():
    while True:
        await asyncio.sleep(0.01)

@app.workflow(name="without steps")
async def without_steps():
    beats = asyncio.create_task(beat())
    note("began")
    await go.wait_async()

@app.workflow(name="beating")
async def beating():
    beats = asyncio.create_task(beat())
    await taskq.sleep_async("nap", 0.05)
    await (await child.submit_async())
    note("waits")
    await go.wait_async()
    note("signalled")
    try:
        await go.wait_async(name="again")
    except taskq.CancelRequested:
        await taskq.step_async("undo", note, "undone")
        raise
"""
BEFORE_DEPLOY = """
approved = taskq.Signal("approved", str)

@app.workflow(name="order")
def order(number: int):
    done = [taskq.step(name, note, f"{name} {number} old") for name in ("reserve", "log", "charge")]
    return [*done, approved.wait(timeout=600)]

@app.workflow(name="report")
def report():
    taskq.step("pause", note, "pause")
    approved.wait()

@app.workflow(name="gone")
def gone():
    approved.wait()
"""
AFTER_DEPLOY = """
approved = taskq.Signal("approved", str)

@app.workflow(name="order")
def order(number: int):
    names = ("charge", "check", "reserve")
    done = [taskq.step(name, note, f"{name} {number} new") for name in names]
    return [*done, approved.wait(timeout=600), taskq.step("ship", note, f"ship {number} new")]

@app.workflow(name="report")
def report():
    taskq.sleep("pause", 0)
    approved.wait()
"""


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    settings = {"broker.queue_depth_threshold": WAITING_MAX}
    with serving_node(tmp_path_factory.mktemp("node"), settings) as node:
        yield node.url


@pytest.fixture
def lab(tmp_path: Path, url: str) -> Iterator[Lab]:
    with closing(Lab(tmp_path, url)) as made:
        yield made


def lines(lab: Lab) -> list[str]:
    path = lab.folder / "lines"
    return path.read_text().splitlines() if path.exists() else []


@pytest.mark.thorough
@pytest.mark.timeout(120)
def test_each_step_runs_once_although_a_worker_is_killed_after_each(lab: Lab) -> None:
    """Ten lost workers are more than a task may lose in a row."""
    lab.write(shop=HEAD + TEN_STEPS)
    handle = lab.submit("ten")
    for life in range(11):
        options = "--executor=thread", "--heartbeat-interval=500ms"
        worker = lab.work("shop:app", *options, LIFE=str(life))
        if life < 10:
            until((lab.folder / f"after {life}").exists, within_secs=30)
            worker.kill()
    assert handle.result(timeout=30) == lines(lab) == [f"{one} {one}" for one in range(10)]


@pytest.mark.parametrize("others", [0, WAITING_MAX - 3], ids=["alone", "in a full queue"])
def test_workflows_three_deep_end_on_a_worker_with_one_slot(lab: Lab, others: int) -> None:
    lab.write(shop=HEAD + TREE)
    unserved = [lab.client.submit(lab.queue, b"", delay=1_200) for _ in range(others)]
    handles = [lab.submit("tree", str(number), 3) for number in range(3)]
    if others:
        with pytest.raises(taskq.QueueFull):
            lab.client.submit(lab.queue, b"", timeout=0.2)
    lab.work("shop:app", "--concurrency=1")
    assert [handle.result(timeout=50) for handle in handles] == [8, 8, 8]
    assert len(lines(lab)) == len(set(lines(lab))) == 24
    for handle in unserved:
        handle.cancel()


def test_changed_code_is_deployed_while_workflows_sleep(lab: Lab) -> None:
    lab.write(old=HEAD + BEFORE_DEPLOY, new=HEAD + AFTER_DEPLOY)
    old = lab.work("old:app")
    orders = [lab.submit("order", number) for number in range(3)]
    report, gone = lab.submit("report", max_retries=3), lab.submit("gone")
    until(lambda: lab.client.stats().suspended == 5, within_secs=30)
    old.terminate()
    old.wait()
    lab.work("new:app")
    for handle in (*orders, report, gone):
        taskq.Signal("approved", str).send(handle, "Ann")

    # Steps were moved, removed and added.
    for number, handle in enumerate(orders):
        stored = [f"charge {number} old", f"check {number} new", f"reserve {number} old"]
        assert handle.result(timeout=30) == [*stored, "Ann", f"ship {number} new"]
    assert len(lines(lab)) == len(set(lines(lab))) == 3 * 5 + 1
    # A step has changed its kind.
    with pytest.raises(taskq.TaskFailed, match="pause"):
        report.result(timeout=30)
    assert report.status().retries == 0
    # No code is left for the workflow.
    until(lambda: "gone" in lab.log(), within_secs=30)
    gone.cancel(force=True)
    assert gone.status().state == taskq.TaskState.CANCELLED


@pytest.mark.thorough
@pytest.mark.timeout(300)
def test_a_parent_gets_each_of_10_000_results_once_through_ten_kills(tmp_path: Path) -> None:
    count = 10_000
    with whole_cluster(tmp_path / "nodes") as cluster, closing(Lab(tmp_path, cluster.url)) as lab:

        def allow(number: int) -> None:
            (tmp_path / "next").write_text(str(number))
            (tmp_path / "next").replace(tmp_path / "allowed")

        def kill_leader() -> None:
            leader = asyncio.run(cluster.leader())
            cluster.kill(leader)
            cluster.start([leader])
            asyncio.run(cluster.whole())

        allow(0)
        lab.write(shop=HEAD + FAN_OUT)
        lab.work("shop:app", "--executor=thread", "--concurrency=8")
        handle = lab.submit("squares", count)
        # The first kill meets the making of the children, and each other one some that end.
        until(lambda: lab.client.stats().totals["submitted"] > 1, within_secs=30)
        kill_leader()
        for thousands in range(1, 10):
            allow(1_000 * thousands + 500)
            until(lambda least=1_000 * thousands: len(lines(lab)) > least, within_secs=30)
            kill_leader()
        allow(count)
        assert handle.result(timeout=60) == [number * number for number in range(count)]
        assert Counter(lines(lab)) == dict.fromkeys(map(str, range(count)), 1)
        assert lab.client.stats().totals["submitted"] == count + 1


def test_results_and_a_cancel_reach_a_run_that_cannot_be_suspended(lab: Lab) -> None:
    lab.write(shop=HEAD + HEARTBEAT)
    handle, bare = lab.submit("beating"), lab.submit("without steps")
    lab.work("shop:app", "--concurrency=3")
    until(lambda: {"began", "waits"} <= set(lines(lab)), within_secs=30)
    lab.client.steps.signal(handle.id, "go")
    until(lambda: "signalled" in lines(lab), within_secs=30)
    for one in (handle, bare):
        one.cancel()
        with pytest.raises(taskq.TaskCancelled):
            one.result(timeout=10)
    assert sorted(lines(lab)) == ["began", "signalled", "undone", "waits"]
