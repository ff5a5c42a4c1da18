"""Every form of `submit_many` returns only handles, and raises if any task has failed."""

import asyncio
from copy import deepcopy
from uuid import uuid4

import pytest

import taskq
from taskq.testing import Broker


@pytest.fixture
def app(broker):
    with taskq.App(broker.url) as app:
        app.client.create_queue("mails", max_waiting=2)
        yield app


async def with_async_client(broker, specs):
    async with taskq.AsyncClient(broker.url) as client:
        return await client.submit_many(specs)


FORMS = {
    taskq.Handle: lambda broker, app, specs: app.submit_many(specs),
    taskq.AsyncHandle: lambda broker, app, specs: asyncio.run(app.submit_many_async(specs)),
    taskq.TaskHandle: lambda broker, app, specs: app.client.submit_many(specs),
    taskq.AsyncTaskHandle: lambda broker, app, specs: asyncio.run(with_async_client(broker, specs)),
}


@pytest.mark.parametrize("handle_class", FORMS)
def test_a_refused_task_raises_with_the_handles_of_the_others(broker, app, handle_class):
    queues = ["mails", "mails", "mails", "orders"]
    specs = (taskq.TaskSpec(queue=queue, name="send") for queue in queues)
    with pytest.raises(taskq.PipelineFailed) as raised:
        FORMS[handle_class](broker, app, specs)
    failed = raised.value
    (failure,) = failed.failures
    assert failure.position == 2
    assert failure.queue == "mails"
    assert failure.name == "send"
    assert isinstance(failure.error, taskq.QueueFull)
    assert failed.__cause__ is failure.error
    assert failed.count == 4
    assert [type(handle) for handle in failed.handles] == [handle_class] * 3
    assert [handle.id for handle in failed.handles] == [task.id for task in app.client.tasks()]


@pytest.mark.parametrize("handle_class", FORMS)
def test_accepted_tasks_return_their_handles(broker, app, handle_class):
    handles = FORMS[handle_class](broker, app, [taskq.TaskSpec(queue="mails")] * 2)
    assert [type(handle) for handle in handles] == [handle_class] * 2
    assert FORMS[handle_class](broker, app, []) == []


def test_invalid_specs_are_failures_and_keep_their_ids(app):
    task_id = uuid4()
    specs = [
        {"queue": "no way", "task_id": task_id},
        taskq.TaskSpec(queue="orders", priority=999),
        {"task_id": "no id"},
        None,
        {"queue": "orders"},
    ]
    with pytest.raises(taskq.PipelineFailed) as raised:
        app.client.submit_many(specs)
    failures = raised.value.failures
    assert [failure.queue for failure in failures] == ["no way", "orders", "", ""]
    assert {type(failure.error) for failure in failures} == {taskq.InvalidRequest}
    assert failures[0].id == task_id
    assert len(raised.value.handles) == 1


def test_a_copy_of_the_error_has_the_failures_without_the_client(app):
    with pytest.raises(taskq.PipelineFailed) as raised:
        app.client.submit_many([{"queue": "mails"}] * 3)
    copy = deepcopy(raised.value)
    assert str(copy) == str(raised.value)
    assert copy.failures[0].id == raised.value.failures[0].id


def test_an_eager_broker_runs_the_accepted_tasks():
    with Broker(eager=True) as broker, taskq.App(broker.url) as app:
        double = app.task(name="double")(lambda number: 2 * number)
        app.client.create_queue("default", max_waiting=1)
        with pytest.raises(taskq.PipelineFailed) as raised:
            app.submit_many([double.spec(21), double.spec(22)])
        (handle,) = raised.value.handles
        assert handle.status().state is taskq.TaskState.COMPLETED
        assert handle.result() == 42
