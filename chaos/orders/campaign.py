"""Places orders in waves, kills a leader and a worker in each, and handles the dead letters."""

import asyncio
import json
import os
import subprocess
import time
from collections import Counter
from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from uuid import UUID

import taskq
from chaos.live.alike import on_disk
from chaos.live.cluster import LiveCluster
from chaos.orders import ledger, shop
from chaos.orders.advice import TASKQ, AdvisedRedrive, redrive_plainly
from chaos.stamp import ROOT

WAVE_SIZE = 50
WORKER_COUNT = 2
# The longest time for which a wave, or the handling of the dead letters, may last.
SETTLE_SECS = 120
POLL_SECS = 0.05
# What a customer does, and how often.
DECISIONS = {"approve": 5, "reject": 1, "ignore": 1, "cancel": 1, "approve and cancel": 2}


class Stuck(Exception):
    """The orders make no progress."""


@dataclass
class Run:
    """One campaign and its results."""

    order_count: int
    home: Path
    seed: int = 1
    # How often each fault, operator action and outcome has occurred.
    counts: Counter[str] = field(default_factory=Counter)
    violations: list[str] = field(default_factory=list)


async def run_orders(run: Run) -> None:
    """Runs the campaign. Raises NotWhole or NodeDied if the cluster breaks."""
    (run.home / ledger.FILE_NAME).touch()
    with LiveCluster(run.home) as cluster:
        cluster.start()
        await cluster.whole()
        with closing(_Workers(run.home, cluster.url)) as workers, taskq.App(cluster.url) as app:
            async with taskq.AsyncClient(cluster.url) as client:
                try:
                    await _Campaign(run, cluster, workers, client, app).play()
                except Stuck as error:
                    run.violations.append(str(error))
                    return
        run.violations += await on_disk(cluster)


class _Workers:
    """The worker processes, oldest first."""

    def __init__(self, home: Path, url: str) -> None:
        self._log = home / "workers.log"
        self._environment = {**os.environ, "TASKQ_URL": url, shop.HOME_VARIABLE: str(home)}
        self._processes: list[subprocess.Popen[bytes]] = []

    def deploy(self, *, has_bug: bool) -> None:
        """Replaces all workers."""
        self.close()
        self._environment[shop.BUG_VARIABLE] = "1" if has_bug else ""
        for _ in range(WORKER_COUNT):
            self.start()

    def start(self) -> None:
        command = [TASKQ, "worker", f"{shop.__name__}:app"]
        command += ["--executor", "thread", "--concurrency", "4", "--lease", "3s"]
        with self._log.open("ab") as log:
            process = subprocess.Popen(
                command, cwd=ROOT, env=self._environment, stdout=log, stderr=log
            )
        self._processes.append(process)

    def check(self) -> None:
        """Raises Stuck if a worker has exited by itself."""
        if any(process.poll() is not None for process in self._processes):
            raise Stuck(f"a worker has exited: {self._log.read_text()[-500:]}")

    def kill_oldest(self) -> None:
        process = self._processes.pop(0)
        process.kill()
        process.wait()

    def close(self) -> None:
        while self._processes:
            self.kill_oldest()


