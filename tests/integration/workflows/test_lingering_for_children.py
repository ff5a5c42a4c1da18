"""A workflow with many consecutive children waits for each in its worker, without a replay."""

import asyncio

import pytest

import taskq
from taskq.messages.steps import LoadSteps
from taskq.testing.runner import Runner
from taskq.workflows.runs.waiting import linger
from taskq.workflows.runs.waiting.linger import CHILD_COUNT_MIN
from tests.integration.app.conftest import lab, node  # noqa: F401
from tests.integration.app.lab import Lab
from tests.integration.workflows.conftest import state_of
from tests.waiting import until

PARENTS = """
import pathlib, time
import taskq.workflows.runs.waiting.linger as linger
# So that only the event under test can end a wait, however slow the machine is.
linger.LINGER_MS = 50_000
linger.REST_SECS = 0
linger.CHILD_COUNT_MIN = 3

app = taskq.App(queue=os.environ["Q"])

@app.task(name="part", max_retries=0)
def part(number):
    if number % 7 == 6:
        raise ValueError(number)
    return number

@app.task(name="increment")
def increment(number):
    return number + 1

@app.workflow(name="plain")
def plain(count):
    results = []
    for number in range(count):
        try:
            results.append(part.submit(number).result())
        except taskq.TaskFailed:
            results.append("failed")
    return results

@app.workflow(name="async")
async def coroutine(count):
    results = []
    for number in range(count):
        try:
            results.append(await (await part.submit_async(number)))
        except taskq.TaskFailed:
            results.append("failed")
    return results

@app.task(name="chained")
def chained(count):
    return taskq.chain(increment.spec(0), *[increment] * (count - 1)).submit().result()

@app.task(name="blocked")
def blocked():
    pathlib.Path("begun").touch()
    while not pathlib.Path("released").exists():
        time.sleep(0.01)

@app.workflow(name="patient")
def patient():
    for number in range(linger.CHILD_COUNT_MIN):
        part.submit(number).result()
    # The delay makes sure that the wait begins while the child's slot is still free.
    blocked.options(delay=0.2).submit().result()
    return "done"

@app.workflow(name="stuck")
def stuck(timeout=None):
    for number in range(linger.CHILD_COUNT_MIN):
        part.submit(number).result()
    try:
        increment.options(queue=os.environ["Q"] + "-unserved").submit(0).result(timeout=timeout)
    except TimeoutError:
        return "timed out"
"""
CHILD_COUNT = 30
RESULTS = ["failed" if number % 7 == 6 else number for number in range(CHILD_COUNT)]


def suspension_count(lab: Lab) -> int:  # noqa: F811
    return lab.client.stats().totals.get("suspensions", 0)


def start_lingering(lab: Lab) -> taskq.Handle:  # noqa: F811
    """Returns a workflow that waits in its worker for a child that no worker serves."""
    handle = lab.submit("stuck")
    until(lambda: list(lab.client.tasks(queue=f"{lab.queue}-unserved", state="ready")))
    assert state_of(handle) == "LEASED"
    return handle


@pytest.mark.slow
@pytest.mark.parametrize("executor", ["process", "thread"])
def test_a_parent_is_not_suspended_for_each_child(lab: Lab, executor: str) -> None:  # noqa: F811
    lab.write(parents=PARENTS)
    lab.work("parents:app", "--executor", executor, "--concurrency", "4")
    for name, expected in ("plain", RESULTS), ("async", RESULTS), ("chained", CHILD_COUNT):
        count_before = suspension_count(lab)
        assert lab.result(name, CHILD_COUNT) == expected
        assert suspension_count(lab) - count_before < CHILD_COUNT / 2


@pytest.mark.slow
@pytest.mark.parametrize("executor", ["process", "thread"])
@pytest.mark.parametrize("prefetch", [(), ("--prefetch", "0")], ids=["prefetch", "no prefetch"])
def test_parents_give_the_only_slot_to_their_children(
    lab: Lab,  # noqa: F811
    executor: str,
    prefetch: tuple[str, ...],
) -> None:
    lab.write(parents=PARENTS)
    lab.work("parents:app", "--executor", executor, "--concurrency", "1", *prefetch)
    assert lab.result("plain", CHILD_COUNT) == RESULTS
    handles = [lab.submit(name, CHILD_COUNT) for name in ("plain", "async", "async")]
    for handle in handles:
        assert handle.result(timeout=30) == RESULTS


