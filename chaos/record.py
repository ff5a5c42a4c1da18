"""Stores the result of each experiment as a line of JSON, and regenerates `RESULTS.md`."""

import fcntl
import json
import os
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any

from chaos.page import case, counts_for, has_open_failure, page, reached
from chaos.stamp import stamp

if TYPE_CHECKING:
    from chaos.live.kill import Run
    from chaos.sim.seed import Outcome

HERE = Path(__file__).parent
RESULTS = HERE / "results"
PAGE = HERE / "RESULTS.md"
# The runs of these experiments add up. In all others, a run replaces the earlier runs of its case.
ADDED_UP = frozenset({"chaos", "sim"})
# The faults in simulated clusters that the page counts.
COUNTED = ("kill", "power cut")


def summary(run: Run) -> dict[str, Any]:
    """One line about a run of kills. Times in seconds; `in_flight`: unanswered writes at each
    kill of a serving node."""
    history = run.history
    served = [kill for kill in history.kills if kill.served]
    starts = [kill for kill in history.kills if kill.first_reply_secs is not None]
    return {
        **stamp(),
        "seed": run.seed,
        "rounds": run.rounds,
        "wall_secs": round(run.wall_secs, 1),
        "kills": dict(Counter(kill.phase for kill in history.kills)),
        "in_flight": [kill.writes_in_flight for kill in served],
        "calls": _outcomes(run),
        "tasks": dict(history.final.states) if history.final else {},
        "serving_secs": spread(kill.serving_secs or 0.0 for kill in starts),
        "first_reply_secs": spread(kill.first_reply_secs or 0.0 for kill in starts),
        "violations": len(run.violations),
        "first_violations": run.violations[:5],
    }


def _outcomes(run: Run) -> dict[str, dict[str, int]]:
    counts: dict[str, Counter[str]] = {}
    for call in run.history.calls:
        counts.setdefault(call.kind, Counter())[call.code or call.outcome] += 1
    return {kind: dict(sorted(counter.items())) for kind, counter in sorted(counts.items())}


def sim_summary(outcomes: Sequence[Outcome], seeds: range, wall_secs: float) -> dict[str, Any]:
    """One line about simulated seeds, of which `outcomes` were run. Times in seconds; `broken`:
    the seeds in which a promise was broken, and how."""
    counts: Counter[str] = Counter()
    for outcome in outcomes:
        counts.update(outcome.counts)
    return {
        **stamp(),
        "seeds": [seeds.start, seeds.stop],
        "run": len(outcomes),
        "nodes": dict(sorted(Counter(str(one.nodes) for one in outcomes).items())),
        "wall_secs": round(wall_secs, 1),
        "cpu_secs": round(sum(one.cpu_secs for one in outcomes), 1),
        "virtual_secs": round(sum(one.virtual_secs for one in outcomes)),
        "counts": dict(sorted(counts.items())),
        "broken": {str(one.seed): one.broken[:300] for one in outcomes if one.broken},
    }


def sim_kept(row: Mapping[str, Any]) -> dict[str, Any]:
    """What is kept of a summary of simulated seeds: what the page tells."""
    names = ("when", "version", "commit", "machine", "seeds", "run", "virtual_secs", "broken")
    counts = {name: row["counts"].get(name, 0) for name in COUNTED}
    return {**{name: row[name] for name in names}, "counts": counts | reached(row["counts"])}


def spread(values: Iterable[float]) -> dict[str, float]:
    """Median, 99th percentile and maximum."""
    found = sorted(values)
    if not found:
        return {}
    at = min(len(found) - 1, int(len(found) * 0.99))
    numbers = {"p50": median(found), "p99": found[at], "max": found[-1]}
    return {name: round(value, 3) for name, value in numbers.items()}


def append(name: str, row: Mapping[str, Any]) -> None:
    """Adds a run to results/`name`.jsonl, drops the runs it replaces, and regenerates the page.

    Several experiments may call this at once.
    """
    with _locked():
        kept = [old for old in rows(name) if not _is_replaced(name, old, row)]
        lines = [json.dumps(run, sort_keys=True) + "\n" for run in (*kept, row)]
        (RESULTS / f"{name}.jsonl").write_text("".join(lines))
        PAGE.write_text(page(results()))


def _is_replaced(name: str, old: Mapping[str, Any], new: Mapping[str, Any]) -> bool:
    """Returns whether a new run replaces an old one. An open failure outlasts even a release."""
    if has_open_failure(old):
        return False
    if not counts_for(old, new["version"]):
        return True
    return name not in ADDED_UP and case(old) == case(new)


@contextmanager
def _locked() -> Iterator[None]:
    folder = os.open(RESULTS, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)
        yield
    finally:
        os.close(folder)


def rows(name: str) -> list[dict[str, Any]]:
    """The lines of results/`name`.jsonl, oldest first; none where there is no such file."""
    return [json.loads(line) for line in results().get(name, "").splitlines() if line]


def results() -> dict[str, str]:
    """The content of each file of results, by name."""
    return {path.stem: path.read_text() for path in sorted(RESULTS.glob("*.jsonl"))}


if __name__ == "__main__":
    PAGE.write_text(page(results()))
