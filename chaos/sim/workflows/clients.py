"""Runs workflows, carts and output on the simulation's clients, and watches each entry."""

import asyncio
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any
from unittest.mock import patch

from chaos.cart_load import CartLoad
from chaos.output_load import OutputLoad
from chaos.sim.caller import TIMEOUT_SECS, Caller
from chaos.sim.clients import Actor, Crowd
from chaos.sim.lines import LOST, NOT_SENT
from chaos.sim.process import is_tight
from chaos.sim.world import World
from chaos.workflows.account import Account
from chaos.workflows.load import Load
from chaos.workflows.programs import QUEUE
from chaos.workflows.worker import Ask, Life
from taskq.commands import PutQueue, QueryStatus, SubmitTask
from taskq.errors import ErrorCode, Refusal, as_exception
from taskq.levels import HANDLED_CHILDREN
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.machine import Machine
from taskq.machine.output import ring
from taskq.machine.steps import memory, questions
from taskq.messages import output
from taskq.messages.steps import ReadSteps, Wait, without_children
from taskq.results import TaskState

WORKER_COUNT = 4
# Steps in a page of a run's read, and steps that an entry cancels or drops.
PIECE_COUNT = 3
# Bytes of a task's output, and the weight of one block of it.
RING_SIZE = 200


@contextmanager
def small_pieces() -> Iterator[None]:
    """Meanwhile small workflows are read in pages, and dropped in several entries. Readers of
    output fall behind its ring."""
    with (
        patch.object(questions, "LOAD_COUNT", PIECE_COUNT),
        patch.object(memory, "WORK_MAX", PIECE_COUNT),
        patch.object(output, "OUTPUT_SIZE_MAX", RING_SIZE),
        patch.object(ring, "BLOCK_WEIGHT", RING_SIZE // 2),
    ):
        yield


class Sleepers:
    """No suspended task has reached its counts."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._waits: dict[bytes, Wait] = {}

    def check(self, machine: Machine, commands: list[Any], results: list[Any]) -> None:
        """After each entry."""
        for command, result in zip(commands, results, strict=True):
            if isinstance(command, Wait) and not isinstance(result, Refusal):
                self._waits[command.task_id] = command
                if command.children and _has_no_room(machine, command.task_id):
                    self._waits[command.task_id] = without_children(command)
                    self._world.note("waits for room")
        for task_id, wait in list(self._waits.items()):
            page = machine.ask(ReadSteps(task_id, after=2**62))
            if page.state != TaskState.SCHEDULED:
                del self._waits[task_id]
                continue
            is_reached = page.told >= wait.told or 0 < wait.ended <= page.ended
            if is_reached and machine.ask(QueryStatus(task_id)).token == wait.token:
                self._world.violate(f"asleep: {wait} has reached {page.ended}, {page.told}")


class WorkflowActors(Crowd):
    """The clients of the load that exercises workflows, carts and output.

    `machine` is that of the oracle.
    """

    def __init__(
        self, world: World, make_caller: Callable[[random.Random], Caller], machine: Machine
    ) -> None:
        super().__init__(world, make_caller)
        self._machine = machine
        self._sleepers = Sleepers(world)
        self._load = Load(
            Account(world.violate, world.note),
            world.generator("workflows"),
            marks_children=lambda: machine.runs(HANDLED_CHILDREN),
        )
        self._output = OutputLoad(world.violate, world.note)
        self._carts = CartLoad(world.violate, world.note)

    def _actors(self) -> list[Actor]:
        load = self._load
        # A full cluster refuses new workflows. It holds only those that it has accepted before.
        produce = partial(load.produce, delay_ms=5_000 if is_tight(self._world) else 0)
        lives: list[Life] = [produce, load.operate, *[load.work] * WORKER_COUNT]
        lives += [self._output.read, self._output.work, _cap, *self._carts.lives]
        lives.append(load.produce_with_options)
        return [partial(_live, life) for life in lives]

    @property
    def unfinished(self) -> list[Any]:
        """See `Crowd`."""
        return [*self._load.unfinished, *self._output.unfinished, *self._carts.unfinished]

    def stop(self) -> None:
        """See `Crowd`."""
        self._load.stop()
        self._output.stop()
        self._carts.stop()

    def applied(self, elapsed: int, wall: int, commands: list[Any], results: list[Any]) -> None:
        """An entry was applied."""
        self._sleepers.check(self._machine, commands, results)
        if self._machine.state.memory(Flow).held_names:
            self._world.note("entries with held workflows")


def _has_no_room(machine: Machine, task_id: bytes) -> bool:
    head = machine.state.memory(memory.Workflows).read_head(task_id)
    return head is not None and head.note.startswith("room for")


async def _cap(ask: Ask, chance: random.Random) -> None:
    """In one seed of three, parents have to wait for room for their children."""
    if chance.random() < 1 / 3:
        await ask(PutQueue(QUEUE, max_waiting=1))


def _waits_for_room(request: Any, refusal: Refusal) -> bool:
    is_full = refusal.code == ErrorCode.QUEUE_FULL and isinstance(request, SubmitTask)
    return is_full or refusal.code == ErrorCode.DISK_FULL


async def _live(life: Life, caller: Caller, chance: random.Random) -> None:
    async def ask(request: Any) -> Any:
        kind, args = type(request).__name__, request._asdict()
        while True:
            _, reply = await caller.call(kind, request, args, lambda _: {}, TIMEOUT_SECS)
            if isinstance(reply, Refusal) and reply.code == ErrorCode.UNKNOWN_MESSAGE:
                await caller.upgrade()
            elif isinstance(reply, Refusal) and not _waits_for_room(request, reply):
                return as_exception(reply)
            if not isinstance(reply, Refusal) and reply not in (LOST, NOT_SENT):
                return reply
            await asyncio.sleep(0.2)

    await life(ask, chance)
