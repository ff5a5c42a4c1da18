"""Compares the memory and start-up CPU time of taskq and Celery workers that load a large app.

Both workers import pandas, SciPy and Django, and have four slots. Four tasks first wait for each
other, so that every slot has a process; then each process computes with these packages. The figures
are sums over all processes of the worker. Needs `redis-server`, pandas and SciPy.
"""

import importlib.metadata
import importlib.util
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import click
import psutil
from celery import Celery

import taskq
from bench.harness.broker import Cluster
from bench.peers.system import kill, with_children
from bench.report.record import ROOT, finish
from chaos.ports import free_port
from taskq.limits import MIB

PROGRAMS = Path(__file__).with_name("programs")
SLOT_COUNT = 4
TIMEOUT_SECS = 300
PACKAGES = ("celery", "django", "pandas", "scipy")


class System(NamedTuple):
    """A worker, and how to give it a task."""

    # The arguments of `python -m`.
    command: str
    # Submits the task `work`, and returns a function that waits for its result.
    submit: Callable[[str], Callable[[], object]]


class Figures(NamedTuple):
    """What all processes of a worker have used."""

    # Proportional set size: a page that processes share counts once.
    pss_mib: float
    # From the worker's start until each of its slots has begun a task.
    cpu_secs: float


@contextmanager
def running(command: Sequence[str], variables: dict[str, str]) -> Iterator[int]:
    """Runs a program during the block. Yields its process id."""
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("CELERY_", "TASKQ_URL", "TASKQ_APP_URL", "DJANGO_"))
    }
    environment = {**inherited, "PYTHONPATH": str(ROOT), **variables}
    with subprocess.Popen(
        command, cwd=PROGRAMS, env=environment, stdout=subprocess.DEVNULL
    ) as process:
        try:
            yield process.pid
        finally:
            kill(process)


def measure(system: System, variables: dict[str, str]) -> Figures:
    """Submits one task per slot, starts the worker, and measures its memory and start-up cost."""
    with tempfile.TemporaryDirectory() as folder:
        waits = [system.submit(folder) for _ in range(SLOT_COUNT)]
        with running([sys.executable, "-m", *system.command.split()], variables) as pid:
            _wait_for_slots(Path(folder), psutil.Process(pid))
            cpu_secs = sum(map(_cpu_secs, with_children([pid])))
            Path(folder, "go").touch()
            for wait in waits:
                wait()
            pss = sum(process.memory_full_info().pss for process in with_children([pid]))
    return Figures(pss_mib=round(pss / MIB, 1), cpu_secs=round(cpu_secs, 2))


def _wait_for_slots(folder: Path, worker: psutil.Process) -> None:
    """Waits until each slot has started a task. Each task creates a file in `folder`."""
    deadline = time.monotonic() + TIMEOUT_SECS
    while len(os.listdir(folder)) < SLOT_COUNT:
        if time.monotonic() > deadline or worker.status() == psutil.STATUS_ZOMBIE:
            raise click.ClickException("the worker did not start a task in each slot")
        time.sleep(0.02)


def _cpu_secs(process: psutil.Process) -> float:
    """Returns the CPU time of a process, including that of its children that have exited."""
    times = process.cpu_times()
    return times.user + times.system + times.children_user + times.children_system


def measure_round(redis: str) -> dict[str, Figures]:
    """Measures each system once. Each has a new broker, in which no earlier worker waits."""
    figures = {}
    for name, option in (("taskq", "--preload"), ("taskq without --preload", "")):
        with (
            Cluster(1, {"monitoring.log_level": "error"}) as cluster,
            taskq.Client(cluster.url) as client,
        ):
            command = f"taskq.cli worker with_taskq:app --concurrency {SLOT_COUNT} {option}"
            system = System(f"{command} --log-level warning", partial(_submit_to_taskq, client))
            figures[name] = measure(system, {"TASKQ_URL": cluster.url})
    with _redis(redis) as url, Celery(broker=url, backend=url) as caller:
        caller.connection_for_write().ensure_connection(timeout=TIMEOUT_SECS).close()
        command = f"celery -A with_celery worker --pool prefork --concurrency {SLOT_COUNT}"
        system = System(command, partial(_submit_to_celery, caller))
        figures["Celery"] = measure(
            system, {"CELERY_BROKER_URL": url, "CELERY_RESULT_BACKEND": url}
        )
    return figures


def _submit_to_taskq(client: taskq.Client, folder: str) -> Callable[[], object]:
    handle = client.submit("shop", json.dumps({"args": [folder]}).encode(), name="work")
    return partial(handle.result, timeout=TIMEOUT_SECS)


def _submit_to_celery(caller: Celery, folder: str) -> Callable[[], object]:
    return partial(caller.send_task("work", [folder]).get, timeout=TIMEOUT_SECS)


@contextmanager
def _redis(program: str) -> Iterator[str]:
    """Runs a Redis without persistence, and yields its URL."""
    port = free_port()
    with running([program, "--bind", "127.0.0.1", "--port", str(port), "--save", ""], {}):
        yield f"redis://127.0.0.1:{port}"


@click.command(help=__doc__)
@click.option("--rounds", type=click.IntRange(1), default=5, show_default=True)
@click.option("--redis", default="redis-server", show_default=True, help="The Redis executable.")
@click.option("--no-keep", is_flag=True, help="Do not save the result.")
def main(*, rounds: int, redis: str, no_keep: bool) -> None:
    if shutil.which(redis) is None:
        raise click.ClickException(f"there is no program {redis}")
    if missing := [name for name in PACKAGES if importlib.util.find_spec(name) is None]:
        raise click.ClickException(f"packages are missing: pip install {' '.join(missing)}")
    measure_round(redis)  # compiles the modules, and fills the page cache
    runs = [measure_round(redis) for _ in range(rounds)]
    figures = {name: _summary([run[name] for run in runs]) for name in runs[0]}
    packages = {name: importlib.metadata.version(name) for name in PACKAGES}
    finish("preload", {"figures": figures, "packages": packages}, keep=not no_keep)


def _summary(runs: list[Figures]) -> dict[str, object]:
    return {
        "pss_mib": median(run.pss_mib for run in runs),
        "cpu_secs": median(run.cpu_secs for run in runs),
        "runs": [run._asdict() for run in runs],
    }


if __name__ == "__main__":
    main()
