"""`taskq cancel`, `redrive`, `delete` and `run-now`: on ids, or on all tasks that match."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any
from uuid import UUID

import click

from taskq.cli.command import Command, confirm, for_each, pass_client
from taskq.cli.tasks.bulk import CANCEL, DELETE, REDRIVE, RUN_NOW, Run, Verb, act_on_filter, look_up
from taskq.cli.tasks.filters import filter_flags
from taskq.cli.tasks.task_id import TASK_ID, Given, all_whole
from taskq.cli.terminal.output import print_json, print_text
from taskq.cli.terminal.progress import working
from taskq.client import Client
from taskq.errors import RequestRefused

_EPILOG = (
    "With a filter or --all, it counts the tasks and asks. Tasks that come to match after the count"
    " are left alone. Ctrl-C stops it, and says how far it got."
)


def _action(name: str) -> Callable[[Callable[..., None]], click.Command]:
    """Makes a command that selects tasks."""

    def make(function: Callable[..., None]) -> click.Command:
        yes = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
        every = click.option("--all", "every", is_flag=True, help="All tasks that it applies to.")
        ids = click.argument("given", metavar="[ID]...", type=TASK_ID, nargs=-1)
        command = click.command(name, cls=Command, epilog=_EPILOG)
        return command(ids(filter_flags(every(yes(pass_client(function))))))

    return make


def _check(given: tuple[Given, ...], where: Mapping[str, Any], every: bool) -> None:
    if bool(given) == bool(where or every):
        raise click.UsageError("Specify either task ids, or a filter such as --tag, or --all.")


def _act(verb: Verb, **how: Any) -> None:
    """If the cluster is too old, the error names a command that it has."""
    try:
        _select_and_act(verb, **how)
    except RequestRefused as error:
        if verb not in (REDRIVE, DELETE) or "taskq cluster upgrade" not in error.message:
            raise
        hint = f"for dead tasks, `taskq dead {verb.action.value}` works at every level"
        raise type(error)(error.code, f"{error.message}; {hint}") from None


def _select_and_act(
    verb: Verb,
    client: Client,
    given: tuple[Given, ...],
    where: Mapping[str, Any],
    every: bool,
    yes: bool,
    as_json: bool,
) -> None:
    _check(given, where, every)
    if not given:
        act_on_filter(client, verb, where, yes=yes, as_json=as_json)
        return
    task_ids = list(dict.fromkeys(all_whole(client, given)))
    run = Run(client, verb, len(task_ids))
    if verb is DELETE and not yes:
        tasks = look_up(client, task_ids)
        if tasks.by_state:
            confirm(f"Delete {tasks}?", "delete", "deleted")
        run.on_seen(tasks)
    else:
        run.on_ids(task_ids)
    run.report(as_json)


@_action("cancel")
@click.option(
    "--force",
    is_flag=True,
    help="With ids: cancel a running task or a workflow at once, without waiting for its code.",
)
def cancel_command(client: Client, given: tuple[Given, ...], force: bool, **how: Any) -> None:
    """Cancel tasks.

    A waiting task is cancelled at once. A running task is asked to stop; if it completes before it
    stops, its result counts. With --force it is cancelled at once, and its result is refused.

    A workflow that has begun is asked to stop, too, so that it can undo its steps; its children are
    cancelled. --force ends it and its children without running their code.
    """
    _check(given, how["where"], how["every"])
    if given:
        _cancel_each(client, all_whole(client, given), force=force, as_json=how["as_json"])
    elif force:
        raise click.UsageError("--force requires task ids.")
    else:
        _act(CANCEL, client=client, given=given, **how)


def _cancel_each(client: Client, task_ids: tuple[UUID, ...], *, force: bool, as_json: bool) -> None:
    """Tells the state of each task. It works at every feature level."""
    with working(CANCEL.done, len(task_ids)) as work:

        def cancel(task_id: UUID) -> dict[str, Any]:
            answer = client.cancel(task_id, force=force)
            work.reach(work.done + 1)
            state = answer.state.name.lower()
            return {"id": task_id, "state": state, "requested": answer.requested}

        answers, errors, code = for_each(task_ids, cancel)
    # Printed at the end: if the output is closed early, all tasks are cancelled all the same.
    if as_json:
        print_json({"tasks": answers, "errors": errors})
    else:
        for told in answers:
            who = "its worker" if told["state"] == "leased" else "the workflow"
            asked = f"; {who} was asked to stop" if told["requested"] else ""
            print_text(f"{told['id']} {told['state']}{asked}")
    raise click.exceptions.Exit(code)


@_action("redrive")
def redrive_command(**how: Any) -> None:
    """Make dead tasks ready again.

    They keep their ids and their history. Cancelled and expired tasks can be redriven if they have
    keep_args: name their ids, or their --state.
    """
    _act(REDRIVE, **how)


@_action("delete")
def delete_command(**how: Any) -> None:
    """Delete tasks permanently, with their results.

    Waiting tasks are cancelled first. Running tasks stay, and so do tasks that change their state
    while the question is open.
    """
    _act(DELETE, **how)


@_action("run-now")
def run_now_command(**how: Any) -> None:
    """Make scheduled and retrying tasks ready at once."""
    _act(RUN_NOW, **how)
