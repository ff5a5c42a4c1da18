"""The parts that time an ordinary program: `asks`, `children`, `loop` and `imports`."""

import os
import resource
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from bench.peers import plain
from bench.peers.comparison import medians_of
from bench.peers.loads import Figures
from bench.report.markdown import Row
from bench.speed.plan import Plan
from bench.workflows import systems
from bench.workflows.programs.loads import AT_ONCE
from bench.workflows.tables import TEMPORAL

_ASK_COUNT = 1_000
# Asks of another workflow beforehand. A cold start would flatter the ratio of last to first.
_WARM_UP_ASK_COUNT = 20
_CHILD_COUNT = 1_000
# Loads in which parents compete with their children for the slots of one worker.
_CROWDS = (
    {"parents": 1, "slots": 1, "child_ms": 0},
    {"parents": 4, "slots": 2, "child_ms": 0},
    {"parents": 3, "slots": 4, "child_ms": 20},
)
# The children of each such parent. Only those after the first 100 can make it linger.
_CROWD_CHILD_COUNT = 250
# Short loads vary more, so they get this many turns in each round.
_SHORT_TURNS = 3
# The arguments of Python for each figure.
_COMMANDS = {
    "python_ms": ["-c", "pass"],
    "import_ms": ["-c", "import taskq; taskq.App(queue='shop')"],
    "help_ms": [str(Path(sys.executable).with_name("taskq")), "--help"],
}


def asks(plan: Plan) -> Row:
    """Measures a long row of asks of one workflow, and of updates in Temporal."""
    count = plan.scaled(_ASK_COUNT)
    with ExitStack() as stack:
        running = {name: systems.on_taskq(stack, tree) for name, tree in plan.trees.items()}
        if plan.has_peers:
            running |= systems.start_peers(stack, systems.FOLDER, [TEMPORAL])
        for program in running.values():
            program.run(f"asks {_WARM_UP_ASK_COUNT}")
        turns = {name: partial(program.run, f"asks {count}") for name, program in running.items()}
        return {
            "count": count,
            "versions": {name: program.version for name, program in running.items()},
            "figures": medians_of(turns, plan.rounds),
        }


def children(plan: Plan) -> Row:
    """Measures workflows with consecutive children: alone, and with too few slots."""
    count = plan.scaled(_CHILD_COUNT)
    few_count = max(count // 10, 1)
    crowd_count = plan.scaled(_CROWD_CHILD_COUNT)
    load = f"children {few_count} {count}"
    row = {"count": count, "few_count": few_count, "figures": _in_turns(plan, load, AT_ONCE)}
    crowds = []
    for crowd in _CROWDS:
        load = f"parents {crowd['parents']} {crowd_count} {crowd['child_ms']}"
        figures = _in_turns(plan, load, crowd["slots"])
        crowds.append({**crowd, "count": crowd_count, "figures": figures})
    return row | {"crowds": crowds}


def _in_turns(plan: Plan, load: str, slot_count: int) -> Row:
    """Runs a load of `with_taskq.py` on each version, with a worker that has so many slots."""
    with ExitStack() as stack:
        turns = {
            name: partial(systems.on_taskq(stack, tree, slot_count).run, load)
            for name, tree in plan.trees.items()
        }
        return medians_of(turns, plan.rounds)


def loop(plan: Plan) -> Row:
    """Measures a loop of `submit()` whose results are all read."""
    with ExitStack() as stack:
        turns = {name: plain.on_taskq(stack, tree).loop for name, tree in plan.trees.items()}
        return {"figures": medians_of(turns, plan.rounds * _SHORT_TURNS)}


def imports(plan: Plan) -> Row:
    """Measures the processor time of whole processes that import taskq."""
    with tempfile.TemporaryDirectory(prefix="taskq-imports-") as folder:
        turns = {name: partial(_start_costs, tree, folder) for name, tree in plan.trees.items()}
        for turn in turns.values():
            turn()  # writes the bytecode
        return {"figures": medians_of(turns, plan.rounds * _SHORT_TURNS)}


def _start_costs(tree: Path, folder: str) -> Figures:
    variables = {**os.environ, "PYTHONPATH": str(tree), "PYTHONPYCACHEPREFIX": folder}
    variables.pop("PYTHONDONTWRITEBYTECODE", None)
    figures = {}
    for name, arguments in _COMMANDS.items():
        command = [sys.executable, *arguments]
        before = _children_cpu_secs()
        subprocess.run(command, cwd=folder, env=variables, stdout=subprocess.DEVNULL, check=True)
        figures[name] = (_children_cpu_secs() - before) * 1000
    return figures | {"rate": 1000 / figures["import_ms"]}


def _children_cpu_secs() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
