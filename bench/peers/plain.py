"""Measures an ordinary program: a blocking caller, and a default worker with four processes."""

import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from bench.harness.earlier import cluster_of
from bench.peers import installed, ours
from bench.peers.loads import Figures
from bench.peers.programs.caller import TASK_COUNT
from bench.peers.running import RunningProgram
from bench.peers.system import HOST, NODE_COUNT, cpu_secs, start_server
from chaos.ports import free_port

CELERY = "Celery on Redis"
_PROGRAMS = Path(__file__).with_name("programs")


class Program(RunningProgram):
    """A running caller and worker. `servers`: the processes of their broker."""

    def __init__(
        self,
        stack: ExitStack,
        version: str,
        servers: Sequence[int],
        caller: str,
        worker: Sequence[str],
        variables: Mapping[str, str],
    ) -> None:
        super().__init__(stack, _PROGRAMS, [sys.executable, caller], worker, variables)
        self.version = version
        self._pids = {
            "nodes_us": servers,
            "worker_us": self.worker_pids,
            "caller_us": [self.caller.pid],
        }
        self.run("trips")  # until the worker is there, and warm

    def turn(self) -> Figures:
        """Runs all loads, and returns their figures."""
        return self.loop() | self.run("trips") | self.run("pipeline")

    def loop(self) -> Figures:
        """Runs the loop. Its figures include the processor time of a task."""
        before = {name: cpu_secs(pids) for name, pids in self._pids.items()}
        figures = self.run("loop")
        for name, pids in self._pids.items():
            figures[name] = (cpu_secs(pids) - before[name]) * 1e6 / TASK_COUNT
        return figures


def on_taskq(stack: ExitStack, tree: Path) -> Program:
    """Nodes, worker and caller all run the sources in this folder."""
    cluster = stack.enter_context(cluster_of(tree, NODE_COUNT))
    pids = [broker.pid for broker in cluster.brokers.values()]
    command = str(Path(sys.executable).with_name("taskq"))
    worker = [command, "worker", "on_taskq:app", "--concurrency=4"]
    variables = {"TASKQ_URL": cluster.url, "PYTHONPATH": str(tree)}
    return Program(stack, ours.build_of(tree), pids, "on_taskq.py", worker, variables)


def on_celery(stack: ExitStack, home: Path, programs: Path) -> Program:
    """One Redis that syncs every write is the broker and the result backend."""
    redis, port = str(programs / installed.REDIS), free_port()
    settings = f"--bind {HOST} --port {port} --appendonly yes --appendfsync always"
    pid = start_server(stack, [redis, *settings.split()], port, home / "redis.log", {})
    url = f"redis://{HOST}:{port}"
    celery = [sys.executable, "-m", "celery"]
    worker = [*celery, "--app=on_celery", "worker", "--concurrency=4", "--without-mingle"]
    variables = {"CELERY_BROKER_URL": url, "CELERY_RESULT_BACKEND": url}
    version = f"{installed.version_of(*celery)} and {installed.version_of(redis)}"
    return Program(stack, version, [pid], "on_celery.py", worker, variables)