@pytest.mark.slow
def test_a_parent_gives_way_after_its_child_has_taken_the_last_slot(lab: Lab) -> None:  # noqa: F811
    lab.write(parents=PARENTS)
    lab.work("parents:app", "--executor", "thread", "--concurrency", "2", "--prefetch", "0")
    parent = lab.running("patient")
    other = lab.submit("increment", 1)
    assert other.result(timeout=15) == 2  # The read itself would last for the client's timeout.
    assert state_of(parent) == "SCHEDULED"
    (lab.folder / "released").touch()
    assert parent.result(timeout=30) == "done"


@pytest.mark.slow
def test_a_timeout_a_cancellation_and_a_shutdown_end_the_wait(lab: Lab) -> None:  # noqa: F811
    lab.write(parents=PARENTS)
    worker = lab.work("parents:app", "--executor", "thread", "--concurrency", "4")

    cancelled = start_lingering(lab)
    cancelled.cancel()
    until(lambda: state_of(cancelled) == "CANCELLED")
    until(lambda: not list(lab.client.tasks(queue=f"{lab.queue}-unserved", state="ready")))

    suspended = start_lingering(lab)
    assert lab.result("stuck", 0.05) == "timed out"
    worker.terminate()
    assert worker.wait(20) == 0
    assert state_of(suspended) == "SCHEDULED"


@pytest.fixture
def declined_reads(monkeypatch: pytest.MonkeyPatch) -> list[LoadSteps]:
    """Lets runs try to linger, and declines each try as a full worker does. Lists the tries."""
    monkeypatch.setattr("taskq.testing.engine.StepPage", None)  # lets the broker allow lingering
    monkeypatch.setattr(linger, "REST_SECS", 0)
    reads: list[LoadSteps] = []
    ask = Runner._ask

    def ask_or_decline(runner: Runner, command: object) -> object:
        if isinstance(command, LoadSteps) and command.wait_ms:
            reads.append(command)
            return taskq.TaskqError("declined")
        return ask(runner, command)

    monkeypatch.setattr(Runner, "_ask", ask_or_decline)
    return reads


@pytest.fixture
def part(app):
    @app.task
    def part(number):
        return number

    return part


@pytest.mark.parametrize(("rest_secs", "try_count"), [(0, 5), (3_600, 1)])
def test_a_process_rests_after_a_useless_try(
    app, broker, part, declined_reads, monkeypatch, rest_secs, try_count
):
    monkeypatch.setattr(linger, "REST_SECS", rest_secs)

    @app.workflow
    def parent():
        taskq.gather("many", [part.spec(number) for number in range(CHILD_COUNT_MIN - 1)])
        return [part.submit(number).result() for number in range(6)]

    handle = parent.submit()
    broker.run(app)
    assert handle.result(timeout=0) == list(range(6))
    assert len(declined_reads) == try_count
    assert declined_reads[0].known_count == CHILD_COUNT_MIN


def test_a_run_does_not_linger_for_several_children(app, broker, part, declined_reads):
    @app.workflow
    async def parent():
        await taskq.gather_async("many", [part.spec(number) for number in range(CHILD_COUNT_MIN)])
        await taskq.gather_async("two", [part.spec(1), part.spec(2)])
        handles = [await part.submit_async(number) for number in range(2)]
        return await asyncio.gather(*handles)

    handle = parent.submit()
    broker.run(app)
    assert handle.result(timeout=0) == [0, 1]
    assert declined_reads == []


def test_a_run_does_not_linger_for_a_child_of_an_earlier_run(app, broker, part, declined_reads):
    @app.workflow
    def parent():
        slow = part.options(delay=60, step="slow").submit(1)
        taskq.gather("many", [part.spec(number) for number in range(CHILD_COUNT_MIN)])
        return slow.result()

    handle = parent.submit()
    broker.run(app)
    assert state_of(handle) == "SCHEDULED"
    assert declined_reads == []


def test_a_run_does_not_linger_after_a_long_suspension(app, broker, part, declined_reads):
    @app.workflow
    def parent():
        taskq.gather("many", [part.spec(number) for number in range(CHILD_COUNT_MIN)])
        taskq.sleep("pause", 1)
        return part.submit(1).result()

    handle = parent.submit()
    broker.run(app)
    broker.advance(1)
    broker.run(app)
    assert handle.result(timeout=0) == 1
    assert declined_reads == []
