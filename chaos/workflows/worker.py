"""A worker that runs the real workflow engine, but crashes, stalls and resends old requests."""

import asyncio
import itertools
import json
import random
import threading
from collections.abc import Awaitable, Callable, Coroutine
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
from taskq.functions.output import Outlet
from taskq.messages.steps import PutSteps, StepPage, StepsStored
from taskq.results import Claimed, ClaimedTask, OutcomeReply
from taskq.worker.executors.calls.workload import Runnable, Workload
from taskq.worker.executors.executor import TaskRun
from taskq.worker.outcomes import report_of
from taskq.worker.step_requests import lease_lost
from taskq.workflows.runs.host import Done, Host, Send
from taskq.workflows.runs.records.history import Histories

LEASE_MS = 2_000
# Of each request: that the run is lost before it, or before its answer; that it comes after the end
# of the lease; that it is sent again after the next claim.
CRASH_CHANCE, STALL_CHANCE, REPEAT_CHANCE = 0.02, 0.005, 0.1

# Sends a request until it is answered. Returns the reply or a TaskqError.
Ask = Callable[[Any], Awaitable[Any]]
# What one client does, from its start to its end.
Life = Callable[[Ask, random.Random], Coroutine[Any, Any, None]]


async def told(ask: Ask, request: Any) -> Any:
    """The reply. Raises what it was refused with."""
    reply = await ask(request)
    if isinstance(reply, Exception):
        raise reply
    return reply


class Worker:
    """One run at a time, and one request at a time. `tokens` has those of all its runs."""

    def __init__(self, app: taskq.App, queue: str, ask: Ask, chance: random.Random) -> None:
        self._queue, self._ask, self._chance = queue, ask, chance
        self._workload = Workload(app, f"the app of {queue}")
        self._histories = Histories()
        self._outlet: Outlet | None = None
        self._copies: list[Any] = []
        self._has_crashed = False
        self.tokens: list[int] = []

    async def work(self, goes_on: Callable[[], bool]) -> None:
        """Claims and runs tasks for as long as it is to go on."""
        worker_id, numbers = self._chance.randbytes(16), itertools.count(1)
        while goes_on():
            number = next(numbers)
            claimed = await self._ask(
                ClaimTask(worker_id, number, number, [self._queue], 1, 500, LEASE_MS)
            )
            while self._copies:
                await self._ask(self._copies.pop())
            for task in claimed.tasks if isinstance(claimed, Claimed) else ():
                await self._run(ClaimedTask(*task))
        await self._ask(DeregisterWorker(worker_id))

    def _begun(self, task: ClaimedTask) -> None:
        """A run begins."""

    def _answered(self, command: Any, reply: Any) -> None:
        """The cluster has answered, though the run may not hear it."""

    async def _report(self, report: Any) -> None:
        await self._request(report)

    async def _run(self, claimed: ClaimedTask) -> None:
        task = self._workload.accept(claimed)
        found = None if task is None else self._workload.find(task.name)
        assert task is not None, f"no function for {claimed.name}"
        assert found is not None
        self.tokens.append(task.token)
        self._has_crashed = False
        self._begun(task)
        running = self._on_loop if found.is_async else self._in_thread
        await self._report(report_of(task, await running(found, task), 0.0))

    def _context(self, task: ClaimedTask, send: Send) -> TaskContext:
        chance = self._chance
        host = Host(
            send,
            now=lambda: datetime.fromtimestamp(chance.randrange(2**31), UTC),
            new_id=partial(chance.randbytes, 16),
            outlet=self._outlet,
            clock=float,
        )
        host.histories = self._histories
        return TaskRun(task, 0.0, None).context(None, None, host)

    async def _on_loop(self, found: Runnable, task: ClaimedTask) -> Ended:
        loop, clean = asyncio.get_running_loop(), self._workload.clean
        requests: list[asyncio.Task[None]] = []

        async def answer(command: Any, done: Done) -> None:
            done(await self._request(command))

        def send(command: Any, done: Done) -> None:
            requests.append(clean.new().run(loop.create_task, answer(command, done)))

        async def call() -> Ended:
            enter(context := self._context(task, send))
            return await found.run_async(task.payload, context.headers, str)

        ended = await loop.create_task(call(), context=clean.new())
        await asyncio.gather(*requests)
        return ended

    async def _in_thread(self, found: Runnable, task: ClaimedTask) -> Ended:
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
                answers.put(await self._request(command))
            return command
        finally:
            answers.put(lease_lost())
            thread.join()

    async def _request(self, command: Any) -> Any:
        chance = self._chance
        if getattr(command, "results", None):  # times by the machine's clock would differ
            results = [one._replace(duration_ms=0) for one in command.results]
            command = command._replace(results=results)
        if self._crashes():
            return lease_lost()
        if chance.random() < STALL_CHANCE:
            await asyncio.sleep(1.5 * LEASE_MS / 1000)
        reply = await self._ask(command)
        self._answered(command, reply)
        if chance.random() < REPEAT_CHANCE:
            self._copies.append(command)
        return lease_lost() if self._crashes() else reply

    def _crashes(self) -> bool:
        if not self._has_crashed and self._chance.random() < CRASH_CHANCE / 2:
            self._has_crashed = True
        return self._has_crashed


class AccountedWorker(Worker):
    """Writes what its runs of random workflows do into an account."""

    def __init__(self, app: taskq.App, account: Account, ask: Ask, chance: random.Random) -> None:
        super().__init__(app, QUEUE, ask, chance)
        self._account = account

    def _begun(self, task: ClaimedTask) -> None:
        self._log = RunLog(task.task_id, task.token, task.name, *json.loads(task.payload)["args"])
        self._account.runs[task.token], self._lacks_room = self._log, False
        self._account.note("workflow runs")

    def _answered(self, command: Any, reply: Any) -> None:
        run, account = self._log, self._account
        self._lacks_room |= isinstance(reply, taskq.QueueFull)
        if isinstance(reply, StepPage):
            run.generation = reply.generation
            account.read(run.task_id, reply)
        elif isinstance(reply, StepsStored) and isinstance(command, PutSteps):
            for result in command.results:
                account.stored(run, result.name)

    async def _report(self, report: Any) -> None:
        self._log.report = report
        reply = await self._request(report)
        # One branch may fail after the children of another found no room. Those were never made.
        is_whole = isinstance(report, TaskResult) and (report.ok or not self._lacks_room)
        if is_whole and isinstance(reply, OutcomeReply):
            self._account.takes_effect(self._log)
        if self._has_crashed:
            self._account.note("workflow runs lost")
