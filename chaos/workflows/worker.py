"""A worker around the real run of workflows. It crashes, stalls, and sends old requests again."""

from __future__ import annotations

import asyncio
import itertools
import json
import random
import threading
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from functools import partial
from queue import SimpleQueue
from typing import Any

import taskq
from chaos.workflows.account import Account, RunLog
from chaos.workflows.programs import QUEUE
from taskq.commands import ClaimTask, DeregisterWorker, TaskResult
from taskq.functions.context import TaskContext, enter
from taskq.functions.function import Ended
from taskq.messages.steps import PutSteps, StepPage, StepsStored
from taskq.results import Claimed, ClaimedTask, OutcomeReply
from taskq.worker.executors.executor import TaskRun
from taskq.worker.executors.workload import Runnable, Workload
from taskq.worker.outcomes import report_of
from taskq.worker.step_requests import lease_lost
from taskq.workflows.runs.history import Histories
from taskq.workflows.runs.host import Done, Host, Send

LEASE_MS = 2_000
# Of each request: that the run is lost before it, or before its answer; that it comes after the end
# of the lease; that it is sent again after the next claim.
CRASH_CHANCE, STALL_CHANCE, REPEAT_CHANCE = 0.02, 0.005, 0.1

# Sends a request until it is answered. Returns the reply or a TaskqError.
Ask = Callable[[Any], Awaitable[Any]]


class Worker:
    """One run at a time, and one request at a time."""

    def __init__(self, app: taskq.App, account: Account, ask: Ask, chance: random.Random) -> None:
        self._account, self._ask, self._chance = account, ask, chance
        self._workload = Workload(app, "the app of random workflows")
        self._histories = Histories()
        self._copies: list[Any] = []
        self._has_crashed = self._lacks_room = False

    async def work(self, goes_on: Callable[[], bool]) -> None:
        """Claims and runs tasks for as long as it is to go on."""
        worker_id, numbers = self._chance.randbytes(16), itertools.count(1)
        while goes_on():
            number = next(numbers)
            claimed = await self._ask(
                ClaimTask(worker_id, number, number, [QUEUE], 1, 500, LEASE_MS)
            )
            while self._copies:
                await self._ask(self._copies.pop())
            for task in claimed.tasks if isinstance(claimed, Claimed) else ():
                await self._run(ClaimedTask(*task))
        await self._ask(DeregisterWorker(worker_id))

    async def _run(self, claimed: ClaimedTask) -> None:
        workload, account = self._workload, self._account
        task = workload.accept(claimed)
        found = None if task is None else workload.find(task.name)
        assert task is not None, f"no function for {claimed.name}"
        assert found is not None
        run = RunLog(task.task_id, task.token, task.name, *json.loads(task.payload)["args"])
        account.runs[task.token], self._has_crashed, self._lacks_room = run, False, False
        account.note("workflow runs")
        running = self._on_loop if found.is_async else self._in_thread
        run.report = report_of(task, await running(found, task, run), 0.0)
        reply = await self._request(run, run.report)
        # One branch may fail after the children of another found no room. Those were never made.
        is_whole = isinstance(run.report, TaskResult) and (run.report.ok or not self._lacks_room)
        if is_whole and isinstance(reply, OutcomeReply):
            account.takes_effect(run)

    def _context(self, task: ClaimedTask, send: Send) -> TaskContext:
        chance = self._chance
        host = Host(
            send,
            now=lambda: datetime.fromtimestamp(chance.randrange(2**31), UTC),
            new_id=partial(chance.randbytes, 16),
            clock=float,
        )
        host.histories = self._histories
        return TaskRun(task, 0.0, None).context(None, None, host)

    async def _on_loop(self, found: Runnable, task: ClaimedTask, run: RunLog) -> Ended:
        loop, clean = asyncio.get_running_loop(), self._workload.clean
        requests: list[asyncio.Task[None]] = []

        async def answer(command: Any, done: Done) -> None:
            done(await self._request(run, command))

        def send(command: Any, done: Done) -> None:
            requests.append(clean.new().run(loop.create_task, answer(command, done)))

        async def call() -> Ended:
            enter(context := self._context(task, send))
            return await found.run_async(task.payload, context.headers, str)

        ended = await loop.create_task(call(), context=clean.new())
        await asyncio.gather(*requests)
        return ended

    async def _in_thread(self, found: Runnable, task: ClaimedTask, run: RunLog) -> Ended:
        """The thread and the loop never move at once, so a seed always takes the same way."""
        said: SimpleQueue[Any] = SimpleQueue()
        answers: SimpleQueue[Any] = SimpleQueue()

        def send(command: Any, done: Done) -> None:
            said.put(command)
            done(answers.get())

        def call() -> None:
            ended = Ended(ok=False, error="the thread has failed")
            try:
                enter(context := self._context(task, send))
                ended = found.run(task.payload, context.headers, None)
            finally:
                said.put(ended)

        thread = threading.Thread(target=call, daemon=True)
        thread.start()
        try:
            while not isinstance(command := said.get(), Ended):
                answers.put(await self._request(run, command))
            return command
        finally:
            answers.put(lease_lost())
            thread.join()

    async def _request(self, run: RunLog, command: Any) -> Any:
        chance, account = self._chance, self._account
        if getattr(command, "results", None):  # times by the machine's clock would differ
            results = [one._replace(duration_ms=0) for one in command.results]
            command = command._replace(results=results)
        if self._crashes():
            return lease_lost()
        if chance.random() < STALL_CHANCE:
            await asyncio.sleep(1.5 * LEASE_MS / 1000)
        reply = await self._ask(command)
        self._lacks_room |= isinstance(reply, taskq.QueueFull)
        if isinstance(reply, StepPage):
            run.generation = reply.generation
            account.read(run.task_id, reply)
        elif isinstance(reply, StepsStored) and isinstance(command, PutSteps):
            for result in command.results:
                account.stored(run, result.name)
        if chance.random() < REPEAT_CHANCE:
            self._copies.append(command)
        return lease_lost() if self._crashes() else reply

    def _crashes(self) -> bool:
        if not self._has_crashed and self._chance.random() < CRASH_CHANCE / 2:
            self._has_crashed = True
            self._account.note("workflow runs lost")
        return self._has_crashed
