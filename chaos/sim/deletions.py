"""A workload that grows trees of workflows and deletes them, and the checks that go with it.

Nodes erase deleted data every few seconds in these runs, so that faults meet their passes.
"""

import asyncio
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from chaos.sim.caller import TIMEOUT_SECS, Caller
from chaos.sim.clients import Actor, Crowd
from chaos.sim.lines import LOST, NOT_SENT
from chaos.sim.world import World
from cluster.replication import erasure
from taskq import commands, levels
from taskq.errors import Refusal
from taskq.machine.machine import Machine
from taskq.machine.records.due import NEVER
from taskq.machine.steps.memory import Workflows
from taskq.messages.actions import ActOnIds, ActOnTasks
from taskq.messages.flow import NewTask
from taskq.messages.steps import Child, PutSteps, Restart

QUEUE = "trees"
# The payloads are large enough for the simulator's volumes and entry files.
PADDING = bytes(400)
DEPTH_MAX = 2
CHILD_COUNT = 2


@contextmanager
def frequent_erasure(world: World) -> Iterator[None]:
    """Shortens the eraser's times from hours to seconds, and counts its passes."""
    erase = erasure.Eraser._erase

    async def counting_erase(eraser: erasure.Eraser, progress: Any) -> None:
        await erase(eraser, progress)
        world.note("deleted data erased")

    with (
        patch.multiple(erasure, DELAY_SECS=2.0, LOOK_SECS=0.5, RETRY_SECS=1.0),
        patch.object(erasure.Eraser, "_erase", counting_erase),
    ):
        yield


class Lineage:
    """Checks that deleting a workflow deletes its ended descendants, and nothing else.

    It follows the committed commands. `machine` is that of the oracle.
    """

    def __init__(self, world: World, machine: Machine) -> None:
        self._world = world
        self._machine = machine
        self._parents: dict[bytes, bytes | None] = {}  # of every task that has existed
        self._deleted: set[bytes] = set()  # the tasks that a client has deleted

    def applied(self, elapsed: int, wall: int, batch: list[Any], results: list[Any]) -> None:
        """Checks the state after an entry."""
        for command, result in zip(batch, results, strict=True):
            if not isinstance(result, Refusal):
                self._follow(command, result)
        workflows = self._machine.state.memory(Workflows)
        is_settled = min(workflows.chores.next(), workflows.erasures.next()) == NEVER
        for task_id in self._parents:
            has_ended = self._machine.is_final(task_id)
            if has_ended is None and not self._is_doomed(task_id):
                self._world.violate(f"deletion: {task_id.hex()} is gone, but nobody deleted it")
            if has_ended and is_settled and self._is_doomed(task_id):
                self._world.violate(f"deletion: {task_id.hex()} has outlasted its workflow")

    def _follow(self, command: Any, result: Any) -> None:
        if isinstance(command, commands.SubmitTask) and command.id is not None:
            self._parents[command.id] = None
        elif isinstance(command, PutSteps):
            for fields in command.children:
                child_id = NewTask(*Child(*fields).task).id
                # A repeated step creates no task.
                if child_id is not None and self._machine.knows(child_id):
                    self._parents[child_id] = command.task_id
        elif isinstance(command, ActOnIds) and result.done:
            self._deleted.update(command.task_ids)
            self._world.note("workflows deleted")

    def _is_doomed(self, task_id: bytes) -> bool:
        """Returns whether a task was deleted, or all tasks up to a deleted ancestor are gone."""
        if task_id in self._deleted:
            return True
        parent = self._parents[task_id]
        if parent is None or self._machine.is_final(parent) is not None:
            return False
        return self._is_doomed(parent)


class DeletionActors(Crowd):
    """A producer of trees, two workers, and an operator who deletes the trees at any moment.

    `machine` is that of the oracle.
    """

    def __init__(
        self, world: World, make_caller: Callable[[random.Random], Caller], machine: Machine
    ) -> None:
        super().__init__(world, make_caller)
        self._machine = machine
        self._roots: list[bytes] = []

    def _actors(self) -> list[Actor]:
        return [self._produce, self._work, self._work, self._delete]

    async def _produce(self, caller: Caller, chance: random.Random) -> None:
        while not self._machine.runs(levels.ERASURE) and await self._go_on(chance, 0.5):
            await caller.upgrade()
        while await self._go_on(chance, 2.5):
            root = commands.SubmitTask(chance.randbytes(16), QUEUE, "tree", _payload(DEPTH_MAX))
            if await _ask(caller, root) is not None and root.id is not None:
                self._roots.append(root.id)

    async def _delete(self, caller: Caller, chance: random.Random) -> None:
        while await self._go_on(chance, 2.0):
            if self._roots:
                root = chance.choice(self._roots)
                acted = await _ask(caller, ActOnTasks("delete", [root]))
                if acted is not None and acted.done:
                    self._roots.remove(root)

    async def _work(self, caller: Caller, chance: random.Random) -> None:
        worker_id = chance.randbytes(16)
        number = 0
        while await self._go_on(chance, 0.2):
            number += 1
            claim = commands.ClaimTask(worker_id, number, number, [QUEUE], 1, wait_ms=500)
            granted = await _ask(caller, claim)
            for run in granted.tasks if granted is not None else ():
                await _run(caller, chance, run)


def _payload(depth: int) -> bytes:
    return bytes([depth]) + PADDING


async def _run(caller: Caller, chance: random.Random, run: Any) -> None:
    """Submits a task's children, and then restarts, completes or kills the task."""
    depth = run.payload[0]
    if depth:
        children = [
            Child(str(number), NewTask(chance.randbytes(16), QUEUE, "tree", _payload(depth - 1)))
            for number in range(CHILD_COUNT)
        ]
        await _ask(caller, PutSteps(run.task_id, run.token, [], children=children))
    await asyncio.sleep(chance.uniform(0, 0.3))
    if depth and chance.random() < 0.3:
        await _ask(caller, Restart(run.task_id, run.token, _payload(depth - 1)))
    else:
        is_ok = chance.random() < 0.7
        await _ask(caller, commands.TaskResult(run.task_id, run.token, is_ok, retry=False))


async def _ask(caller: Caller, request: Any) -> Any:
    """Returns the reply to a request, or None if it was refused or got no answer."""
    kind = type(request).__name__
    _, reply = await caller.call(kind, request, {}, lambda _: {}, TIMEOUT_SECS)
    return None if isinstance(reply, Refusal) or reply in (LOST, NOT_SENT) else reply
