"""Implements `taskq dead list`, `show`, `redrive` and `delete`."""

import os
import sys
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import click

from taskq.cli.command import (
    DURATION,
    CommandGroup,
    Failure,
    cluster_options,
    connected,
    pass_client,
)
from taskq.cli.completion import queue_names
from taskq.cli.tasks import verbs
from taskq.cli.tasks.actions import from_options, rewind_of, selection_of
from taskq.cli.tasks.app_keys import AppKeys
from taskq.cli.tasks.filters import as_flags
from taskq.cli.tasks.outcome import Outcome
from taskq.cli.tasks.task import report_task, task_document
from taskq.cli.tasks.task_id import TASK_ID, IdOrPrefix, resolve_id
from taskq.cli.tasks.verbs import Selection
from taskq.cli.terminal.output import note, print_json, print_text, show
from taskq.cli.terminal.quantity import age_text, count_text, counted, date_text, moment_text
from taskq.client import Client
from taskq.client.views import TaskStatus
from taskq.functions.failure import first_line
from taskq.results import FAILURE_WORKERS_SHOWN, TaskState
from taskq.text.error_text import cause_of, decisive_error

_MESSAGE_COUNT_SHOWN = 10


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
            _show_failures(client, queue, since, limit, as_json=as_json)
        return
    with connected(url, request_timeout) as client:
        # Fetch one extra task to find out whether the list is truncated.
        tasks = list(client.dead(queue=queue, limit=limit + 1))
    has_more = len(tasks) > limit
    tasks = tasks[:limit]
    if as_json:
        print_json({"tasks": [task_document(task) for task in tasks], "more": has_more})
        return
    if not tasks:
        note("No dead tasks.")
    elif sys.stdout.isatty() or "COLUMNS" in os.environ:  # COLUMNS forces the terminal layout.
        _show_by_error(tasks, complete=not has_more)
    else:
        _show_rows(tasks)
    if has_more:
        note(f"There are more dead tasks: --limit {limit * 10} shows up to {limit * 10}.")
        note("--group counts them by error.")


def _show_rows(tasks: list[TaskStatus]) -> None:
    """Prints one row per task, which suits programs such as grep."""
    from taskq.cli.terminal.table import table

    rows = [
        (
            task.id,
            task.queue,
            task.name,
            task.attempt,
            moment_text(task.ended_at),
            age_text(task.ended_at),
            decisive_error(task.reason, first_line(task.error)),
        )
        for task in tasks
    ]
    columns = ("id", "queue", "name", "attempts", "died", "ago", "reason")
    # These columns are hidden, in this order, if the table is too wide.
    hideable = ("died", "attempts", "queue", "ago", "name")
    numbers = ("attempts", "died", "ago")
    show(table("Dead tasks", columns, rows, numbers=numbers, keep=("id",), spare=hideable))


def _show_by_error(tasks: Iterable[TaskStatus], *, complete: bool) -> None:
    """Prints the tasks grouped by name and error, with the largest group first.

    `complete` says whether `tasks` contains all dead tasks.
    """
    groups: dict[tuple[str, str, str], list[TaskStatus]] = {}
    for task in tasks:
        cause = cause_of(task.error, task.reason)
        error_type, message = cause.group
        groups.setdefault((task.name, error_type, message), []).append(task)
    for group in sorted(groups.values(), key=len, reverse=True):
        last = group[-1]
        lines = [
            f"{task.id}  {task.queue}  {counted(task.attempt, 'attempt')}  "
            f"{age_text(task.ended_at)} ago"
            for task in group
        ]
        counts = f"{'' if complete else 'at least '}{count_text(len(group))} dead"
        _show_group(last.name, counts, _cause(last), lines)
        print_text("")


def _cause(task: TaskStatus) -> str:
    """Returns a dead task's error and the reason for its death, without repeating the error."""
    error = first_line(task.error)
    if error in task.reason:
        return task.reason
    return f"{error}\n{task.reason}".strip()


def _show_group(name: str, counts: str, error: str, lines: Iterable[str]) -> None:
    """Prints a group of tasks as a paragraph. A table would wrap long errors too much."""
    from rich.text import Text

    heading = Text(f"{name or '(no name)'}: {counts}", style="bold")
    show(heading, error, *(f"  {line}" for line in lines))


