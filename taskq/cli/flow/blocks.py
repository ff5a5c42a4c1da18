"""Implements `taskq block`, `taskq unblock` and `taskq blocks`.

A block prevents tasks from starting. It selects them by task name, by lane, or by both. A lane
groups the tasks of one tenant in a queue.
"""

import re
from datetime import UTC, datetime, time, timedelta

import click

from taskq.cli.command import Command, cluster_options, connected, pass_client
from taskq.cli.terminal.output import note, print_answer, print_json, show
from taskq.cli.terminal.quantity import count_text, date_text
from taskq.client import Client
from taskq.text.duration import MonthsOrYears, parse_duration_ms
from taskq.text.spelling import plain
from taskq.text.waiting_text import block_words


def end_of(text: str, now: datetime) -> datetime:
    """Parses the value of `--until`, and returns the time at which the block ends.

    `text` is a time of day, a date, or a duration with a unit. The default time zone is the local
    one. Raises click.BadParameter if `text` is invalid.
    """
    text = plain(text)  # `plain` removes surrounding quotes and invisible characters.
    try:
        if re.match("[0-9]{1,2}:", text):  # A time of day, such as 14:00.
            if text[1] == ":":
                text = "0" + text  # The ISO format requires two digits for the hour.
            time_of_day = time.fromisoformat(text.upper())
            today = now.astimezone(time_of_day.tzinfo).date()
            end = datetime.combine(today, time_of_day)
            if end.astimezone() <= now:
                end += timedelta(days=1)
            return end.astimezone()
        if "-" in text:  # A date, such as 2027-01-31.
            return datetime.fromisoformat(text.upper()).astimezone()
        return now + timedelta(milliseconds=int(parse_duration_ms(text)))
    except MonthsOrYears as error:
        raise click.BadParameter(str(error), param_hint="--until") from None
    except ValueError, OverflowError:
        expected = "a time of day, a date or a duration, such as 14:00, 2027-01-31T08:00Z or 2h"
        raise click.BadParameter(expected, param_hint="--until") from None


def _describe_target(name: str, lane: str) -> str:
    """Describes which tasks a block selects. Raises click.UsageError if both values are empty."""
    if not (name or lane):
        raise click.UsageError(
            "Specify a task NAME, --lane, or both. `taskq blocks` lists the current blocks."
        )
    return block_words(name, lane)


@click.command("block", cls=Command)
@click.argument("name", default="")
@click.option(
    "--lane", default="", help="Block only tasks in this lane. Without NAME, block the whole lane."
)
@click.option(
    "--until",
    "--for",
    metavar="WHEN",
    help="When the block ends: a time (14:00), a date or a duration (2h).",
)
@click.option("--note", "why", default="", help="Note to show with the blocked tasks.")
@cluster_options
def block_command(
    name: str,
    lane: str,
    until: str | None,
    why: str,
    url: str | None,
    request_timeout: float,
    as_json: bool,
) -> None:
    """Block tasks by name or lane, without a deploy.

    Running tasks continue, and submits are still accepted.

    \b
    taskq block shop.charge --until 14:00 --note "refund bug"
    taskq block --lane acme
    """
    target = _describe_target(name, lane)
    end = None if until is None else end_of(until, datetime.now(UTC)).astimezone(UTC)
    with connected(url, request_timeout) as client:
        client.blocks.put(name, lane=lane, until=end, note=why)
    text = f"Tasks of {target} are blocked until {date_text(end) or '`taskq unblock`'}."
    print_answer({"name": name, "lane": lane, "blocked": True, "until": end}, text, as_json)


@click.command("unblock", cls=Command)
@click.argument("name", default="")
@click.option("--lane", default="", help="The lane that was passed to `taskq block`.")
@cluster_options
def unblock_command(
    name: str, lane: str, url: str | None, request_timeout: float, as_json: bool
) -> None:
    """Remove a block."""
    target = _describe_target(name, lane)
    with connected(url, request_timeout) as client:
        client.blocks.lift(name, lane=lane)
    text = f"The block of {target} is lifted."
    print_answer({"name": name, "lane": lane, "blocked": False, "until": None}, text, as_json)


@click.command("blocks", cls=Command)
@pass_client
def blocks_command(client: Client, as_json: bool) -> None:
    """List the active blocks."""
    from taskq.cli.terminal.table import table

    blocks = client.blocks.list()
    if as_json:
        print_json({"blocks": blocks})
    elif not blocks:
        note("Nothing is blocked.")
    else:
        rows = [
            (
                block_words(block.name, block.lane),
                count_text(block.waiting),
                date_text(block.until),
                block.note,
            )
            for block in blocks
        ]
        show(table("Blocks", ("tasks", "waiting", "until", "note"), rows, numbers=("waiting",)))
