"""`taskq cancel`, `redrive`, `delete` and `run-now`: on ids, or on all tasks that match."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from typing import Any
from uuid import UUID

import click

from taskq.cli import exits
from taskq.cli.command import Command, Function, pass_client
from taskq.cli.tasks import deferred, undos, verbs
from taskq.cli.tasks.filters import filter_flags
from taskq.cli.tasks.task_id import TASK_ID, Given, all_whole
from taskq.cli.tasks.verbs import Outcome, Selection
from taskq.cli.terminal.output import note, print_answer, print_json, print_text
from taskq.cli.terminal.quantity import count_text, counted
from taskq.client import Client
from taskq.errors import RequestRefused
from taskq.messages.actions import SkipReason
from taskq.results import TaskState
from taskq.text.refusal_text import advises_upgrade

_EPILOG = (
    "With a filter or --all, it counts the tasks and asks. Tasks that come to match after the count"
    " are left alone. Ctrl-C stops it, and says how far it got."
)
_ERROR_COUNT_SHOWN = 20


def _action(name: str) -> Callable[[Callable[..., None]], click.Command]:
    """Makes a command that selects tasks."""

    def make(function: Callable[..., None]) -> click.Command:
        yes = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
        every = click.option("--all", "every", is_flag=True, help="All tasks that it applies to.")
        ids = click.argument("given", metavar="[ID]...", type=TASK_ID, nargs=-1)
        command = click.command(name, cls=Command, epilog=_EPILOG)
        return command(ids(filter_flags(every(yes(pass_client(function))))))

    return make


def from_options(function: Function) -> Function:
    """Adds `--from` and `--from-start` to a command that redrives; `first_step` reads them."""
    step = click.option(
        "--from",
        "step",
        metavar="STEP",
        help="Run a workflow again from this step, and all after it.",
    )
    start = click.option("--from-start", is_flag=True, help="Run all steps of a workflow again.")
    return step(start(function))


def first_step(step: str | None, from_start: bool) -> str | None:
    """The `from_step` of `verbs.redrive`. Raises click.UsageError."""
    if step == "" or (step is not None and from_start):
        raise click.UsageError("--from requires a step's name, and excludes --from-start.")
    return "" if from_start else step


@_action("cancel")
@click.option(
    "--force",
    is_flag=True,
    help="With ids: cancel a running task or a workflow at once, without waiting for its code.",
)
def cancel_command(
    client: Client,
    given: tuple[Given, ...],
    force: bool,
    where: Mapping[str, Any],
    every: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Cancel tasks.

    A waiting task is cancelled at once. A running task is asked to stop; if it completes before it
    stops, its result counts. With --force it is cancelled at once, and its result is refused.

    A workflow that has begun is asked to stop, too, so that it can undo its steps; its children are
    cancelled. Shielded work defers that, and the command names it. --force ends the workflow and
    all its children without running their code, and drops their pending undos.

    A workflow that has died with undos pending runs them when you cancel it by its id.
    """
    _check(given, where, every)
    if not given:
        if force:
            raise click.UsageError("--force requires task ids.")
        _cancel_matching(client, where, yes=yes, as_json=as_json)
        return
    _cancel_by_id(client, all_whole(client, given), force=force, as_json=as_json)


def _cancel_by_id(client: Client, task_ids: Sequence[UUID], *, force: bool, as_json: bool) -> None:
    before = undos.read_workflows(client, task_ids)
    undos_of_dead = undos.pending_undos(task for task in before if task.state is TaskState.DEAD)
    at_risk = undos.pending_undos(undos.with_descendants(client, before)) if force else {}
    answers, errors, code = verbs.cancel_each(client, task_ids, force=force)
    dropped = {task_id: names for task_id, names in at_risk.items() if task_id not in errors}
    may_be_deferred = []
    for answer in answers:
        if answer["requested"] and answer["id"] in undos_of_dead:
            answer["due_undos"] = undos_of_dead[answer["id"]]
        elif answer["requested"] or answer["id"] in undos_of_dead:
            may_be_deferred.append(answer["id"])
    workflows = deferred.settled_workflows(client, may_be_deferred)
    notes = {status.id: status.cancel_note for status in workflows if status.cancel_note}
    for answer in answers:
        if answer["id"] in notes:
            answer["cancel_note"] = notes[answer["id"]]
    # Printed at the end: if the output is closed early, all tasks are cancelled all the same.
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
        who = "its worker" if answer["state"] == "leased" else "the workflow"
        return f"{line}; {who} was asked to stop"
    return line


