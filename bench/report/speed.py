"""Builds the rows of RESULTS.md for `bench.speed`.

If a result includes a comparison with another version of taskq, `against` names that version.
"""

from __future__ import annotations

from collections.abc import Iterator
from statistics import median

from bench.peers.tables import OURS, against
from bench.report.markdown import Goal, Line, Row, each_run, ratios
from bench.workflows.tables import TEMPORAL

# Follows a version's name in the figures of its fresh cluster.
FRESH = ", fresh"
_WRITTEN_MAX = 2.2
_SUBMIT_MS_MAX = 250
_ASK_GROWTH_MAX = 1.2
_START_SHARE_MAX = 0.5


def aged(row: Row) -> Iterator[Line]:
    figures = row["figures"]
    summaries = {
        name: {**figures[name], "fresh_rate": figures[name + FRESH]["rate"]}
        for name in _versions(row)
    }
    peers = [name for name in figures if not name.startswith(OURS)]
    peers.sort(key=lambda name: -figures[name]["rate"])
    goals = _rate_goals(row, 1.5)
    if peers:
        lead = min(median(against(figures, name, "rate")) for name in peers)
        goals.append((f"faster than every rival that syncs; it is {lead:.2f} x", lead > 1))
    yield Line(
        f"an aged cluster: {row['waiting']:,} wait in 20 queues, mixed payloads, full retention",
        _described(row, summaries, "{rate:,.0f}/s; {fresh_rate:,.0f}/s when fresh"),
        goals,
        "; ".join(f"{name}: {figures[name]['rate']:,.0f}/s" for name in peers),
    )


def large_batches(row: Row) -> Iterator[Line]:
    figures = row["figures"]
    is_met = figures[OURS]["written"] <= _WRITTEN_MAX
    form = "{rate:,.0f}/s; {written_1:.2f}, {written_2:.2f} and {written_3:.2f} bytes"
    yield Line(
        "batches of 10 KiB; what each node writes for a byte of payload",
        _described(row, figures, form),
        [*_rate_goals(row, 1.5), (f"at most {_WRITTEN_MAX} bytes on each node", is_met)],
    )


def many_queues(row: Row) -> Iterator[Line]:
    summaries = {
        name: {**summary, "worst_ms": max(each_run(summary, "longest_submit_ms"))}
        for name, summary in row["figures"].items()
    }
    is_met = summaries[OURS]["worst_ms"] <= _SUBMIT_MS_MAX
    yield Line(
        f"tasks completed while {row['waiting']:,} wait in 1,000 queues; uuid4 ids",
        _described(row, summaries, "{rate:,.0f}/s; the slowest submit {worst_ms:,.0f} ms"),
        [*_rate_goals(row, 1.3), (f"at most {_SUBMIT_MS_MAX} ms for every submit", is_met)],
    )


def asks(row: Row) -> Iterator[Line]:
    figures = row["figures"]
    form = "the first 20 {first_ms:.1f} ms, the last 20 {last_ms:.1f} ms"
    growth = median(ratios(each_run(figures[OURS], "last_ms"), each_run(figures[OURS], "first_ms")))
    goals = [_time_goal(growth, _ASK_GROWTH_MAX, "the first asks")]
    rival = ""
    if TEMPORAL in figures:
        ratio = median(against(figures, TEMPORAL, "last_ms"))
        goals.append(_time_goal(ratio, 1, "Temporal's last updates"))
        rival = f"Temporal's update, on one SQLite: {form.format_map(figures[TEMPORAL])}"
    what = f"{row['count']:,} asks of one workflow in a row, p50"
    yield Line(what, _described(row, figures, form), goals, rival)


def loop(row: Row) -> Iterator[Line]:
    yield Line(
        "a loop of `submit()`, all results read",
        _described(row, row["figures"], "{rate:,.0f} tasks/s"),
        _rate_goals(row, 1.2),
    )


def imports(row: Row) -> Iterator[Line]:
    figures = row["figures"]
    for what, figure, form in (
        ("`import taskq` with an `App`", "import_ms", "{import_ms:.0f} ms"),
        ("`taskq --help`", "help_ms", "{help_ms:.0f} ms"),
    ):
        goals = []
        if "against" in row:
            ratio = median(against(figures, row["against"], figure))
            goals.append(_time_goal(ratio, _START_SHARE_MAX, row["against"]))
        text = _described(row, figures, form)
        yield Line(f"processor time of {what}, including Python's start", text, goals)


LINES = {
    "aged": aged,
    "batches-10k": large_batches,
    "many-queues": many_queues,
    "asks": asks,
    "loop": loop,
    "imports": imports,
}


def _versions(row: Row) -> list[str]:
    return [OURS, row["against"]] if "against" in row else [OURS]


def _described(row: Row, summaries: Row, form: str) -> str:
    """Formats the figures of this version, and in brackets those of the other one."""
    text = form.format_map(summaries[OURS])
    if "against" in row:
        text += f" ({row['against']}: {form.format_map(summaries[row['against']])})"
    return text


def _rate_goals(row: Row, least: float) -> list[Goal]:
    """Returns the goal for the gain over the other version, if one was measured."""
    if "against" not in row:
        return []
    ratio = median(against(row["figures"], row["against"], "rate"))
    text = f"at least {least:g} x the rate of {row['against']}; it is {ratio:.2f} x"
    return [(text, ratio >= least)]


def _time_goal(ratio: float, most: float, other: str) -> Goal:
    return f"at most {most:g} x the time of {other}; it is {ratio:.2f} x", ratio <= most