class _Campaign:
    def __init__(
        self,
        run: Run,
        cluster: LiveCluster,
        workers: _Workers,
        client: taskq.AsyncClient,
        app: taskq.App,
    ) -> None:
        self._run = run
        self._cluster = cluster
        self._workers = workers
        self._client = client
        self._random = Random(run.seed)
        self._workflows = [
            app.workflow(name=name, queue=shop.QUEUE, max_retries=1, backoff=0.1)(_signature)
            for name in (workflow.name for workflow in shop.WORKFLOWS)
        ]
        # The workflows' ids, by order number.
        self._ids: dict[int, UUID] = {}
        # The orders that were approved and never cancelled.
        self._must_ship: set[int] = set()

    async def play(self) -> None:
        numbers = range(self._run.order_count)
        waves = [numbers[start : start + WAVE_SIZE] for start in numbers[::WAVE_SIZE]]
        bad_wave = waves[(len(waves) - 1) // 2]
        self._workers.deploy(has_bug=False)
        for wave in waves:
            if wave == bad_wave:
                self._workers.deploy(has_bug=True)
            await asyncio.gather(self._kill_during(wave), *map(self._buy, wave))
            await self._settle(wave)
            await self._cancel_some_dead(wave)
            if wave == bad_wave:
                self._workers.deploy(has_bug=False)
            await self._redrive(wave)  # These orders run during the next wave's faults.
        await self._settle(numbers)
        await self._redrive(numbers)
        await self._settle(numbers)
        await self._judge()

    async def _buy(self, number: int) -> None:
        """Acts as the customer of one order."""
        random = Random(f"{self._run.seed} {number}")
        (decision,) = random.choices(list(DECISIONS), list(DECISIONS.values()))
        workflow = random.choice(self._workflows)
        # The other workflows would die before the customer's decision, and refuse its signal.
        may_lose_answer = workflow.name == shop.marked_order.name
        for action in ("ship", "refund", "answer") if may_lose_answer else ("ship", "refund"):
            if random.random() < 0.15:
                shop.outage_file(self._run.home, action, number).touch()
        approval_secs = 1 if decision == "ignore" else None
        await asyncio.sleep(random.uniform(0, 2))
        handle = await workflow.submit_async(number, approval_secs)
        self._ids[number] = handle.id
        if decision == "approve":
            self._must_ship.add(number)
        if decision not in ("ignore", "cancel"):
            await asyncio.sleep(random.uniform(0, 2))
            value = json.dumps(decision != "reject").encode()
            await self._client.steps.signal(handle.id, shop.approved.name, value, key="decision")
        if decision in ("cancel", "approve and cancel"):
            await asyncio.sleep(random.uniform(0, 2))
            await self._cancel(number)

    async def _cancel(self, number: int) -> None:
        self._must_ship.discard(number)
        await self._client.cancel(self._ids[number])
        self._run.counts["cancellations"] += 1

    async def _kill_during(self, wave: range) -> None:
        """Kills a worker and the leader once the wave has had some of its effects."""
        wanted = self._random.randint(len(wave) // 5, len(wave) * 3 // 4)
        deadline = time.monotonic() + SETTLE_SECS
        while self._request_count(wave) < wanted:
            await self._pause(deadline, f"the orders from {wave.start} have too few effects")
        self._workers.kill_oldest()
        self._workers.start()
        self._run.counts["worker kills"] += 1
        leader = await self._cluster.leader()
        self._cluster.kill(leader)
        self._run.counts["leader kills"] += 1
        await self._cluster.leader()
        self._cluster.start([leader])
        await self._cluster.whole()

    def _request_count(self, wave: range) -> int:
        return len([request for request in ledger.read(self._run.home) if request.order in wave])

    async def _status(self, number: int) -> taskq.TaskStatus:
        return await self._client.status(self._ids[number])

    async def _settle(self, numbers: Iterable[int]) -> None:
        """Waits until these orders have ended or died. Raises Stuck."""
        deadline = time.monotonic() + SETTLE_SECS
        for number in numbers:
            while not (await self._status(number)).finished:
                await self._pause(deadline, f"order {number} does not end")

    async def _pause(self, deadline: float, problem: str) -> None:
        """Sleeps between two polls. Raises Stuck after the deadline, or if a worker has exited."""
        self._workers.check()
        if time.monotonic() > deadline:
            raise Stuck(problem)
        await asyncio.sleep(POLL_SECS)

    async def _cancel_some_dead(self, numbers: range) -> None:
        for number in numbers:
            status = await self._status(number)
            if status.state is taskq.TaskState.DEAD and status.undos:
                self._run.counts["dead with undos pending"] += 1
                if self._random.random() < 0.3:
                    await self._cancel(number)
        await self._settle(numbers)

    async def _redrive(self, numbers: range) -> None:
        """Ends the outages, and redrives the dead orders as the command line advises."""
        for outage in self._run.home.glob("*.outage"):
            outage.unlink()
        dead = {self._ids[number]: number for number in numbers if await self._is_dead(number)}
        advice = await redrive_plainly(self._cluster.url, list(dead))
        self._run.counts["redrives"] += len(dead)
        for task_id, choices in advice.items():
            await self._follow(dead[task_id], choices)

    async def _is_dead(self, number: int) -> bool:
        return (await self._status(number)).state is taskq.TaskState.DEAD

    async def _follow(self, number: int, choices: set[AdvisedRedrive]) -> None:
        """Redrives an order from one of the advised steps, if its plain redrive does not help."""
        await self._settle([number])
        if not await self._is_dead(number):
            return
        # The shop refunds only in undos, and a charge that has failed may have had its effect.
        with_old_keys = [choice for choice in choices if choice.keep_keys]
        step, keep_keys = self._random.choice(sorted(with_old_keys or choices))
        is_earliest = step == (await self._status(number)).redrive_from
        await self._client.steps.redrive(self._ids[number], from_step=step, keep_keys=keep_keys)
        self._run.counts["redrives from a step"] += 1
        self._run.counts["redrives from a later step"] += not is_earliest
        self._run.counts["redrives with the old keys"] += keep_keys

    async def _judge(self) -> None:
        run = self._run
        is_shipped = {}
        for number in sorted(self._ids):
            status = await self._status(number)
            is_shipped[number] = False
            if status.state is taskq.TaskState.COMPLETED:
                is_shipped[number] = await self._client.result(status.id) == b'"shipped"'
            run.counts["shipped" if is_shipped[number] else "not shipped"] += 1
            if not status.finished or status.undos:
                run.violations.append(f"order {number} has not ended: {status.state.name}")
            elif number in self._must_ship and not is_shipped[number]:
                run.violations.append(f"order {number} was approved, but is {status.state.name}")
        requests = ledger.read(run.home)
        run.counts["repeated requests"] = len(requests) - len(set(requests))
        run.violations += ledger.violations(requests, is_shipped)


def _signature(number: int, approval_secs: float | None) -> None:
    """Stands in for the shop's workflows in the app that submits them."""
