"""The code of an operation runs where it was called; only its requests go to the event loop."""

import asyncio
import copy
import inspect
import threading
import typing
import weakref

import pytest

import taskq
from taskq.client import core
from taskq.commands import CancelRequested
from taskq.testing import Broker


@pytest.fixture
def client(broker):
    return broker.client()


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


@pytest.mark.parametrize("face", [taskq.Client, taskq.Actions, taskq.Map, taskq.WorkerSession])
def test_no_tool_takes_a_blocking_method_for_async(face):
    """From Python 3.13 on, `mock` looks at what a function wraps."""
    methods = inspect.getmembers(face, inspect.isfunction)
    assert [name for name, one in methods if inspect.iscoroutinefunction(inspect.unwrap(one))] == []


def test_the_types_of_a_blocking_method_can_be_read():
    assert typing.get_type_hints(taskq.Client.status)["return"] is taskq.TaskStatus
    assert typing.get_type_hints(taskq.Actions.cancel)["return"] is taskq.ActionResult


def test_handles_can_be_copied_labelled_and_referred_to_weakly(broker):
    with taskq.App(broker.url) as app:
        one = app.task(name="one")(lambda: 1)

        @app.workflow(name="parent", max_retries=0)
        def parent():
            child = one.submit()
            child.label = "first"
            return weakref.ref(child)().label, copy.copy(child).result()

        handle = parent.submit()
        broker.run(app)
        assert copy.copy(handle).result(timeout=5) == ["first", 1]


def test_the_time_out_of_a_pipelined_handle_is_the_callers(client):
    with client.pipeline(), pytest.raises(TimeoutError, match=r"within 0\.3 s|pipeline has"):
        client.submit("q").result(0.3)


def test_a_spec_in_an_async_hook_is_refused_instead_of_stopping_all_clients(broker):
    with taskq.App(broker.url) as app:
        one = app.task(name="one")(lambda: 1)

        @app.around_submit
        async def audited(submission, call_next):
            one.spec()

        with pytest.raises(RuntimeError, match="use submit_async"):
            one.submit()


def test_a_task_that_dies_of_a_refusal_names_its_own_line(broker):
    with taskq.App(broker.url) as app:

        @app.task(name="tidy", max_retries=0)
        def tidy():
            app.client.cancel(bytes(16))

        handle = tidy.submit()
        broker.run(app)
        assert handle.status().reason.endswith(", in tidy)")


@pytest.mark.parametrize("wrapped", ["class", "instance"])
def test_a_wrapper_of_the_async_call_may_use_asyncio(client, monkeypatch, wrapped):
    target = taskq.AsyncClient if wrapped == "class" else client.core
    plain, seen = target.call, []

    async def call(*args):
        seen.append(type(args[-2]).__name__)
        assert args[:-2] in ((), (client.core,))
        return await asyncio.wait_for(plain(*args), 30)

    monkeypatch.setattr(target, "call", call)
    handle = client.submit("q")
    assert handle.status().queue == "q"
    assert [one.id for one in client.tasks()] == [handle.id]
    assert client.limits.list() == []
    assert seen == ["DescribeTask", "ListTasks", "ListLimits"]


@pytest.mark.parametrize("name", ["status", "tasks", "submit_many", "cancel"])
def test_the_source_of_a_blocking_method_is_its_operation(name):
    assert inspect.getsource(getattr(taskq.Client, name)).split("(")[0].endswith(f"def {name}")
