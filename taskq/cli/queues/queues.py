"""Implements `taskq queues list`, `create`, `pause`, `resume`, `purge` and `delete`.

A lane groups the tasks of one tenant in a queue. A cap limits the number of waiting tasks in a
queue or a lane.
"""

from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING

import click

from taskq.cli.command import DURATION, CommandGroup, for_each, pass_client
from taskq.cli.completion import queue_names
from taskq.cli.tasks import verbs
from taskq.cli.tasks.outcome import INEXACT
from taskq.cli.terminal.output import note, print_answer, print_json, print_text, show, to_json
from taskq.cli.terminal.quantity import count_text, counted
from taskq.client import Client
from taskq.client.views import QueueStatus, WaitReason
from taskq.text.duration import duration_text

if TYPE_CHECKING:
    from rich.console import RenderableType

NO_REASONS: Mapping[str, WaitReason] = MappingProxyType({})


def queue_rows(
    title: str, queues: list[QueueStatus], reasons: Mapping[str, WaitReason] = NO_REASONS
) -> RenderableType:
    """Returns a table with the task counts and settings of each queue.

    `reasons` says why the next task of a queue is waiting, by queue name.
    """
    from taskq.cli.terminal.table import table

    # These columns appear only if some queue has a value for them.
    has_suspended = any(queue.suspended for queue in queues)
    has_caps = any(queue.max_waiting or queue.lane_max_waiting for queue in queues)
    suspended = ("suspended",) if has_suspended else ()
    caps = ("cap", "lane cap") if has_caps else ()
    # Ready tasks are split by priority into "high", "normal" and "low".
    states = ("high", "normal", "low", "scheduled", *suspended, "retrying", "running", "dead")
    numbers = ("behind", *states, *caps, "lease", "ageing")
    columns = ("queue", "waiting for", *numbers)
    rows = []
    for queue in queues:
        cells = _cells_by_column(queue, reasons)
        rows.append([cells[column] for column in columns])
    # These columns are hidden, in this order, if the terminal is too narrow.
    spare = ("ageing", "lease", "retrying", "scheduled", "low", "high", *suspended, *caps)
    return table(title, columns, rows, numbers=numbers, spare=spare)


def _cells_by_column(queue: QueueStatus, reasons: Mapping[str, WaitReason]) -> dict[str, str]:
    return {
        "queue": queue.name,
        "waiting for": _wait_reason_text(queue, reasons),
        "behind": behind_text(queue),
        "high": count_text(queue.ready_high),
        "normal": count_text(queue.ready_normal),
        "low": count_text(queue.ready_low),
        # The cluster counts suspended workflows as scheduled tasks.
        "scheduled": count_text(queue.scheduled - queue.suspended),
        "suspended": count_text(queue.suspended),
        "retrying": count_text(queue.retrying),
        "running": count_text(queue.leased),
        "dead": count_text(queue.dead),
        "cap": count_text(queue.max_waiting) if queue.max_waiting else "off",
        "lane cap": count_text(queue.lane_max_waiting) if queue.lane_max_waiting else "off",
        "lease": duration_text(queue.lease),
        "ageing": duration_text(queue.ageing) if queue.ageing else "off",
    }


def behind_text(queue: QueueStatus) -> str:
    """Formats how long the oldest ready task has waited. Returns "" for less than a second."""
    secs = int(queue.oldest_ready or 0)
    return duration_text(secs) if secs else ""


def _wait_reason_text(queue: QueueStatus, reasons: Mapping[str, WaitReason]) -> str:
    if queue.paused:
        return "paused"
    return reasons[queue.name].words if queue.name in reasons else ""


@click.group("queues", cls=CommandGroup)
def queues_command() -> None:
    """List, create, pause, resume, purge and delete queues."""


@queues_command.command("list")
@pass_client
def list_queues(client: Client, as_json: bool) -> None:
    """Show all queues with their task counts by priority and state.

    "behind" is how long the oldest ready task of a queue has been ready.
    """
    queues = client.queues()
    reasons = _reasons_of(client, queues)
    if as_json:
        print_json(
            {"queues": [to_json(queue) | {"waits": reasons.get(queue.name)} for queue in queues]}
        )
    elif queues:
        show(queue_rows("Queues", queues, reasons))
    else:
        note("No queues yet: the first submit to one creates it.")


