"""Checks whether any request stalls a cluster: `python -m bench.stalls [--dead 100000]`.

Three nodes run tasks continuously, while retention removes ended tasks at the same rate. There are
repeated bursts of large batches, output and fan-outs. Dead letters are created and deleted.

The benchmark then requests every listing and every view of the web UI. It repeats these requests on
a follower and on the leader, each just after a restart. Throughout, it times each submit, and
counts elections other than the leader's planned handover.
"""

import argparse
import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from multiprocessing import Pipe, get_context
from multiprocessing.connection import Connection
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener
from uuid import UUID, uuid4

from bench.harness.broker import RESTART_SECS, Broker, Cluster
from bench.report.record import finish
from cluster.gateway.http.admission import PAGE_HEADER
from cluster.gateway.page.views import VIEWS
from taskq import AsyncClient, Client, commands
from taskq.client.identifier import IdSource
from taskq.errors import NotFound
from taskq.levels import LEVEL_MAX
from taskq.messages import (
    actions,
    catalogue,
    flow,
    mailbox,
    maps,
    needed,
    output,
    schedules,
    search,
    steps,
)
from taskq.results import TaskState
from taskq.workflows.runs.persistence.pending import Pending

BATCH_COUNT = 1_000
HOUR_MS = 3_600_000
WAITING_COUNT = 2_000
# The load: so many tasks in a batch, and a batch so often. Another process times single submits.
LOAD_COUNT, LOAD_SECS = 50, 0.025
PROBE_SECS = 0.01
# A burst: full batches at once, then workflows that all write output and gather children at once.
BURST_BATCH_COUNT, FLOW_COUNT, CHILD_COUNT = 20, 30, 900
BURST_PAUSE_SECS = 5
OUTPUT = [output.Part("", [bytes(200)] * 1_000)]
SETTINGS = {
    "broker.queue_depth_threshold": 1_000_000,  # on a slow machine the worker falls behind
    "broker.max_batch_claim": BATCH_COUNT,
    "persistence.retention_max_bytes": "2MiB",
    "persistence.dedup_window_secs": 5,
    "api.enable_rest": "true",
}
STATES = [None, *TaskState]


