"""`taskq lanes`: list, weight."""

from __future__ import annotations

import click

from taskq.cli.command import CommandGroup, cluster_options, connected
from taskq.cli.completion import queue_names
from taskq.cli.terminal.output import note, print_json, print_text, show
from taskq.cli.terminal.quantity import count_text
from taskq.limits import WEIGHT_MAX


@click.group("lanes", cls=CommandGroup)
def lanes_command() -> None:
    """List and weight lanes, the tenants that share a queue's workers."""


@lanes_command.command("list")
@click.option("--queue", shell_complete=queue_names, help="Show only the lanes of this queue.")
@click.option("--limit", type=click.IntRange(1), help="Maximum number of lanes to show.")
@cluster_options
def list_lanes(
    queue: str | None, limit: int | None, url: str | None, request_timeout: float, as_json: bool
) -> None:
    """Show lanes that have tasks or a weight, and which are held back."""
    from taskq.cli.terminal.table import table

    with connected(url, request_timeout) as client:
        lanes = client.lanes.list(queue=queue, limit=limit)
    if as_json:
        print_json({"lanes": lanes})
    elif not lanes:
        note("No lanes. A lane exists while it has unfinished tasks.")
    else:
        rows = [
            (
                one.lane,
                one.queue or "",
                count_text(one.weight),
                f"{one.running:,}" + (f" of {one.concurrency:,}" if one.concurrency else ""),
                count_text(one.waiting),
                one.holding.replace("_", " "),
            )
            for one in lanes
        ]
        numbers = ("weight", "running", "waiting")
        show(table("Lanes", ("lane", "queue", *numbers, "held back"), rows, numbers=numbers))


@lanes_command.command("weight")
@click.argument("lane")
@click.argument("weight", type=click.IntRange(1, WEIGHT_MAX))
@cluster_options
def weigh_lane(
    lane: str, weight: int, url: str | None, request_timeout: float, as_json: bool
) -> None:
    """Set a lane's relative share of worker time. The default weight is 1."""
    with connected(url, request_timeout) as client:
        client.lanes.weight(lane, weight)
    if as_json:
        print_json({"lane": lane, "weight": weight})
    else:
        print_text(f"Lane {lane} has weight {weight}.")
