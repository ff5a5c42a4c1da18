"""A measurement of `bench.peers` as Markdown, for the terminal and for RESULTS.md. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from bench.report.markdown import Row, goal, head, line

# taskq's rate against that of the better peer, by bytes of payload.
RATIO_GOALS = {"100": 2.0, "1024": 1.5}
START_GOALS_MS = {"p50": 2, "p99": 10}


def tables(row: Row) -> list[str]:
    """Lines, of which the last is empty."""
    if row["part"] == "further":
        return [*_further(row), ""]
    return [*_life_cycles(row), "", *_submits(row), ""]


def by_rate(figures: Row) -> list[tuple[str, Row]]:
    """The systems with their figures, the fastest first."""
    return sorted(figures.items(), key=lambda pair: -pair[1]["rate"])


def _life_cycles(row: Row) -> Iterator[str]:
    versions = ", ".join(f"{name} {version}" for name, version in row["versions"].items())
    yield (
        f"`python -m bench.peers` at {row['commit']}: {versions}. Three nodes each, default"
        f" settings, medians of {row['rounds']} turns. NATS confirms without syncing."
    )
    yield ""
    yield from head(
        "payload", "system", "life cycles/s", "of the better peer", "goal", "CPU: nodes, clients"
    )
    for size, least in RATIO_GOALS.items():
        for name, one in by_rate(row["life_cycles"][size]):
            yield line(
                f"{size} B",
                name,
                f"{one['rate']:,.0f}",
                f"{one['ratio']:.2f} x",
                goal(f"{least} x", one["ratio"] >= least) if name == "taskq" else "",
                f"{one['nodes_us']:.0f}, {one['clients_us']:.0f} us",
            )


def _submits(row: Row) -> Iterator[str]:
    names = sorted(row["versions"], reverse=True)
    yield from head("connections, one submit at a time: rate, p50", *names, "goal")
    for count in sorted(row["submits"], key=int):
        of = row["submits"][count]
        cells = [f"{of[name]['rate']:,.0f}/s, {of[name]['p50_ms']:.2f} ms" for name in names]
        wanted = goal("p50 as RabbitMQ", of["taskq"]["p50_ms"] <= of["RabbitMQ"]["p50_ms"])
        yield line(count, *cells, wanted if count == "1" else "")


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
