"""Simulates a bad day: an import outruns its worker, and two functions always fail.

The tasks of `archive` die at once, and those of `hook` first wait for a retry. Mails go to the
queues of both. A schedule uses a further queue.
Finally the outage ends, the operator redrives all dead letters, and every task must succeed.
"""

import asyncio
import itertools
import random
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from chaos.sim.caller import TIMEOUT_SECS, Caller
from chaos.sim.capacity.ledger import WorkLedger
from chaos.sim.capacity.refusals import Refusals
from chaos.sim.clients import Actor, Crowd
from chaos.sim.clocks import WALL_START_SECS
from chaos.sim.world import World
from taskq import commands, levels
from taskq.errors import ErrorCode, Refusal
from taskq.machine.machine import Machine
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.schedules import PutSchedule


class Function(NamedTuple):
    """How the tasks of one function are submitted."""

    queue: str
    name: str
    payload_size: int
    batch_counts: tuple[int, ...]
    pause_secs: float  # the mean time between two calls
    max_retries: int = 0


FAILING = ("archive", "hook")
BACKOFF_MS = 20_000
IMPORT = Function("imports", "import", 100, (1, 6), 1.0)
FUNCTIONS = (
    IMPORT,
    Function("default", "archive", 9_000, (1, 1, 2), 0.8),
    Function("default", "mail", 9_000, (1,), 2.0),
    Function("mails", "hook", 100, (1, 3), 1.5, max_retries=1),
    Function("mails", "mail", 100, (1,), 1.5),
)
_START_MS = round(WALL_START_SECS * 1000)
SCHEDULE = PutSchedule(
    "ticks",
    "ticks",
    "tick",
    every_ms=3_000,
    start_wall_ms=_START_MS,
    end_wall_ms=_START_MS + 60_000,
)
# Some imports wait for longer than this, and must then become dead letters.
TOTAL_TIMEOUT_MS = 8_000
# The operator notices the outage only after the first dead letters have reached their age.
NOTICED_SECS = 40.0


class CapacityActors(Crowd):
    """The producers, workers and operator of the load. `machine` is that of the oracle."""

    def __init__(
        self, world: World, make_caller: Callable[[random.Random], Caller], machine: Machine
    ) -> None:
        super().__init__(world, make_caller)
        self._machine = machine
        self._ledger = WorkLedger(world, machine)
        self._refusals = Refusals(world, machine, self._ledger, SCHEDULE.name)
        self._producer_count = len(FUNCTIONS)  # those that have not ended
        self._is_over = False  # whether the producers and all their tasks have ended

    @property
    def unfinished(self) -> list[Any]:
        """See `Crowd`."""
        return [task_id.hex() for task_id in self._ledger.kept]

    def applied(self, elapsed: int, _wall: int, commands: list[Any], results: list[Any]) -> None:
        """Checks a committed entry."""
        self._ledger.applied(elapsed, commands, results)
        self._refusals.applied()

    def _actors(self) -> list[Actor]:
        producers: list[Actor] = [partial(self._producer, function) for function in FUNCTIONS]
        slow = partial(self._worker, [IMPORT.queue], 1, 2.0)
        quick = partial(self._worker, ["default", "mails", SCHEDULE.queue], 4, 0.2)
        return [self._operator, *producers, slow, quick, quick]

    async def _await_level(self, caller: Caller, chance: random.Random) -> None:
        """Waits for the feature level that makes the promises."""
        while not self._machine.runs(levels.QUEUE_SHARES):
            await self._go_on(chance, 0.5)
            await caller.upgrade()

    async def _operator(self, caller: Caller, chance: random.Random) -> None:
        await self._await_level(caller, chance)
        while await self._go_on(chance, 0.05):
            if await caller.attempt(SCHEDULE) is not None:
                break
        while await self._go_on(chance, 3.0):
            dead_ids = self._ledger.dead_ids
            if dead_ids and self._world.now > NOTICED_SECS:
                command = chance.choice((commands.RedriveDead, commands.DeleteDead))
                await caller.attempt(command(chance.sample(dead_ids, min(len(dead_ids), 2))))
        while self._producer_count or self._ledger.kept:
            if self._ledger.dead_ids:
                await caller.attempt(commands.RedriveDead(self._ledger.dead_ids))
            await asyncio.sleep(1.0)
        self._is_over = True

    async def _producer(self, function: Function, caller: Caller, chance: random.Random) -> None:
        await self._await_level(caller, chance)
        while await self._go_on(chance, function.pause_secs):
            count = chance.choice(function.batch_counts)
            tasks = [_new_task(function, chance) for _ in range(count)]
            await self._submit(caller, Enqueue(tasks, atomic=chance.random() < 0.3))
        self._producer_count -= 1

    async def _submit(self, caller: Caller, command: Enqueue) -> None:
        """Repeats a request until it is answered, and passes the answers to the checks."""
        with self._refusals.watching(command.tasks) as use:
            reply = None
            while reply is None or isinstance(reply, str):  # A text stands for a lost request.
                _, reply = await caller.call("Enqueue", command, {}, lambda _: {}, TIMEOUT_SECS)
        if isinstance(reply, Refusal):
            answers = [(False, reply)] * len(command.tasks)
        else:
            answers = reply.answers
        for task, (is_accepted, answer) in zip(command.tasks, answers, strict=True):
            if is_accepted:
                if task.id not in self._ledger.payloads:
                    self._world.violate(f"P1: {answer} was acknowledged, and not committed")
            elif Refusal(*answer).code == ErrorCode.QUEUE_FULL:
                self._refusals.check_refusal(task, use, Refusal(*answer))
            self._refusals.answered(task, is_accepted=is_accepted)

    async def _worker(
        self,
        queues: list[str],
        task_count: int,
        pause_secs: float,
        caller: Caller,
        chance: random.Random,
    ) -> None:
        worker_id = chance.randbytes(16)
        for number in itertools.count(1):
            await self._go_on(chance, 0.1 if self._stopping else pause_secs)
            if self._is_over:
                return
            claim = commands.ClaimTask(worker_id, number, number, queues, task_count, wait_ms=500)
            claimed = await caller.attempt(claim)
            if claimed and claimed.tasks:
                await caller.attempt(commands.TaskResults(list(map(self._run, claimed.tasks))))

    def _run(self, task: Any) -> commands.TaskResult:
        if task.payload != self._ledger.payloads.get(task.task_id, b""):
            self._world.violate(f"kept work: {task.task_id.hex()} has lost its arguments")
        if task.name in FAILING and not self._stopping:
            return commands.TaskResult(task.task_id, task.token, False, None, "OSError: 503")
        return commands.TaskResult(task.task_id, task.token, True)


def _new_task(function: Function, chance: random.Random) -> NewTask:
    terms = {}
    if function == IMPORT and chance.random() < 0.15:
        terms["total_timeout_ms"] = str(TOTAL_TIMEOUT_MS)
    payload = chance.randbytes(function.payload_size)
    task_id = chance.randbytes(16)
    task = NewTask(task_id, function.queue, function.name, payload, terms=terms)
    return task._replace(max_retries=function.max_retries, backoff_ms=BACKOFF_MS)
