"""Implements `taskq tasks` and `taskq search`, which list and count tasks.

In this module, a task's "details" are its tags, its arguments, its failure reason and what it waits
for. Details can be long, so their layout depends on the terminal's width.
"""

import sys
from collections.abc import Callable, Sequence
from dataclasses import fields, replace
from typing import Any

import click

from taskq.cli import exits
from taskq.cli.command import Command, pass_client
from taskq.cli.tasks.counting import SearchProgress, note_partly_searched
from taskq.cli.tasks.filters import filter_flags
from taskq.cli.tasks.listed_arguments import list_views, with_arguments
from taskq.cli.tasks.suggestions import suggest_searches, suggest_tags
from taskq.cli.tasks.task import task_document
from taskq.cli.terminal.output import (
    PIPE_WIDTH,
    ConvertedList,
    console,
    note,
    print_answer,
    print_json,
    show,
    state_name,
    state_text,
)
from taskq.cli.terminal.progress import status_line
from taskq.cli.terminal.quantity import age_text, moment_text
from taskq.client import Client
from taskq.client.features.search import FoundTask
from taskq.client.views import TaskStatus, WaitReason, state_filter
from taskq.commands import ListTasks
from taskq.functions.failure import first_line
from taskq.text.visible import visible_line

# The filters that a plain listing supports. Other filters need a search.
_BASIC_FILTERS = {"queue", "state", "name"}

# On a terminal narrower than this, the details are printed below each task instead of in columns.
_WIDE_MIN = 150
# When arguments are printed below a task, they get at least this width.
_ARGUMENTS_WIDTH_MIN = 36
# The total width of the columns that are always shown, not counting the queue and the name.
_FIXED_COLUMNS_WIDTH = 75
# The width of the additional columns that are shown in a pipe or on a very wide terminal.
_OPTIONAL_COLUMNS_WIDTH = 36
_COLUMN_GAP = 2

_Task = TaskStatus | FoundTask


def _list_options[Function: Callable[..., Any]](function: Function) -> Function:
    limit = click.option("--limit", type=click.IntRange(1), default=50, show_default=True)
    count = click.option("--count", is_flag=True, help="Print only the number of tasks that match.")
    no_args = click.option("--no-args", is_flag=True, help="Do not show the arguments of tasks.")
    return limit(count(no_args(function)))


@click.command("tasks", cls=Command)
@filter_flags
@click.option(
    "--newest",
    is_flag=True,
    help="Sort by id in descending order: newest first, if all ids are UUIDv7 (the default).",
)
@_list_options
@pass_client
def tasks_command(client: Client, where: dict[str, Any], newest: bool, **options: Any) -> None:
    """List or count tasks.

    If you filter only by --queue, --state and --name, the oldest tasks come first. With any other
    filter, the command works like `taskq search`, and the newest tasks come first.
    """
    search_filters = where.keys() - _BASIC_FILTERS
    if options["count"] or search_filters:
        _search(client, where, **options)
        return
    limit = options["limit"]
    state = state_filter(where["state"]) if "state" in where else None
    query = ListTasks(where.get("queue"), state, name=where.get("name"), newest=newest)
    # Fetch one extra task to find out whether the list is truncated.
    views = list_views(client, query, limit + 1)
    has_more = len(views) > limit
    tasks = with_arguments(client, views[:limit], args=not options["no_args"])
    if options["as_json"]:
        print_json({"tasks": ConvertedList(map(task_document, tasks)), "more": has_more})
        return
    order = "newest first" if newest else "oldest first"
    _show(client, tasks, where, limit if has_more else None, order)
    if has_more and not newest:
        note("These have the lowest ids (with UUIDv7, the oldest); --newest shows the highest.")


@click.command("search", cls=Command)
@click.argument("query", metavar="[TEXT]", required=False)
@filter_flags
@_list_options
@pass_client
def search_command(
    client: Client, query: str | None, where: dict[str, Any], **options: Any
) -> None:
    """Find tasks by a tag or a text, newest first.

    TEXT is short for --text. A text search scans the tasks one by one, while --tag uses an index.

    \b
    taskq search --tag order_id:4711
    taskq search --tag '*:4711'
    taskq search ann@example.org --queue mails --since 2h
    """
    if query is not None:
        if "text" in where or not query:
            raise click.UsageError("TEXT must not be empty, and cannot be combined with --text.")
        where["text"] = query
        if sys.stderr.isatty():  # Suggest a faster query first, as this search may take minutes.
            suggest_tags(client, query)
    _search(client, where, **options)


