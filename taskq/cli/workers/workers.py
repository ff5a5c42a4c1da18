"""`taskq workers`: lists workers."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import click

from taskq.cli.command import Command, pass_client
from taskq.cli.terminal.output import note, print_json, show
from taskq.cli.terminal.quantity import moment_text, size_text
from taskq.client import Client
from taskq.client.views import WorkerStatus
from taskq.text.duration import duration_text

_LOAD = ("CPU", "memory", "seen", "registered")
# Queues, and names of tasks, in one row.
_NAMES_SHOWN = 3


@click.command("workers", cls=Command)
@pass_client
def workers_command(client: Client, as_json: bool) -> None:
    """List workers with their queues and what they run, the busiest first."""
    workers = busiest_first(client.workers())
    if as_json:
        print_json({"workers": workers})
    elif workers:
        show(worker_rows(workers))
    else:
        note("No workers. `taskq worker MODULE:FUNCTION --queue NAME` starts one.")


def busiest_first(workers: Iterable[WorkerStatus]) -> list[WorkerStatus]:
    """Workers by the number of tasks that they hold, the highest first, then by name."""
    return sorted(workers, key=lambda one: (-one.leased, one.name, one.id))


def worker_rows(workers: Iterable[WorkerStatus]) -> Any:
    """A table of workers."""
    from taskq.cli.terminal.table import table

    rows = [
        (
            worker.name,
            worker.id,
            worker.concurrency,
            worker.leased,
            _some(worker.queues, worker.queue_count),
            _some(sorted({task.name or task.queue for task in worker.tasks}), 0),
            # Unknown before the first heartbeat.
            f"{worker.cpu:.0f} %" if worker.memory_size else "",
            size_text(worker.memory_size) if worker.memory_size else "",
            f"{duration_text(round(worker.seen, 1))} ago",
            moment_text(worker.registered_at),
        )
        for worker in workers
    ]
    columns = ("worker", "id", "slots", "running", "queues", "tasks", *_LOAD)
    numbers = ("slots", "running", *_LOAD)
    spare = ("registered", "id", "memory", "CPU", "slots", "seen")
    return table("Workers", columns, rows, numbers=numbers, keep=("id",), spare=spare)


def _some(names: Sequence[str], count: int) -> str:
    """The first names, and how many others there are. `count`: of all, if that is known."""
    shown = names[:_NAMES_SHOWN]
    more = max(count, len(names)) - len(shown)
    return ", ".join(shown) + (f" and {more} more" if more else "")
