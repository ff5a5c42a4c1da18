"""The part `one-at-a-time`: a loop of submits and a real worker, against a backlog."""

import os
import shutil
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import taskq
from bench.harness.earlier import cluster_of
from bench.peers import ours
from bench.peers.comparison import medians_of
from bench.peers.loads import Figures
from bench.peers.running import RunningProgram
from bench.peers.system import NODE_COUNT, System, cpu_secs
from bench.report.markdown import Row
from bench.speed.nodes import PeakMemory, rest
from bench.speed.plan import Plan
from bench.speed.steady import TIMEOUT_SECS

_WAITING = 80_000


def one_at_a_time(plan: Plan) -> Row:
    """Measures the app in `backlog_app.py`, whose backlog keeps its length."""
    waiting = plan.scaled(_WAITING)
    turns = {}
    with ExitStack() as stack:
        for name, tree in plan.trees.items():
            system, program = _start(stack, tree)
            program.run(f"fill {waiting}")
            rest(system)
            turns[name] = partial(_turn, system, program, plan.secs, waiting)
        return {"waiting": waiting, "figures": medians_of(turns, plan.rounds)}


def _start(stack: ExitStack, tree: Path) -> tuple[System, RunningProgram]:
    """Starts nodes, worker and program, which all run the sources in `tree`."""
    cluster = stack.enter_context(cluster_of(tree, NODE_COUNT))
    stack.callback(cluster.kill)  # a clean stop would write data that is thrown away
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="taskq-app-")))
    shutil.copy(Path(__file__).with_name("backlog_app.py"), folder)
    os.mkfifo(folder / "pipe")
    command = str(Path(sys.executable).with_name("taskq"))
    worker = [command, "worker", "backlog_app:app", "--concurrency=4"]
    variables = {
        "TASKQ_URL": cluster.url,
        "PYTHONPATH": str(tree),
        "BENCH_PIPE": str(folder / "pipe"),
    }
    program = RunningProgram(stack, folder, [sys.executable, "backlog_app.py"], worker, variables)
    return ours.system_of(cluster)._replace(address=cluster.url), program


def _turn(system: System, program: RunningProgram, secs: float, waiting: int) -> Figures:
    program.run(f"work {secs / 4}")
    pids_by_figure = {
        "nodes_us": system.pids,
        "worker_us": program.worker_pids,
        "caller_us": [program.caller.pid],
    }
    secs_before = {name: cpu_secs(pids) for name, pids in pids_by_figure.items()}
    with PeakMemory(system.pids) as memory:
        figures = program.run(f"work {secs}")
    count = figures.pop("count")
    for name, pids in pids_by_figure.items():
        figures[name] = (cpu_secs(pids) - secs_before[name]) * 1e6 / count
    _check_backlog(system, waiting)
    rest(system)
    return figures | {"memory_mib": memory.mib}


def _check_backlog(system: System, waiting: int) -> None:
    """Raises RuntimeError unless exactly `waiting` tasks are ready or leased."""
    with taskq.Client(system.address, timeout=TIMEOUT_SECS) as client:
        states = client.stats().states
    if states["ready"] + states["leased"] != waiting:
        raise RuntimeError(f"{waiting} tasks should wait, but the states are {states}")
