"""A run that is stopped leaves its stack in its attempt and in the log."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import taskq
from taskq import TaskState
from taskq.testing import Broker
from tests.integration.worker import hanging_app
from tests.waiting import until_async

APP = "tests.integration.worker.hanging_app:app"
EXECUTORS = ["process", "thread"]
HANG = "in wait_for_database\n"

pytestmark = pytest.mark.slow


@pytest.fixture
def app(broker: Broker, work: Any) -> Iterator[taskq.App]:
    """Provides an app that submits the tasks of `hanging_app` by name."""
    hanging_app.may_end.clear()
    with taskq.App(broker.url, queue="work") as app:
        yield app
    hanging_app.may_end.set()


async def submit(app: taskq.App, name: str, *arguments: Any, **options: Any) -> Any:
    function = app.by_name(name).options(**{"max_retries": 0, **options})
    return await function.submit_async(*arguments)


async def failure_of(handle: Any) -> str:
    with pytest.raises(taskq.TaskFailed) as caught:
        await handle.result(timeout=40)
    return str(caught.value)


async def error_of_first_attempt(handle: Any) -> str:
    async def error() -> Any:
        return (await handle.status()).attempts[0].error

    return await until_async(error)


@pytest.mark.parametrize("executor", EXECUTORS)
@pytest.mark.parametrize(
    "name",
    [
        "blocks",
        "blocks_loop",
        "blocks_thread",
        "ignores_cancellation",
        "blocks_step",
        "blocks_async_step",
    ],
)
async def test_a_run_that_hangs_at_its_timeout_fails_with_its_stack(
    app: taskq.App,
    work: Any,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    executor: str,
    name: str,
) -> None:
    await work(APP, executor=executor, concurrency=1, cancel_grace=30)
    error = await failure_of(await submit(app, name, str(tmp_path), timeout=2))
    assert error.startswith("taskq.RunStopped: the time limit of 2 s was exceeded\n")
    assert HANG in error
    assert f"in {name}\n" in error
    assert "executors" not in error
    assert caplog.text.count(HANG) == 1


@pytest.mark.parametrize("executor", EXECUTORS)
async def test_all_tasks_of_a_batch_get_its_stack_which_is_logged_once(
    app: taskq.App, work: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture, executor: str
) -> None:
    limited = await submit(app, "blocks_batch", str(tmp_path), timeout=2)
    unlimited = await submit(app, "blocks_batch", str(tmp_path))
    await work(APP, executor=executor, concurrency=1, cancel_grace=30)
    assert HANG in await failure_of(limited)
    assert HANG in await failure_of(unlimited)
    assert caplog.text.count(HANG) == 1


@pytest.mark.parametrize(
    ("name", "function"),
    [
        ("matches", "match_forever"),
        ("matches_async", "match_forever"),
        ("sleeps_with_lock", "sleeps_with_lock"),
    ],
)
async def test_a_call_that_holds_the_interpreter_lock_is_named(
    app: taskq.App, work: Any, name: str, function: str
) -> None:
    await work(APP, concurrency=1, cancel_grace=30)
    handle = await submit(app, name, timeout=2)
    await failure_of(handle)
    assert (await handle.status()).reason.endswith(f"in {function})")


async def test_a_coroutine_that_hangs_in_its_cleanup_is_named_and_frees_its_slot(
    app: taskq.App, work: Any
) -> None:
    await work(APP, executor="thread", concurrency=1, cancel_grace=600)
    assert "in hangs_in_cleanup\n" in await failure_of(
        await submit(app, "hangs_in_cleanup", timeout=2)
    )
    assert await (await submit(app, "pid")).result(timeout=40) == os.getpid()


async def test_a_stack_shows_no_argument(
    app: taskq.App, work: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    await work(APP, executor="thread")
    error = await failure_of(await submit(app, "blocks", str(tmp_path), "hunter2", timeout=2))
    assert HANG in error
    assert "hunter2" not in error + caplog.text


async def test_a_hanging_task_with_at_most_once_is_not_retried(
    app: taskq.App, work: Any, tmp_path: Path
) -> None:
    await work(APP, executor="thread")
    options = {"timeout": 2, "at_most_once": True, "max_retries": 3}
    handle = await submit(app, "blocks", str(tmp_path), **options)
    assert (await failure_of(handle)).startswith("not run again (at_most_once)")
    assert HANG in await error_of_first_attempt(handle)


async def test_a_marked_task_that_hangs_has_only_the_retries_of_its_function(
    app: taskq.App, work: Any, tmp_path: Path
) -> None:
    handle = await app.by_name("blocks_once").options(timeout=2).submit_async(str(tmp_path))
    await work(APP, executor="thread")
    await until_async((tmp_path / "begun").exists)
    assert HANG in await error_of_first_attempt(handle)
    assert (await handle.status()).state is TaskState.DEAD


async def test_a_blocked_loop_with_retries_left_is_logged_and_left_to_the_cluster(
    app: taskq.App, work: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    worker, _ = await work(APP, executor="thread", cancel_grace=30)
    await submit(app, "blocks_loop", str(tmp_path), timeout=2, max_retries=1)
    await until_async(lambda: HANG in caplog.text)
    assert worker._keeper.held.tokens()  # the worker has not ended the lease


async def test_a_run_that_is_killed_for_its_total_timeout_leaves_its_stack(
    broker: Broker, app: taskq.App, work: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    await work(APP, concurrency=1, cancel_grace=1)
    handle = await submit(app, "blocks", str(tmp_path), total_timeout=5)
    await until_async((tmp_path / "begun").exists)
    broker.advance(6)
    assert HANG in await error_of_first_attempt(handle)
    assert caplog.text.count(HANG) == 1


async def test_a_timeout_ends_the_grace_period_of_a_cancelled_run(
    app: taskq.App, work: Any, tmp_path: Path
) -> None:
    await work(APP, concurrency=1, cancel_grace=600)
    handle = await submit(app, "blocks", str(tmp_path), timeout=3)
    await until_async((tmp_path / "begun").exists)
    await handle.cancel()
    assert HANG in await error_of_first_attempt(handle)


async def test_a_cancelled_thread_that_does_not_stop_is_logged(
    app: taskq.App, work: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    await work(APP, executor="thread", cancel_grace=0)
    handle = await submit(app, "blocks", str(tmp_path))
    await until_async((tmp_path / "begun").exists)
    await handle.cancel()
    await until_async(lambda: HANG in caplog.text)


@pytest.mark.parametrize("executor", EXECUTORS)
@pytest.mark.parametrize("name", ["blocks", "naps"])
async def test_a_shutdown_logs_where_it_has_stopped_a_run(
    app: taskq.App,
    work: Any,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    executor: str,
    name: str,
) -> None:
    worker, serving = await work(APP, executor=executor, concurrency=1, graceful_shutdown_timeout=0)
    handle = await submit(app, name, str(tmp_path))
    await until_async((tmp_path / "begun").exists)
    worker.stop()
    await serving
    assert f"in {name}\n" in caplog.text
    assert (await handle.status()).state is TaskState.READY
