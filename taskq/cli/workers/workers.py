"""Implements `taskq workers list` and `taskq workers stop`."""

import time
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

import click

from taskq.cli.command import CommandGroup, Failure, for_each, pass_client
from taskq.cli.terminal.output import note, print_json, print_text, show
from taskq.cli.terminal.progress import status_line
from taskq.cli.terminal.quantity import counted, moment_text, size_text
from taskq.client import Client
from taskq.client.views import WorkerStatus
from taskq.commands import Ping
from taskq.text.duration import duration_text

if TYPE_CHECKING:
    from rich.console import RenderableType

HIDDEN_WORKERS_NOTE = "The workers of keys with another pattern of queues are hidden."
_LOAD_COLUMNS = ("CPU", "memory", "seen", "registered")
# The maximum number of names in an abbreviated list.
_NAMES_SHOWN = 3
_ID_PREFIX_LENGTH_MIN = 4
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
        return
    if workers:
        show(worker_rows(workers))
    if client.call(Ping()).queues not in ("", "*"):
        note(HIDDEN_WORKERS_NOTE)
    elif not workers:
        note("No workers. `taskq worker MODULE:FUNCTION --queue NAME` starts one.")


@workers_command.command("stop")
@click.argument("names_or_ids", metavar="WORKER...", nargs=-1, required=True)
@click.option("--wait", is_flag=True, help="Wait until the workers have exited.")
@pass_client
def stop_workers(client: Client, names_or_ids: tuple[str, ...], wait: bool, as_json: bool) -> None:
    """Make workers finish their running tasks and exit.

    WORKER is a name, an id, or the beginning of an id. A supervisor such as systemd or Kubernetes
    may start the worker again.
    """
    workers = client.workers()
    matches = [_find_worker(text, workers) for text in names_or_ids]
    chosen = {worker.id: worker for worker in matches}

    def stop(worker_id: str) -> dict[str, Any]:
        leased = client.stop_worker(worker_id)
        return {"id": worker_id, "name": chosen[worker_id].name, "leased": leased}

    stopping, errors, code = for_each(list(chosen), stop)
    if not as_json:
        for worker in stopping:
            task_note = ""
            if worker["leased"]:
                task_note = f"; it still holds {counted(worker['leased'], 'task')}"
            print_text(f"Worker {worker['name'] or worker['id']} was asked to stop{task_note}.")
    if wait:
        _wait_for(client, {worker["id"] for worker in stopping})
    if as_json:
        print_json({"workers": stopping, "errors": errors})
    raise click.exceptions.Exit(code)


def _find_worker(text: str, workers: Sequence[WorkerStatus]) -> WorkerStatus:
    """Finds a worker by id, name or id prefix. Raises Failure unless exactly one worker matches."""
    digits = text.replace("-", "").lower()
    matches = [worker for worker in workers if worker.id == digits]
    if not matches and text:
        matches = [worker for worker in workers if worker.name == text]
    if not matches and len(digits) >= _ID_PREFIX_LENGTH_MIN:
        matches = [worker for worker in workers if worker.id.startswith(digits)]
    if not matches:
        raise Failure(f"There is no worker {text!r}. `taskq workers` lists them.")
    if len(matches) > 1:
        ids = _abbreviated_list([worker.id for worker in matches], len(matches))
        raise Failure(f"{text!r} matches {len(matches)} workers. Specify an id: {ids}.")
    return matches[0]


def _wait_for(client: Client, worker_ids: set[str]) -> None:
    with status_line() as show_status:
        while True:
            remaining = [worker for worker in client.workers() if worker.id in worker_ids]
            if not remaining:
                return
            tasks = counted(sum(worker.leased for worker in remaining), "task")
            show_status(f"Waiting for {counted(len(remaining), 'worker')} with {tasks}")
            time.sleep(_POLL_SECS)


def busiest_first(workers: Iterable[WorkerStatus]) -> list[WorkerStatus]:
    """Sorts workers by their number of tasks in descending order, and then by name."""
    return sorted(workers, key=lambda worker: (-worker.leased, worker.name, worker.id))


def worker_rows(workers: Iterable[WorkerStatus]) -> RenderableType:
    """Returns a table with one row per worker."""
    from taskq.cli.terminal.table import table

    rows = [
        (
            _name_with_state(worker),
            worker.id,
            worker.release,
            worker.concurrency,
            worker.leased,
            _abbreviated_list(worker.queues, worker.queue_count),
            _running_tasks_text(worker),
            # CPU and memory use are unknown until the worker's first heartbeat.
            f"{worker.cpu:.0f} %" if worker.memory_size else "",
            size_text(worker.memory_size) if worker.memory_size else "",
            f"{duration_text(round(worker.seen, 1))} ago",
            moment_text(worker.registered_at),
        )
        for worker in workers
    ]
    columns = ("worker", "id", "release", "slots", "running", "queues", "tasks", *_LOAD_COLUMNS)
    numbers = ("slots", "running", *_LOAD_COLUMNS)
    spare = ("registered", "id", "memory", "CPU", "slots", "seen", "release")
    return table("Workers", columns, rows, numbers=numbers, keep=("id",), spare=spare)


def _name_with_state(worker: WorkerStatus) -> str:
    """Returns a worker's name, followed by a remark such as "(retired)" if one applies."""
    remarks = {
        "stopping": worker.stopping,
        "retired": worker.retired,
        "deploy failed": worker.deploy_error,
    }
    text = ", ".join(remark for remark, applies in remarks.items() if applies)
    return f"{worker.name} ({text})".lstrip() if text else worker.name


def _running_tasks_text(worker: WorkerStatus) -> str:
    """Describes a worker's tasks, for example as "shop.add, shop.mail and 5 more".

    `worker.tasks` holds only the first few tasks, while `worker.leased` counts all of them.
    """
    names = ", ".join(sorted({task.name or task.queue for task in worker.tasks}))
    more = worker.leased - len(worker.tasks)
    return f"{names} and {more} more" if names and more > 0 else names


def _abbreviated_list(names: Sequence[str], count: int) -> str:
    """Joins the first few names and counts the rest. `count` is the total, or 0 if unknown."""
    shown = names[:_NAMES_SHOWN]
    more = max(count, len(names)) - len(shown)
    return ", ".join(shown) + (f" and {more} more" if more else "")
