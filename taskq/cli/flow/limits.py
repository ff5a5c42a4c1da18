"""Implements `taskq limits list`, `put`, `close`, `open` and `delete`.

A limit is a named maximum start rate or concurrency that applies across all workers. While a limit
is closed, no task that uses it can start.
"""

import click

from taskq.cli.command import DURATION, CommandGroup, cluster_options, connected, pass_client
from taskq.cli.terminal.output import note, print_answer, print_json, show
from taskq.cli.terminal.quantity import count_text, date_text
from taskq.client import Client
from taskq.limits import CONCURRENCY_MAX
from taskq.text.duration import duration_text
from taskq.text.rate import parse_new_rate, rate_text
from taskq.text.spelling import plain


@click.group("limits", cls=CommandGroup)
def limits_command() -> None:
    """Manage rate and concurrency limits across all workers."""


@limits_command.command("list")
@pass_client
def list_limits(client: Client, as_json: bool) -> None:
    """Show all limits, and how many tasks are waiting for each."""
    from taskq.cli.terminal.table import table

    limits = client.limits.list()
    if as_json:
        print_json({"limits": limits})
    elif not limits:
        note("No limits. To create one: taskq limits put NAME --rate 10/s --concurrency 5")
        note("An API key for some queues sees only the limits that match its pattern.")
    else:
        rows = [
            (
                limit.name,
                # `started` counts the runs in the rate's last period, as in "7 of 10/s".
                f"{limit.started:,} of {limit.rate}" if limit.rate else "",
                f"{limit.running:,}" + (f" of {limit.concurrency:,}" if limit.concurrency else ""),
                count_text(limit.waiting),
                # `holding` is a code for why the tasks cannot start, or "" if nothing stops them.
                limit.holding.removeprefix("limit_").replace("_", " ") or "open",
                date_text(limit.until),
                limit.note,
            )
            for limit in limits
        ]
        numbers = ("started", "running", "waiting")
        columns = ("limit", *numbers, "state", "until", "note")
        show(table("Limits", columns, rows, numbers=numbers, spare=("note", "until")))


@limits_command.command("put")
@click.argument("name")
@click.option("--rate", metavar="RATE", help="Maximum start rate, e.g. 10/s, 500/m or 3/10s.")
@click.option(
    "--concurrency",
    type=click.IntRange(1, CONCURRENCY_MAX),
    help="Maximum number of concurrent runs.",
)
@cluster_options
def put_limit(
    name: str,
    rate: str | None,
    concurrency: int | None,
    url: str | None,
    request_timeout: float,
    as_json: bool,
) -> None:
    """Create or replace a limit. An omitted option means unlimited."""
    try:
        if rate is not None:
            rate = rate_text(*parse_new_rate(plain(rate)))  # Validate and normalize the text.
    except ValueError as error:
        raise click.BadParameter(str(error).removeprefix("rate: "), param_hint="--rate") from None
    with connected(url, request_timeout) as client:
        client.limits.put(name, rate=rate, concurrency=concurrency)
    _print_outcome(
        as_json, name, "put", f"{rate or 'any rate'}, {concurrency or 'any number'} at once"
    )


@limits_command.command("close")
@click.argument("name")
@click.option(
    "--for", "secs", type=DURATION, required=True, help="How long to close the limit, e.g. 10m."
)
@click.option("--note", "why", default="", help="Note to show with the waiting tasks.")
@pass_client
def close_limit(client: Client, name: str, secs: float, why: str, as_json: bool) -> None:
    """Stop a limit's tasks from starting for a time. Running tasks continue."""
    client.limits.close(name, secs, note=why)
    _print_outcome(as_json, name, "closed", f"closed for {duration_text(secs)}")


@limits_command.command("open")
@click.argument("name")
@pass_client
def open_limit(client: Client, name: str, as_json: bool) -> None:
    """Reopen a closed limit early."""
    client.limits.open(name)
    _print_outcome(as_json, name, "opened", "open")


@limits_command.command("delete")
@click.argument("name")
@pass_client
def delete_limit(client: Client, name: str, as_json: bool) -> None:
    """Delete a limit. Its tasks still run; new ones that use it are refused."""
    client.limits.delete(name)
    _print_outcome(as_json, name, "deleted", "deleted; new tasks that use it are refused")


def _print_outcome(as_json: bool, name: str, action: str, description: str) -> None:
    print_answer({"limit": name, "done": action}, f"Limit {name}: {description}.", as_json)
