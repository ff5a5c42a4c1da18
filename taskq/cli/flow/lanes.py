"""Implements `taskq lanes list` and `taskq lanes weight`.

A lane groups the tasks of one tenant in a queue. Lanes share the workers' time in proportion to
their weights.
"""

import click

from taskq.cli.command import CommandGroup, pass_client
from taskq.cli.completion import queue_names
from taskq.cli.terminal.output import note, print_answer, print_json, show
from taskq.cli.terminal.quantity import count_text
from taskq.client import Client
from taskq.limits import WEIGHT_MAX


@click.group("lanes", cls=CommandGroup)
def lanes_command() -> None:
    """List and weight lanes, the tenants that share a queue's workers."""


@lanes_command.command("list")
@click.option("--queue", shell_complete=queue_names, help="Show only the lanes of this queue.")
@click.option("--limit", type=click.IntRange(1), help="Maximum number of lanes to show.")
@pass_client
def list_lanes(client: Client, queue: str | None, limit: int | None, as_json: bool) -> None:
    """Show the lanes that have tasks or a weight, and why any of them cannot start tasks."""
    from taskq.cli.terminal.table import table

    # Fetch one extra lane to find out whether the list is truncated.
    fetch_count = None if limit is None else limit + 1
    lanes = client.lanes.list(queue=queue, limit=fetch_count)
    has_more = limit is not None and len(lanes) > limit
    lanes = lanes[:limit]
    if as_json:
        print_json({"lanes": lanes})
    elif not lanes:
        note("No lanes. A lane exists while it has unfinished tasks.")
    else:
        rows = [
            (
                lane.lane,
                lane.queue or "",
                count_text(lane.weight),
                # `started` counts the runs in the rate's last period, as in "7 of 10/s".
                f"{lane.started:,} of {lane.rate}" if lane.rate else "",
                f"{lane.running:,}" + (f" of {lane.concurrency:,}" if lane.concurrency else ""),
                count_text(lane.waiting),
                lane.holding.replace("_", " "),  # Why the lane cannot start tasks, if it cannot.
            )
            for lane in lanes
        ]
        numbers = ("weight", "started", "running", "waiting")
        show(table("Lanes", ("lane", "queue", *numbers, "held back"), rows, numbers=numbers))
    if has_more:
        note("There are more lanes. Without --limit all are shown.")


@lanes_command.command("weight")
@click.argument("lane")
@click.argument("weight", type=click.IntRange(1, WEIGHT_MAX))
@pass_client
def weigh_lane(client: Client, lane: str, weight: int, as_json: bool) -> None:
    """Set a lane's relative share of worker time. The default weight is 1."""
    client.lanes.weight(lane, weight)
    print_answer({"lane": lane, "weight": weight}, f"Lane {lane} has weight {weight}.", as_json)