class Run:
    """`slowest`: seconds and name of the slowest answer. `run_count`: tasks that completed."""

    def __init__(self, client: AsyncClient, ids: str) -> None:
        self._client = client
        self._new_id = IdSource().next if ids == "uuid7" else lambda: uuid4().bytes
        self.slowest = (0.0, "")
        self.run_count = 0
        self.burst_count = 0

    async def submit(self, queue: str, count: int, **fields: Any) -> list[bytes]:
        """Submits tasks in one request. Returns their ids."""
        tasks = [commands.SubmitTask(self._new_id(), queue, "f", **fields) for _ in range(count)]
        answers = (await self._client.call(commands.SubmitTasks(tasks)))[0]
        assert all(is_ok for is_ok, _ in answers), answers[0]
        return [task.id or b"" for task in tasks]

    async def keep_submitting(self) -> None:
        """Until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                group.create_task(self.submit("load", LOAD_COUNT))
                await asyncio.sleep(LOAD_SECS)

    async def burst(self) -> None:
        """Returns when its tasks have run."""
        call = self._client.call
        await asyncio.gather(*[self.submit("load", BATCH_COUNT) for _ in range(BURST_BATCH_COUNT)])
        await self.submit("flows", FLOW_COUNT)
        worker_id = uuid4().bytes  # it sends no heartbeats
        await call(commands.RegisterWorker(worker_id, heartbeat_interval_ms=HOUR_MS))
        claimed = await call(commands.ClaimTask(worker_id, 1, 1, ["flows"], FLOW_COUNT, 0, HOUR_MS))
        writes = [output.Write(task[0], task[1], 1, OUTPUT) for task in claimed.tasks]
        for reply in await asyncio.gather(*[call(output.WriteOutput([one])) for one in writes]):
            assert reply.answers[0][0], reply
        await asyncio.gather(*[self._fan_out(task[0], task[1]) for task in claimed.tasks])
        await self.work("flows", FLOW_COUNT, is_ok=True)
        self.burst_count += 1

    async def _fan_out(self, task_id: bytes, token: int) -> None:
        """Sends the commands that a worker would."""
        pending = Pending()
        for number in range(CHILD_COUNT):
            task = flow.NewTask(self._new_id(), "load", "f")
            pending.add_child(steps.Child(f"rows/{number}", task))
        *batches, last = pending
        for batch in batches:
            await self._client.call(steps.PutSteps(task_id, token, children=batch.children))
        await self._client.call(steps.Wait(task_id, token, CHILD_COUNT, 1, children=last.children))

    async def keep_bursting(self) -> None:
        """Until cancelled."""
        while True:
            await self.burst()
            await asyncio.sleep(BURST_PAUSE_SECS)

    async def work(self, queue: str, count: float, *, is_ok: bool) -> None:
        """Claims and ends so many tasks."""
        worker_id, number = uuid4().bytes, 0
        while count > 0:
            number += 1
            claim = commands.ClaimTask(worker_id, number, number, [queue], BATCH_COUNT, 1_000)
            tasks = (await self._client.call(claim)).tasks
            error = "" if is_ok else "OSError: no route"
            outcomes = [commands.TaskResult(task[0], task[1], is_ok, None, error) for task in tasks]
            if outcomes:
                await self._client.call(commands.TaskResults(outcomes))
            count -= len(tasks)
            self.run_count += len(tasks) * is_ok

    async def fill(self, dead_count: int) -> tuple[bytes, list[bytes]]:
        """Returns the id of a task that waits, and those of the dead letters."""
        client, waiting, dead = self._client, [], []
        for _ in range(WAITING_COUNT // BATCH_COUNT):
            waiting += await self.submit("later", BATCH_COUNT, delay_ms=HOUR_MS)
            await self.submit("unserved", BATCH_COUNT)
        await client.call(schedules.PutSchedule("tick", "load", "f", every_ms=1_000))
        await client.call(flow.PutLimit("api", concurrency=5))
        await client.call(maps.SetKey("cache", "key", b"value"))
        for _ in range(dead_count // BATCH_COUNT + 1):  # the last ones stay
            dead += await self.submit("broken", BATCH_COUNT, max_retries=0)
            await self.work("broken", BATCH_COUNT, is_ok=False)
        return waiting[0], dead[:-BATCH_COUNT]

    async def ask_everything(self, broker: Broker, task_id: bytes) -> None:
        """Every question of a node's own state, and every view of its page."""
        async with AsyncClient(f"taskq://{broker.address}") as client:
            for question in questions(task_id):
                began = time.perf_counter()
                with suppress(NotFound):  # also an answer
                    await client.call(question._replace(stale=True))
                self._note(began, type(question).__name__)
        for path in views(task_id):
            began = time.perf_counter()
            await asyncio.to_thread(_get, f"http://{broker.rest}/page/view/{path}")
            self._note(began, f"the view {path.partition('?')[0]}")

    def _note(self, began: float, name: str) -> None:
        self.slowest = max(self.slowest, (time.perf_counter() - began, name))

    async def restart(self, node: Broker, end: Callable[[], None]) -> None:
        """`end`, and a start; until the node has caught up."""
        await asyncio.to_thread(end)
        node.start()
        await asyncio.to_thread(node.wait, RESTART_SECS)
        index = (await self._client.stats()).applied_index
        async with AsyncClient(f"taskq://{node.address}") as client:
            await _until(client, commands.GetStats(True), lambda one: one.applied_index >= index)
        await asyncio.to_thread(_wait_for_page, node.rest)


async def _until(client: AsyncClient, question: Any, holds: Callable[[Any], bool]) -> Any:
    """Asks until the answer is as wanted, and returns that answer."""
    async with asyncio.timeout(RESTART_SECS):
        while True:
            if holds(answer := await client.call(question)):
                return answer
            await asyncio.sleep(0.1)


def probe(url: str, pipe: Connection) -> None:
    """Times submits. It answers each message with the longest wait since the one before, in ms."""
    with Client(url) as client:
        longest = 0.0
        while True:
            began = time.perf_counter()
            client.submit("load", name="f")
            longest = max(longest, time.perf_counter() - began)
            if pipe.poll(PROBE_SECS):
                pipe.recv()
                pipe.send(round(longest * 1000))
                longest = 0.0


def questions(task_id: bytes) -> list[Any]:
    """Each question of the machine that needs no lease, with the largest pages."""
    most = BATCH_COUNT
    found: list[Any] = [
        commands.ListTasks(queue, state and state.value, limit=most, newest=newest)
        for queue in (None, "broken")
        for state in STATES
        for newest in (False, True)
    ]
    found += [
        *(commands.QueryStatus(task_id), commands.DescribeTask(task_id), commands.GetStats()),
        *(commands.ExplainTasks([task_id]), commands.ExplainQueues(["later", "broken", "load"])),
        commands.ListUnknownTasks(),
        *(commands.FindTasks(bytes(16), b"\xff" * 16), commands.ListDead(limit=most)),
        *(commands.ListFailures(), commands.ListFailures(after=b"d")),
        *(commands.ListQueues(limit=most), commands.ListWorkers(limit=most)),
        *(flow.ListLimits(), flow.ListLanes(), flow.ListBlocks()),
        *(maps.ListMaps(), maps.ListKeys("cache"), maps.GetKeys("cache", ["key"])),
        *(schedules.ListSchedules(), schedules.GetSchedule("tick")),
        schedules.ReviewWorker("absent", bytes(16)),
        *(search.SearchTasks(limit=most), search.SearchTasks(text="absent")),
        *(search.CountTasks(error="OSError"), actions.ListTaskNames(limit=most)),
        search.ListWaits(limit=most),
        search.ListArguments([task_id]),
        actions.PreviewActions([actions.Intent(task_id, "cancel")]),
        *(catalogue.ListFunctions(limit=most), catalogue.GetFunction("later", "absent")),
        *(steps.ReadSteps(task_id), steps.FindKey("later", "absent")),
        needed.FindNeededTask([task_id], ["later"]),
        *(output.ReadOutput(task_id), output.ReadLog(task_id)),
        *(output.ReadValues(task_id), mailbox.ReadAnswer(task_id, "absent", "absent")),
    ]
    return found