def _search(
    client: Client, where: dict[str, Any], *, limit: int, count: bool, no_args: bool, as_json: bool
) -> None:
    """Searches or counts tasks and prints the result. After Ctrl-C, it prints a partial result."""
    tasks: list[FoundTask] = []
    interrupted = False
    with status_line() as show_status:
        progress = SearchProgress("Counting" if count else "Searching", show_status)
        try:
            if count:
                # The count is read from `progress` below, which also works after Ctrl-C.
                client.count(**where, progress=progress)
            else:
                # Fetch one extra task to find out whether the list is truncated.
                # `+=` appends the tasks one by one, so Ctrl-C keeps the tasks found so far.
                tasks += client.search(
                    **where, limit=limit + 1, args=not no_args, progress=progress
                )
        except KeyboardInterrupt:
            interrupted = True
    has_more = len(tasks) > limit
    tasks = tasks[:limit]
    last_report = progress.last
    partly_searched = last_report.partly_searched if last_report else 0
    if count:
        number = last_report.count if last_report else 0
        document = {
            "count": number,
            "complete": not interrupted,
            "partly_searched": partly_searched,
        }
        print_answer(document, f"at least {number}" if interrupted else str(number), as_json)
    elif as_json:
        print_json({"tasks": _documents(client, tasks), "more": has_more or interrupted})
    elif tasks or not interrupted:
        _show(client, tasks, where, limit if has_more else None, "newest first")
    note_partly_searched(partly_searched)
    if interrupted:
        note(f"Interrupted: {progress.text}. More may match.")
        raise click.exceptions.Exit(exits.INTERRUPTED)


def _show(
    client: Client,
    tasks: Sequence[_Task],
    where: dict[str, Any],
    truncated_at: int | None,
    order: str,
) -> None:
    """Prints the tasks, or hints if there are none.

    `truncated_at` is the value of `--limit` if more tasks match, and None if the list is complete.
    """
    if tasks:
        ids = [task.id for task in tasks if task.suspended]
        waits = dict(zip(ids, client.explain(ids), strict=True)) if ids else {}
        details = [_details(task, waits.get(task.id)) for task in tasks]
        _show_tasks(f"Tasks, {order}", tasks, details)
    else:
        hints = {
            "name": "--name takes the full name, such as shop.add.",
            "tag": "--tag takes a whole tag; --text also finds a part of one.",
            "text": "The arguments of a completed task are gone, unless it has keep_args.",
        }
        note(" ".join(["No tasks.", *(hint for name, hint in hints.items() if name in where)]))
        suggest_searches(client, where)
    if truncated_at is not None:
        larger_limit = truncated_at * 10
        note(f"There are more tasks: --limit {larger_limit} shows more, and --count counts them.")


def _documents(client: Client, tasks: Sequence[FoundTask]) -> list[dict[str, Any]]:
    """Returns JSON documents for search results, completed with each task's full status.

    Fields of the search result take precedence. Tasks that were deleted since the search are
    omitted.
    """
    # `TaskStatus.tags` is a computed property, which `replace` cannot set.
    field_names = [field.name for field in fields(FoundTask) if field.name != "tags"]
    statuses = client.statuses([task.id for task in tasks], args=False)
    documents = ConvertedList()
    for task, status in zip(tasks, statuses, strict=True):
        if status is not None:
            search_fields = {name: getattr(task, name) for name in field_names}
            merged_status = replace(status, waits=None, **search_fields)
            documents.append(task_document(merged_status))
    return documents


def _show_tasks(title: str, tasks: Sequence[_Task], details: Sequence[dict[str, str]]) -> None:
    """Prints the tasks as a table if their details fit, and otherwise on several lines each."""
    width = console().width
    used_columns = [name for name in details[0] if any(row[name] for row in details)]
    if used_columns and width < _WIDE_MIN:
        _show_lines(title, tasks, details, width)
    else:
        used_details = [{name: row[name] for name in used_columns} for row in details]
        _show_table(title, tasks, used_details, width)


