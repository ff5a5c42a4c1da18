"""Formats all runs of `bench.workflows` as Markdown tables for the terminal."""

from collections.abc import Iterator
from statistics import median

from bench.report.markdown import Row, each_run, goal, head, line, ratios, shown

PARTS = ("steps", "fan-out", "talking", "waits", "sleepers", "plain")
OURS, DBOS, CELERY, TEMPORAL = "taskq", "DBOS on PostgreSQL", "Celery on Redis", "Temporal"
# The least rates against that of the best peer.
STEPS_GOAL, FAN_OUT_GOAL = 3, 10
WAKE_GOAL_MS = 10
# The longest time of 1,000 waits in a row, against that of 100.
WAITS_GOAL = 20
MEMORY_GOAL_MIB = 300
# The most processor time of a plain task, against that of a version without workflows.
PLAIN_GOAL = 1.03


def tables(row: Row) -> list[str]:
    """Lines, of which the last is empty."""
    versions = "; ".join(f"{name} {version}" for name, version in sorted(row["versions"].items()))
    table = dict(zip(PARTS, (_steps, _fan_out, _talking, _waits, _sleepers, _plain), strict=True))
    command = f"`python -m bench.workflows --only {row['part']}`"
    return [f"{command} at {row['commit']}: {versions}.", "", *table[row["part"]](row), ""]


def _names(figures: Row) -> list[str]:
    """taskq, and then the others, the fastest first."""
    return sorted(figures, key=lambda name: (name != OURS, -figures[name]["rate"]))


def _best_peer(figures: Row) -> str:
    return next((name for name in _names(figures) if not name.startswith(OURS)), "")


def _compared(
    figures: Row, title: str, figure: str, form: str, rival: str, least: float
) -> Iterator[str]:
    """A line for each system. The median of the runs decides the goal against `rival`."""
    ours = each_run(figures[OURS], figure)
    for name in _names(figures):
        theirs = each_run(figures[name], figure)
        faster = ratios(ours, theirs) if figure == "rate" else ratios(theirs, ours)
        against = "" if name == OURS else f"{shown(faster, '.2f')} x"
        wanted = goal(f"{least} x", median(faster) >= least) if name == rival else ""
        yield line(title * (name == OURS), name, shown(theirs, form), against, wanted)


def _steps(row: Row) -> Iterator[str]:
    figures, best = row["figures"], _best_peer(row["figures"])
    yield from head("workflows of ten steps", "system", "each run", "taskq is faster", "goal")
    yield from _compared(figures, "a second, 16 at a time", "rate", ",.0f", best, STEPS_GOAL)
    yield from _compared(figures, "one alone, ms", "alone_ms", ".1f", DBOS, 1)


def _fan_out(row: Row) -> Iterator[str]:
    figures, best = row["figures"], _best_peer(row["figures"])
    yield from head("fan-out", "system", "each run", "taskq is faster", "goal")
    yield from _compared(
        figures, "1,000 tasks and a callback, s", "secs", ".2f", best, FAN_OUT_GOAL
    )


def _talking(row: Row) -> Iterator[str]:
    yield from head("talking to a workflow", "system", "each run", "taskq is faster", "goal")
    for title, figure, rival in (
        ("an ask or update, ms", "ask_ms", TEMPORAL),
        ("the first 20 of the 200", "first_ms", ""),
        ("the last 20", "last_ms", ""),
        ("a read or query, ms", "read_ms", TEMPORAL),
    ):
        yield from _compared(row["figures"], title, figure, ".1f", rival, 1)


def _waits(row: Row) -> Iterator[str]:
    yield from head("waits", "system", "each run", "goal")
    for name in _names(row["figures"]):
        figures = row["figures"][name]
        for count in 1, 10, 100:
            taken = each_run(figures, f"wake_{count}_ms")
            wanted = goal(f"{WAKE_GOAL_MS} ms", median(taken) <= WAKE_GOAL_MS)
            title = f"from the end of the last child of {count} until its parent goes on, ms"
            yield line(title, name, shown(taken, ".1f"), wanted)
        many = each_run(figures, "sleeps_1000_secs")
        longer = ratios(many, each_run(figures, "sleeps_100_secs"))
        text = f"{shown(many, '.2f')} s, which is {shown(longer, '.1f')} x the time of 100"
        wanted = goal(f"{WAITS_GOAL} x", median(longer) <= WAITS_GOAL)
        yield line("1,000 sleeps in a row", name, text, wanted)


def _sleepers(row: Row) -> Iterator[str]:
    yield from head(f"{row['count']:,}", "most memory of a node", "goal", "each start, s", "goal")
    starts = {name: each_run(one, "secs") for name, one in row["figures"].items()}
    for name, title in ("sleeping", "sleeping workflows"), ("waiting", "waiting tasks"):
        figures, is_judged = row["figures"][name], name == "sleeping"
        memory = max(figures["memory_mib"], *each_run(figures, "memory_mib"))
        longer = median(ratios(starts[name], starts["waiting"]))
        yield line(
            title,
            f"{memory:.0f} MiB",
            goal(f"{MEMORY_GOAL_MIB} MiB", memory < MEMORY_GOAL_MIB) * is_judged,
            shown(starts[name], ".2f") + f", which is {longer:.2f} x" * is_judged,
            goal("1 x", longer <= 1) * is_judged,
        )


def _plain(row: Row) -> Iterator[str]:
    yield from head("a plain task in batches", "CPU of the nodes, us", "taskq against it", "goal")
    ours = each_run(row["figures"][OURS], "nodes_us")
    for name in _names(row["figures"]):
        theirs = each_run(row["figures"][name], "nodes_us")
        more, is_other = ratios(ours, theirs), name != OURS
        wanted = goal(f"{PLAIN_GOAL} x", median(more) <= PLAIN_GOAL)
        yield line(
            name, shown(theirs, ".1f"), f"{shown(more, '.2f')} x" * is_other, wanted * is_other
        )
