"""Submits that return at once: order, bounds, errors, and all else that may happen in the block."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from copy import copy

import pytest

import taskq
from taskq import commands as c
from taskq.client import pipeline as pipelining
from taskq.errors import ErrorCode, refuse
from taskq.testing import Broker
from tests.integration.client.scripted_node import Drop, Silent, ThreadedNode
from tests.waiting import until

FULL = refuse(ErrorCode.QUEUE_FULL, "the queue is full")


@pytest.fixture
def node():
    threaded = ThreadedNode()
    threaded.node.loop = threaded.loop
    yield threaded.node
    threaded.stop()


@pytest.fixture
def client(node):
    with taskq.Client(node.url) as client:
        yield client


@pytest.fixture
def app():
    with Broker() as broker, taskq.App(broker.url) as app:
        yield app


def hold_batches(node):
    """Batches are answered after the function that this returns was called."""
    gate = node.loop.create_future()
    node.script = lambda one: gate if type(one) is c.SubmitTasks else None
    return lambda: node.loop.call_soon_threadsafe(gate.set_result, None)


def numbers(node):
    return [int(task.payload) for task in node.tasks.values()]


def submit_all(client, count, start=0):
    return [client.submit("q", b"%d" % number) for number in range(start, count)]


def in_pipeline(client, body, **options):
    with client.pipeline(**options):
        return body()


def test_submits_return_at_once_and_are_there_at_the_end(client, node):
    release = hold_batches(node)
    with client.pipeline():
        handles = submit_all(client, 2_500)
        ids = [handle.id.bytes for handle in handles]
        until(lambda: node.received)  # without waiting for the end of the block
        assert not node.tasks
        release()
    assert list(node.tasks) == ids
    assert node.count(c.SubmitTasks) <= 4


@pytest.mark.parametrize("carried_out", [False, True])
def test_the_order_is_kept_when_connections_break(client, node, carried_out):
    node.script = lambda _: Drop(carried_out) if len(node.received) % 2 else None
    in_pipeline(client, lambda: submit_all(client, 2_100))
    assert numbers(node) == list(range(2_100))


@pytest.mark.parametrize("bound", ["WAITING_COUNT_MAX", "WAITING_SIZE_MAX"])
def test_a_submit_blocks_while_too_many_wait(client, node, monkeypatch, bound):
    monkeypatch.setattr(pipelining, bound, 5)
    in_pipeline(client, lambda: submit_all(client, 100))
    assert numbers(node) == list(range(100))
    assert max(len(one.tasks) for one in node.received if type(one) is c.SubmitTasks) <= 5


def test_large_tasks_are_cut_into_frames(client, node):
    with client.pipeline():
        ids = [client.submit("q", bytes(1_000_000)).id.bytes for _ in range(12)]
    assert list(node.tasks) == ids
    assert max(len(one.tasks) for one in node.received if type(one) is c.SubmitTasks) <= 4


def test_the_error_says_which_submits_failed(client, node):
    node.member_script = lambda task: FULL if int(task.payload) % 2 else None
    handles = []
    with pytest.raises(taskq.PipelineFailed) as raised:
        in_pipeline(client, lambda: handles.extend(submit_all(client, 10)))
    error = copy(raised.value)
    assert numbers(node) == [0, 2, 4, 6, 8]
    assert [(one.position, one.id) for one in error.failures] == [
        (number, handles[number].id) for number in (1, 3, 5, 7, 9)
    ]
    assert str(error).splitlines()[:2] == [
        "5 of 10 submits failed:",
        "  submit 1 (a task in the queue q): QueueFull: the queue is full [QUEUE_FULL]",
    ]
    with pytest.raises(taskq.QueueFull):
        handles[1].result()


def test_an_invalid_argument_is_raised_at_its_submit(client, node):
    with client.pipeline(), pytest.raises(TypeError, match="payload"):
        client.submit("q", "text")
    assert not node.received


def test_failures_are_bounded(client, node, monkeypatch):
    monkeypatch.setattr(pipelining, "FAILURE_COUNT_MAX", 10)
    monkeypatch.setattr(pipelining, "WAITING_COUNT_MAX", 10)
    node.member_script = lambda _: FULL
    with pytest.raises(taskq.PipelineFailed) as raised:
        in_pipeline(client, lambda: submit_all(client, 10**9))
    assert len(raised.value.failures) == raised.value.count <= 31
    assert not hasattr(raised.value, "__notes__")


def test_nothing_is_sent_after_a_batch_without_an_answer(client, node):
    def body():
        submit_all(client, 1)
        until(lambda: node.count(c.SubmitTasks))
        submit_all(client, 10**9)

    client.ping()
    node.script = lambda one: Silent() if type(one) is c.SubmitTasks else None
    with pytest.raises(taskq.PipelineFailed) as raised:
        in_pipeline(client, body, timeout=0.3)
    first, *others = [type(one.error) for one in raised.value.failures]
    assert first is taskq.OutcomeUnknown
    assert set(others) <= {taskq.ConnectionFailed}
    assert node.count(c.SubmitTasks) == 1


def test_with_retry_full_submits_wait_for_room(client, node):
    node.member_script = lambda _: FULL if len(node.tasks) >= 4 * len(node.received) else None
    in_pipeline(client, lambda: submit_all(client, 12), retry_full=True)
    assert numbers(node) == list(range(12))


@pytest.mark.parametrize(("of_block", "of_submit"), [(30, None), (None, 30)])
def test_a_timeout_ends_the_wait_for_room(client, node, of_block, of_submit):
    def body():
        client.submit("q", timeout=of_submit)

    node.member_script = lambda _: FULL._replace(retry_after_ms=60_000)
    with pytest.raises(taskq.PipelineFailed) as raised:
        in_pipeline(client, body, timeout=of_block, retry_full=True)
    assert type(raised.value.__cause__) is taskq.QueueFull


@pytest.fixture
def long_pauses(node, monkeypatch):
    """Fills the queue, with pauses that exceed the client's timeout. They take no real time."""
    node.member_script = lambda _: FULL._replace(retry_after_ms=60_000)
    monkeypatch.setattr(pipelining, "pause_for_capacity", lambda _: asyncio.sleep(0.01))