def views(task_id: bytes) -> Iterator[str]:
    """The path and query of each view of the page."""
    for name in VIEWS:
        if name == "queue":
            for queue in ("later", "broken", "load"):
                yield from (f"queue?queue={queue}&state={one.name.lower()}" for one in TaskState)
        elif name == "search":
            yield from ("search?q=4711", f"search?q={task_id.hex()[:8]}")
        elif name == "failures":
            yield from ("failures", "failures?queue=broken")
        else:
            yield f"task?id={UUID(bytes=task_id)}" if name == "task" else name


def _get(url: str) -> None:
    with build_opener(ProxyHandler({})).open(
        Request(url, headers={PAGE_HEADER: "1"}), timeout=30
    ) as response:
        response.read()


def _wait_for_page(address: str) -> None:
    for _ in range(300):
        try:
            return _get(f"http://{address}/page/view/cluster")
        except OSError:
            time.sleep(0.1)
    raise RuntimeError("the gateway did not start")


async def measure(cluster: Cluster, pipe: Connection, dead_count: int, ids: str) -> dict[str, Any]:
    """Runs each phase, and notes the longest wait of a request in it. `pipe` leads to `probe`."""
    leader, follower = cluster.brokers[cluster.leader], cluster.followers[0]

    async def longest_wait_ms() -> int:
        pipe.send(None)
        return int(await asyncio.to_thread(pipe.recv))

    async with AsyncClient(cluster.url) as client, AsyncClient(cluster.url) as other:
        await _until(client, commands.GetCluster(), lambda one: one.level == LEVEL_MAX)
        run, bursts, waits = Run(client, ids), Run(other, ids), {}
        task_id, dead = await run.fill(dead_count)
        async with asyncio.TaskGroup() as group:
            works = (run.keep_submitting(), run.work("load", float("inf"), is_ok=True))
            load = [group.create_task(one) for one in works]
            await longest_wait_ms()
            before = await _until(client, commands.GetStats(), lambda one: one.totals["removed"])
            waits["load alone"] = await longest_wait_ms()
            began, run.run_count = time.perf_counter(), 0
            await bursts.burst()
            waits["batches, output and fan-outs"] = await longest_wait_ms()
            load.append(group.create_task(bursts.keep_bursting()))
            for first in range(0, len(dead), BATCH_COUNT):
                await client.call(commands.DeleteDead(dead[first : first + BATCH_COUNT]))
            waits["deleting"] = await longest_wait_ms()
            await run.ask_everything(leader, task_id)
            waits["asking"] = await longest_wait_ms()
            await run.restart(follower, follower.kill)
            await run.ask_everything(follower, task_id)
            waits["restarting and asking"] = await longest_wait_ms()
            await run.restart(leader, leader.stop)
            await run.ask_everything(leader, task_id)
            waits["restarting the leader and asking"] = await longest_wait_ms()
            after, secs = await client.stats(), time.perf_counter() - began
            for task in load:
                task.cancel()
    return {
        "dead": len(dead),
        "ids": ids,
        "secs": round(secs),
        "rate": round(run.run_count / secs),
        "retention_removed": after.totals["removed"] - before.totals["removed"] - len(dead),
        "elections": after.term - before.term - 1,  # the leader hands over in a new term
        "bursts": bursts.burst_count,
        "longest_submit_ms": max(waits.values()),
        "waits_ms": waits,
        "slowest": [run.slowest[1], round(run.slowest[0] * 1000)],
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dead", type=int, default=100_000)
    parser.add_argument("--ids", choices=("uuid7", "uuid4"), default="uuid7")
    parser.add_argument("--no-keep", action="store_true", help="do not add it to the results")
    given = parser.parse_args()
    with Cluster(3, SETTINGS) as cluster:
        pipe, other_end = Pipe()
        prober = get_context("spawn").Process(target=probe, args=(cluster.url, other_end))
        prober.start()
        other_end.close()
        try:
            found = asyncio.run(measure(cluster, pipe, given.dead, given.ids))
        finally:
            prober.kill()
            prober.join()
    finish("stalls", found, keep=not given.no_keep)


if __name__ == "__main__":
    main()