def _show_failures(
    client: Client, queue: str | None, since_secs: float | None, limit: int, *, as_json: bool
) -> None:
    """Prints the `limit` most frequent errors of dead and retrying tasks."""
    since = None if since_secs is None else datetime.now(UTC) - timedelta(seconds=since_secs)
    failures = client.failures(queue=queue, since=since)
    groups = failures.groups[:limit]
    if as_json:
        has_more = len(failures.groups) > limit
        document = {
            "groups": groups,
            "more": has_more,
            "complete": failures.complete,
            "seen": failures.seen,
        }
        print_json(document)
        return
    if not groups:
        note("No failures.")
        return
    qualifier = "" if failures.complete else "at least "
    for group in groups:
        numbers = {"dead": group.dead, "retrying": group.retrying}
        counts = ", ".join(
            f"{qualifier}{count_text(count)} {state}" for state, count in numbers.items() if count
        )
        latest = f"the latest: {group.task_id}  {age_text(group.last_at)} ago"
        began = f"began: {date_text(group.began_at)}"
        if not failures.complete:
            began += " or earlier"
        lines = [latest, began]
        if len(group.messages) > 1:
            lines[:0] = _message_lines(group.messages)
        for title, names in (("releases", group.releases), ("workers", group.workers)):
            if names:
                # Both lists are truncated at `FAILURE_WORKERS_SHOWN` names.
                others = ", and maybe others" if len(names) == FAILURE_WORKERS_SHOWN else ""
                lines.append(f"{title}: {', '.join(names)}{others}")
        _show_group(group.name, counts, group.example, lines)
        flags = as_flags(queue=queue, name=group.name, error=group.error, message=group.message)
        print_text(f"  taskq tasks {flags}\n")  # This line is not wrapped, so it can be copied.
    omitted_count = len(failures.groups) - len(groups)
    if omitted_count:
        note(
            f"Not shown: {qualifier}{counted(omitted_count, 'smaller group')}. --limit shows more."
        )
    if not failures.complete:
        note(f"Only the latest {count_text(failures.seen)} failures were examined; there are more.")


def _message_lines(messages: Sequence[tuple[str, int]]) -> list[str]:
    """Lists the most frequent of a group's different messages, with their counts."""
    lines = ["the messages differ:"]
    for message, count in messages[:_MESSAGE_COUNT_SHOWN]:
        lines.append(f"  {counted(count, 'task')}: {message or '(no message)'}")
    if others := messages[_MESSAGE_COUNT_SHOWN:]:
        task_count = sum(count for _, count in others)
        lines.append(f"  {counted(task_count, 'task')}: {counted(len(others), 'other message')}")
    return lines


@dead_command.command("show")
@click.argument("id_or_prefix", metavar="ID", type=TASK_ID)
@pass_client
def show_dead(client: Client, id_or_prefix: IdOrPrefix, as_json: bool) -> None:
    """Show why a task is dead: its attempts, with the whole error text of each."""
    task_id = resolve_id(client, id_or_prefix)
    status = client.status(task_id)
    if status.state is not TaskState.DEAD:
        text = f"Task {task_id} is not dead. Its state is {status.state.name.lower()}"
        raise Failure(f"{text}; taskq status {task_id} shows more.")
    report_task(client, status, AppKeys(), as_json=as_json)
    if not as_json:
        _show_earlier_errors(status)


def _show_earlier_errors(status: TaskStatus) -> None:
    """Prints the multi-line errors of earlier attempts, which `report_task` shortens."""
    from rich.text import Text

    for attempt in reversed(status.attempts[:-1]):
        if "\n" in attempt.error.strip():
            title = Text(f"Error of attempt {attempt.number}", style="bold")
            show(title, attempt.error.strip())


def _selection_options(function: Callable[..., None]) -> Callable[..., None]:
    """Adds the options that `_selection` reads to a command."""
    ids = click.argument("ids_or_prefixes", metavar="[ID]...", type=TASK_ID, nargs=-1)
    queue = click.option(
        "--queue", help="All dead tasks of this queue.", shell_complete=queue_names
    )
    every = click.option("--all", "every", is_flag=True, help="All dead tasks.")
    return ids(queue(every(function)))


@dead_command.command("redrive")
@_selection_options
@from_options
@pass_client
def redrive_dead(
    client: Client,
    step: str | None,
    from_start: bool,
    keep_keys: bool,
    as_json: bool,
    **chosen: Any,
) -> None:
    """Make dead tasks ready again.

    The tasks keep their ids and their history, and their retry counters are reset. A workflow
    repeats only the steps that failed, unless you pass --from or --from-start. With these options,
    you can also pass the id of a cancelled workflow that has keep_args.

    --queue and --all skip a child whose workflow has handled its failure, or has run its undos.
    """
    id_count = len(chosen["ids_or_prefixes"])
    rewind = rewind_of(step, from_start=from_start, keep_keys=keep_keys, id_count=id_count)
    tasks = _selection(client, **chosen)
    _report_and_exit(verbs.redrive(client, tasks, rewind, yes=True), as_json)


@dead_command.command("delete")
@_selection_options
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@pass_client
def delete_dead(client: Client, yes: bool, as_json: bool, **chosen: Any) -> None:
    """Delete dead tasks permanently."""
    tasks = _selection(client, **chosen)
    _report_and_exit(verbs.delete(client, tasks, yes=yes), as_json)


def _selection(
    client: Client, ids_or_prefixes: tuple[IdOrPrefix, ...], queue: str | None, every: bool
) -> Selection:
    """Returns the selection of dead tasks that the options describe."""
    selectors = [bool(ids_or_prefixes), queue is not None, every]
    if selectors.count(True) != 1:
        raise click.UsageError("Specify task ids, --queue NAME or --all.")
    return selection_of(client, ids_or_prefixes, {"state": "dead", "queue": queue})


def _report_and_exit(outcome: Outcome, as_json: bool) -> None:
    """Prints the outcome with the JSON fields of `taskq dead`, and exits."""
    document = {outcome.participle: outcome.done, "errors": outcome.errors}
    if marked := outcome.marked_counts():
        document["skipped"] = {mark.skip_reason.value: count for mark, count in marked.items()}
    outcome.print(document, as_json=as_json)
    raise click.exceptions.Exit(outcome.exit_code)
