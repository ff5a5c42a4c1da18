"""Implements the `taskq outbox` commands.

A relay sends the committed rows of the outbox table to the cluster and then deletes them. Rows that
the cluster refuses stay in the table until they are retried or dropped. A row that cannot be sent
yet, for example because its queue is full, is marked as waiting.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

import click

from taskq.cli import exits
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
# `retry --all` and `drop --all` print their progress after this many rows.
_PROGRESS_ROW_COUNT = 50 * BATCH_COUNT
# The states of a row by name, with "refused" first.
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
    """Converts an error of the database driver to a Failure that mentions the database `name`."""
    try:
        yield
    except TaskqError, click.ClickException, BrokenPipeError:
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
@click.option(
    "--database",
    "databases",
    required=True,
    multiple=True,
    envvar=DATABASE_VARIABLE,
    show_envvar=True,
    type=DATABASES,
    metavar="URL",
    help=f"{_DATABASE_HELP} May be repeated.",
)
@click.option("--once", is_flag=True, help="Send the existing rows; exit with 1 if any is stuck.")
@max_age_option("--max-age")
@click.option(
    "--poll",
    type=DURATION,
    default="100ms",
    show_default=True,
    help="How often to poll PostgreSQL while the outbox is idle.",
)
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
    if once:
        stuck_states = (RowState.WAITING, RowState.REFUSED)
        stuck_count = sum(relay.census[state].rows for relay in relays for state in stuck_states)
        if stuck_count:
            note(f"{counted(stuck_count, 'row')} could not be sent. See `taskq outbox list`.")
            raise click.exceptions.Exit(exits.FAILED)


@outbox_command.command("list")
@_database_option
@click.option("--state", type=click.Choice(list(_STATES)), help="List only rows in this state.")
@click.option(
    "--limit",
    type=click.IntRange(0),
    default=50,
    show_default=True,
    help="Maximum number of rows to list.",
)
@json_option
def list_command(database: str, state: str | None, limit: int, as_json: bool) -> None:
    """Count and list the rows, refused ones first."""
    from taskq.cli.terminal.table import table

    rows: list[dict[str, Any]] = []
    with _opened(database) as opened, opened.reading():
        census = opened.table.census()  # The row count and the oldest row's age, by state.
        state_names = [state] if state else list(_STATES)
        for state_name in state_names:
            last_id = 0
            while True:
                count = min(limit - len(rows), BATCH_COUNT)
                batch = opened.table.batch(_STATES[state_name], last_id, count)
                if not batch:
                    break
                last_id = batch[-1].id
                rows += [
                    {
                        "id": row.id,
                        "state": state_name,
                        "age": row.age,
                        "content": describe(row.body),
                        "error": row.error,
                    }
                    for row in batch
                ]
    counts = {name: census[row_state].rows for name, row_state in _STATES.items()}
    if as_json:
        oldest = {name: census[row_state].age for name, row_state in _STATES.items()}
        print_json({"counts": counts, "oldest": oldest, "rows": rows})
        return
    if rows:
        formatted_rows = [row | {"age": f"{row['age']:,.0f} s"} for row in rows]
        cells = [list(row.values()) for row in formatted_rows]
        show(table("Outbox", list(rows[0]), cells, numbers=("id", "age"), keep=("state",)))
    print_text(", ".join(f"{count:,} {name}" for name, count in counts.items()) + ".")


def _change_rows(
    url: str, ids: tuple[int, ...], every: bool, action: Callable[[Table, list[int]], None]
) -> int:
    """Applies `action` to the rows with `ids`, or to all refused rows if `every` is set.

    Returns the number of affected rows.
    """
    count = 0
    last_id = 0
    with _opened(url) as database:
        table = database.table
        while True:
            # `turn` opens a transaction. With PostgreSQL, it also takes the lock that relays use.
            with database.turn(wait=True):
                # A row is "stuck" if it is refused or waiting.
                batch = table.ids(RowState.REFUSED, last_id) if every else table.stuck(ids)
                missing = sorted(set(ids) - set(batch))
                if missing:
                    raise Failure(f"Row {missing[0]} is neither refused nor waiting.")
                if batch:
                    action(table, batch)
            count += len(batch)
            if not every:
                return count  # Explicit ids are handled in a single batch.
            if not batch:
                return count
            last_id = batch[-1]
            if count % _PROGRESS_ROW_COUNT == 0:
                note(f"{count:,} rows so far.")


def _check_choice(ids: tuple[int, ...], every: bool) -> None:
    if bool(ids) == every:  # Both were given, or neither.
        raise click.UsageError("Specify either the IDS of rows or --all.")


@outbox_command.command("retry")
@_ids_argument
@_database_option
@click.option("--all", "every", is_flag=True, help="Retry all refused rows.")
@json_option
def retry_command(ids: tuple[int, ...], database: str, every: bool, as_json: bool) -> None:
    """Reset refused rows, so that a relay sends them again."""
    _check_choice(ids, every)
    count = _change_rows(database, ids, every, Table.renew)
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
    count = _change_rows(database, ids, every, Table.delete)
    print_answer({"dropped": count}, f"Dropped {counted(count, 'row')}.", as_json)


@outbox_command.command("schema")
@click.argument("dialect", type=click.Choice(DIALECTS))
@json_option
def schema_command(dialect: str, as_json: bool) -> None:
    """Print the SQL that creates the table."""
    statements = schema(dialect)
    print_answer({"statements": statements}, ";\n".join(statements) + ";", as_json)
