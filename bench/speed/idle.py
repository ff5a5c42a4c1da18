"""The part `idle`: the memory of `taskq up` with the README's app, while no task runs.

The figure is the proportional set size (PSS), in which a page that processes share counts once.
Other Python programs on the machine share the pages of the interpreter too, and lower it.
"""

import os
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import psutil

import taskq
from bench.harness.earlier import ROOT
from bench.peers.comparison import summary_of
from bench.peers.loads import Figures
from bench.peers.system import HOST, START_SECS, kill, with_children
from bench.report.markdown import Row
from bench.speed.plan import Plan
from chaos.ports import free_port
from taskq.limits import MIB

SLOT_COUNT = 4
# The ports of the node, apart from that for clients.
_PORT_SETTINGS = ("API__REST_PORT", "API__GRPC_PORT", "MONITORING__PROMETHEUS_PORT")
# The processes count as idle once their memory has changed by less than this in one pause.
_SETTLED_MIB = 0.2
_PAUSE_SECS = 1.0


def idle(plan: Plan) -> Row:
    """Measures one version at a time, so that the versions share no pages."""
    with tempfile.TemporaryDirectory(prefix="taskq-idle-") as bytecode:
        turns = {name: partial(_measure, tree, bytecode) for name, tree in plan.trees.items()}
        for turn in turns.values():
            turn()  # writes the bytecode
        rounds = [{name: turn() for name, turn in turns.items()} for _ in range(plan.rounds)]
    return {"figures": {name: summary_of([runs[name] for runs in rounds]) for name in turns}}


def _measure(tree: Path, bytecode: str) -> Figures:
    """Starts `taskq up` from these sources, and returns its memory once it is idle."""
    with _running(tree, bytecode) as supervisor:
        figures = _memory_of(supervisor)
        while True:
            time.sleep(_PAUSE_SECS)
            earlier_mib = figures["total_mib"]
            figures = _memory_of(supervisor)
            if abs(figures["total_mib"] - earlier_mib) < _SETTLED_MIB:
                return figures


@contextmanager
def _running(tree: Path, bytecode: str) -> Iterator[psutil.Process]:
    """Yields the process of `taskq up` once its gateway and its worker have started."""
    variables = {name: text for name, text in os.environ.items() if not name.startswith("TASKQ_")}
    variables.pop("PYTHONDONTWRITEBYTECODE", None)
    variables |= {f"TASKQ_{setting}": str(free_port()) for setting in _PORT_SETTINGS}
    variables["TASKQ_BUILD"] = os.environ.get("TASKQ_BUILD", "")
    variables["PYTHONPATH"] = str(tree)
    variables["PYTHONPYCACHEPREFIX"] = bytecode
    port = free_port()
    command = [sys.executable, str(Path(sys.executable).with_name("taskq")), "up", "shop:app"]
    command += [f"--port={port}", f"--concurrency={SLOT_COUNT}"]
    with tempfile.TemporaryDirectory(prefix="taskq-idle-") as folder:
        Path(folder, "shop.py").write_text(_app_of_readme(), "utf-8")
        log = Path(folder, "log")
        with log.open("w") as output:
            # The scratch folders of the killed processes are removed with `folder`.
            variables["TMPDIR"] = folder
            process = subprocess.Popen(
                command, cwd=folder, env=variables, stdout=output, stderr=output
            )
        try:
            deadline = time.monotonic() + START_SECS
            while not _has_started(port, log):
                if process.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"taskq up did not start:\n{log.read_text()[-2000:]}")
                time.sleep(_PAUSE_SECS)
            yield psutil.Process(process.pid)
        finally:
            kill(process)


def _app_of_readme() -> str:
    """Returns the first Python program of the README."""
    found = re.search(r"```python\n(.*?)```", (ROOT / "README.md").read_text("utf-8"), re.DOTALL)
    assert found is not None
    return found[1]


def _has_started(port: int, log: Path) -> bool:
    """Returns whether the gateway serves, and a worker has registered."""
    if "the gateway serves" not in log.read_text():
        return False
    with taskq.Client(f"taskq://{HOST}:{port}") as client:
        return bool(client.workers())


def _memory_of(supervisor: psutil.Process) -> Figures:
    """Returns the PSS of each part of `taskq up`, and their sum."""
    # The node starts before the worker.
    broker, worker = sorted(supervisor.children(), key=psutil.Process.create_time)
    parts = {
        "supervisor": [supervisor],
        "broker": [broker],
        "gateway": broker.children(),
        "worker": with_children([worker.pid]),
    }
    sizes = Counter[str]()
    for name, processes in parts.items():
        sizes[name] = sum(process.memory_full_info().pss for process in processes)
    sizes["total"] = sizes.total()
    return {f"{name}_mib": size / MIB for name, size in sizes.items()}
