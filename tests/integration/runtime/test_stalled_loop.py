"""No call outlasts its deadline, whatever happens to the thread of the clients' loop."""

import asyncio
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import taskq
from taskq.client.runtime import loop_thread as module
from taskq.client.runtime.loop_thread import loop_thread
from tests.integration.client.scripted_node import Silent, ThreadedNode

SHORT, LONG = 0.2, 30


@contextmanager
def stalled() -> Iterator[None]:
    """As in an `on_cancel` that blocks."""
    began, ended = threading.Event(), threading.Event()
    loop_thread().loop.call_soon_threadsafe(lambda: began.set() or ended.wait())
    began.wait()
    try:
        yield
    finally:
        ended.set()


def nothing() -> None:
    pass


def test_each_call_ends_at_its_deadline_and_is_never_sent(url: str) -> None:
    app = taskq.App(url, timeout=SHORT)
    task = app.task(name="nothing", queue="stalled")(nothing)
    with taskq.Client(url, timeout=LONG) as client, ThreadPoolExecutor(12) as threads:
        handle, session = client.submit("nobody"), client.worker()
        unsent = [
            lambda: client.submit("stalled", timeout=SHORT),
            lambda: client.call(taskq.commands.Ping(), SHORT),
            lambda: client.maps["stalled"].get("key", wait=SHORT, timeout=SHORT),
            lambda: session.register(SHORT),
            lambda: list(app.client.tasks()),
            lambda: app.handle(handle.id).result(),
            app.schedules["stalled"].trigger,
            task.submit,
            lambda: asyncio.run(task.submit_async()),
        ]
        with stalled():
            began = time.monotonic()
            calls = [threads.submit(call) for call in unsent]
            result = threads.submit(handle.result, SHORT)
            for call in calls:
                with pytest.raises(taskq.ConnectionFailed, match=r"not sent .* does not respond"):
                    call.result(10)
            with pytest.raises(TimeoutError, match="does not respond"):
                result.result(10)
            assert time.monotonic() - began < SHORT + 2.5
        assert list(client.tasks(queue="stalled")) == []
    app.close()


def test_an_async_hook_does_not_make_a_submit_hang(url: str) -> None:
    with taskq.App(url, timeout=SHORT) as app, stalled():

        @app.around_submit
        async def hook(pending, call_next):
            return await call_next()

        with pytest.raises(taskq.ConnectionFailed, match="does not respond"):
            app.task(name="nothing")(nothing).submit()


def test_a_call_that_was_under_way_has_an_unknown_outcome(request: pytest.FixtureRequest) -> None:
    threaded, arrived = ThreadedNode(), threading.Event()
    request.addfinalizer(threaded.stop)
    with taskq.Client(threaded.node.url, timeout=SHORT) as client, ThreadPoolExecutor(1) as threads:
        client.ping(timeout=LONG)
        threaded.node.script = lambda command: arrived.set() or Silent()
        claim = threads.submit(client.worker().claim, ["empty"], wait=0.6)
        assert arrived.wait(LONG)
        with stalled():
            with pytest.raises(taskq.OutcomeUnknown, match="does not respond"):
                claim.result(10)
            client.close()  # does not hang either


def test_a_stall_that_ends_before_the_deadline_only_delays(url: str) -> None:
    with taskq.Client(url, timeout=LONG) as client, ThreadPoolExecutor(1) as threads:
        with stalled():
            ping = threads.submit(client.ping)
            time.sleep(1.2)
        assert ping.result(10) > 0


def test_a_wait_without_a_deadline_outlasts_the_clients_timeout(url: str) -> None:
    with taskq.Client(url) as client, ThreadPoolExecutor(1) as threads:
        handle = client.submit("nobody")
        client.core.channel.timeout = 0.5
        result = threads.submit(handle.result)
        time.sleep(1.6)
        client.cancel(handle.id, timeout=LONG)
        with pytest.raises(taskq.TaskCancelled):
            result.result(10)


def test_without_threads_callers_take_turns(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(module, "start_thread", refuse)
    monkeypatch.setattr(module, "_threads", {})
    with taskq.App(url) as app, ThreadPoolExecutor(1) as threads:
        task = app.task(name="nothing", queue="turns")(nothing)
        handle = task.submit()
        result = threads.submit(handle.result, LONG)
        asyncio.run(task.submit_async())
        handle.cancel()
        with pytest.raises(taskq.TaskCancelled):
            result.result(10)
    loop_thread().loop.close()
