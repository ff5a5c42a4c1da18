"""Defines `taskq cancel`, `redrive`, `delete` and `run-now`.

Each command acts on a list of task ids, or on all tasks that match a filter. This module parses the
options and `verbs.py` carries out the actions.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NoReturn
from uuid import UUID

import click

from taskq.cli.command import Command, for_each, pass_client
from taskq.cli.tasks import cancelling, deferred, undos, verbs
from taskq.cli.tasks.filters import filter_flags
from taskq.cli.tasks.outcome import Outcome
from taskq.cli.tasks.task_id import TASK_ID, IdOrPrefix, resolve_ids
from taskq.cli.tasks.verbs import Rewind, Selection
from taskq.cli.terminal.output import print_json, print_text
from taskq.cli.terminal.progress import working
from taskq.client import Client
from taskq.client.views import CancelStatus
from taskq.results import TaskState

_EPILOG = (
    "With a filter or --all, the command counts the matching tasks and asks for confirmation. Tasks"
    " that match only after the count are not affected. Ctrl-C stops the command and shows how far"
    " it got."
)


def _action(name: str) -> Callable[[Callable[..., None]], click.Command]:
    """Returns a decorator that creates the command `name`, with the options that select tasks."""

    def make(function: Callable[..., None]) -> click.Command:
        yes = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
        every = click.option("--all", "every", is_flag=True, help="Select all eligible tasks.")
        ids = click.argument("ids_or_prefixes", metavar="[ID]...", type=TASK_ID, nargs=-1)
        command = click.command(name, cls=Command, epilog=_EPILOG)
        # Click lists parameters in the reverse of the order in which they are added here.
        function = pass_client(function)
        function = yes(function)
        function = every(function)
        function = filter_flags(function)
        function = ids(function)
        return command(function)

    return make


def from_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds the options of a redrive from a step to a command. `rewind_of` reads them."""
    step = click.option(
        "--from",
        "step",
        metavar="STEP",
        help="Run this step of a workflow and all later steps again.",
    )
    start = click.option("--from-start", is_flag=True, help="Run all steps of a workflow again.")
    keep_keys = click.option(
        "--keep-keys",
        is_flag=True,
        help="With --from and one id: repeat the steps with their old idempotency keys. Use it only"
        " if nothing has reversed these steps.",
    )
    return step(start(keep_keys(function)))


def rewind_of(
    step: str | None, *, from_start: bool, keep_keys: bool, id_count: int
) -> Rewind | None:
    """Returns the options of a redrive from a step, or None if only failed steps are to run again.

    `id_count` is the number of ids on the command line. Raises click.UsageError for an empty
    `--from`, and for options that do not fit together.
    """
    if step == "" or (step is not None and from_start):
        raise click.UsageError("--from requires a step's name, and excludes --from-start.")
    if step is None and not from_start:
        if keep_keys:
            raise click.UsageError("--keep-keys requires --from. A plain redrive keeps the keys.")
        return None
    if keep_keys and id_count != 1:
        raise click.UsageError("--keep-keys requires the id of a single workflow.")
    return Rewind(step or "", keep_keys)


@_action("cancel")
@click.option(
    "--force",
    is_flag=True,
    help="With ids: cancel a running task or a workflow at once, without waiting for its code.",
)
def cancel_command(
    client: Client, force: bool, yes: bool, as_json: bool, **selection_options: Any
) -> None:
    """Cancel tasks.

    A waiting task is cancelled at once. A running task is asked to stop; if it completes before it
    stops, its result counts. With --force it is cancelled at once, and its result is refused.

    A workflow that has started is also asked to stop, so that it can undo its steps. Its children
    are cancelled. Work that is shielded from cancellation finishes first, and the command lists
    it. --force ends the workflow and all its children without running their code, and drops their
    pending undos.

    If you cancel a dead workflow by its id, its pending undos run.
    """
    tasks = _selection(client, **selection_options)
    if tasks.task_ids is not None:
        _cancel_by_id(client, tasks.task_ids, force=force, as_json=as_json)
    if force:
        raise click.UsageError("--force requires task ids.")
    outcome = verbs.act(client, verbs.CANCEL, tasks, yes=yes)
    outcome.print(outcome.document(), as_json=as_json)
    if outcome.stopping:  # Some tasks were asked to stop, but have not ended yet.
        task_ids = deferred.matching_ids(client, tasks.where)
        deferred.print_deferrals(deferred.settled_workflows(client, task_ids))
    raise click.exceptions.Exit(outcome.exit_code)