def _details(task: _Task, wait: WaitReason | None) -> dict[str, str]:
    return {
        "tags": ", ".join(task.tags),
        "arguments": "(hidden)" if task.payload_hidden else task.args or "",
        "reason": first_line(task.reason),
        "waits for": wait.note if wait else "",
    }


def _truncate(text: str, size: int) -> str:
    from rich.text import Text

    cell = Text(visible_line(text))
    cell.truncate(size, overflow="ellipsis")
    return cell.plain


def _show_table(
    title: str, tasks: Sequence[_Task], details: Sequence[dict[str, str]], width: int
) -> None:
    from rich.cells import cell_len

    from taskq.cli.terminal.table import FOLD_SIZE_MIN, table

    # Divide the remaining width among the details, so that each task fits on one line.
    remaining = width - _FIXED_COLUMNS_WIDTH
    remaining -= max(len(task.queue) for task in tasks)
    remaining -= max(cell_len(task.name) for task in tasks)
    if width >= PIPE_WIDTH:  # The output is a pipe or a very wide terminal.
        remaining -= _OPTIONAL_COLUMNS_WIDTH
    full_widths = {name: max(cell_len(row[name]) for row in details) for name in details[0]}
    sizes: dict[str, int] = {}
    # Start with the narrowest column, so that wider columns get the space that it does not need.
    for name in sorted(full_widths, key=full_widths.__getitem__):
        columns_left = len(full_widths) - len(sizes)
        share = remaining // columns_left - _COLUMN_GAP
        sizes[name] = min(full_widths[name], max(share, FOLD_SIZE_MIN))
        remaining -= sizes[name] + _COLUMN_GAP
    rows = [
        (
            task.id,
            state_text(state_name(task)),
            task.queue,
            task.name,
            task.priority,
            task.attempt,
            moment_text(task.submitted_at),
            age_text(task.submitted_at),
            *(_truncate(text, sizes[name]) for name, text in task_details.items()),
        )
        for task, task_details in zip(tasks, details, strict=True)
    ]
    numbers = ("priority", "attempt", "submitted", "age")
    columns = ("id", "state", "queue", "name", *numbers, *full_widths)
    hideable = ("submitted", "priority", "attempt", "age", "queue")
    unwrapped = ("id", "state", "name", *full_widths)
    show(table(title, columns, rows, numbers=numbers, keep=unwrapped, spare=hideable))


def _show_lines(
    title: str, tasks: Sequence[_Task], details: Sequence[dict[str, str]], width: int
) -> None:
    """Prints a heading for each task, with `name(arguments)` and the other details below."""
    from rich.text import Text

    line_width = width - 2  # The lines below a heading are indented by two spaces.
    lines = [Text(title, style="bold")]
    for task, task_details in zip(tasks, details, strict=True):
        state = state_name(task)
        padding = " " * (len("completed") - len(state))  # No state has a longer name.
        suffix = f"{padding}  {task.queue}  {age_text(task.submitted_at)} ago"
        lines += [Text(), Text.assemble(f"{task.id}  ", state_text(state), (suffix, "dim"))]
        name = visible_line(task.name)
        arguments_width = max(line_width - len(name) - len("()"), _ARGUMENTS_WIDTH_MIN)
        arguments = _truncate(task_details["arguments"], arguments_width)
        if name:
            has_visible_arguments = not task.payload_hidden and task.args is not None
            if has_visible_arguments:
                arguments = f"({arguments})"
            elif arguments:
                arguments = f" {arguments}"  # The placeholder "(hidden)".
        # The text and the style of each line below the heading.
        below = [
            (name + arguments, ""),
            (_truncate(task_details["tags"], line_width), "cyan"),
            (_truncate(task_details["reason"], line_width), "red"),
        ]
        if task_details["waits for"]:
            below.append((_truncate(f"waits for {task_details['waits for']}", line_width), ""))
        lines += [Text(f"  {text}", style=style) for text, style in below if text]
    show(Text("\n").join(lines))
