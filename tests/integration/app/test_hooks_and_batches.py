"""Hooks, carried variables, Sentry, soft limits and batches, in each executor."""

import asyncio
import json
import shutil
from collections.abc import Iterator
from contextvars import ContextVar, copy_context
from pathlib import Path
from typing import Any

import pytest

import taskq
from taskq.testing import Broker
from tests.integration.app.lab import Lab
from tests.waiting import until

KINDS = ("plain", "async")


@pytest.fixture
def lab(tmp_path: Path, broker: Broker) -> Iterator[Lab]:
    made = Lab(tmp_path, broker.url)
    shutil.copy(Path(__file__).with_name("hooked.py"), tmp_path)
    yield made
    made.close()


def notes(lab: Lab, handle: taskq.Handle) -> list[list[Any]]:
    lines = map(json.loads, (lab.folder / "notes").read_text().splitlines())
    return [[line[0], *line[2:]] for line in lines if str(handle.id) in line]


def failure(handle: taskq.Handle) -> str:
    with pytest.raises(taskq.TaskFailed) as caught:
        handle.result(timeout=30)
    return str(caught.value).split("\n")[0]


@pytest.mark.parametrize("executor", ["process", "thread"])
@pytest.mark.slow
def test_one_worker_with_everything(lab: Lab, broker: Broker, executor: str) -> None:
    worker = lab.work("hooked:app", "--executor", executor, "--concurrency", "1")
    for kind in KINDS:
        check_hooks(lab, broker, kind)
        check_soft_limits(lab, f"slow {kind}")
        check_batches(lab, f"batch {kind}")
    assert lab.result("few", "") is None
    assert failure(lab.submit("few", "value")) == "ValueError"
    assert "it got 1 tasks and returned 2 results" in failure(lab.submit("few", "mark"))
    assert "one argument, not 2" in failure(lab.submit("few", 1, 2))
    if executor == "process":
        died = lab.submit("few", "die")
        assert "exited with status 1" in failure(died)
        until(lambda: ["failed", "ChildProcessError"] in notes(lab, died))
        assert ["sentry", None] in notes(lab, died)

    gathering = lab.submit("batch plain", 1)
    lab.result("plain")
    worker.terminate()
    assert worker.wait(30) == 0
    assert gathering.status().state is taskq.TaskState.READY
    assert (lab.folder / "notes").read_text().endswith('["stopped"]\n["closed"]\n')


def test_a_batch_fills_in_a_worker_that_claims_nothing_ahead(lab: Lab) -> None:
    handles = [lab.submit("batch plain", price) for price in range(1, 26)]
    lab.work("hooked:app", "--executor=thread", "--concurrency=1", "--prefetch=0")
    assert handles[0].result(timeout=30) == ["2", 25]


@pytest.mark.slow
def test_hooks_hear_of_a_run_that_was_killed_at_its_time_limit(lab: Lab) -> None:
    lab.work("hooked:app", "--concurrency=1", "--cancel-grace=100ms")
    lab.result("plain")
    handle = lab.submit("plain", "hang", timeout=3)
    assert failure(handle) == "The pool process was killed: the time limit of 3 s was exceeded."
    until(lambda: ["failed", "ChildProcessError"] in notes(lab, handle))


def check_hooks(lab: Lab, broker: Broker, name: str) -> None:
    tenant, context = ContextVar("tenant"), copy_context()
    context.run(tenant.set, {"id": 7})
    with taskq.App(broker.url, queue=lab.queue, carry=[tenant]) as app:
        handle = context.run(app.submit, name, "mark")
        assert handle.result(timeout=30) == [{"id": 7}, "outer inner"]
        assert app.submit(name).result(timeout=30) == [None, "outer inner"]
    assert notes(lab, handle) == [["function"], ["outer"]]
    assert lab.result(name, "key") == "caught"
    handle = lab.submit(name, "value")
    assert failure(handle) == "ValueError"
    assert notes(lab, handle)[2:] == [["sentry", None], ["failed", "ValueError"]]


