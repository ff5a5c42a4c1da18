"""`taskq workers`: list, stop."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from typing import Any

import click

from taskq.cli.command import CommandGroup, Failure, for_each, pass_client
from taskq.cli.terminal.output import note, print_json, print_text, show
from taskq.cli.terminal.progress import status_line
from taskq.cli.terminal.quantity import counted, moment_text, size_text
from taskq.client import Client
from taskq.client.views import WorkerStatus
from taskq.text.duration import duration_text

_LOAD = ("CPU", "memory", "seen", "registered")
# Queues, and names of tasks, in one row.
_NAMES_SHOWN = 3
_POLL_SECS = 0.5


@click.group("workers", cls=CommandGroup)
def workers_command() -> None:
    """List and stop workers."""


@workers_command.command("list")
@pass_client
def list_workers(client: Client, as_json: bool) -> None:
    """List workers with their queues and what they run, the busiest first."""
    workers = busiest_first(client.workers())
    if as_json:
        print_json({"workers": workers})
    elif workers:
        show(worker_rows(workers))
    else:
        note("No workers. `taskq worker MODULE:FUNCTION --queue NAME` starts one.")


@workers_command.command("stop")
@click.argument("given", metavar="WORKER...", nargs=-1, required=True)
@click.option("--wait", is_flag=True, help="Wait until the workers have exited.")
@pass_client
def stop_workers(client: Client, given: tuple[str, ...], wait: bool, as_json: bool) -> None:
    """Make workers finish their running tasks and exit.

    WORKER is a name, an id, or the beginning of an id. A supervisor such as systemd or Kubernetes
    may start the worker again.
    """
    workers = client.workers()
    chosen = {one.id: one for one in [_named(text, workers) for text in given]}

    def stop(worker_id: str) -> dict[str, Any]:
        leased = client.stop_worker(worker_id)
        return {"id": worker_id, "name": chosen[worker_id].name, "leased": leased}

    stopping, errors, code = for_each(list(chosen), stop)
    if not as_json:
        for one in stopping:
            rest = f"; it still holds {counted(one['leased'], 'task')}" if one["leased"] else ""
            print_text(f"Worker {one['name'] or one['id']} was asked to stop{rest}.")
    if wait:
        _wait_for(client, {one["id"] for one in stopping})
    if as_json:
        print_json({"workers": stopping, "errors": errors})
    raise click.exceptions.Exit(code)


def _named(text: str, workers: Sequence[WorkerStatus]) -> WorkerStatus:
    """Raises Failure unless the text means exactly one worker."""
    digits = text.replace("-", "").lower()
    found = [one for one in workers if one.id == digits]
    found = found or [one for one in workers if text and one.name == text]
    found = found or [one for one in workers if digits[3:] and one.id.startswith(digits)]
    if not found:
        raise Failure(f"There is no worker {text!r}. `taskq workers` lists them.")
    if len(found) > 1:
        ids = _some([one.id for one in found], 0)
        raise Failure(f"{text!r} matches {len(found)} workers. Specify an id: {ids}.")
    return found[0]


def _wait_for(client: Client, worker_ids: set[str]) -> None:
    with status_line() as tell:
        while left := [one for one in client.workers() if one.id in worker_ids]:
            tasks = counted(sum(one.leased for one in left), "task")
            tell(f"Waiting for {counted(len(left), 'worker')} with {tasks}")
            time.sleep(_POLL_SECS)


def busiest_first(workers: Iterable[WorkerStatus]) -> list[WorkerStatus]:
    """Workers by the number of tasks that they hold, the highest first, then by name."""
    return sorted(workers, key=lambda one: (-one.leased, one.name, one.id))


def worker_rows(workers: Iterable[WorkerStatus]) -> Any:
    """A table of workers."""
    from taskq.cli.terminal.table import table

    rows = [
        (
            f"{worker.name} (stopping)".lstrip() if worker.stopping else worker.name,
            worker.id,
            worker.release,
            worker.concurrency,
            worker.leased,
            _some(worker.queues, worker.queue_count),
            _running(worker),
            # Unknown before the first heartbeat.
            f"{worker.cpu:.0f} %" if worker.memory_size else "",
            size_text(worker.memory_size) if worker.memory_size else "",
            f"{duration_text(round(worker.seen, 1))} ago",
            moment_text(worker.registered_at),
        )
        for worker in workers
    ]
    columns = ("worker", "id", "release", "slots", "running", "queues", "tasks", *_LOAD)
    numbers = ("slots", "running", *_LOAD)
    spare = ("registered", "id", "memory", "CPU", "slots", "seen", "release")
    return table("Workers", columns, rows, numbers=numbers, keep=("id",), spare=spare)


def _running(worker: WorkerStatus) -> str:
    """The names of its first tasks, and how many others it holds."""
    names = ", ".join(sorted({task.name or task.queue for task in worker.tasks}))
    more = worker.leased - len(worker.tasks)
    return f"{names} and {more} more" if names and more > 0 else names


def _some(names: Sequence[str], count: int) -> str:
    """The first names, and how many others there are. `count`: of all, if that is known."""
    shown = names[:_NAMES_SHOWN]
    more = max(count, len(names)) - len(shown)
    return ", ".join(shown) + (f" and {more} more" if more else "")
