"""Implements `taskq backup salvage`, which recovers purged or deleted tasks from a backup.

The tasks cannot be submitted to their cluster again: it remembers their ids, and no request can
carry a workflow's steps. So they run on a temporary broker, whose data folder this command creates.
"""

import shlex
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from fnmatch import fnmatchcase
from pathlib import Path

import click

from taskq.backup.lost_tasks import LostTaskSearch, Selection
from taskq.cli import exits
from taskq.cli.backup.files import opened, size_progress
from taskq.cli.backup.restore import discarded_on_failure, new_folder_option
from taskq.cli.command import Command, Failure, pass_client
from taskq.cli.local.processes.process import require_broker
from taskq.cli.terminal.output import note, print_answer
from taskq.cli.terminal.progress import status_line
from taskq.cli.terminal.quantity import count_text, counted
from taskq.client import Client
from taskq.client.core import PAGE_COUNT, next_page
from taskq.commands import GetCluster, ListTasks, Ping
from taskq.results import TaskView


@click.command("salvage", cls=Command)
@click.argument("file")
@click.option(
    "--queue",
    "queues",
    required=True,
    multiple=True,
    metavar="QUEUE",
    help="A queue that has lost tasks. Repeat the option for several.",
)
@new_folder_option
@click.option(
    "--include-missing",
    is_flag=True,
    help="Also keep the tasks that the cluster no longer knows. They were deleted, or they have"
    " ended and their retention has passed.",
)
@pass_client
def salvage_backup(
    client: Client,
    file: str,
    queues: tuple[str, ...],
    data_dir: Path,
    include_missing: bool,
    as_json: bool,
) -> None:
    """Create a data folder from FILE in which only purged or deleted tasks can run.

    FILE is a backup from before the loss, as for `taskq backup restore`. The command compares it
    with the running cluster, which it does not change. Start a temporary broker on the new folder,
    and run the tasks there.

    The exit code is 1 if tasks that may be lost were left out.
    """
    require_broker("backup salvage")
    from cluster.replication.offline.salvaging import salvage

    _require_access(client, queues)
    # To any other cluster, all tasks of the backup would be unknown.
    cluster_id = client.call(GetCluster()).cluster_id
    search = LostTaskSearch(queues, includes_missing=include_missing)
    with (
        opened(file, cluster_id) as (_, reader, size),
        discarded_on_failure(data_dir.absolute()) as folder,
        ExitStack() as progress_bar,
    ):
        show_progress = progress_bar.enter_context(size_progress(size))

        def select() -> Selection:
            progress_bar.close()
            return _select(client, search, queues)

        selection = salvage(reader, folder, search, select, show_progress)
    document = {
        "data_dir": str(data_dir),
        "kept": len(selection.kept),
        "dead_letters": selection.dead_count,
        "left_out": {"missing": selection.missing_count, "children": selection.child_count},
        "others": selection.other_count,
    }
    print_answer(document, _summary(selection, data_dir), as_json)
    if left_out := _left_out_text(selection):
        note(left_out)
        raise click.exceptions.Exit(exits.FAILED)


def _require_access(client: Client, queues: Sequence[str]) -> None:
    """Raises Failure if the API key cannot see a queue, whose tasks would all seem missing."""
    pattern = client.call(Ping()).queues or "*"
    for queue in queues:
        if not fnmatchcase(queue, pattern):
            raise Failure(
                f"The API key is limited to the queues {pattern}, and cannot see {queue}."
            )


def _select(client: Client, search: LostTaskSearch, queues: Sequence[str]) -> Selection:
    """Compares the backup with the cluster. Raises Failure if there is nothing to keep."""
    for queue in queues:
        if not search.has_tasks_in(queue):
            raise Failure(f"The backup has no unfinished or dead task in queue {queue}.")
    for queue in queues:
        search.compare(queue, _tasks_in(client, queue))
    selection = search.select()
    if not selection.kept:
        reason = _left_out_text(selection) or "The cluster has lost none of the backup's tasks."
        raise Failure(f"There is no task to keep, so no folder was created. {reason}")
    return selection


def _tasks_in(client: Client, queue: str) -> Iterator[TaskView]:
    """Yields the tasks of a queue in the order of their ids, without the cost of `TaskStatus`."""
    query = ListTasks(queue, limit=PAGE_COUNT)
    count = 0
    with status_line() as show_status:
        while True:
            page = client.call(query)
            yield from page.tasks
            if page.after is None:
                return
            count += len(page.tasks)
            show_status(f"{counted(count, 'task')} of queue {queue} compared")
            query = next_page(query, page.after)


def _summary(selection: Selection, data_dir: Path) -> str:
    lines = [
        f"{data_dir} holds {counted(len(selection.kept), 'lost task')}. No other task of the backup"
        " can run there, and its schedules are paused."
    ]
    if selection.dead_count:
        lines.append(
            f"Dead letters among them: {count_text(selection.dead_count)}. These were dead in the"
            " backup, or have at_most_once and may have run already. Redrive those that you need."
        )
    lines.append(f"Start a temporary broker with: taskq up --data {shlex.quote(str(data_dir))}")
    return "\n".join(lines)


def _left_out_text(selection: Selection) -> str:
    """Says which tasks were not kept although they may be lost. It is empty if there are none."""
    lines = []
    if selection.missing_count:
        lines.append(
            f"Left out: {counted(selection.missing_count, 'task')} that the cluster no longer"
            " knows. Such a task was deleted, or it has ended and its retention has passed. To keep"
            " these too, run the command again with --include-missing, and use only that folder."
        )
    if selection.child_count:
        lines.append(
            f"Left out: {counted(selection.child_count, 'lost task')} of workflows that were not"
            " kept. A child runs only with its workflow. If that is lost too, add its --queue."
        )
    return "\n".join(lines)