def _reasons_of(client: Client, queues: Iterable[QueueStatus]) -> dict[str, WaitReason]:
    """Returns the reason why each queue's next task is waiting, by queue name.

    Only queues with ready or scheduled tasks are included.
    """
    names = [queue.name for queue in queues if queue.ready or queue.scheduled]
    if not names:
        return {}
    reasons = client.explain_queues(names)
    return {name: reason for name, reason in zip(names, reasons, strict=True) if reason}


@queues_command.command("create")
@click.argument("name")
@click.option(
    "--ageing",
    type=DURATION,
    default=0.0,
    help="Waiting time that raises a task's priority by one step. Default: off.",
)
@click.option(
    "--lease",
    type=DURATION,
    help="Lease duration for the queue's tasks. Default: the broker's setting.",
)
@click.option(
    "--max-waiting",
    type=click.IntRange(0),
    metavar="COUNT",
    help="Maximum number of waiting tasks in the queue. 0 removes the cap.",
)
@click.option(
    "--lane-max-waiting",
    type=click.IntRange(0),
    metavar="COUNT",
    help="Maximum number of waiting tasks in each lane of the queue. 0 removes the cap.",
)
@pass_client
def create_queue(
    client: Client, name: str, ageing: float, lease: float | None, as_json: bool, **caps: int | None
) -> None:
    """Create a queue with its own settings, or change its caps."""
    client.create_queue(name, ageing=ageing, lease=lease, **caps)
    sets_cap = any(cap is not None for cap in caps.values())
    _print_outcome(as_json, name, "configured" if sets_cap else "created")


@queues_command.command("pause")
@click.argument("name", shell_complete=queue_names)
@pass_client
def pause_queue(client: Client, name: str, as_json: bool) -> None:
    """Stop giving a queue's tasks to workers. Running tasks continue."""
    client.pause_queue(name)
    _print_outcome(as_json, name, "paused")


@queues_command.command("resume")
@click.argument("name", shell_complete=queue_names)
@pass_client
def resume_queue(client: Client, name: str, as_json: bool) -> None:
    """Resume a paused queue."""
    client.resume_queue(name)
    _print_outcome(as_json, name, "resumed")


@queues_command.command("purge")
@click.argument("name", shell_complete=queue_names)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@pass_client
def purge_queue(client: Client, name: str, yes: bool, as_json: bool) -> None:
    """Cancel all waiting and scheduled tasks of a queue. Running tasks continue.

    Tasks that start waiting during the confirmation prompt are kept. Workflows end immediately,
    without running their own clean-up code; use `taskq cancel --queue` to let that code run.
    Workflows with pending undos (compensation tasks) are asked to stop instead, and run the undos.
    """
    outcome = verbs.purge(client, name, yes=yes)
    count = outcome.done
    exact = outcome.exact  # False if a reply was lost, so that the count may be too low.
    cancelled = f"{'' if exact else 'at least '}{counted(count, 'task')} cancelled"
    text = f"Queue {name} purged, {cancelled}."
    document = {"queue": name, "done": "purged", "count": count, "exact": exact}
    print_answer(document | outcome.workflow_fields(), text, as_json)
    outcome.print_workflow_notes()
    if not exact:
        note(INEXACT)


@queues_command.command("delete")
@click.argument("names", metavar="NAME...", nargs=-1, required=True, shell_complete=queue_names)
@pass_client
@click.pass_context
def delete_queues(
    ctx: click.Context, client: Client, names: tuple[str, ...], as_json: bool
) -> None:
    """Delete empty queues.

    A queue is empty if it has no waiting, running or dead tasks. Its other finished tasks can still
    be looked up. A later submit creates the queue again, with the default settings.
    """

    def delete(name: str) -> str:
        client.delete_queue(name)
        return name

    deleted, errors, code = for_each(names, delete)
    if as_json:
        print_json({"deleted": deleted, "errors": errors})
    else:
        for name in deleted:
            print_text(f"Queue {name} deleted.")
    ctx.exit(code)


def _print_outcome(as_json: bool, name: str, action: str) -> None:
    print_answer({"queue": name, "done": action}, f"Queue {name} {action}.", as_json)
