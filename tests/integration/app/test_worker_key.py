"""A task whose worker has a `worker` key submits to that key's queues, and awaits those tasks."""

import asyncio

import pytest

import taskq
from taskq.messages.roles import may_send
from taskq.registry import MESSAGES, Role
from tests.integration.gateway.page.orders import working
from tests.integration.gateway.test_callers import auth
from tests.nodes import serving_node

KEYS = {"worker": ("worker", "shop*"), "producer": ("producer", "*")}
ONE_AT_A_TIME = {"lane": "ann", "lane_concurrency": 1}


def shop(url):
    """Returns an app whose task `fan_out` takes the name of a way to submit and await."""
    app = taskq.App(url, queue="shop")

    @app.task(name="double")
    def double(number: int) -> int:
        return 2 * number

    @app.task(name="same")
    def same(number: int) -> int:
        return number

    def in_batch():
        handles = app.submit_many([double.spec(21), same.spec(1)])
        return handles[0].result()

    def in_pipeline():
        with app.pipeline():
            handle = double.submit(21)
        return handle.result()

    def in_graph():
        graph = app.graph()
        part = graph.add(double.spec(21))
        return graph.submit(same.spec(part.value)).result()

    async def in_coroutine():
        handle = await double.submit_async(21)
        return await handle.result()

    ways = {
        "single": lambda: double.submit(21).result(),
        "unique": lambda: double.options(unique="key").submit(21).result(),
        "batch": in_batch,
        "pipeline": in_pipeline,
        "by name": lambda: app.by_name("double").submit(21).result(),
        "async": lambda: asyncio.run(in_coroutine()),
        "chain": lambda: taskq.chain(double.spec(21)).submit().result(),
        "graph": in_graph,
        "other queue": lambda: double.options(queue="billing").submit(21),
        "cancel": lambda: double.options(delay=600).submit(21).cancel(),
        "deadlock": lambda: double.options(**ONE_AT_A_TIME).submit(21).result(),
    }

    @app.task(name="fan_out", max_retries=0)
    def fan_out(way: str):
        return ways[way]()

    return app


@pytest.fixture(scope="module")
def fan_out(tmp_path_factory):
    with (
        serving_node(tmp_path_factory.mktemp("node"), auth(KEYS)) as node,
        shop(node.url.replace("//", "//worker@")) as app,
        working(app),
        taskq.App(node.url.replace("//", "//producer@"), queue="shop") as caller,
    ):
        yield caller.by_name("fan_out").options(max_retries=0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "way", ["single", "unique", "batch", "pipeline", "by name", "async", "chain", "graph"]
)
def test_a_task_submits_to_its_queue_and_gets_the_result(fan_out, way):
    assert fan_out.submit(way).result() == 42


@pytest.mark.slow
@pytest.mark.parametrize("way", ["other queue", "cancel"])
def test_a_task_cannot_go_beyond_its_key(fan_out, way):
    with pytest.raises(taskq.TaskFailed, match="PERMISSION_DENIED"):
        fan_out.submit(way).result()


@pytest.mark.slow
def test_a_wait_that_can_never_end_fails(fan_out):
    with pytest.raises(taskq.TaskFailed, match="can never end"):
        fan_out.options(**ONE_AT_A_TIME).submit("deadlock").result()


def test_a_worker_key_has_no_other_right_of_producers_and_admins():
    beyond_role = {
        message.name
        for message in MESSAGES.values()
        if message.role in (Role.PRODUCER, Role.ADMIN) and may_send("worker", message)
    }
    submitting = {"SubmitTask", "SubmitTasks", "Enqueue", "GetFunction"}
    assert beyond_role == submitting | {"QueryStatus", "DescribeTask", "NoteWait", "ExplainTasks"}
