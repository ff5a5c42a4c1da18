"""Formats all runs of `bench.peers` as Markdown tables for the terminal."""

from collections.abc import Iterator
from statistics import median

from bench.report.markdown import Row, each_run, goal, head, line, ratios, shown

PARTS = ("plain", "submits", "batches")
OURS, SINGLE_CALLS = "taskq", "taskq, a call for each task"
# Against Celery: the least rate of the loop, and the longest time from a submit to its result.
LOOP_GOAL, TRIP_GOAL = 1.5, 0.7
# The least rate of submits in a pipeline, against that of the loop.
PIPELINE_GOAL = 10
# The longest time of one submit alone, against RabbitMQ's.
SUBMIT_GOAL = 0.8
# The least rate of batches against that of the best peer, by bytes of payload.
RATIO_GOALS = {"100": 2.0, "1024": 1.5}
START_GOALS_MS = {"p50": 2, "p99": 10}


def tables(row: Row) -> list[str]:
    """Lines, of which the last is empty."""
    if row["part"] == "further":
        return [*_further(row), ""]
    versions = "; ".join(f"{name} ({version})" for name, version in sorted(row["versions"].items()))
    table = {"plain": _plain, "submits": _submits, "batches": _batches}[row["part"]]
    command = f"`python -m bench.peers --only {row['part']}`"
    return [f"{command} at {row['commit']}: {versions}.", "", *table(row), ""]


def by_rate(figures: Row) -> list[tuple[str, Row]]:
    """The systems with their figures, the fastest first."""
    return sorted(figures.items(), key=lambda pair: -pair[1]["rate"])


def against(figures: Row, name: str, figure: str) -> list[float]:
    """taskq's figure in each run, divided by that of the named system."""
    return ratios(each_run(figures[OURS], figure), each_run(figures[name], figure))


def _cells(figures: Row, name: str, figure: str, form: str) -> list[str]:
    """A system's figure in each run, and taskq's against it."""
    factors = "" if name == OURS else f"{shown(against(figures, name, figure), '.2f')} x"
    return [shown(each_run(figures[name], figure), form), factors]


def _goal(factors: list[float], *, least: float = 0, most: float = 0) -> str:
    """The median of the runs decides."""
    middle = median(factors)
    return goal(f"{least or most} x", middle >= least if least else middle <= most)


def _plain(row: Row) -> Iterator[str]:
    figures = row["plain"]
    yield from head("plain program", "system", "each run", "taskq against it", "goal")
    for text, figure, form, bound in (
        ("tasks done a second, a loop of submits", "rate", ",.0f", {"least": LOOP_GOAL}),
        ("from a submit to its result, ms", "trip_ms", ".2f", {"most": TRIP_GOAL}),
        ("a submit of the loop, ms", "submit_ms", ".2f", {}),
        ("CPU for a task of the loop, us: servers", "nodes_us", ",.0f", {}),
        ("worker", "worker_us", ",.0f", {}),
        ("caller", "caller_us", ",.0f", {}),
    ):
        for name in sorted(figures, key=lambda one: (one != OURS, one)):
            has_goal = bound and not name.startswith(OURS)
            wanted = _goal(against(figures, name, figure), **bound) if has_goal else ""
            yield line(text * (name == OURS), name, *_cells(figures, name, figure, form), wanted)
    if "pipeline_rate" in (ours := figures[OURS]):
        times, rates = each_run(ours, "pipeline_submit_ms"), each_run(ours, "pipeline_rate")
        faster = ratios(each_run(ours, "submit_ms"), times)
        cells = shown(times, ".3f"), f"{shown(faster, '.1f')} x the loop's rate"
        yield line("a submit in a pipeline, ms", OURS, *cells, _goal(faster, least=PIPELINE_GOAL))
        faster = ratios(rates, each_run(ours, "rate"))
        cells = shown(rates, ",.0f"), f"{shown(faster, '.1f')} x the loop's rate"
        yield line("tasks done a second, a pipeline", OURS, *cells, "")


def _submits(row: Row) -> Iterator[str]:
    yield from head(
        "connections", "system", "submits/s", "p50 of each run, ms", "taskq against it", "goal"
    )
    for count in sorted(row["submits"], key=int):
        figures = row["submits"][count]
        for name, one in by_rate(figures):
            wanted = ""
            if (count, name) == ("1", "RabbitMQ"):
                wanted = _goal(against(figures, name, "p50_ms"), most=SUBMIT_GOAL)
            cells = _cells(figures, name, "p50_ms", ".2f")
            yield line(count, name, f"{one['rate']:,.0f}", *cells, wanted)


def _batches(row: Row) -> Iterator[str]:
    yield from head(
        "payload", "system", "life cycles/s", "taskq against it", "goal", "CPU: nodes, clients"
    )
    for size, least in RATIO_GOALS.items():
        figures = row["life_cycles"][size]
        best = next((name for name, _ in by_rate(figures) if not name.startswith(OURS)), "")
        for name, one in by_rate(figures):
            yield line(
                f"{size} B",
                name,
                *_cells(figures, name, "rate", ",.0f"),
                _goal(against(figures, name, "rate"), least=least) if name == best else "",
                f"{one['nodes_us']:.0f}, {one['clients_us']:.0f} us",
            )


def _further(row: Row) -> Iterator[str]:
    yield f"`python -m bench.peers --further` at {row['commit']}: taskq {row['build']}, 100 B."
    yield ""
    yield from head("load", "measured", "goal")
    for name, most in START_GOALS_MS.items():
        taken = row["start_delay"][f"{name}_ms"]
        text = f"from submit to the start of the run, at 1,000 tasks/s: {name}"
        yield line(text, f"{taken:.1f} ms", goal(f"{most} ms", taken <= most))
    for name, text in (
        ("plain", "short queue"),
        ("large", "claims of 100 instead of 10"),
        ("idle", f"beside {row['idle']['count']:,} idle workers"),
        ("waiting", f"with {row['waiting']['count']:,} tasks waiting"),
        ("retention", "retention is full: each task that ends removes another"),
    ):
        one = row[name]
        yield line(text, f"{one['rate']:,.0f} life cycles/s, nodes {one['nodes_us']:.0f} us", "")
