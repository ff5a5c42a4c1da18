"""Programs whose tests patch `time.sleep` and `asyncio.sleep`: taskq never calls the mocks."""

import textwrap

import pytest

pytestmark = pytest.mark.slow

PATCH = """
    import asyncio, threading, time
    from unittest import mock
    blocking_mock = mock.patch("time.sleep").start()
    async_mock = mock.patch("asyncio.sleep", new_callable=mock.AsyncMock).start()
"""
IMPORT = "import taskq, taskq.outbox, taskq.testing"
NOT_CALLED = "blocking_mock.assert_not_called(); async_mock.assert_not_called()"

UNREACHABLE_NODE = """
    import socket
    with socket.create_server(("127.0.0.1", 0)) as silent:
        with taskq.Client(f"taskq://127.0.0.1:{silent.getsockname()[1]}", timeout=0.5) as client:
            try:
                client.ping()
            except taskq.TaskqError:
                pass
            else:
                raise AssertionError("nobody answers there")
"""
FULL_QUEUE = """
    with taskq.testing.Broker(settings={"queue_depth_threshold": 1}) as broker:
        client = broker.client()
        client.submit("full")
        try:
            client.submit_many([{"queue": "full"}], retry_full=True, timeout=1)
        except taskq.PipelineFailed:
            pass
        else:
            raise AssertionError("the queue has accepted a second task")
"""
OUTBOX = """
    import sqlite3
    connection = sqlite3.connect("shop.db")
    taskq.outbox.create_table(connection)
    with taskq.testing.Broker() as broker, taskq.App(broker.url) as app:
        ship = app.task(name="ship")(lambda: "shipped")
        with connection:
            handle = taskq.outbox.add(connection, ship.spec())
        try:
            handle.result(timeout=0.1)
        except TimeoutError:
            pass
        with taskq.outbox.Relay("sqlite:///shop.db", app):
            while not broker.run(app):
                threading.Event().wait(0.01)
            assert handle.result(timeout=20) == "shipped"
"""


@pytest.mark.parametrize("start", [(PATCH, IMPORT), (IMPORT, PATCH)], ids=["before", "after"])
def test_clients_wait_without_the_mocks_whenever_taskq_is_imported(run, start) -> None:
    run(*start, UNREACHABLE_NODE, FULL_QUEUE, OUTBOX, NOT_CALLED)


def test_a_worker_leaves_the_mocks_to_its_tasks(run) -> None:
    program = """
        app = taskq.App(URL, queue="patched")

        @app.task(name="blocking")
        def blocking():
            time.sleep(3600)
            taskq.current_task().write("slept")

        @app.task(name="coroutine")
        async def coroutine():
            await asyncio.sleep(7200)

        @app.workflow(name="workflow")
        async def workflow():
            await taskq.sleep_async("rest", 0.1)
            await (await coroutine.submit_async())

        async def main():
            worker = app.worker(executor="thread")
            serving = asyncio.create_task(worker.serve())
            handle = await blocking.submit_async()
            assert [piece async for piece in handle.stream()] == ["slept"]
            await (await workflow.submit_async()).result(timeout=20)
            worker.stop()
            await serving

        with app:
            asyncio.run(main())
        blocking_mock.assert_called_once_with(3600)
        async_mock.assert_called_once_with(7200)
    """
    run(PATCH, IMPORT, program)


def test_a_worker_with_pool_processes_does_not_call_the_mocks(run, tmp_path) -> None:
    module = """
        import taskq
        app = taskq.App(queue="pooled")

        @app.task
        def add(first, second):
            return first + second
    """
    (tmp_path / "sums.py").write_text(textwrap.dedent(module))
    program = """
        import os
        os.environ["TASKQ_URL"] = URL
        from sums import add, app

        async def main():
            worker = app.worker(executor="process", concurrency=1)
            serving = asyncio.create_task(worker.serve())
            assert await (await add.submit_async(1, 2)).result(timeout=30) == 3
            worker.stop()
            await serving

        with app:
            asyncio.run(main())
    """
    run(PATCH, program, NOT_CALLED)


def test_the_celery_transport_does_not_call_the_mocks(run) -> None:
    program = """
        from celery import Celery
        with Celery(broker=URL, backend=URL) as app, app.connection_for_read() as connection:
            result = app.send_task("add")
            with connection.SimpleQueue("celery") as queue:
                queue.get(timeout=20).ack()
            app.backend.mark_as_done(result.id, 3)
            assert result.get(timeout=20) == 3
    """
    run(PATCH, program, NOT_CALLED)


@pytest.mark.parametrize(
    "green_patch",
    [
        "from gevent import monkey, spawn; monkey.patch_all(thread=False)",
        "from eventlet import monkey_patch, spawn; monkey_patch(time=True)",
    ],
    ids=["gevent", "eventlet"],
)
def test_other_greenlets_run_during_a_sleep_although_threads_are_real(run, green_patch) -> None:
    program = """
        from taskq.client.runtime.real_sleep import real_sleep
        ran = []
        spawn(ran.append, True)
        real_sleep(0.05)
        assert ran
    """
    run(green_patch, PATCH, program, NOT_CALLED)
