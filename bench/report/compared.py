"""Builds the rows of RESULTS.md that compare taskq with another system."""

from collections.abc import Iterator

from bench.peers.tables import OURS, SINGLE_CALLS
from bench.report.lines import Line, compared_line
from bench.report.markdown import Row, size_text

_RATE = "{rate:,.0f}/s"
# The variants of `bench.workers` with flow control.
_FLOW_CONTROL = {
    "taskq_beside": "if another task has lanes",
    "taskq_lanes": "in lanes",
    "taskq_limit": "under a limit",
}


def batches(row: Row) -> Iterator[Line]:
    for size in sorted(row["life_cycles"], key=int):
        figures = row["life_cycles"][size]
        yield compared_line(
            f"a fresh cluster: tasks of {size_text(int(size))} submitted, claimed and completed in"
            " batches",
            figures,
            "rate",
            _RATE,
            note=f" ({figures[SINGLE_CALLS]['rate']:,.0f}/s with a call for each task)",
        )


def submits(row: Row) -> Iterator[Line]:
    figures = row["submits"]
    yield compared_line("one submit at a time, p50", figures["1"], "p50_ms", "{p50_ms:.2f} ms")
    yield compared_line("single submits on 64 connections", figures["64"], "rate", _RATE)


def plain(row: Row) -> Iterator[Line]:
    figures = row["plain"]
    ours = figures[OURS]
    yield compared_line(
        "a loop of `submit()`, a worker with four processes, all results read",
        figures,
        "rate",
        _RATE,
        note=f" ({ours['pipeline_rate']:,.0f}/s in a pipeline)",
    )
    yield compared_line(
        "from `submit()` to its result, p50", figures, "trip_ms", "{trip_ms:.1f} ms"
    )
    speedup = ours["submit_ms"] / ours["pipeline_submit_ms"]
    yield Line(
        "the time of each `submit()` in a loop",
        f"{ours['submit_ms']:.2f} ms; {ours['pipeline_submit_ms']:.3f} ms in a pipeline, which is"
        f" {speedup:.0f} x the rate",
    )


def workers(row: Row) -> Iterator[Line]:
    figures = {result["worker"]: result for result in row["workers"] + row["lanes"]}
    what = "no-op tasks run by a worker with two slots"
    yield compared_line(f"{what}; the rivals' Redis keeps nothing on disk", figures, "rate", _RATE)
    plain_rate = figures[OURS]["rate"]
    variants = []
    for name, condition in _FLOW_CONTROL.items():
        if name in figures:
            rate = figures[name]["rate"]
            variants.append(f"{rate:,.0f}/s ({rate / plain_rate:.2f} x) {condition}")
    if variants:
        yield Line(f"{what}, with flow control", "; ".join(variants))


def preload(row: Row) -> Iterator[Line]:
    figures = row["figures"]
    for what, key, form, quantity in (
        ("memory (PSS) of a worker with a heavy app", "pss_mib", "{pss_mib:,.0f} MiB", "memory"),
        ("CPU time of that worker's start", "cpu_secs", "{cpu_secs:.1f} s", "time"),
    ):
        without = form.format_map(figures["taskq without --preload"])
        note = f" with `--preload` ({without} without)"
        yield compared_line(what, figures, key, form, quantity=quantity, note=note)


def steps(row: Row) -> Iterator[Line]:
    figures = row["figures"]
    yield compared_line("workflows of ten steps, 16 at a time", figures, "rate", "{rate:,.1f}/s")
    yield compared_line("one such workflow alone", figures, "alone_ms", "{alone_ms:.1f} ms")


def fan_out(row: Row) -> Iterator[Line]:
    what = "a fan-out of 1,000 tasks with a callback"
    yield compared_line(what, row["figures"], "secs", "{secs:.2f} s")


def talking(row: Row) -> Iterator[Line]:
    yield compared_line(
        "200 consecutive asks (updates) of one workflow, p50",
        row["figures"],
        "ask_ms",
        "{ask_ms:.1f} ms (first 20: {first_ms:.1f} ms, last 20: {last_ms:.1f} ms)",
    )
    yield compared_line(
        "reading a workflow's value (a query), p50", row["figures"], "read_ms", "{read_ms:.2f} ms"
    )
