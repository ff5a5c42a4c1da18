"""`taskq dead`: list, show, redrive, delete dead letters."""

from __future__ import annotations

import os
import sys
from datetime import datetime
from functools import partial
from typing import Any
from uuid import UUID

import click

from taskq.cli import exits
from taskq.cli.command import (
    DURATION,
    CommandGroup,
    Failure,
    cluster_options,
    confirm,
    connected,
    pass_client,
)
from taskq.cli.completion import queue_names
from taskq.cli.tasks.app_keys import Keys
from taskq.cli.tasks.failures import show_dead_by_error, show_failures
from taskq.cli.tasks.task import report_task, task_document
from taskq.cli.tasks.task_id import TASK_ID, Given, all_whole, whole
from taskq.cli.terminal.output import note, print_answer, print_json, show
from taskq.cli.terminal.progress import status_line, working
from taskq.cli.terminal.quantity import age_text, counted, moment_text
from taskq.client import Client
from taskq.client.features.search import cluster_time
from taskq.client.operations.steps import waited
from taskq.client.views import TaskStatus
from taskq.commands import GetCluster
from taskq.errors import ErrorCode, RequestRefused, TaskqError
from taskq.functions.failure import first_line
from taskq.messages.actions import LEVEL
from taskq.results import TaskState

# Ids in one request. It limits the work of one log entry.
CHUNK_COUNT = 500
# Refusals that say nothing about the other tasks.
_OF_ONE_TASK = (ErrorCode.NOT_FOUND, ErrorCode.WRONG_STATE, ErrorCode.ALREADY_EXISTS)


@click.group("dead", cls=CommandGroup)
def dead_command() -> None:
    """List, show, redrive and delete dead tasks."""


@dead_command.command("list")
@click.option("--queue", help="Show only dead tasks of this queue.", shell_complete=queue_names)
@click.option("--limit", type=click.IntRange(1), default=50, show_default=True)
@click.option("--group", is_flag=True, help="Count failures by error, the most frequent first.")
@click.option(
    "--since", type=DURATION, help="With --group: count only failures in this period, e.g. 1h."
)
@cluster_options
def list_dead(
    queue: str | None,
    limit: int,
    group: bool,
    since: float | None,
    url: str | None,
    request_timeout: float,
    as_json: bool,
) -> None:
    """Show dead tasks with their reasons, oldest first.

    On a terminal, tasks with equal errors are grouped. In a pipe, each task is a row.
    """
    if since is not None and not group:
        raise click.UsageError("--since requires --group.")
    if group:
        with connected(url, request_timeout) as client:
            show_failures(client, queue, since, limit, as_json=as_json)
        return
    with connected(url, request_timeout) as client:
        found = list(client.dead(queue=queue, limit=limit + 1))
    more, found = len(found) > limit, found[:limit]
    if as_json:
        print_json({"tasks": [task_document(task) for task in found], "more": more})
        return
    if not found:
        note("No dead tasks.")
    elif sys.stdout.isatty() or "COLUMNS" in os.environ:
        show_dead_by_error(found, complete=not more)
    else:
        _show_rows(found)
    if more:
        note(f"There are more dead tasks: --limit {limit * 10} shows up to {limit * 10}.")
        note("--group counts them by error.")


def _show_rows(found: list[TaskStatus]) -> None:
    """A row for each task, for programs such as grep."""
    from taskq.cli.terminal.table import table

    rows = [
        (
            task.id,
            task.queue,
            task.name,
            task.attempt,
            moment_text(task.ended_at),
            age_text(task.ended_at),
            (first_line(task.error) or task.reason),
        )
        for task in found
    ]
    columns = ("id", "queue", "name", "attempts", "died", "ago", "reason")
    spare = ("died", "attempts", "queue", "ago", "name")
    numbers = ("attempts", "died", "ago")
    show(table("Dead tasks", columns, rows, numbers=numbers, keep=("id",), spare=spare))


@dead_command.command("show")
@click.argument("given", metavar="ID", type=TASK_ID)
@pass_client
def show_dead(client: Client, given: Given, as_json: bool) -> None:
    """Show why a task is dead: its attempts, with the whole error text of each."""
    task_id = whole(client, given)
    status = client.status(task_id)
    if status.state is not TaskState.DEAD:
        text = f"Task {task_id} is not dead. Its state is {status.state.name.lower()}"
        raise Failure(f"{text}; taskq status {task_id} shows more.")
    report_task(client, status, Keys(), as_json=as_json)
    if not as_json:
        _show_earlier_errors(status)


def _show_earlier_errors(status: TaskStatus) -> None:
    """Shows error texts that the table of attempts cut. `show_status` has shown the last one."""
    from rich.text import Text

    for attempt in reversed(status.attempts[:-1]):
        if "\n" in attempt.error.strip():
            title = Text(f"Error of attempt {attempt.number}", style="bold")
            show(title, attempt.error.strip())