def test_without_a_timeout_the_wait_for_room_goes_on_and_warns(client, node, long_pauses, caplog):
    def body():
        submit_all(client, 3)
        until(lambda: FULL.message in caplog.text)
        node.member_script = lambda _: None

    in_pipeline(client, body, retry_full=True)
    assert numbers(node) == [0, 1, 2]


def test_without_a_timeout_the_wait_for_room_ends_if_no_answer_comes(node):
    node.script = lambda request: Silent() if type(request) is c.SubmitTasks else None
    with taskq.Client(node.url, timeout=0.3) as client, pytest.raises(taskq.PipelineFailed):
        in_pipeline(client, lambda: submit_all(client, 1), retry_full=True)


def test_inside_a_task_the_wait_for_room_ends_without_a_timeout(client, node, long_pauses):
    with Broker() as broker, taskq.App(broker.url) as app:

        @app.task(max_retries=0)
        def load():
            with pytest.raises(taskq.PipelineFailed), client.pipeline(retry_full=True):
                client.submit("q")

        handle = load.submit()
        broker.run(app)
        assert handle.result(timeout=0) is None


def refuse_mails(node, refusal=FULL):
    node.member_script = lambda task: refusal if task.name == "mail" else None


def test_many_refusals_do_not_stop_the_submits_of_other_functions(client, node):
    def body():
        for _ in range(12_000):
            client.submit("q", name="mail")
        submit_all(client, 2)

    refuse_mails(node)
    with pytest.raises(taskq.PipelineFailed) as raised:
        in_pipeline(client, body)
    assert numbers(node) == [0, 1]
    assert len(raised.value.failures) == 12_000
    assert len({id(failure.error) for failure in raised.value.failures}) == 1


