"""Starts each system on loopback, with its program and its worker."""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

import click

from bench.harness.earlier import cluster_of
from bench.peers import ours
from bench.peers.installed import version_of
from bench.peers.running import RunningProgram
from bench.peers.system import HOST, NODE_COUNT, START_SECS, start_server
from bench.workflows.programs.loads import AT_ONCE
from bench.workflows.tables import CELERY, DBOS, TEMPORAL
from chaos.ports import free_port

FOLDER = Path("/var/tmp/taskq-workflow-peers")
# Below that folder.
_PYTHON = "venv/bin/python"
_SERVERS = {DBOS: "bin/postgres", CELERY: "bin/redis-server", TEMPORAL: "bin/temporal"}
_PROGRAMS = Path(__file__).with_name("programs")


class Program(RunningProgram):
    """A running caller, and its worker if that is a process of its own."""

    def __init__(
        self,
        stack: ExitStack,
        version: str,
        caller: Sequence[str],
        worker: Sequence[str] = (),
        variables: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(stack, _PROGRAMS, caller, worker, variables or {})
        self.version = version
        self.run("warm-up")


def on_taskq(stack: ExitStack, tree: Path, slot_count: int = AT_ONCE) -> Program:
    """Nodes, worker and caller all run the sources in this folder. By default, the worker has a
    thread for each workflow, like DBOS."""
    cluster = stack.enter_context(cluster_of(tree, NODE_COUNT))
    worker = [str(Path(sys.executable).with_name("taskq")), "worker", "with_taskq:app"]
    worker += ["--executor=thread", f"--concurrency={slot_count}", "--log-level=warning"]
    variables = {"TASKQ_URL": cluster.url, "PYTHONPATH": str(tree)}
    return Program(stack, ours.build_of(tree), [sys.executable, "with_taskq.py"], worker, variables)


def check(folder: Path, names: Sequence[str]) -> None:
    """Raises ClickException, with the commands that install them, if the peers are missing."""
    needed = [_PYTHON, *(_SERVERS[name] for name in names)]
    if missing := [name for name in needed if not (folder / name).exists()]:
        raise click.ClickException(
            f"{folder} lacks {' and '.join(missing)}. Use --no-peers, or install the peers:\n"
            f"  micromamba create -p {folder} -c conda-forge postgresql redis-server"
            " temporalio-cli\n"
            f"  python3 -m venv {folder}/venv\n"
            f"  {folder}/venv/bin/pip install dbos temporalio 'celery[redis]'"
        )


def start_peers(stack: ExitStack, folder: Path, names: Sequence[str]) -> dict[str, Program]:
    """`folder` has their programs."""
    peers = {}
    start = {DBOS: _on_dbos, CELERY: _on_celery, TEMPORAL: _on_temporal}
    for name in names:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="taskq-peer-")))
        peers[name] = start[name](stack, home, folder)
    return peers


def _on_dbos(stack: ExitStack, home: Path, folder: Path) -> Program:
    """One PostgreSQL with its default settings, which sync every commit."""
    as_user, port = [], free_port()
    if os.getuid() == 0:  # PostgreSQL does not run as root
        shutil.chown(home, "nobody")
        as_user = [shutil.which("runuser") or "runuser", "-u", "nobody", "--"]

    def tool(name: str, words: str) -> list[str]:
        return [*as_user, str(folder / "bin" / name), *words.split()]

    def succeeds(name: str, words: str, *, check: bool = False) -> bool:
        done = subprocess.run(tool(name, words), cwd=home, stdout=subprocess.DEVNULL, check=check)
        return done.returncode == 0

    succeeds("initdb", "-D data -U bench -A trust -E UTF8", check=True)
    server = tool("postgres", f"-D data -h {HOST} -p {port} -c unix_socket_directories=")
    start_server(stack, server, port, home / "postgres.log", {})
    stack.callback(succeeds, "pg_ctl", "-D data stop -m immediate")  # frees its shared memory
    deadline = time.monotonic() + START_SECS
    while not succeeds("pg_isready", f"-h {HOST} -p {port}") and time.monotonic() < deadline:
        time.sleep(0.1)
    postgres = subprocess.check_output(tool("postgres", "--version"), cwd=home, text=True).split()
    caller = [str(folder / _PYTHON), "with_dbos.py", f"postgresql://bench@{HOST}:{port}/bench"]
    return Program(stack, f"{_installed(folder, 'dbos')} and {postgres[2]}", caller)


def _on_celery(stack: ExitStack, home: Path, folder: Path) -> Program:
    """One Redis that syncs every write is the broker and the result backend."""
    redis, python, port = str(folder / "bin/redis-server"), str(folder / _PYTHON), free_port()
    settings = f"--bind {HOST} --port {port} --appendonly yes --appendfsync always"
    start_server(stack, [redis, *settings.split()], port, home / "redis.log", {})
    worker = [python, "-m", "celery", "--app=with_celery", "worker", "--concurrency=4"]
    worker += ["--without-gossip", "--without-mingle", "--without-heartbeat"]
    urls = dict.fromkeys(("CELERY_BROKER_URL", "CELERY_RESULT_BACKEND"), f"redis://{HOST}:{port}")
    version = f"{_installed(folder, 'celery')} and {version_of(redis)}"
    return Program(stack, version, [python, "with_celery.py"], worker, urls)


def _on_temporal(stack: ExitStack, home: Path, folder: Path) -> Program:
    """The development server, with SQLite in a file. It is not what Temporal runs in production."""
    temporal, port = str(folder / "bin/temporal"), free_port()
    settings = (
        f"--headless --ip {HOST} --port {port} --http-port {free_port()} --metrics-port "
        f"{free_port()} --db-filename temporal.db --log-level error "
        "--dynamic-config-value frontend.enableServerVersionCheck=false"
    )
    server = [temporal, "server", "start-dev", *settings.split()]
    variables = {"HOME": str(home), "TEMPORAL_VERSION_CHECK_DISABLED": "1"}
    start_server(stack, server, port, home / "temporal.log", variables)
    said = subprocess.check_output([temporal, "--version"], text=True).partition("Server ")[2]
    version = f"{said.partition(',')[0]} with the library {_installed(folder, 'temporalio')}"
    return Program(stack, version, [str(folder / _PYTHON), "with_temporal.py", f"{HOST}:{port}"])


def _installed(folder: Path, package: str) -> str:
    code = f"from importlib.metadata import version; print(version({package!r}))"
    return subprocess.check_output([folder / _PYTHON, "-c", code], text=True).strip()
