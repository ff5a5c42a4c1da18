"""Unique keys, limits and their commands on three real nodes."""

import asyncio
import json
import time
from contextlib import AsyncExitStack

import pytest

from taskq import App, AsyncClient, Client, TaskSpec
from taskq.cli.main import run
from tests.nodes import whole_cluster
from tests.unit.cli.documented import check


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with whole_cluster(tmp_path_factory.mktemp("cluster")) as made:
        yield made


@pytest.mark.lengthy
async def test_a_thousand_submits_make_one_task_while_the_leader_dies(cluster):
    leader = await cluster.leader()
    async with AsyncExitStack() as stack:
        urls = [f"taskq://{node.host}:{node.port}" for node in cluster.nodes.values()]
        clients = [await stack.enter_async_context(AsyncClient(url)) for url in urls]
        await asyncio.gather(*(client.ping() for client in clients))
        submits = []
        for number in range(1_000):
            submits.append(asyncio.create_task(clients[number % 3].submit("one", unique="k")))
            await asyncio.sleep(0)
            if number == 300:
                cluster.kill(leader)
        handles = await asyncio.gather(*submits)
        (task,) = [one async for one in clients[0].tasks(queue="one")]
    assert {handle.id for handle in handles} == {task.id}
    assert sum(handle.joined for handle in handles) == 999
    cluster.start([leader])
    await cluster.whole()


async def test_three_workers_keep_a_limit_while_the_leader_dies(cluster):
    leader = await cluster.leader()
    running, at_once, starts = set(), [], []

    async def work(worker):
        while len(at_once) < 60:
            asked = time.monotonic()
            for task in await worker.claim(["limited"], wait=0.03):
                starts.append((task.token, asked, time.monotonic()))
                running.add(task.task_id)
                at_once.append(len(running))
                if len(at_once) == 25:
                    cluster.kill(leader)
                await asyncio.sleep(0.005)
                running.remove(task.task_id)
                await worker.complete(task)

    async with AsyncClient(cluster.url) as client:
        await client.limits.put("api", rate="10/400ms", concurrency=2)
        specs = [TaskSpec(queue="limited", limits=["api"], lane=n % 4) for n in range(60)]
        await client.submit_atomic(specs)
        await asyncio.gather(*(work(client.worker()) for _ in range(3)))
        tasks = [one async for one in client.tasks(queue="limited", state="completed")]
    assert len(tasks) == len(starts) == 60
    assert max(at_once) <= 2
    # A start lies between the sending of its claim and the answer, however busy this machine is.
    starts.sort()
    for (_, asked, _), (_, _, answered) in zip(starts, starts[10:], strict=False):
        assert answered - asked >= 0.4
    cluster.start([leader])
    await cluster.whole()


@pytest.mark.lengthy
async def test_a_worker_keeps_the_rates_of_lanes_while_the_leader_dies(cluster):
    leader, runs = await cluster.leader(), []
    with App(cluster.url, queue="tenants") as app:

        @app.task(lane="tenant", lane_rate="3/400ms")
        def call(tenant):
            runs.append((tenant, time.monotonic()))

        rare = call.options(lane_rate="1/h")
        worker = app.worker(executor="thread", concurrency=4)
        serving = asyncio.create_task(worker.serve())
        try:
            await (await rare.submit_async("rare"))
            began = time.monotonic()
            lanes = [await app.submit_many_async([call.spec(one)] * 12) for one in ("a", "b")]
            await lanes[0][3]
            cluster.kill(leader)
            await asyncio.gather(*lanes[0], *lanes[1])
            again = await rare.submit_async("rare")
            await (await rare.submit_async("other"))
        finally:
            worker.stop()
            await serving
        assert (await again.status()).waits.code == "lane_rate_used"
    # A busy machine makes runs later, never earlier.
    for lane in ("a", "b"):
        times = sorted(at - began for tenant, at in runs if tenant == lane)
        assert len(times) == 12
        assert all(at >= number // 3 * 0.4 for number, at in enumerate(times))
    cluster.start([leader])
    await cluster.whole()


def test_the_commands_print_what_their_page_says(cluster, capsys):
    def taskq(command, rest=""):
        words = [*command.split(), *rest.split(), "--url", cluster.url]
        if command.endswith(("list", "blocks")):
            assert run(words) == 0
            assert "waiting" in capsys.readouterr().out
        assert run([*words, "--json"]) == 0
        return check(command, json.loads(capsys.readouterr().out))

    taskq("limits put", "db --rate 5/MIN")
    taskq("limits close", "db --for 1h")
    taskq("lanes weight", "acme 3")
    lane = "--lane acme --lane-concurrency 1 --lane-rate 60/min"
    task = taskq("submit", f"cli charge --limit db {lane} --unique k")
    assert run(["submit", "cli", "--unique", "k", "--json", "--url", cluster.url]) == 0
    assert json.loads(capsys.readouterr().out) == {"id": task["id"], "joined": True}
    assert taskq("status", task["id"])["waits"]["held_by"] == "db"
    assert taskq("limits list")["limits"][-1]["rate"] == "5/m"
    with Client(cluster.url) as client:
        assert "db" in client.limits
        assert client.limits["db"].holding == "limit_closed"
    taskq("limits open", "db")
    taskq("block", "charge --for 1h")
    assert taskq("blocks")["blocks"][0]["waiting"] == 1
    (lane,) = taskq("lanes list", "--queue cli")["lanes"]
    assert (lane["holding"], lane["rate"], lane["started"]) == ("blocked", "60/m", 0)
    taskq("unblock", "charge")
    taskq("limits delete", "db")
    assert taskq("status", task["id"])["waits"]["code"] == "no_worker"
    assert run(["submit", "cli", "--debounce", "5", "--url", cluster.url]) == 2


@pytest.mark.lengthy
def test_the_status_names_the_task_ahead(cluster, capsys):
    def taskq(words):
        assert run([*words.split(), "--url", cluster.url]) == 0
        return capsys.readouterr().out

    flags = "--lane ann --lane-concurrency 1 --until-end --json"
    first, second = [json.loads(taskq(f"submit ordered {name} {flags}"))["id"] for name in "ab"]
    assert f"behind task {first}" in " ".join(taskq(f"status {second}").split())
    assert json.loads(taskq(f"status {second} --json"))["waits"]["tasks_ahead"] == [first]
