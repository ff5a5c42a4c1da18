"""A workflow that awaits a task of anyio, or another awaitable object, is suspended."""

import asyncio
import threading

import anyio
import pytest

import taskq
from taskq.workflows.runs.run import Run
from tests.integration.workflows.conftest import state_of

MONTH_SECS = 30 * 86_400


class Awaitable:
    """Hides a coroutine behind `__await__`, as the handles of many libraries do."""

    def __init__(self, coroutine):
        self._coroutine = coroutine

    def __await__(self):
        return self._coroutine.__await__()


async def trial_period():
    await taskq.sleep_async("trial period", MONTH_SECS)
    return "over"


async def await_handle():
    async with anyio.create_task_group() as group:
        return await group.create_task(trial_period())


async def call_wait_of_handle():
    async with anyio.create_task_group() as group:
        handle = group.create_task(trial_period())
        await handle.wait()
    return handle.return_value


async def gather_handle():
    async with anyio.create_task_group() as group:
        (result,) = await asyncio.gather(group.create_task(trial_period()))
    return result


async def await_nested_handles():
    async with anyio.create_task_group() as group:
        return await group.create_task(await_handle())


async def gather_with_anyio():
    (result,) = await anyio.gather(trial_period())
    return result


async def await_hidden_task_group():
    async def in_group():
        async with asyncio.TaskGroup() as group:
            task = group.create_task(trial_period())
        return task.result()

    return await Awaitable(in_group())


async def await_future():
    future = anyio.Future()

    async def complete():
        future.return_value = await trial_period()

    async with anyio.create_task_group() as group:
        group.start_soon(complete)
        return await future


async def await_hidden_event():
    is_over = asyncio.Event()
    task = asyncio.create_task(trial_period())
    task.add_done_callback(lambda _: is_over.set())
    await Awaitable(is_over.wait())
    return task.result()


@pytest.mark.parametrize(
    ("function", "polls"),
    [
        (await_handle, False),
        (call_wait_of_handle, False),
        (gather_handle, False),
        (await_nested_handles, False),
        (gather_with_anyio, False),
        (await_hidden_task_group, False),
        (await_future, True),
        (await_hidden_event, True),
    ],
)
def test_a_durable_sleep_behind_an_awaitable_suspends(app, broker, monkeypatch, function, polls):
    suspensions = []
    suspend = Run.suspend

    def record_suspension(run, waitables, *, has_locks=False):
        suspensions.append(has_locks)
        suspend(run, waitables, has_locks=has_locks)

    monkeypatch.setattr(Run, "suspend", record_suspension)
    handle = app.workflow(name="trial")(function).submit()
    broker.run(app)
    assert handle.status().suspended
    assert suspensions == [polls]

    broker.advance(MONTH_SECS)
    broker.run(app)
    assert handle.result(0) == "over"


def test_a_cancellation_reaches_a_workflow_that_awaits_a_handle(app, broker):
    handle = app.workflow(name="trial")(await_handle).submit()
    broker.run(app)
    handle.cancel()
    broker.run(app)
    assert state_of(handle) == "CANCELLED"


def test_an_awaitable_that_waits_for_a_thread_keeps_its_run(app, broker):
    @app.workflow
    async def connect():
        is_connected = asyncio.Event()
        loop = asyncio.get_running_loop()
        threading.Timer(0.2, loop.call_soon_threadsafe, [is_connected.set]).start()
        await Awaitable(is_connected.wait())

    handle = connect.submit()
    assert broker.run(app) == 1
    assert state_of(handle) == "COMPLETED"


def test_brief_io_inside_an_awaitable_finishes_before_the_suspension(app, broker):
    events = []

    async def connect():
        loop = asyncio.get_running_loop()
        handshake = loop.create_future()
        threading.Timer(0.1, loop.call_soon_threadsafe, [handshake.set_result, None]).start()
        await Awaitable(asyncio.wait([handshake]))
        events.append("connected")

    @app.workflow
    async def trial():
        await asyncio.gather(trial_period(), connect())

    handle = trial.submit()
    broker.run(app)
    assert events == ["connected"]
    assert handle.status().suspended
