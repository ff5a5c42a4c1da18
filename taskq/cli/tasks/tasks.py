"""`taskq tasks` and `taskq search`: list and count tasks."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import fields, replace
from typing import Any

import click

from taskq.cli import exits
from taskq.cli.command import Command, Function, pass_client
from taskq.cli.tasks.counting import Examined, note_partly_searched
from taskq.cli.tasks.filters import as_flags, filter_flags
from taskq.cli.tasks.task import task_document
from taskq.cli.terminal.output import (
    PIPE_WIDTH,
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
from taskq.client.views import TaskStatus, WaitReason
from taskq.errors import InvalidRequest
from taskq.functions.failure import first_line
from taskq.text.tag import ANY_LABEL, has_value
from taskq.text.visible import visible_line

# The conditions that every version can list by.
_LISTED = {"queue", "state", "name"}


# On a narrower terminal, tags, arguments and errors stand below the row of their task.
_WIDE_MIN = 150
_ID_SIZE = 36
# Width of the columns that are always there, but for queue and name; and of those that a pipe
# has as well.
_FIRM_SIZE = 75
_SPARE_SIZE = 36

_Task = TaskStatus | FoundTask


def _list_options(function: Function) -> Function:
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
def tasks_command(client: Client, where: dict[str, Any], newest: bool, **how: Any) -> None:
    """List or count tasks.

    With no other filter than --queue, --state and --name, the oldest come first. With any other,
    this is `taskq search`, and the newest come first.
    """
    if how["count"] or where.keys() - _LISTED:
        _search(client, where, **how)
        return
    limit = how["limit"]
    # One more than is shown, to know whether there are more.
    found = list(client.tasks(**where, limit=limit + 1, newest=newest))
    more, found = len(found) > limit, found[:limit]
    details = client.statuses([task.id for task in found], args=not how["no_args"])
    found = [
        replace(task, payload=one.payload, payload_hidden=one.payload_hidden, terms=one.terms)
        if one is not None
        else task
        for task, one in zip(found, details, strict=True)
    ]
    if how["as_json"]:
        print_json({"tasks": [task_document(task) for task in found], "more": more})
        return
    _show(
        client, found, where, limit if more else None, f"{'newest' if newest else 'oldest'} first"
    )
    if more and not newest:
        note("These have the lowest ids (with UUIDv7, the oldest); --newest shows the highest.")


@click.command("search", cls=Command)
@click.argument("words", metavar="[TEXT]", required=False)
@filter_flags
@_list_options
@pass_client
def search_command(client: Client, words: str | None, where: dict[str, Any], **how: Any) -> None:
    """Find tasks by a tag or a text, newest first.

    TEXT is short for --text. It examines task after task; --tag uses an index.

    \b
    taskq search --tag order_id:4711
    taskq search --tag '*:4711'
    taskq search ann@example.org --queue mails --since 2h
    """
    if words is not None:
        if "text" in where or not words:
            raise click.UsageError("TEXT must not be empty, and cannot be combined with --text.")
        where["text"] = words
        if sys.stderr.isatty():  # before a search that may take minutes
            _suggest_tags(client, words)
    _search(client, where, **how)


def _search(
    client: Client, where: dict[str, Any], *, limit: int, count: bool, no_args: bool, as_json: bool
) -> None:
    """After Ctrl-C it shows what was found until then."""
    found: list[FoundTask] = []
    interrupted = False
    with status_line() as tell:
        examined = Examined("Counting" if count else "Searching", tell)
        try:
            if count:
                client.count(**where, progress=examined)
            else:
                found += client.search(
                    **where, limit=limit + 1, args=not no_args, progress=examined
                )
        except KeyboardInterrupt:
            interrupted = True
    more, found = len(found) > limit, found[:limit]
    last = examined.last
    partly = last.partly_searched if last else 0
    if count:
        number = last.count if last else 0
        document = {"count": number, "complete": not interrupted, "partly_searched": partly}
        print_answer(document, f"at least {number}" if interrupted else str(number), as_json)
    elif as_json:
        print_json({"tasks": _documents(client, found), "more": more or interrupted})
    elif found or not interrupted:
        _show(client, found, where, limit if more else None, "newest first")
        if not found and "tag" in where:
            _suggest_tags(client, where["tag"])
    note_partly_searched(partly)
    if interrupted:
        note(f"Interrupted: {examined.text}. More may match.")
        raise click.exceptions.Exit(exits.INTERRUPTED)


def _suggest_tags(client: Client, value: str) -> None:
    """Names the tag `order_id:4711` to a user who knows only 4711."""
    try:
        tasks = list(client.search(tag=ANY_LABEL + value, limit=50, args=False))
    except InvalidRequest:  # below feature level 3 there are no tags
        return
    for tag in dict.fromkeys(tag for one in tasks for tag in one.tags):
        if has_value(tag, value):
            note(f"There is a tag with this value: taskq search {as_flags(tag=tag)}")


def _show(
    client: Client, found: Sequence[_Task], where: dict[str, Any], limit: int | None, order: str
) -> None:
    """`limit`: only if there are more tasks."""
    if found:
        ids = [task.id for task in found if task.suspended]
        waits = dict(zip(ids, client.explain(ids), strict=True)) if ids else {}
        _show_tasks(f"Tasks, {order}", found, [_details(one, waits.get(one.id)) for one in found])
    else:
        hints = {
            "name": "--name takes the full name, such as shop.add.",
            "tag": "--tag takes a whole tag; --text also finds a part of one.",
            "text": "The arguments of a completed task are gone, unless it has keep_args.",
        }
        note(" ".join(["No tasks.", *(hint for name, hint in hints.items() if name in where)]))
    if limit is not None:
        note(f"There are more tasks: --limit {limit * 10} shows more, and --count counts them.")


def _documents(client: Client, found: Sequence[FoundTask]) -> list[dict[str, Any]]:
    """The tasks as they were found, with the fields that only `taskq status` has. A task that has
    been removed since is left out."""
    shared = [one.name for one in fields(FoundTask) if one.name != "tags"]
    details = client.statuses([task.id for task in found], args=False)
    return [
        task_document(replace(one, waits=None, **{name: getattr(task, name) for name in shared}))
        for task, one in zip(found, details, strict=True)
        if one is not None
    ]


def _show_tasks(title: str, tasks: Sequence[_Task], details: Sequence[dict[str, str]]) -> None:
    """Shows each task with its whole id and name: in a table if there is room for the arguments,
    and otherwise on several lines."""
    width = console().width
    filled = [name for name in details[0] if any(one[name] for one in details)]
    if filled and width < _WIDE_MIN:
        _show_lines(title, tasks, details, width)
    else:
        _show_table(title, tasks, [{name: one[name] for name in filled} for one in details], width)


def _details(task: _Task, wait: WaitReason | None) -> dict[str, str]:
    return {
        "tags": ", ".join(task.tags),
        "arguments": "(hidden)" if task.payload_hidden else task.args or "",
        "reason": first_line(task.reason),
        "waits for": wait.note if wait else "",
    }


def _cut(text: str, size: int) -> str:
    from rich.text import Text

    cell = Text(visible_line(text))
    cell.truncate(size, overflow="ellipsis")
    return cell.plain


def _show_table(
    title: str, tasks: Sequence[_Task], details: Sequence[dict[str, str]], width: int
) -> None:
    from rich.cells import cell_len

    from taskq.cli.terminal.table import FOLD_SIZE_MIN, table

    # The details share what the other columns leave, so that each task has one line.
    room = width - _FIRM_SIZE - max(len(task.queue) for task in tasks)
    room -= max(cell_len(task.name) for task in tasks) + (width >= PIPE_WIDTH) * _SPARE_SIZE
    needs = {name: max(cell_len(one[name]) for one in details) for name in details[0]}
    sizes: dict[str, int] = {}
    for name in sorted(needs, key=needs.__getitem__):
        share = room // (len(needs) - len(sizes)) - 2
        sizes[name] = min(needs[name], max(share, FOLD_SIZE_MIN))
        room -= sizes[name] + 2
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
            *(_cut(text, sizes[name]) for name, text in more.items()),
        )
        for task, more in zip(tasks, details, strict=True)
    ]
    numbers = ("priority", "attempt", "submitted", "age")
    columns = ("id", "state", "queue", "name", *numbers, *needs)
    spare = ("submitted", "priority", "attempt", "age", "queue")
    keep = ("id", "state", "name", *needs)
    show(table(title, columns, rows, numbers=numbers, keep=keep, spare=spare))


def _show_lines(
    title: str, tasks: Sequence[_Task], details: Sequence[dict[str, str]], width: int
) -> None:
    from rich.text import Text

    lines = [Text(title, style="bold")]
    for task, more in zip(tasks, details, strict=True):
        state = state_name(task)
        rest = f"{' ' * (9 - len(state))}  {task.queue}  {age_text(task.submitted_at)} ago"
        lines += [Text(), Text.assemble(f"{task.id}  ", state_text(state), (rest, "dim"))]
        name = visible_line(task.name)
        call = _cut(more["arguments"], max(width - len(name) - 4, _ID_SIZE))
        if not task.payload_hidden and name and task.args is not None:
            call = f"({call})"
        elif name and call:
            call = f" {call}"
        below = [(name + call, ""), (_cut(more["tags"], width - 2), "cyan")]
        below.append((_cut(more["reason"], width - 2), "red"))
        below.append((more["waits for"] and _cut(f"waits for {more['waits for']}", width - 2), ""))
        lines += [Text(f"  {text}", style=style) for text, style in below if text]
    show(Text("\n").join(lines))
