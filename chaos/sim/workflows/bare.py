"""Runs the random workflows directly on a state machine, which is much faster than a cluster.

Commands that arrive together share a log entry, and the state machine is restarted occasionally.
Run it with `python -m chaos.sim.workflows.bare FIRST:END`.
"""

import asyncio
import logging
import sys
from typing import Any

import click

from chaos.sim.clocks import WALL_START_SECS, Clock
from chaos.sim.executors import Executor
from chaos.sim.node_loop import NodeLoop
from chaos.sim.run import Seeds
from chaos.sim.seed import DRAIN_SECS, FAULTY_SECS
from chaos.sim.workflows.clients import WORKER_COUNT, Sleepers, small_pieces
from chaos.sim.world import Violation, World
from chaos.workflows.account import Account
from chaos.workflows.load import Load
from chaos.workflows.worker import Life
from taskq.commands import Advance, ClaimTask, RaiseLevel
from taskq.errors import Refusal, as_exception
from taskq.levels import LEVEL_MAX
from taskq.machine.machine import QUESTIONS, Machine
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView

ENTRY_SECS = 0.02
RESTART_CHANCE = 0.01


class _Cluster:
    def __init__(self, world: World) -> None:
        self._world, self._chance = world, world.generator("cluster")
        self._view = MemoryView()
        self.machine = Machine(self._view)
        self._sleepers = Sleepers(world)
        self._asked: list[tuple[Any, asyncio.Future[Any]]] = []
        self._apply([RaiseLevel(LEVEL_MAX)])

    async def ask(self, request: Any) -> Any:
        reply = asyncio.get_running_loop().create_future()
        self._asked.append((request, reply))
        return await reply

    async def serve(self) -> None:
        while True:
            await asyncio.sleep(ENTRY_SECS)
            asked, self._asked, machine = self._asked, [], self.machine
            self._chance.shuffle(asked)
            commands = []
            for request, reply in asked:
                if type(request) in QUESTIONS:
                    _answer(reply, machine.ask(request))
                elif self._must_wait(request):
                    self._asked.append((request._replace(wait_ms=request.wait_ms - 5), reply))
                else:
                    commands.append((request, reply))
            due = [Advance()] if machine.next_due()[0] <= self._world.now * 1000 else []
            if commands or due:
                results = self._apply([*[command for command, _ in commands], *due])
                for (_, reply), result in zip(commands, results, strict=False):
                    _answer(reply, machine.reply(result))
                if self._chance.random() < RESTART_CHANCE:
                    self.machine = Machine(self._view)

    def _must_wait(self, request: Any) -> bool:
        is_patient = isinstance(request, ClaimTask) and request.wait_ms > 0
        return is_patient and not self.machine.has_ready(request.queues)

    def _apply(self, commands: list[Any]) -> list[Any]:
        now = int(self._world.now * 1000)
        entry = encode_entry(now, now + int(WALL_START_SECS * 1000), commands, LEVEL_MAX)
        results = self.machine.apply(entry).results
        self._sleepers.check(self.machine, commands, results)
        return results


def _answer(reply: asyncio.Future[Any], value: Any) -> None:
    reply.set_result(as_exception(value) if isinstance(value, Refusal) else value)


def run_bare(seed: int, *, has_options: bool = True) -> World:
    """Runs a seed. The world has its counts, and the broken promise if there is one.

    `has_options` adds the workflows that use `total_timeout` and `at_most_once`.
    """
    world = World(seed)
    loop = NodeLoop(  # type: ignore[abstract]
        world,
        Clock(lambda: world.now, 0.0, 1.0),
        "clients",
        Executor(world, "clients", lambda: 0.0),
        lambda message, error: world.violate(f"a client failed: {message} {error!r}"),
    )
    load = Load(Account(world.violate, world.note), world.generator("workflows"))

    async def live(cluster: _Cluster) -> None:
        lives: list[Life] = [load.produce, load.operate, *[load.work] * WORKER_COUNT]
        if has_options:
            lives.append(load.produce_with_options)
        clients = [
            life(cluster.ask, world.generator("client", number))
            for number, life in enumerate(lives)
        ]
        await asyncio.gather(*clients)

    with small_pieces():
        cluster = _Cluster(world)
        tasks = [loop.create_task(one) for one in (cluster.serve(), live(cluster))]
        world.at(FAULTY_SECS, load.stop)
        try:
            if not world.run_until(FAULTY_SECS + DRAIN_SECS, lambda: any(t.done() for t in tasks)):
                world.violate(f"stuck: {load.unfinished[:3]}")
            for task in filter(asyncio.Task.done, tasks):
                task.result()
        except Violation:
            pass  # the world has it
        finally:
            loop.kill()
    return world


@click.command()
@click.argument("seeds", type=Seeds(), default="0:100")
def main(seeds: range) -> None:
    """Run random workflows on a state machine alone. Exit code 1: a promise was broken."""
    logging.getLogger("taskq.worker").setLevel(logging.ERROR)  # steps fail on purpose
    is_broken = False
    for seed in seeds:
        world = run_bare(seed)
        is_broken |= world.violation is not None
        verdict = world.violation or "all promises kept"
        print(f"seed {seed}: {world.counts['workflow runs']} runs: {verdict}", flush=True)
    sys.exit(is_broken)


if __name__ == "__main__":
    main()
