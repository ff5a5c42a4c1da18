"""Builds the rows of RESULTS.md that compare taskq with another system."""

from __future__ import annotations

from collections.abc import Iterator
from statistics import median

from bench.peers import tables as peers
from bench.peers.tables import OURS
from bench.report.markdown import Goal, Line, Row, each_run, ratios, size_text
from bench.workflows import tables as workflows

_NOT_SYNCED = "not synced"
# A worker with `--preload` may use this many times the memory and processor time of Celery's.
_PRELOAD_GOAL = 1.1


def batches(row: Row) -> Iterator[Line]:
    for size, least in peers.RATIO_GOALS.items():
        figures = row["life_cycles"][size]
        best = _rivals(figures)[0]
        yield Line(
            f"tasks submitted, claimed and completed in batches, {size_text(int(size))}",
            f"{figures[OURS]['rate']:,.0f}/s; {figures[peers.SINGLE_CALLS]['rate']:,.0f}/s with a"
            " call for each task",
            [_least(_against(figures, best, "rate"), least)],
            _best(figures, "rate", "{:,.0f}/s"),
        )


def submits(row: Row) -> Iterator[Line]:
    one, many = row["submits"]["1"], row["submits"]["64"]
    ratio = _against(one, "RabbitMQ", "p50_ms")
    yield Line(
        "one submit at a time, p50",
        f"{one[OURS]['p50_ms']:.2f} ms",
        [_most(ratio, peers.SUBMIT_GOAL, "RabbitMQ")],
        _best(one, "p50_ms", "{:.2f} ms"),
    )
    yield Line(
        "the same on 64 connections",
        f"{many[OURS]['rate']:,.0f}/s",
        rival=_best(many, "rate", "{:,.0f}/s"),
    )


def plain(row: Row) -> Iterator[Line]:
    figures = row["plain"]
    ours, celery = figures[OURS], _rivals(figures)[0]
    faster = median(ratios(each_run(ours, "submit_ms"), each_run(ours, "pipeline_submit_ms")))
    yield Line(
        "a loop of `submit()`, a worker with four processes, all results read",
        f"{ours['rate']:,.0f} tasks/s; {ours['pipeline_rate']:,.0f}/s in a pipeline",
        [
            _least(_against(figures, celery, "rate"), peers.LOOP_GOAL),
            _least(faster, peers.PIPELINE_GOAL, "the loop's submits, in a pipeline"),
        ],
        _best(figures, "rate", "{:,.0f}/s"),
    )
    ratio = _against(figures, celery, "trip_ms")
    yield Line(
        "from `submit()` to its result, p50",
        f"{ours['trip_ms']:.1f} ms",
        [_most(ratio, peers.TRIP_GOAL, "Celery")],
        _best(figures, "trip_ms", "{:.1f} ms"),
    )


def workers(row: Row) -> Iterator[Line]:
    rates = {one["worker"]: one["rate"] for one in row["workers"] + row["lanes"]}
    figure = f"{rates[OURS]:,.0f}/s"
    goals = []
    for name, text, goal in (
        ("taskq_beside", "beside lanes", 0.9),
        ("taskq_lanes", "in lanes", 0.5),
        ("taskq_limit", "under a limit", 0.5),
    ):
        if name in rates:
            goals.append(_least(rates[name] / rates[OURS], goal, f"the plain rate {text}"))
    others = sorted((one for one in rates if not one.startswith(OURS)), key=lambda one: -rates[one])
    rival = "; ".join(f"{name} {rates[name]:,.0f}/s" for name in others)
    yield Line(
        "no-op tasks run by a worker with two slots",
        figure,
        goals,
        rival=rival and f"on a Redis that keeps nothing: {rival}",
    )


def preload(row: Row) -> Iterator[Line]:
    figures = row["figures"]
    for what, figure, form, resource in (
        ("memory (PSS) of a worker with a heavy app", "pss_mib", "{:,.0f} MiB", "memory"),
        ("processor time of that worker's start", "cpu_secs", "{:.1f} s", "time"),
    ):
        shown = {name: form.format(summary[figure]) for name, summary in figures.items()}
        yield Line(
            what,
            f"{shown[OURS]} with `--preload`; {shown['taskq without --preload']} without",
            [_most(_against(figures, "Celery", figure), _PRELOAD_GOAL, "Celery", resource)],
            f"Celery's prefork: {shown['Celery']}",
        )


def steps(row: Row) -> Iterator[Line]:
    figures = row["figures"]
    yield Line(
        "workflows of ten steps, 16 at a time",
        f"{figures[OURS]['rate']:,.0f}/s",
        [_least(_against(figures, _rivals(figures)[0], "rate"), workflows.STEPS_GOAL)],
        _best(figures, "rate", "{:,.0f}/s"),
    )
    ratio = _against(figures, workflows.DBOS, "alone_ms")
    yield Line(
        "one such workflow alone",
        f"{figures[OURS]['alone_ms']:.1f} ms",
        [_most(ratio, 1, "DBOS")],
        _best(figures, "alone_ms", "{:.1f} ms"),
    )


def fan_out(row: Row) -> Iterator[Line]:
    figures = row["figures"]
    yield Line(
        "a fan-out of 1,000 tasks with a callback",
        f"{figures[OURS]['secs']:.2f} s",
        [_least(_against(figures, _rivals(figures)[0], "rate"), workflows.FAN_OUT_GOAL)],
        _best(figures, "secs", "{:.1f} s"),
    )


def talking(row: Row) -> Iterator[Line]:
    figures = row["figures"]
    asks = "{ask_ms:.1f} ms; the first 20 {first_ms:.1f}, the last 20 {last_ms:.1f}"
    for what, theirs, figure, form in (
        ("200 asks of one workflow in a row, p50", "update", "ask_ms", asks),
        ("the read of a workflow's value, p50", "query", "read_ms", "{read_ms:.1f} ms"),
    ):
        ratio = _against(figures, workflows.TEMPORAL, figure)
        yield Line(
            what,
            form.format_map(figures[OURS]),
            [_most(ratio, 1, "Temporal")],
            f"Temporal's {theirs}, on one SQLite: {form.format_map(figures[workflows.TEMPORAL])}",
        )


def _rivals(figures: Row, figure: str = "rate") -> list[str]:
    """The other systems, the best first. Every figure but the rate is a time."""
    names = (name for name in figures if not name.startswith(OURS))
    return sorted(names, key=lambda name: figures[name][figure], reverse=figure == "rate")


def _best(figures: Row, figure: str, form: str) -> str:
    """The best rival. If it does not sync its writes, also the best one that does."""
    names = _rivals(figures, figure)
    best = names[: 1 + (_NOT_SYNCED in names[0])]
    return "; ".join(f"{name}: {form.format(figures[name][figure])}" for name in best)


def _against(figures: Row, name: str, figure: str) -> float:
    return median(peers.against(figures, name, figure))


def _least(ratio: float, least: float, of: str = "the best rival's rate") -> Goal:
    return f"at least {least:g} x {of}; it is {ratio:.{2 if ratio < 10 else 0}f} x", ratio >= least


def _most(ratio: float, most: float, rival: str, resource: str = "time") -> Goal:
    return f"at most {most:g} x {rival}'s {resource}; it is {ratio:.2f} x", ratio <= most
