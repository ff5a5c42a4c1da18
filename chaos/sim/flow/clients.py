"""Simulates producers, workers, and an operator who changes the rules of flow control.

The producers use only a few keys, lanes and limits, so that their tasks compete. Finally, the
operator lifts all blocks, and every task must end.
"""

import asyncio
import itertools
import random
from collections.abc import Callable
from typing import Any

from chaos.sim.caller import Caller
from chaos.sim.clients import Actor, Crowd
from chaos.sim.clocks import WALL_START_SECS
from chaos.sim.flow.due_times import QUEUE, SCHEDULES
from chaos.sim.flow.ledger import Ledger
from chaos.sim.flow.maps import MapUsers
from chaos.sim.tasks import QUEUES, ageing_queues, new_task
from chaos.sim.world import World
from taskq import commands
from taskq.machine.records.id_records import MOMENT_SIZE
from taskq.messages import flow
from taskq.messages.actions import ActOnTasks

NAMES = ("mail", "sync")
LANES = ("acme", "bolt", "core")
PRODUCER_COUNT = 2
LIMITS = ("api", "pool")
BLOCKS = (("mail", ""), ("", "acme"), ("sync", "bolt"))
KEYS = (
    {"unique": "one"},
    {"unique": "one", "on_conflict": "refuse"},
    {"unique": "kept", "unique_for_ms": "6000"},
    {"unique": "latest"},
    {"unique": "latest", "on_conflict": "replace"},
    {"unique": "latest", "debounce_ms": "300", "debounce_max_ms": "900"},
)