@pytest.mark.parametrize("other_queue", ["q", "orders"])
def test_a_vain_wait_for_room_stops_only_its_own_function(client, node, other_queue):
    def body():
        with pytest.raises(taskq.QueueFull):
            client.submit("q", name="mail").status()
        node.member_script = lambda _: None
        client.submit("q", b"1", name="mail")
        client.submit(other_queue, b"2", name="order")

    refuse_mails(node, FULL._replace(retry_after_ms=60_000))
    with pytest.raises(taskq.PipelineFailed) as raised:
        in_pipeline(client, body, timeout=30, retry_full=True)
    assert numbers(node) == [2]
    assert [type(failure.error) for failure in raised.value.failures] == [taskq.QueueFull] * 2


def test_a_full_queue_after_a_lost_answer_does_not_stop_the_pipeline(client, node):
    def body():
        with pytest.raises(taskq.OutcomeUnknown):
            client.submit("q", name="mail").status()
        submit_all(client, 1)

    node.script = lambda _: Drop(carried_out=False) if node.count(c.SubmitTasks) == 1 else None
    refuse_mails(node)
    with pytest.raises(taskq.PipelineFailed):
        in_pipeline(client, body)
    assert numbers(node) == [0]


def test_a_refusal_after_a_lost_answer_stays_unknown(client, node):
    node.script = lambda _: Drop(carried_out=False) if len(node.received) == 1 else None
    refusals = [refuse(ErrorCode.TOO_MANY_QUEUES, "no more queues"), FULL]
    node.member_script = lambda _: refusals.pop()
    with pytest.raises(taskq.PipelineFailed) as raised:
        in_pipeline(client, lambda: submit_all(client, 1), retry_full=True)
    assert type(raised.value.__cause__) is taskq.OutcomeUnknown


@pytest.mark.parametrize("kind", [KeyError, KeyboardInterrupt, SystemExit])
def test_submits_before_an_exception_are_sent(client, node, kind, monkeypatch):
    def body():
        submit_all(client, 3)
        raise kind

    monkeypatch.setattr(pipelining, "GRACE_SECONDS", 30.0)
    node.member_script = lambda task: FULL if task.payload == b"1" else None
    with pytest.raises(taskq.PipelineFailed if kind is SystemExit else kind) as raised:
        in_pipeline(client, body)
    assert numbers(node) == [0, 2]
    assert "1 of 3 submits" in getattr(raised.value, "__notes__", [str(raised.value)])[0]


def test_ctrl_c_does_not_wait_for_a_silent_cluster(client, node, monkeypatch):
    def body():
        with pipeline:
            submit_all(client, 1)
            until(lambda: node.count(c.SubmitTasks))
            submit_all(client, 1)
            raise KeyboardInterrupt

    monkeypatch.setattr(pipelining, "GRACE_SECONDS", 0.01)
    hold_batches(node)
    pipeline = client.pipeline()
    with pytest.raises(KeyboardInterrupt):
        body()
    errors = [type(one.error) for one in pipeline.failures]
    assert errors == [taskq.OutcomeUnknown, taskq.ConnectionFailed]
    assert client.submit("q", b"7").id.bytes in node.tasks


def test_other_calls_do_not_overtake(client, node):
    with client.pipeline():
        assert submit_all(client, 2)[1].status().state is taskq.TaskState.READY
        submit_all(client, 4, start=2)
        client.submit_many([{"queue": "q", "payload": b"4"}])
        submit_all(client, 6, start=5)
        with client.pipeline():
            submit_all(client, 8, start=6)
        assert len(node.tasks) == 8
        submit_all(client, 9, start=8)
        assert len(list(client.tasks())) == 9
        submit_all(client, 10, start=9)
        client.close()
    assert numbers(node) == list(range(10))


