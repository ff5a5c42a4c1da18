"""Implements `taskq stats` and `taskq names`, which show task counts overall and by task name."""

from typing import TYPE_CHECKING, Any

import click

from taskq.cli.command import Command, pass_client
from taskq.cli.completion import queue_names
from taskq.cli.queues.queues import queue_rows
from taskq.cli.terminal.output import note, print_json, show, state_text
from taskq.cli.terminal.quantity import count_text, counted, size_text
from taskq.cli.workers.workers import HIDDEN_WORKERS_NOTE, busiest_first, worker_rows
from taskq.client import Client
from taskq.client.calls.moment import datetime_of
from taskq.client.features.search import TaskNameStatus
from taskq.client.views import QueueStatus, WorkerStatus
from taskq.limits import DURATION_BUCKETS_MS
from taskq.results import Stats
from taskq.text.duration import duration_text

if TYPE_CHECKING:
    from rich.console import RenderableType

# The numeric columns of `taskq names`.
_NAME_NUMBERS = (
    "scheduled",
    "ready",
    "running",
    "retrying",
    "dead",
    "runs",
    "failed",
    "median",
    "p95",
    "max",
)


def stats_document(
    stats: Stats, queues: list[QueueStatus], workers: list[WorkerStatus]
) -> dict[str, Any]:
    """Returns the document for `taskq stats --json`, with durations converted to seconds."""
    document = stats._asdict()
    document["duration_sum"] = document.pop("duration_sum_ms") / 1000
    document["cluster_time"] = document.pop("elapsed_ms") / 1000
    document["wall_at"] = datetime_of(document.pop("wall_ms"))
    document["kept_since"] = datetime_of(document.pop("kept_since_wall_ms"))
    # `stats.durations` is a histogram of run times. Its last bucket has no upper bound.
    bounds = [bound / 1000 for bound in DURATION_BUCKETS_MS]
    document["durations"] = [
        {"up_to_secs": bound, "count": count}
        for bound, count in zip([*bounds, None], stats.durations, strict=False)
    ]
    document["queue_count"] = stats.queues
    document["queues"] = queues
    document["worker_count"] = stats.workers
    document["workers"] = workers
    return document


def by_state(stats: Stats) -> dict[str, int]:
    """Returns the task counts by state, for display.

    The cluster counts suspended workflows as scheduled tasks. Here they get an entry of their own,
    if there are any.
    """
    if not stats.suspended:
        return stats.states
    # The first two keys fix the display order. The real "scheduled" count is set on the next line.
    counts = {"scheduled": 0, "suspended": stats.suspended, **stats.states}
    counts["scheduled"] = stats.states["scheduled"] - stats.suspended
    return counts


@click.command("stats", cls=Command)
@pass_client
def stats_command(client: Client, as_json: bool) -> None:
    """Show counts by state, queues and workers."""
    stats = client.stats()
    queues = client.queues()
    workers = busiest_first(client.workers())
    if as_json:
        print_json(stats_document(stats, queues, workers))
        return
    from taskq.cli.terminal.table import pairs, side_by_side, table

    # An API key that is restricted to some queues gets their counts only, and no totals.
    is_restricted = not stats.totals
    run_count = sum(stats.durations)
    cluster = [
        ("leader", stats.leader or "unknown"),
        ("asked", f"{stats.node_id}, term {stats.term}, entry {count_text(stats.applied_index)}"),
        ("cluster time", duration_text(stats.elapsed_ms / 1000)),
    ]
    if not is_restricted:
        cluster += [
            ("waiting", size_text(stats.waiting_size)),
            ("workflows", size_text(stats.step_size) if stats.step_size else ""),
            ("finished", size_text(stats.finished_size)),
            ("dead", size_text(stats.dead_size)),
            (
                "mean run",
                duration_text(stats.duration_sum_ms / 1000 / run_count) if run_count else "",
            ),
        ]
    states = [(state_text(name), count_text(count)) for name, count in by_state(stats).items()]
    totals = [(name.replace("_", " "), count_text(count)) for name, count in stats.totals.items()]
    title = "Tasks of the key's queues" if is_restricted else "Tasks by state"
    tables = [table(title, ("state", "now"), states, numbers=("now",))]
    if not is_restricted:
        columns = ("count", "total")
        tables.append(table("Totals", columns, totals, numbers=("total",)))
    parts: list[RenderableType] = [pairs("Cluster", cluster), "", side_by_side(*tables)]
    if queues:
        parts.append(queue_rows("Queues", queues))
    if workers:
        parts.append(worker_rows(workers))
    if is_restricted:
        parts.append(HIDDEN_WORKERS_NOTE)
    show(*parts)


@click.command("names", cls=Command)
@click.option("--queue", help="Count only tasks of this queue.", shell_complete=queue_names)
@pass_client
def names_command(client: Client, queue: str | None, as_json: bool) -> None:
    """Show counts, failures and run times by task name.

    The state columns show current counts. `runs` counts the attempts that have ended since the name
    first appeared, and `failed` counts the failed attempts. The times cover only completed runs.
    The median and p95 are within a quarter, or are shown as a range.
    """
    report = client.task_names(queue=queue)
    if as_json:
        print_json(report)
        return
    if report.names:
        from taskq.cli.terminal.table import table

        # These columns are hidden, in this order, if the terminal is too narrow.
        spare = ("max", "scheduled", "median", "running", "runs", "retrying")
        columns = ("name", *_NAME_NUMBERS)
        rows = map(_name_row, report.names)
        show(table("Task names", columns, rows, numbers=_NAME_NUMBERS, keep=("name",), spare=spare))
    elif not (report.counting or report.unlisted):  # Either would mean an incomplete report.
        note("No tasks.")
    if report.counting:
        note('Tasks from before the upgrade are still being counted: each count is "at least".')
    if report.unlisted:
        note(
            f"There are too many names: at least {counted(report.unlisted, 'task')} are in no row."
        )


def _range_text(limits: tuple[float, float] | None) -> str:
    """Returns a text such as "1 s to 2.5 s", or one duration if both limits are the same."""
    return " to ".join(map(duration_text, dict.fromkeys(limits or ())))


def _name_row(stats: TaskNameStatus) -> list[str]:
    counts = (stats.scheduled, stats.ready, stats.leased, stats.retrying, stats.dead)
    runs = (stats.completed_runs + stats.failed_runs, stats.failed_runs)
    longest = "" if stats.max is None else duration_text(stats.max)
    times = (_range_text(stats.p50_range), _range_text(stats.p95_range), longest)
    return [stats.name or "(no name)", *map(count_text, (*counts, *runs)), *times]
