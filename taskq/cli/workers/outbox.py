"""`taskq outbox`: relays the rows of an outbox, and deals with those that are stuck."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

import click

from taskq.cli.command import DURATION, CommandGroup, Failure, confirm, json_option, url_option
from taskq.cli.stopping import Interrupted, StopSignals
from taskq.cli.terminal.output import note, print_answer, print_json, print_text, show
from taskq.cli.terminal.quantity import counted
from taskq.cli.workers.relays import (
    DATABASE_VARIABLE,
    DATABASES,
    make_relays,
    max_age_option,
    metrics_option,
    running,
)
from taskq.cli.workers.worker import start_log
from taskq.errors import TaskqError
from taskq.outbox.database import Database, connector, problem_of
from taskq.outbox.entries import describe
from taskq.outbox.table import BATCH_COUNT, DIALECTS, RowState, Table, schema

_DATABASE_HELP = "Database URL: postgresql://USER@HOST/NAME, sqlite:///PATH or django:ALIAS."
_STATES = {state.name.lower(): state for state in reversed(RowState)}
_database_option = click.option(
    "--database",
    required=True,
    envvar=DATABASE_VARIABLE,
    show_envvar=True,
    metavar="URL",
    help=_DATABASE_HELP,
)
_ids_argument = click.argument("ids", nargs=-1, type=click.IntRange(1, 2**63 - 1))


@click.group("outbox", cls=CommandGroup)
def outbox_command() -> None:
    """Relay the submits that an application commits to its database."""


@contextmanager
def _as_failure(name: str) -> Iterator[None]:
    try:
        yield
    except (TaskqError, click.ClickException, BrokenPipeError):
        raise
    except Exception as error:
        raise Failure(f"Cannot use the outbox of {name}: {problem_of(error)}.") from error


@contextmanager
def _opened(url: str) -> Iterator[Database]:
    try:
        connect, name = connector(url)
    except ValueError as error:
        hint = f"--database / {DATABASE_VARIABLE}"
        raise click.BadParameter(str(error).removeprefix("database: "), param_hint=hint) from None
    with _as_failure(name), closing(Database(connect())) as database:
        yield database


@outbox_command.command("relay")
@click.option("--database", "databases", required=True, multiple=True, envvar=DATABASE_VARIABLE,
              show_envvar=True, type=DATABASES, metavar="URL",
              help=f"{_DATABASE_HELP} May be repeated.")  # fmt: skip
@click.option("--once", is_flag=True, help="Send the rows that are there, then exit.")
@max_age_option("--max-age")
@click.option("--poll", type=DURATION, default="100ms", show_default=True,
              help="How often to read PostgreSQL while no rows come.")  # fmt: skip
@metrics_option("--metrics")
@click.option("--json", "as_json", is_flag=True, help="Write the log and the count as JSON.")
@url_option
def relay_command(
    databases: tuple[str, ...],
    once: bool,
    metrics: str | None,
    as_json: bool,
    url: str | None,
    **options: Any,
) -> None:
    """Send committed rows to the cluster, and delete them.

    Several relays may run at once. `taskq worker --outbox URL` runs one inside a worker.
    """
    if once and metrics is not None:
        raise click.UsageError("--metrics cannot be combined with --once.")
    relays = make_relays(databases, url, **options)
    start_log(as_json)
    if once:
        for relay in relays:
            with _as_failure(relay.name):
                relay.drain()
    else:
        with suppress(Interrupted), StopSignals(), running(relays, metrics):
            while True:
                time.sleep(60)
    count = sum(relay.sent_count for relay in relays)
    print_answer({"sent": count}, f"Sent {counted(count, 'row')}.", as_json)


@outbox_command.command("list")
@_database_option
@click.option("--state", type=click.Choice(list(_STATES)), help="List only rows in this state.")
@click.option("--limit", type=click.IntRange(0), default=50, show_default=True,
              help="Maximum number of rows to list.")  # fmt: skip
@json_option
def list_command(database: str, state: str | None, limit: int, as_json: bool) -> None:
    """Count and list the rows, refused ones first."""
    from taskq.cli.terminal.table import table

    rows: list[dict[str, Any]] = []
    with _opened(database) as opened, opened.reading():
        census = opened.table.census()
        for word in [state] if state else _STATES:
            after = 0
            while some := opened.table.batch(
                _STATES[word], after, min(limit - len(rows), BATCH_COUNT)
            ):
                after = some[-1].id
                rows += [
                    {"id": one.id, "state": word, "age": one.age}
                    | {"content": describe(one.body), "error": one.error}
                    for one in some
                ]
    counts = {word: census[one].rows for word, one in _STATES.items()}
    if as_json:
        oldest = {word: census[one].age for word, one in _STATES.items()}
        print_json({"counts": counts, "oldest": oldest, "rows": rows})
        return
    if rows:
        cells = [list((row | {"age": f"{row['age']:,.0f} s"}).values()) for row in rows]
        show(table("Outbox", list(rows[0]), cells, numbers=("id", "age"), keep=("state",)))
    print_text(", ".join(f"{count:,} {word}" for word, count in counts.items()) + ".")


def _change(
    url: str, ids: tuple[int, ...], every: bool, act: Callable[[Table, list[int]], None]
) -> int:
    """Acts on the named rows, or on all refused ones batch by batch. Returns how many."""
    count = after = 0
    with _opened(url) as database:
        table = database.table
        while True:
            with database.turn(wait=True):
                found = table.ids(RowState.REFUSED, after) if every else table.stuck(ids)
                if missing := sorted(set(ids) - set(found)):
                    raise Failure(f"Row {missing[0]} is neither refused nor waiting.")
                if found:
                    act(table, found)
            count += len(found)
            if not (every and found):
                return count
            after = found[-1]
            if count % (50 * BATCH_COUNT) == 0:
                note(f"{count:,} rows so far.")


def _check_choice(ids: tuple[int, ...], every: bool) -> None:
    if bool(ids) == every:
        raise click.UsageError("Specify either the IDS of rows or --all.")


@outbox_command.command("retry")
@_ids_argument
@_database_option
@click.option("--all", "every", is_flag=True, help="Retry all refused rows.")
@json_option
def retry_command(ids: tuple[int, ...], database: str, every: bool, as_json: bool) -> None:
    """Make refused rows new, so that a relay sends them again."""
    _check_choice(ids, every)
    count = _change(database, ids, every, Table.renew)
    print_answer({"retried": count}, f"{counted(count, 'row')} will be sent again.", as_json)


@outbox_command.command("drop")
@_ids_argument
@_database_option
@click.option("--all", "every", is_flag=True, help="Drop all refused rows.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
def drop_command(
    ids: tuple[int, ...], database: str, every: bool, yes: bool, as_json: bool
) -> None:
    """Delete refused or waiting rows without sending them."""
    _check_choice(ids, every)
    if every and not yes:
        confirm("Drop all refused rows?", "drop them", "dropped")
    count = _change(database, ids, every, Table.delete)
    print_answer({"dropped": count}, f"Dropped {counted(count, 'row')}.", as_json)


@outbox_command.command("schema")
@click.argument("dialect", type=click.Choice(DIALECTS))
@json_option
def schema_command(dialect: str, as_json: bool) -> None:
    """Print the SQL that creates the table."""
    statements = schema(dialect)
    print_answer({"statements": statements}, ";\n".join(statements) + ";", as_json)
