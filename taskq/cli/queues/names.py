"""`taskq names`: counts, failures and run times by task name."""

from __future__ import annotations

import click

from taskq.cli.command import Command, pass_client
from taskq.cli.completion import queue_names
from taskq.cli.terminal.output import note, print_json, show
from taskq.cli.terminal.quantity import count_text, counted
from taskq.client import Client
from taskq.client.features.search import TaskNameStatus
from taskq.text.duration import duration_text

_NUMBERS = (
    *("scheduled", "ready", "running", "retrying", "dead"),
    *("runs", "failed", "median", "p95", "max"),
)


@click.command("names", cls=Command)
@click.option("--queue", help="Count only tasks of this queue.", shell_complete=queue_names)
@pass_client
def names_command(client: Client, queue: str | None, as_json: bool) -> None:
    """Show counts, failures and run times by task name.

    The counts by state are of now. `runs` have ended since the name was first seen, and `failed` of
    them failed. The times are those of completed runs; median and p95 are estimates.
    """
    found = client.task_names(queue=queue)
    if as_json:
        print_json(found)
        return
    if found.names:
        from taskq.cli.terminal.table import table

        spare = ("max", "scheduled", "median", "running", "runs", "retrying")
        columns, rows = ("name", *_NUMBERS), map(_row, found.names)
        show(table("Task names", columns, rows, numbers=_NUMBERS, keep=("name",), spare=spare))
    elif not (found.counting or found.unlisted):
        note("No tasks.")
    if found.counting:
        note('Tasks from before the upgrade are still being counted: each count is "at least".')
    if found.unlisted:
        note(f"There are too many names: at least {counted(found.unlisted, 'task')} are in no row.")


def _row(one: TaskNameStatus) -> list[str]:
    counts = (one.scheduled, one.ready, one.leased, one.retrying, one.dead)
    runs = (one.completed_runs + one.failed_runs, one.failed_runs)
    times = ["" if secs is None else duration_text(secs) for secs in (one.p50, one.p95, one.max)]
    return [one.name or "(no name)", *map(count_text, (*counts, *runs)), *times]