def _cancel_by_id(
    client: Client, task_ids: Sequence[UUID], *, force: bool, as_json: bool
) -> NoReturn:
    """Cancels the tasks, prints the effect on each task and its undos, and exits.

    Unlike a verb, this reports each task's state and supports `force`. It needs no admin key.
    """
    initial_statuses = undos.read_workflows(client, task_ids)
    # Cancelling a dead workflow runs its pending undos. Collect the undos' names by workflow id.
    undos_of_dead = undos.pending_undos(
        task for task in initial_statuses if task.state is TaskState.DEAD
    )
    at_risk: undos.UndoNames = {}  # The undos that a forced cancellation will drop.
    if force:
        at_risk = undos.pending_undos(undos.with_descendants(client, initial_statuses))
    replies: dict[UUID, cancelling.Reply] = {}
    with working(verbs.CANCEL.done, len(task_ids)) as work:
        for batch in cancelling.cancel_all(client, task_ids, force=force):
            replies |= batch
            work.update(work.done + sum(type(reply) is CancelStatus for reply in batch.values()))

    def answer_for(task_id: UUID) -> dict[str, Any]:
        reply = replies[task_id]
        if not isinstance(reply, CancelStatus):
            raise reply
        return {"id": task_id, "state": reply.state.name.lower(), "requested": reply.requested}

    answers, errors, code = for_each(task_ids, answer_for)
    dropped = {task_id: names for task_id, names in at_risk.items() if task_id not in errors}
    may_be_deferred = []
    for answer in answers:
        if answer["requested"] and answer["id"] in undos_of_dead:
            # The cancellation has revived the workflow, which now runs its undos.
            answer["due_undos"] = undos_of_dead[answer["id"]]
        elif answer["requested"] or answer["id"] in undos_of_dead:
            # The task may finish some work before it stops, or its undos may need a redrive.
            may_be_deferred.append(answer["id"])
    # Wait briefly for the workflows to run. `cancel_note` then says what delays each cancellation.
    workflows = deferred.settled_workflows(client, may_be_deferred)
    notes = {status.id: status.cancel_note for status in workflows if status.cancel_note}
    for answer in answers:
        if answer["id"] in notes:
            answer["cancel_note"] = notes[answer["id"]]
    # Print only now, so that a closed pipe cannot prevent any cancellation.
    if as_json:
        document: dict[str, Any] = {"tasks": answers, "errors": errors}
        if dropped:
            document["dropped_undos"] = dropped
        print_json(document)
    else:
        for answer in answers:
            print_text(_cancel_line(answer))
        undos.print_dropped(dropped)
        deferred.print_deferrals(workflows)
    raise click.exceptions.Exit(code)


def _cancel_line(answer: Mapping[str, Any]) -> str:
    line = f"{answer['id']} {answer['state']}"
    if "due_undos" in answer:
        return f"{line}; it was dead, and now runs its undos: {', '.join(answer['due_undos'])}"
    if answer["requested"]:
        # A task is "leased" while a worker is running it.
        recipient = "its worker" if answer["state"] == "leased" else "the workflow"
        return f"{line}; {recipient} was asked to stop"
    return line


@_action("redrive")
@from_options
def redrive_command(
    client: Client,
    step: str | None,
    from_start: bool,
    keep_keys: bool,
    yes: bool,
    as_json: bool,
    **selection_options: Any,
) -> None:
    """Make dead tasks ready again.

    The tasks keep their ids and their history. Cancelled and expired tasks can also be redriven if
    they have keep_args. Select them by id or with --state.

    A workflow repeats only the steps that failed, unless you pass --from or --from-start. A
    filter skips a child whose workflow has handled its failure, or has run its undos.

    A task gets the timeout of its published function, if that is longer than its own.
    """
    id_count = len(selection_options["ids_or_prefixes"])
    rewind = rewind_of(step, from_start=from_start, keep_keys=keep_keys, id_count=id_count)
    tasks = _selection(client, **selection_options)
    outcome = verbs.redrive(client, tasks, rewind, yes=yes)
    _report_and_exit(outcome, as_json)


@_action("delete")
def delete_command(client: Client, yes: bool, as_json: bool, **selection_options: Any) -> None:
    """Delete tasks permanently, with their results.

    Waiting tasks are cancelled first. Running tasks are kept, and so are tasks that change their
    state during the confirmation prompt. A workflow's children are deleted too, once they have
    ended.
    """
    outcome = verbs.delete(client, _selection(client, **selection_options), yes=yes)
    _report_and_exit(outcome, as_json)


@_action("run-now")
def run_now_command(client: Client, yes: bool, as_json: bool, **selection_options: Any) -> None:
    """Make scheduled and retrying tasks ready at once.

    A ready task that you name by its id gets the highest priority, and so moves ahead of a backlog.
    That needs feature level 7, and is refused in a lane with a concurrency of 1.
    """
    tasks = _selection(client, **selection_options)
    verb = verbs.RUN_NOW if tasks.task_ids is None else verbs.RUN_NOW_BY_ID
    _report_and_exit(verbs.act(client, verb, tasks, yes=yes), as_json)


def _selection(
    client: Client, ids_or_prefixes: tuple[IdOrPrefix, ...], where: Mapping[str, Any], every: bool
) -> Selection:
    if bool(ids_or_prefixes) == bool(where or every):
        raise click.UsageError("Specify either task ids, or a filter such as --tag, or --all.")
    return selection_of(client, ids_or_prefixes, where)


def selection_of(
    client: Client, ids_or_prefixes: Sequence[IdOrPrefix], where: Mapping[str, Any]
) -> Selection:
    """Selects the named tasks, each once, or else all that match `where`."""
    return Selection(list(dict.fromkeys(resolve_ids(client, ids_or_prefixes))) or None, where)


def _report_and_exit(outcome: Outcome, as_json: bool) -> None:
    """Prints the outcome and exits. The exit code is 1 if the action failed for any task."""
    outcome.print(outcome.document(), as_json=as_json)
    raise click.exceptions.Exit(outcome.exit_code)