class FlowActors(Crowd):
    """The producers, workers and operator of the load that exercises flow control."""

    def __init__(
        self, world: World, make_caller: Callable[[random.Random], Caller], ledger: Ledger
    ) -> None:
        super().__init__(world, make_caller)
        self._ledger = ledger
        self._map = MapUsers(world)
        # The producers that have not ended. Their last submits may still be on the way.
        self._producer_count = PRODUCER_COUNT
        # Set by the operator once the producers and all tasks have ended. The workers then leave.
        self._is_over = False

    @property
    def unfinished(self) -> list[Any]:
        """See `Crowd`."""
        return list(self._ledger.unfinished.values())

    def _actors(self) -> list[Actor]:
        users = [self._producer, self._map_user] * PRODUCER_COUNT
        return [self._operator, *users, *[self._worker] * 5]

    async def _operator(self, caller: Caller, chance: random.Random) -> None:
        rules = [_limit(name, chance) for name in LIMITS]
        for queue in ageing_queues():
            await caller.attempt(queue)  # it is refused if a producer was first
        for request in (*rules, *SCHEDULES.values()):
            while not self._stopping and await caller.attempt(request) is None:
                await caller.upgrade()
                await asyncio.sleep(0.1)
        while await self._go_on(chance, 0.8):
            for request in self._change(chance):
                await caller.attempt(request)
        while self._producer_count or not self._ledger.is_drained:
            for block in BLOCKS:  # A block that was given up on may still arrive.
                await caller.attempt(flow.UnblockTasks(*block))
            await asyncio.sleep(5.0)
        self._is_over = True

    def _change(self, chance: random.Random) -> list[Any]:
        limit, block, ledger = chance.choice(LIMITS), chance.choice(BLOCKS), self._ledger
        until = chance.choice((0, round((WALL_START_SECS + self._world.now + 2) * 1000)))
        changes: list[list[Any]] = [
            [_limit(limit, chance)],
            [flow.DeleteLimit(limit), _limit(limit, chance)],
            [flow.CloseLimit(limit, chance.choice((0, 1_500)))],
            [flow.WeighLane(chance.choice(LANES), chance.randint(1, 3))],
            [commands.PutQueue(chance.choice(QUEUES), 0, None, *chance.choices((0, 0, 3), k=2))],
            [flow.BlockTasks(*block, until)],
            [flow.UnblockTasks(*one) for one in BLOCKS],
            [chance.choice(list(SCHEDULES.values()))],
        ]
        if ledger.dead:
            changes.append([commands.RedriveDead(sorted(set(ledger.dead[-4:])))])
            changes.append([ActOnTasks("redrive", ledger.dead[-4:])])
        if ledger.unfinished:
            task_id = chance.choice(list(ledger.unfinished))
            changes.append([commands.CancelTask(task_id, chance.random() < 0.5)])
            changes.append([ActOnTasks("cancel", [task_id])])
            changes.append([ActOnTasks("run_now", name=chance.choice(NAMES))])
        return chance.choice(changes)

    async def _producer(self, caller: Caller, chance: random.Random) -> None:
        sent: list[flow.NewTask] = []
        while await self._go_on(chance, 1.5):
            tasks = [self._new_task(chance) for _ in range(chance.choice((1, 1, 5)))]
            sent += tasks
            if chance.random() < 0.3:
                tasks.append(chance.choice(sent))
            reply = await caller.attempt(flow.Enqueue(tasks, atomic=chance.random() < 0.2))
            for task, (done, answer) in zip(tasks, reply.answers if reply else (), strict=False):
                if done and self._ledger.answers.get(task.id or b"") != tuple(answer):
                    self._world.violate(f"P1: {answer} was acknowledged, and not committed")
        self._producer_count -= 1

    def _new_task(self, chance: random.Random) -> flow.NewTask:
        terms = dict(chance.choice(KEYS)) if chance.random() < 0.5 else {}
        if chance.random() < 0.6:
            terms |= {"lane": chance.choice(LANES), "lane_concurrency": chance.choice("0112")}
            if terms.get("unique") != "latest":  # the checkers do not merge rates in a debounce
                terms["lane_rate"] = chance.choice(("", "", "1/2s", "1/2s", "3/4s"))
        if chance.random() < 0.6:
            terms["limits"] = chance.choice((*LIMITS, ",".join(LIMITS)))
        may_keep = terms.keys() & {"lane", "limits"} and terms.get("unique") != "latest"
        if may_keep and chance.random() < 0.3:
            terms["until_end"] = "1"
        # The checkers do not follow how a debounce resets the time.
        if terms.get("unique") != "latest" and chance.random() < 0.2:
            terms["total_timeout_ms"] = chance.choice(("500", "4000"))
        task = flow.NewTask(*new_task(chance, WALL_START_SECS + self._world.now), terms)
        if "debounce_ms" in terms:
            task = task._replace(delay_ms=0, run_at_wall_ms=None)
        # Ids of two milliseconds, so that tasks which are completed together share a bundle.
        task = task._replace(id=chance.randrange(2).to_bytes(MOMENT_SIZE) + chance.randbytes(10))
        if chance.random() < 0.2:
            task = task._replace(terms=terms | {"at_most_once": "1"})
        return task._replace(name=chance.choice(NAMES), max_retries=chance.choice((0, 0, 2)))

    async def _map_user(self, caller: Caller, chance: random.Random) -> None:
        while await self._go_on(chance, 3.0):
            await chance.choice((self._map.add, self._map.swap))(caller, chance)

    async def _worker(self, caller: Caller, chance: random.Random) -> None:
        worker_id, numbers = chance.randbytes(16), itertools.count(1)
        while await self._go_on(chance, 0.3) or not self._is_over:
            number, queues = next(numbers), chance.sample([*QUEUES, QUEUE], len(QUEUES) + 1)
            claimed = await caller.attempt(
                commands.ClaimTask(worker_id, number, number, queues, max_tasks=3, wait_ms=500)
            )
            tasks = claimed.tasks if claimed else []
            if len(tasks) > 1 and chance.random() < 0.3:
                outcomes = [commands.TaskResult(task.task_id, task.token, True) for task in tasks]
                await caller.attempt(commands.TaskResults(outcomes))
                continue
            if tasks and chance.random() < 0.15:
                await asyncio.sleep(chance.uniform(0, 0.3))
                await caller.attempt(flow.ReturnTasks(worker_id, [task.token for task in tasks]))
                continue
            for task in tasks:
                if self._stopping:
                    await caller.attempt(commands.Ack(task.task_id, task.token))
                elif chance.random() < 0.93:  # or it is never heard of again
                    await asyncio.sleep(chance.uniform(0, 0.8))
                    await caller.attempt(_outcome(task.task_id, task.token, chance))


def _limit(name: str, chance: random.Random) -> flow.PutLimit:
    if name == "api":
        return flow.PutLimit(name, rate=chance.randint(2, 4), period_ms=2_000)
    return flow.PutLimit(name, concurrency=chance.randint(1, 3))


def _outcome(task_id: bytes, token: int, chance: random.Random) -> Any:
    if chance.random() < 0.75:
        return commands.Ack(task_id, token)
    return chance.choice(
        (
            commands.TaskResult(task_id, token, False, None, "no luck"),
            flow.RetryAfter(task_id, token, "later", 200),
            commands.Nack(task_id, token, chance.choice((0, 400))),
            commands.RunAgain(task_id, token, chance.choice((0, 400))),
            flow.PauseRun(task_id, token, chance.choice(LIMITS), 700),
        )
    )