def _cancel_matching(client: Client, where: Mapping[str, Any], *, yes: bool, as_json: bool) -> None:
    outcome = verbs.act(client, verbs.CANCEL, Selection(None, where), yes=yes)
    _print_outcome(outcome, as_json)
    if outcome.stopping:
        task_ids = deferred.matching_ids(client, where)
        deferred.print_deferrals(deferred.settled_workflows(client, task_ids))
    raise click.exceptions.Exit(_exit_code(outcome))


@_action("redrive")
@from_options
def redrive_command(
    client: Client, step: str | None, from_start: bool, yes: bool, as_json: bool, **which: Any
) -> None:
    """Make dead tasks ready again.

    They keep their ids and their history. Cancelled and expired tasks can be redriven if they have
    keep_args: name their ids, or their --state.

    A workflow repeats only the step that failed, unless you pass --from or --from-start. A
    filter skips the children of workflows that have run their undos.
    """
    from_step = first_step(step, from_start)
    # `taskq dead redrive` is no way out for --from, which needs the same level there.
    with _naming_dead_command("redrive") if from_step is None else nullcontext():
        outcome = verbs.redrive(client, _selection(client, **which), from_step, yes=yes)
    _report(outcome, as_json)


@_action("delete")
def delete_command(client: Client, yes: bool, as_json: bool, **which: Any) -> None:
    """Delete tasks permanently, with their results.

    Waiting tasks are cancelled first. Running tasks stay, and so do tasks that change their state
    while the question is open.
    """
    with _naming_dead_command("delete"):
        outcome = verbs.delete(client, _selection(client, **which), yes=yes)
    _report(outcome, as_json)


@_action("run-now")
def run_now_command(client: Client, yes: bool, as_json: bool, **which: Any) -> None:
    """Make scheduled and retrying tasks ready at once."""
    _report(verbs.act(client, verbs.RUN_NOW, _selection(client, **which), yes=yes), as_json)


def _check(given: tuple[Given, ...], where: Mapping[str, Any], every: bool) -> None:
    if bool(given) == bool(where or every):
        raise click.UsageError("Specify either task ids, or a filter such as --tag, or --all.")


def _selection(
    client: Client, given: tuple[Given, ...], where: Mapping[str, Any], every: bool
) -> Selection:
    _check(given, where, every)
    return Selection(list(dict.fromkeys(all_whole(client, given))) if given else None, where)


@contextmanager
def _naming_dead_command(verb: str) -> Iterator[None]:
    """If the cluster is too old, the error names a command that it has."""
    try:
        yield
    except RequestRefused as error:
        if not advises_upgrade(error.message):
            raise
        hint = f"for dead tasks, `taskq dead {verb}` works at every level"
        raise type(error)(error.code, f"{error.message}; {hint}") from None


def _report(outcome: Outcome, as_json: bool) -> None:
    """Prints what was done, and ends the command: with 1 if tasks were refused."""
    _print_outcome(outcome, as_json)
    raise click.exceptions.Exit(_exit_code(outcome))


def _exit_code(outcome: Outcome) -> int:
    return exits.FAILED if outcome.errors else exits.OK


def _print_outcome(outcome: Outcome, as_json: bool) -> None:
    text = f"{counted(outcome.done - outcome.stopping, 'task')} {outcome.verb.done}"
    if outcome.stopping:
        text += f"; {counted(outcome.stopping, 'task')} asked to stop"
    document = {
        "action": outcome.verb.action.value,
        "selected": outcome.selected,
        "done": outcome.done,
        "stopping": outcome.stopping,
        "skipped": outcome.skipped,
        "errors": outcome.errors,
        "exact": outcome.exact,
        **outcome.workflow_fields(),
    }
    print_answer(document, f"{text}." if outcome.exact else f"At least {text}.", as_json)
    if not outcome.exact:
        note(f"{verbs.INEXACT} It may have acted on tasks that are now reported as skipped.")
    for error in list(outcome.errors.values())[:_ERROR_COUNT_SHOWN]:
        note(f"{error[:1].upper()}{error[1:]}.")
    skipped = outcome.skipped
    are_all_named = bool(outcome.errors) and skipped.total() <= _ERROR_COUNT_SHOWN
    if skipped and (not are_all_named or skipped[SkipReason.UNDONE] > len(outcome.errors)):
        reasons = [f"{count_text(n)} {why.replace('_', ' ')}" for why, n in skipped.items()]
        note(f"Left alone: {', '.join(reasons)}.")
    outcome.print_workflow_notes()