def test_the_time_out_of_result_includes_the_wait_for_the_submit(node):
    release = hold_batches(node)
    with taskq.App(node.url) as app, app.pipeline(), ThreadPoolExecutor(1) as other:
        handle = app.task(name="work")(lambda: None).submit()
        for wait in (
            lambda: handle.result(0.01),
            lambda: app.handle(handle.id).result(0.01),
            lambda: other.submit(handle.result, 0.01).result(),
            lambda: asyncio.run(handle._result(0.01)),
        ):
            with pytest.raises(TimeoutError, match="unanswered submits"):
                wait()
        release()
    assert list(node.tasks) == [handle.id.bytes]


def test_other_threads_and_clients_submit_as_usual(client, node):
    with ThreadPoolExecutor(1) as pool, taskq.Client(node.url) as other:
        with client.pipeline():
            context = copy_context()
            pool.submit(context.run, client.submit, "q").result()
            other.submit("q")
        context.run(client.submit, "q")
    assert node.count(c.SubmitTask) == 3


def test_a_block_whose_end_was_interrupted_takes_no_later_submits(client, node, monkeypatch):
    def interrupted(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(pipelining.Pipeline, "__exit__", interrupted)
    with suppress(KeyboardInterrupt), client.pipeline():
        pass
    node.script = lambda _: FULL
    with pytest.raises(taskq.QueueFull):
        client.submit("q")


def test_a_pipeline_is_open_once(client):
    with client.pipeline() as pipeline, pytest.raises(RuntimeError, match="already open"):
        pipeline.__enter__()


@pytest.mark.skipif(not hasattr(os, "fork"), reason="forks are not everywhere")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_does_not_send_its_parents_submits(client, node):
    release, child, code = hold_batches(node), -1, 1
    try:
        with client.pipeline():
            submit_all(client, 3)
            until(lambda: node.received)
            if (child := os.fork()) == 0:
                client.submit("q", b"7")
            else:
                assert os.waitpid(child, 0)[1] == 0
                release()
        code = 0
    finally:
        if child == 0:
            os._exit(code)
    assert numbers(node) == [7, 0, 1, 2]


def test_a_handle_learns_which_task_its_submit_joined(app):
    @app.task(name="refresh", unique=True)
    def refresh(user): ...

    earlier = refresh.submit(1)
    with app.pipeline():
        handles = [refresh.submit(user) for user in (1, 2, 2)]
        assert repr(handles[2]).startswith("<Handle ")
        assert handles[0] == earlier
        late = [refresh.options(debounce=60).submit(3) for _ in range(2)]
    assert [one.joined for one in handles + late] == [True, False, True, False, True]
    assert len({one.id for one in handles + late}) == 3


def test_hooks_see_each_submit_and_its_id(app):
    seen = []

    @app.task(name="refresh", unique=True)
    def refresh(user): ...

    @app.around_submit
    async def note(submission, call_next):
        handle = await call_next(submission)
        seen.append(handle.id)
        return handle

    with app.pipeline():
        handles = [refresh.submit(1), refresh.submit(1), refresh.options(unique=False).submit(1)]
    assert seen == [one.id for one in handles]
    assert len(set(seen)) == 2


def test_a_coroutine_awaits_handles_and_keeps_the_order(app):
    async def main():
        with app.pipeline():
            first = app.submit("add", 1)
            second = await app.submit_async("add", 2)
            third = app.submit("add", 3)
            session = app.client.worker()
            tasks = session.claim(["default"], 3)
            assert [task.task_id for task in tasks] == [
                one.id.bytes for one in (first, second, third)
            ]
            session.complete(tasks[0], b"2")
            assert await first == 2

    asyncio.run(main())


def test_a_task_does_not_join_itself_through_a_pipeline(app):
    made = []

    @app.task(name="again", unique=True)
    async def again():
        with app.pipeline():
            made.append(again.submit())
        worker.stop_soon()

    async def work():
        loop = asyncio.get_running_loop()
        worker.stop_soon = lambda: len(made) == 1 and loop.call_soon_threadsafe(worker.stop)
        await worker.serve()

    first, worker = again.submit(), app.worker(concurrency=1)
    asyncio.run(work())
    assert made[0].id != first.id
