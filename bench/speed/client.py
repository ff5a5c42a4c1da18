"""A process that makes the load, with the client library of the version that is measured.

`Client` starts it. Each line of its input names a load and a number, and it answers with JSON.
"""

import asyncio
import json
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import taskq
from bench.harness.earlier import ROOT
from bench.peers import jetstream, ours, rabbitmq
from bench.peers.loads import Figures, life_cycles, passing_queue
from bench.peers.running import RunningProgram
from bench.peers.system import Connect, System
from bench.speed import steady
from bench.speed.shapes import BATCHES, SHAPES, Batches, Traffic


class Client(RunningProgram):
    """The running process for one system. It imports taskq from `tree`."""

    def __init__(self, stack: ExitStack, tree: Path, system: System, part: str) -> None:
        # `python -m` looks in this folder first. The tree may have an older `bench` of its own.
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="taskq-client-")))
        (folder / "bench").symlink_to(ROOT / "bench")
        arguments = [str(tree), part, system.name, system.address, *map(str, system.pids)]
        command = [sys.executable, "-m", __name__, *arguments]
        super().__init__(stack, folder, command, (), {"PYTHONPATH": str(tree)})
        self.system = system


def main() -> None:
    tree, part, name, address, *pids = sys.argv[1:]
    if not Path(taskq.__file__).parents[1].samefile(tree):
        raise RuntimeError(f"taskq was imported from {taskq.__file__}, not from {tree}")
    if part in SHAPES:
        _serve_steady(name, address, Traffic(SHAPES[part]))
    else:
        system = System(name, "", address, _connect_of(name), list(map(int, pids)))
        _serve_batches(system, BATCHES[part])


def _connect_of(name: str) -> Connect:
    if name == ours.NAME:
        return ours.Batches.connect
    return rabbitmq.connect if name == rabbitmq.NAME else jetstream.connect


def _serve_batches(system: System, batches: Batches) -> None:
    for line in sys.stdin:
        _, secs = line.split()
        with passing_queue(system) as queue:
            figures = life_cycles(system, queue, batches.payload_size, float(secs), batches.flow)
        print(json.dumps(figures), flush=True)


def _serve_steady(name: str, address: str, traffic: Traffic) -> None:
    target: steady.Target
    if name == ours.NAME:
        target = steady.Taskq(address)
    elif name == rabbitmq.NAME:
        target = steady.Peer(rabbitmq.connect, address, traffic.shape.queues)
    else:
        target = steady.Peer(jetstream.connect, address, traffic.shape.queues)
    for line in sys.stdin:
        print(json.dumps(asyncio.run(_run(target, traffic, *line.split()))), flush=True)


async def _run(target: steady.Target, traffic: Traffic, load: str, amount: str = "") -> Figures:
    if load == "fill":
        return await steady.fill(target, traffic, int(amount))
    if load == "count":
        return await target.count()
    working = steady.work(target, traffic, float(amount))
    if traffic.shape.has_probe and isinstance(target, steady.Taskq):
        figures, probed = await asyncio.gather(working, target.probe(float(amount)))
        return figures | probed
    return await working


if __name__ == "__main__":
    main()