def check_soft_limits(lab: Lab, name: str) -> None:
    assert lab.result(name, True) == "the soft time limit of 0.3 s was exceeded"
    handle = lab.submit(name, False, soft_timeout=0.01)
    assert failure(handle) == "taskq.SoftTimeout: the soft time limit of 0.01 s was exceeded"
    assert ["failed", "SoftTimeout"] in notes(lab, handle)


def check_batches(lab: Lab, name: str) -> None:
    cancelled = lab.submit(name, 1)
    lab.result("plain")  # a batch that gathers takes no slot
    cancelled.cancel()
    with pytest.raises(taskq.TaskCancelled):
        cancelled.result(timeout=30)
    invalid, zero, *others = (lab.submit(name, price) for price in ["x", *range(24)])
    assert "not a valid Decimal" in failure(invalid)
    assert failure(zero) == "ValueError: zero"
    assert ["failed", "ValueError"] in notes(lab, zero)
    doubled, batch_sizes = zip(*(handle.result(timeout=30) for handle in others), strict=True)
    assert [int(price) for price in doubled] == [2 * price for price in range(1, 24)]
    assert set(batch_sizes) == {24}


def test_hooks_around_every_way_to_submit(broker: Broker) -> None:
    with taskq.App(broker.url) as app:

        @app.around_submit
        def plain(submission: taskq.PendingSubmit, call_next: Any) -> Any:
            return call_next(submission.options(headers={"first": submission.args[0]}))

        @app.around_submit
        async def coroutine(submission: taskq.PendingSubmit, call_next: Any) -> Any:
            return await call_next(submission.options(queue=submission.name))

        task = app.by_name("f").options(headers={"own": "1"})
        handles = [task.submit("a"), asyncio.run(task.submit_async("a"))]
        for handle in (*handles, *app.submit_many([task.spec("a")])):
            status = app.client.status(handle.id)
            assert status.queue == "f"
            assert status.headers == {"own": "1", "first": "a", "taskq-given": ""}
        with pytest.raises(TypeError, match=r"a function of \(run, error\)"):
            app.on_failure(lambda error: None)


async def test_a_failed_start_hook_ends_the_worker(broker: Broker) -> None:
    app = taskq.App(broker.url)
    app.task(lambda: None)
    app.on_process_start(lambda: 1 / 0)
    with pytest.raises(taskq.WorkerError, match=r"on_process_start hook .*\nZeroDivisionError"):
        await app.worker(executor="thread").serve()


def test_the_test_broker_goes_before_the_url_of_an_app(
    broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    with taskq.App(broker.url) as app:
        for _ in range(2):
            with Broker() as other:
                monkeypatch.setenv("TASKQ_APP_URL", other.url)
                assert other.client().status(app.submit("f").id).name == "f"
    assert not list(broker.client().queues())


def run_batch(broker: Broker, app: taskq.App, returned: object) -> taskq.Handle[Any]:
    """Runs a batch of one task whose function returns this value, and returns the handle."""
    handle = app.task(name="balance", batch=2)(lambda customers: returned).submit("ann")
    broker.run(app)
    return handle


@pytest.mark.parametrize("returned", [[7], (7,), range(7, 8), {"ann": 7}.values()])
def test_a_task_of_a_batch_gets_its_item_of_a_sequence(broker: Broker, returned: object) -> None:
    with taskq.App(broker.url) as app:
        assert run_batch(broker, app, returned).result(timeout=0) == 7


@pytest.mark.parametrize("returned", [7, 0, 2.5, True, "ok"])
def test_a_task_of_a_batch_gets_a_plain_value_such_as_a_count(
    broker: Broker, caplog: pytest.LogCaptureFixture, returned: object
) -> None:
    with taskq.App(broker.url) as app:
        assert run_batch(broker, app, returned).result(timeout=0) == returned
    assert not caplog.text


@pytest.mark.parametrize("returned", [{"ann": 7}, {7}, bytearray(1), iter([7]), object()])
def test_a_batch_result_that_is_no_list_is_refused(broker: Broker, returned: object) -> None:
    with taskq.App(broker.url) as app:
        handle = run_batch(broker, app, returned)
        with pytest.raises(taskq.TaskFailed, match="returns None or a list"):
            handle.result(timeout=0)
