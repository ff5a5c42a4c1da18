"""Results that are collected in order come in batches."""

import asyncio
import gc
import weakref
from unittest.mock import Mock, patch

import pytest

import taskq
from taskq import commands as c
from taskq.client import read_ahead
from taskq.results import TaskState
from taskq.testing import Broker
from tests.integration.client.scripted_node import ThreadedNode


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    monkeypatch.setattr(read_ahead, "FETCH_SECONDS", 30.0)
    monkeypatch.setattr(read_ahead, "FRESH_SECONDS", 30.0)


@pytest.fixture
def node():
    threaded = ThreadedNode()
    yield threaded.node
    threaded.stop()


@pytest.fixture
def alone(monkeypatch):
    """Counts the results that were asked for one by one."""
    counted = Mock(wraps=read_ahead.wait_for_result)
    monkeypatch.setattr(read_ahead, "wait_for_result", counted)
    return counted


@pytest.fixture
def client(node):
    with taskq.Client(node.url) as client:
        yield client


def one_by_one(client, count):
    return [client.submit("q") for _ in range(count)]


def in_pipeline(client, count):
    with client.pipeline():
        return one_by_one(client, count)


def in_batch(client, count):
    return client.submit_many([{"queue": "q"}] * count)


def completed(client, node, count, size=0, submit=in_pipeline):
    return complete(node, submit(client, count), size)


def complete(node, handles, size=0):
    for handle in handles:
        node.ended[handle.id.bytes] = TaskState.COMPLETED
        node.results[handle.id.bytes] = handle.id.bytes + bytes(size)
    return handles


@pytest.mark.parametrize("submit", [one_by_one, in_pipeline, in_batch])
def test_each_result_is_asked_for_once_and_few_alone(client, node, alone, submit):
    handles = completed(client, node, 300, submit=submit)
    assert [one.result() for one in handles] == [one.id.bytes for one in handles]
    assert node.count(c.QueryStatus) == 300
    assert alone.call_count == read_ahead.STREAK_MIN


async def test_awaited_results_are_fetched_ahead(node, alone):
    async with taskq.AsyncClient(node.url) as client:
        handles = complete(node, [await client.submit("q") for _ in range(40)])
        assert [await handle for handle in handles] == [handle.id.bytes for handle in handles]
    assert node.count(c.QueryStatus) == 40
    assert alone.call_count == read_ahead.STREAK_MIN


async def test_gathered_results_are_asked_for_once(node):
    async with taskq.AsyncClient(node.url) as client:
        handles = complete(node, await in_batch(client, 40))
        assert await asyncio.gather(*handles) == [handle.id.bytes for handle in handles]
    assert node.count(c.QueryStatus) == 40


@pytest.mark.parametrize("is_awaited", [False, True])
def test_the_handles_of_an_app_fetch_ahead(alone, is_awaited):
    async def awaited(handles):
        return [await handle for handle in handles]

    with Broker() as broker, taskq.App(broker.url) as app:
        double = app.task(name="double")(lambda number: 2 * number)
        handles = [double.submit(number) for number in range(20)]
        broker.run(app)
        if is_awaited:
            results = asyncio.run(awaited(handles))
        else:
            results = [handle.result() for handle in handles]
    assert results == list(range(0, 40, 2))
    assert alone.call_count == read_ahead.STREAK_MIN


@pytest.mark.parametrize(("step", "size"), [(-1, 0), (2, 0), (1, 300_000)])
def test_nothing_is_fetched_for_another_order_or_large_results(client, node, alone, step, size):
    handles = completed(client, node, 12, size)
    for handle in handles[::step]:
        handle.result()
    assert node.count(c.QueryStatus) == alone.call_count


def test_only_completed_tasks_are_remembered(client, node):
    handles = completed(client, node, 8)
    node.ended[handles[5].id.bytes] = TaskState.DEAD
    del node.ended[handles[6].id.bytes]
    for handle in handles[:5]:
        handle.result()
    node.ended[handles[5].id.bytes] = TaskState.COMPLETED  # after a redrive
    node.ended[handles[6].id.bytes] = TaskState.CANCELLED
    assert handles[5].result() == handles[5].id.bytes
    with pytest.raises(taskq.TaskCancelled):
        handles[6].result()


def test_a_result_is_kept_for_one_call_and_a_short_time(client, node, monkeypatch):
    handles = completed(client, node, 8)
    for handle in handles[:5]:
        handle.result()
    node.tasks.clear()
    assert handles[5].result()
    with pytest.raises(taskq.NotFound):
        handles[5].result()
    monkeypatch.setattr(read_ahead, "FRESH_SECONDS", -1.0)
    with pytest.raises(taskq.NotFound):
        handles[6].result()


def test_handles_that_are_made_from_ids_never_miss_a_deletion(client, node):
    handles = [client.task(handle.id) for handle in completed(client, node, 8)]
    for handle in handles[:5]:
        handle.result()
    node.tasks.clear()
    with pytest.raises(taskq.NotFound):
        handles[5].result()


@pytest.mark.parametrize("submit", [one_by_one, in_pipeline, in_batch])
def test_neither_a_handle_nor_the_client_keeps_another_handle_alive(client, node, submit):
    first, second = completed(client, node, 2, submit=submit)
    source = weakref.ref(second._source)
    del second
    gc.collect()
    assert source() is None
    assert first._source.next() is None


@pytest.mark.parametrize("by_retention", [False, True])
def test_no_result_is_kept_after_this_process_has_deleted_tasks(by_retention):
    with Broker() as broker:
        client = broker.client()
        with client.pipeline():
            handles = [client.submit("q") for _ in range(8)]
        worker = client.worker()
        for task in worker.claim(["q"], max_tasks=8):
            worker.complete(task, b"done")
        for handle in handles[:5]:
            handle.result()
        assert handles[5]._source.fetched
        if by_retention:
            broker.advance(8 * 86_400)
        else:
            broker.client().actions.delete([handles[5].id])
        with pytest.raises(taskq.NotFound):
            handles[5].result()


def test_handles_call_the_result_of_a_subclass_or_a_mock(client, node):
    class Own(taskq.Client):
        def result(self, task_id, *, timeout=None):
            return b"own " + super().result(task_id, timeout=timeout)

    with Own(node.url) as own:
        for handle in completed(own, node, 8):
            assert handle.result() == own.task(handle.id).result() == b"own " + handle.id.bytes
    (handle,) = completed(client, node, 1)
    for target in (client, taskq.Client):
        with patch.object(target, "result", return_value=b"mocked") as mocked:
            assert handle.result(3) == b"mocked"
        mocked.assert_called_once_with(handle.id.bytes, timeout=3)
    stub = Mock()
    assert taskq.TaskHandle(stub, handle.id.bytes).result() is stub.result.return_value


async def test_awaited_handles_call_the_result_of_a_subclass(node):
    class Own(taskq.AsyncClient):
        async def result(self, task_id, **options):
            return b"own " + await super().result(task_id, **options)

    async with Own(node.url) as client:
        for handle in complete(node, await in_batch(client, 8)):
            assert await handle == b"own " + handle.id.bytes
