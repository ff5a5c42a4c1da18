"""Measures listings among many stored tasks: `python -m bench.listing [--kept 1000000]`.

The benchmark fills a state on disk with completed tasks, using the same code as a node. Ten tasks
have another queue, ten have another name, and ten are cancelled.

For each query, the store is reopened five times. The result is the median time of the first query
after opening, and the median of the following queries. The goal is 50 ms for both.
"""

import argparse
import cProfile
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from bench.machine_costs import Load, Node
from bench.report.alone import LISTING_GOAL_MS
from bench.report.record import finish
from cluster.replication.state.overlay import Overlay
from cluster.storage.state.state_store import StateStore
from taskq import commands
from taskq.levels import LEVEL_MAX
from taskq.machine.machine import Machine
from taskq.results import TaskState

PASS_COUNT = 10_000  # tasks between two writes to the disk
FEW = 10
START_COUNT = 5
ASK_COUNT = 20  # after each start
CANCELLED = int(TaskState.CANCELLED)
QUESTIONS = {
    "by queue": commands.ListTasks("few"),
    "by name": commands.ListTasks(name="rare"),
    "by state": commands.ListTasks(state=CANCELLED),
    "by queue and state": commands.ListTasks("q", CANCELLED),
    "by queue and name": commands.ListTasks("q", name="rare"),
}


def fill(node: Node, kept: int) -> int:
    """`kept` completed tasks, and the few that are looked for, spread among them; how few."""
    load, profile = Load(single=False), cProfile.Profile()
    every, few = max(kept // PASS_COUNT // FEW, 1), 0
    for number in range(kept // PASS_COUNT):
        steps = list(load.entries(PASS_COUNT))
        if number % every == 0 and few < FEW:
            steps.append(("few", load.entry(_few(load))))
            few += 1
        node.run(steps, profile, "")
        sys.stderr.write(f"\r{(number + 1) * PASS_COUNT} tasks")
    sys.stderr.write("\n")
    return few


def _few(load: Load) -> list[object]:
    stopped = load.ids.next()
    return [
        commands.SubmitTask(load.ids.next(), "few", "f", delay_ms=10**9),
        commands.SubmitTask(load.ids.next(), "q", "rare", delay_ms=10**9),
        commands.SubmitTask(stopped, "q", "f", delay_ms=10**9),
        commands.CancelTask(stopped),
    ]


def ask(folder: Path, question: commands.ListTasks, few: int) -> list[float]:
    """How many ms each of some answers took after a start."""
    store = StateStore.open(folder)
    machine = Machine(Overlay(store))
    spent = []
    for _ in range(ASK_COUNT):
        start = time.perf_counter()
        page = machine.ask(question)
        spent.append((time.perf_counter() - start) * 1_000)
        assert len(page.tasks) == few, (question, len(page.tasks))
        assert page.after is None
    store.close()
    return spent


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kept", type=int, default=1_000_000)
    parser.add_argument("--no-keep", action="store_true", help="do not add it to the results")
    given = parser.parse_args()
    kept = given.kept
    found = {}
    with tempfile.TemporaryDirectory() as directory:
        folder = Path(directory) / "state"
        store = StateStore.open(folder)
        few = fill(Node(store, LEVEL_MAX), kept)
        store.close()
        for name, question in QUESTIONS.items():
            spent = [ask(folder, question, few) for _ in range(START_COUNT)]
            first = median(one[0] for one in spent)
            later = median(ms for one in spent for ms in one[1:])
            found[name] = [round(first, 2), round(later, 2)]
            firsts = ", ".join(f"{one[0]:.1f}" for one in spent)
            print(f"{name:>20}: first {first:7.2f} ms ({firsts}), then {later:7.2f} ms")
    finish("listing", {"listing": found, "kept": kept}, keep=not given.no_keep)
    sys.exit(any(max(both) > LISTING_GOAL_MS for both in found.values()))


if __name__ == "__main__":
    main()
