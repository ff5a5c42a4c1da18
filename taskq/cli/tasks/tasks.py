"""`taskq tasks`: lists tasks."""

from __future__ import annotations

import click

from taskq.cli.command import Command, pass_client
from taskq.cli.completion import queue_names
from taskq.cli.tasks.task import task_document
from taskq.cli.terminal.output import note, print_json, show, state_text
from taskq.cli.terminal.quantity import age_text, moment_text
from taskq.client import Client
from taskq.results import TaskState

STATES = [state.name.lower() for state in TaskState]


@click.command("tasks", cls=Command)
@click.option("--queue", help="Only tasks of this queue.", shell_complete=queue_names)
@click.option("--state", type=click.Choice(STATES), help="Only tasks in this state.")
@click.option("--name", help="Only tasks with this name.")
@click.option(
    "--newest",
    is_flag=True,
    help="Sort by id in descending order: newest first, if all ids are UUIDv7 (the default).",
)
@click.option("--limit", type=click.IntRange(1), default=50, show_default=True)
@pass_client
def tasks_command(
    client: Client,
    queue: str | None,
    state: str | None,
    name: str | None,
    newest: bool,
    limit: int,
    as_json: bool,
) -> None:
    """List tasks, oldest first."""
    # One more than is shown, to know whether there are more.
    found = list(client.tasks(queue=queue, state=state, name=name, limit=limit + 1, newest=newest))
    more, found = len(found) > limit, found[:limit]
    if as_json:
        print_json({"tasks": [task_document(task) for task in found], "more": more})
        return
    from taskq.cli.terminal.table import table

    if not found:
        note("No tasks." + (" --name takes the full name, such as shop.add." if name else ""))
        return
    rows = [
        (
            task.id,
            state_text(task.state.name.lower()),
            task.queue,
            task.name,
            task.priority,
            task.attempt,
            moment_text(task.submitted_at),
            age_text(task.submitted_at),
        )
        for task in found
    ]
    columns = ("id", "state", "queue", "name", "priority", "attempt", "submitted", "age")
    numbers = ("priority", "attempt", "submitted", "age")
    spare = ("submitted", "priority", "attempt", "age", "queue")
    show(table("Tasks", columns, rows, numbers=numbers, keep=("id", "state", "name"), spare=spare))
    if more:
        note(f"There are more tasks: --limit {limit * 10} shows up to {limit * 10}.")
        if not newest:
            note("These have the lowest ids (with UUIDv7, the oldest); --newest shows the highest.")
