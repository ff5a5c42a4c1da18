"""The code of an operation runs where it was called; only its requests go to the event loop."""

import asyncio
import threading

import pytest

import taskq
from taskq.client import core
from taskq.commands import CancelRequested
from taskq.testing import Broker


@pytest.fixture
def client():
    with Broker() as broker:
        yield broker.client()


def test_the_programs_code_runs_in_the_callers_thread_and_may_use_the_client(client):
    threads = []

    def note(_=None):
        client.ping()
        threads.append(threading.current_thread())

    def specs():
        note()
        yield taskq.TaskSpec(queue="q")

    client.submit_many(specs())
    client.count(progress=note)
    assert len(list(client.search(progress=note))) == 1
    assert client.actions.run_now(queue="q", progress=note).seen == 1
    assert client.purge_queue("q", progress=note) == 1
    assert threads == [threading.current_thread()] * 5


def test_an_iterator_outlives_the_loop_in_which_it_was_begun(client, monkeypatch):
    monkeypatch.setattr(core, "PAGE_COUNT", 2)
    ids = [client.submit("q").id for _ in range(5)]
    tasks = client.tasks()

    async def first():
        return next(tasks)

    assert [one.id for one in (asyncio.run(first()), *tasks)] == ids


def test_a_subclass_of_the_async_client_sees_every_request():
    sent = []

    async def use(client):
        plain = client.send
        client.send = lambda command, *more, **how: (
            sent.append(type(command).__name__),
            plain(command, *more, **how),
        )[1]
        handle = await client.submit("q")
        await handle.cancel()
        await client.maps["m"].get("k")
        await client.close()

    with Broker() as broker:
        asyncio.run(use(broker.async_client()))
    assert sent == ["SubmitTask", "CancelTask", "GetKeys"]


def test_on_cancel_gets_a_notice_that_is_also_the_message(client):
    notices, has_come = [], threading.Event()
    worker = client.worker(on_cancel=lambda notice: (notices.append(notice), has_come.set()))
    handle = client.submit("q")
    (task,) = worker.claim(["q"])
    handle.cancel()
    assert has_come.wait(30)
    assert type(notices[0]) is taskq.CancelNotice
    assert isinstance(notices[0], CancelRequested)
    assert notices == [(task.task_id, task.token)]