@dead_command.command("redrive")
@click.argument("given", metavar="[ID]...", type=TASK_ID, nargs=-1)
@click.option("--queue", help="All dead tasks of this queue.", shell_complete=queue_names)
@click.option("--all", "every", is_flag=True, help="All dead tasks.")
@click.option(
    "--from", "step", metavar="STEP", help="Run a workflow again from this step, and all after it."
)
@click.option("--from-start", is_flag=True, help="Run all steps of a workflow again.")
@pass_client
@click.pass_context
def redrive_dead(
    ctx: click.Context,
    client: Client,
    given: tuple[Given, ...],
    queue: str | None,
    every: bool,
    step: str | None,
    from_start: bool,
    as_json: bool,
) -> None:
    """Make dead tasks ready again.

    They keep their ids and their history. Their counters start at zero. A workflow repeats only
    the step that failed, unless you pass --from or --from-start. These two also take the id of a
    cancelled workflow that has keep_args.
    """
    if step == "" or (step is not None and from_start):
        raise click.UsageError("--from requires a step's name, and excludes --from-start.")
    wanted = _chosen(client, given, queue, every)
    if step is None and not from_start:
        answers = _in_chunks(client.redrive, wanted, "redriven")
    else:
        answers = _in_chunks(partial(_redrive_from, client, step or ""), wanted, "redriven", 1)
    ctx.exit(_tell("redriven", wanted, answers, as_json))


def _redrive_from(client: Client, step: str, ids: list[UUID]) -> list[TaskqError | None]:
    """As `Client.redrive`, for one task."""
    try:
        client.steps.redrive(*ids, from_step=step)
    except RequestRefused as error:
        if error.code not in _OF_ONE_TASK:
            raise
        return [error]
    return [None]


@dead_command.command("delete")
@click.argument("given", metavar="[ID]...", type=TASK_ID, nargs=-1)
@click.option("--queue", help="All dead tasks of this queue.", shell_complete=queue_names)
@click.option("--all", "every", is_flag=True, help="All dead tasks.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@pass_client
@click.pass_context
def delete_dead(
    ctx: click.Context,
    client: Client,
    given: tuple[Given, ...],
    queue: str | None,
    every: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Delete dead tasks permanently."""
    wanted = _chosen(client, given, queue, every)
    delete: Any = client.delete_dead
    if wanted and not yes:
        if client.call(GetCluster()).level >= LEVEL:
            delete = partial(_delete_unchanged, client, waited(cluster_time)(client))
        confirm(f"Delete {counted(len(wanted), 'dead task')}?", "delete", "deleted")
    answers = _in_chunks(delete, wanted, "deleted")
    ctx.exit(_tell("deleted", wanted, answers, as_json))


def _delete_unchanged(client: Client, as_of: datetime, ids: list[UUID]) -> list[TaskqError | None]:
    """As `delete_dead`, but tasks that have died again since `as_of` stay."""
    errors = client.actions.delete(ids, state="dead", as_of=as_of).errors
    return [Failure(errors[one]) if one in errors else None for one in ids]


def _chosen(client: Client, given: tuple[Given, ...], queue: str | None, every: bool) -> list[UUID]:
    if sum([bool(given), queue is not None, every]) != 1:
        raise click.UsageError("Specify task ids, --queue NAME or --all.")
    if given:
        return list(dict.fromkeys(all_whole(client, given)))
    # A task that is redriven and dies again while the list is read is in it twice.
    found: dict[UUID, None] = {}
    with status_line() as tell:
        for task in client.dead(queue=queue):
            found[task.id] = None
            tell(f"Listing: {counted(len(found), 'dead task')}")
    return list(found)


def _in_chunks(
    request: Any, wanted: list[UUID], done_word: str, count: int = CHUNK_COUNT
) -> list[TaskqError | None]:
    answers: list[TaskqError | None] = []
    with working(done_word, len(wanted)) as work:
        for first in range(0, len(wanted), count):
            some = request(wanted[first : first + count])
            answers += some
            work.reach(work.done + some.count(None))
    return answers


def _tell(what: str, wanted: list[UUID], answers: list[TaskqError | None], as_json: bool) -> int:
    refused = {
        task_id: error for task_id, error in zip(wanted, answers, strict=True) if error is not None
    }
    done = len(wanted) - len(refused)
    errors = {task_id: str(error) for task_id, error in refused.items()}
    print_answer({what: done, "errors": errors}, f"{counted(done, 'task')} {what}.", as_json)
    for task_id, error in refused.items():
        note(f"{task_id}: {error}")
    return exits.FAILED if refused else exits.OK
