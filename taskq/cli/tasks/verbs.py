"""The verbs of the command line: cancel, redrive, delete, run now and purge.

Each verb is carried out here, whichever command names it: `taskq redrive` and `taskq dead redrive`
both call `redrive`. A verb asks for confirmation, shows its progress, and returns an `Outcome`. The
commands only read their flags and print that outcome, each in the form that it was released with.

`client.actions` needs feature level 3. For dead tasks, for a cancel by id and for a purge there are
also messages that every level has, and the verbs choose between the two.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple
from uuid import UUID

import click

from taskq.cli.command import confirm, for_each, warn
from taskq.cli.tasks import undos
from taskq.cli.tasks.counting import Examined, note_partly_searched
from taskq.cli.terminal.output import note
from taskq.cli.terminal.progress import Work, status_line, working
from taskq.cli.terminal.quantity import count_text, counted, list_text
from taskq.client import Client
from taskq.client.core import finish, through_call
from taskq.client.features.actions import ActionResult
from taskq.client.features.actions import purge as purge_all
from taskq.client.features.search import FoundTask, TaskCount
from taskq.client.views import TaskStatus
from taskq.commands import GetCluster
from taskq.errors import ErrorCode, NotFound, RequestRefused, TaskqError
from taskq.messages.actions import LEVEL, Action, SkipReason
from taskq.messages.undos import has_rollback_mark
from taskq.results import TaskState

INEXACT = "The number may be too low: an answer was lost, and its request was sent again."

_WAITING = ("scheduled", "ready", "retrying")
_ENDED = ("completed", "dead", "cancelled", "expired")
# Tasks of a filter that were skipped for these reasons no longer are what the question named.
_MOVED = {SkipReason.CHANGED, SkipReason.NOT_FOUND, SkipReason.WRONG_STATE, SkipReason.RUNNING}
# A bulk redrive skips tasks for these reasons on purpose, so they are no errors.
_INTENDED = {SkipReason.LEFT_TO_PARENT, SkipReason.UNDONE}
# Refusals that concern one task, and say nothing about the others.
_REASON_OF_CODE: dict[str, str] = {
    ErrorCode.NOT_FOUND: SkipReason.NOT_FOUND.value,
    ErrorCode.WRONG_STATE: SkipReason.WRONG_STATE.value,
    ErrorCode.ALREADY_EXISTS: SkipReason.KEY_HELD.value,
}
# Ids of dead tasks in one request. It limits the work of one log entry.
_CHUNK_COUNT = 500


class Verb(NamedTuple):
    """An action and its words."""

    action: Action
    # With {} for the tasks.
    question: str
    done: str
    # The states that a filter selects, and those that --state may name as well.
    states: tuple[str, ...]
    other_states: tuple[str, ...] = ()


CANCEL = Verb(Action.CANCEL, "Cancel {}", "cancelled", (*_WAITING, "leased"), ("suspended",))
REDRIVE = Verb(Action.REDRIVE, "Redrive {}", "redriven", ("dead",), ("cancelled", "expired"))
DELETE = Verb(Action.DELETE, "Delete {}", "deleted", (*_WAITING, *_ENDED), ("suspended",))
RUN_NOW = Verb(Action.RUN_NOW, "Run {} now", "made ready", ("scheduled", "retrying"))
PURGE = Verb(Action.PURGE, "Cancel {}", "cancelled", _WAITING)


class Selection(NamedTuple):
    """The tasks that a command names: `task_ids`, or if that is None, all that match `where`."""

    task_ids: Sequence[UUID] | None
    where: Mapping[str, Any] = {}
    # Set by `taskq dead`: ids of tasks that are not dead are refused. This works at every level.
    only_dead: bool = False


@dataclass
class Outcome:
    """What a verb has done with `selected` tasks. Most other fields are as in `ActionResult`."""

    verb: Verb
    selected: int
    done: int = 0
    stopping: int = 0
    skipped: Counter[str] = field(default_factory=Counter)
    errors: dict[UUID, str] = field(default_factory=dict)
    exact: bool = True
    # Why tasks were skipped, including those that do not count as errors.
    skip_messages: dict[UUID, str] = field(default_factory=dict)
    # The undos that a deletion, or a redrive from a step, has dropped without running them.
    dropped_undos: undos.UndoNames = field(default_factory=dict)
    # The undos of the workflows that a purge has asked to stop.
    due_undos: undos.UndoNames = field(default_factory=dict)
    # For each redriven workflow that will raise a stored error again, the step for `--from`.
    redrive_from: dict[UUID, str] = field(default_factory=dict)

    def workflow_fields(self) -> dict[str, Any]:
        """Returns the fields about workflows for `--json`, without empty ones."""
        fields = {
            "dropped_undos": self.dropped_undos,
            "due_undos": self.due_undos,
            "redrive_from": self.redrive_from,
        }
        return {name: value for name, value in fields.items() if value}

    def print_workflow_notes(self) -> None:
        """Prints the same fields as sentences on standard error."""
        undos.print_dropped(self.dropped_undos)
        undos.print_futile_redrives(self.redrive_from)
        if self.due_undos:
            note(f"Not ended until a worker has run the undos: {undos.summary(self.due_undos)}.")

    def add(self, result: ActionResult) -> None:
        """Adds the result of one call of the client."""
        self.done += result.done
        self.stopping += result.stopping
        self.skipped.update(result.skipped)
        self.errors.update(result.errors)
        self.skip_messages.update(result.errors)
        self.exact = self.exact and result.exact


def redrive(client: Client, tasks: Selection, from_step: str | None, *, yes: bool) -> Outcome:
    """Makes tasks ready again. With `from_step`, workflows go back to that step; an empty name
    means their start."""
    if from_step is not None:
        return _redrive_from_step(client, tasks, from_step, yes=yes)
    task_ids = tasks.task_ids
    workflows = _selected_workflows(client, REDRIVE, tasks)
    if task_ids is not None and tasks.only_dead:
        outcome = _in_chunks(REDRIVE, task_ids, client.redrive, _CHUNK_COUNT)
    else:
        outcome = act(client, REDRIVE, tasks, yes=yes)
    for workflow in workflows:
        if not workflow.redrive_from:
            continue
        refusal = outcome.skip_messages.get(workflow.id)
        if refusal is not None and workflow.parent is None:
            outcome.errors[workflow.id] = refusal  # It names the `--from` to use.
        elif refusal is None and len(outcome.redrive_from) < outcome.done:
            outcome.redrive_from[workflow.id] = workflow.redrive_from
    return outcome


def _redrive_from_step(client: Client, tasks: Selection, step: str, *, yes: bool) -> Outcome:
    listed: Mapping[UUID, FoundTask] = {}
    task_ids = tasks.task_ids
    if task_ids is None:
        listed = _confirmed(client, REDRIVE, tasks.where, yes=yes)
        task_ids = list(listed)
    dropped = undos.dropped_by_redrive(client, task_ids, step)
    outcome = _in_chunks(REDRIVE, task_ids, partial(_redrive_from, client, step, listed), 1)
    outcome.dropped_undos = {
        task_id: names for task_id, names in dropped.items() if task_id not in outcome.errors
    }
    if listed and outcome.skipped.keys() <= {*_INTENDED, SkipReason.CHANGED}:
        outcome.errors.clear()  # As without a step, these are no errors.
    return outcome


def _selected_workflows(client: Client, verb: Verb, tasks: Selection) -> list[TaskStatus]:
    """Returns the statuses of the workflows that a verb is about to act on."""
    if tasks.task_ids is not None:
        return undos.read_workflows(client, tasks.task_ids)
    task_ids = undos.begun_ids(client, tasks.where, _states(verb, tasks.where))
    return undos.read_workflows(client, task_ids)


def redrive_listed(client: Client, task_ids: Sequence[UUID], from_step: str | None) -> Outcome:
    """Redrives all dead tasks of a listing. A child that is left to its parent is no error, nor is
    one whose parent has run its undos."""
    listed_children = _children(client, task_ids)
    undone = {child.id for child in listed_children if has_rollback_mark(child.reason)}
    task_ids = [task_id for task_id in task_ids if task_id not in undone]
    parents = _parents(listed_children)
    _warn_of_children(client, parents)
    outcome = redrive(client, Selection(task_ids, only_dead=True), from_step, yes=True)
    going_on, errors = set(task_ids) - outcome.errors.keys(), outcome.errors
    while children := [one for one in errors if parents.get(one) in going_on]:
        going_on.update(children)
        outcome.selected -= len(children)
        for child in children:
            del errors[child]
    if undone:
        outcome.skipped[SkipReason.UNDONE.value] = len(undone)
    return outcome


def _children(client: Client, task_ids: Sequence[UUID]) -> list[TaskStatus]:
    """Returns the statuses of those tasks that are children. Listings do not tell that."""
    tasks = client.statuses(task_ids, args=False)
    return [task for task in tasks if task is not None and task.parent]


def _parents(children: Sequence[TaskStatus]) -> dict[UUID, UUID]:
    """Returns the workflow of each child, unless it has run its undos."""
    return {
        child.id: child.parent
        for child in children
        if child.parent and not has_rollback_mark(child.reason)
    }


def _warn_of_children(client: Client, parents: Mapping[UUID, UUID]) -> None:
    """Only its code knows whether a workflow that has ended still wants the work of a child."""
    counts = Counter(parents.values())
    states = [one.state if one else None for one in client.statuses(counts, args=False)]
    ended = (None, TaskState.COMPLETED, TaskState.CANCELLED)
    if count := sum(n for n, state in zip(counts.values(), states, strict=True) if state in ended):
        warn(
            f"this includes {counted(count, 'child task')} whose workflow has ended. It may have"
            " acted on the failure, for example with a refund."
        )


def _redrive_from(
    client: Client, step: str, listed: Mapping[UUID, FoundTask], task_ids: Sequence[UUID]
) -> list[TaskqError | None]:
    """As `Client.redrive`, for one task. The request has no condition, so a task that a filter has
    `listed` is looked at once more."""
    (task_id,) = task_ids
    try:
        if (was := listed.get(task_id)) is not None:
            now = client.status(task_id, args=False)
            if now.parent and has_rollback_mark(now.reason):
                text = f"task {task_id} belongs to a workflow that has run its undos"
                return [RequestRefused(SkipReason.UNDONE.value, text)]
            if now.parent in listed:  # its work would be done twice
                text = f"task {task_id} is left to its parent"
                return [RequestRefused(SkipReason.LEFT_TO_PARENT.value, text)]
            if (now.state, now.ended_at, now.attempt) != (was.state, was.ended_at, was.attempt):
                text = f"task {task_id} has changed since it was selected"
                return [RequestRefused(SkipReason.CHANGED.value, text)]
        client.steps.redrive(task_id, from_step=step)
    except RequestRefused as error:
        if error.code not in _REASON_OF_CODE:
            raise
        return [error]
    return [None]


def delete(client: Client, tasks: Selection, *, yes: bool) -> Outcome:
    """Deletes tasks. From feature level 3 on, those that change during the question stay."""
    pending = undos.pending_undos(_selected_workflows(client, DELETE, tasks))
    if pending and not yes:
        warn(
            f"this drops the pending undos of {undos.summary(pending)}."
            " `taskq cancel ID` runs them."
        )
    outcome = _delete(client, tasks, yes=yes)
    if pending:
        kept = {task.id for task in client.statuses(pending, args=False) if task is not None}
        outcome.dropped_undos = {
            task_id: names for task_id, names in pending.items() if task_id not in kept
        }
    return outcome


def _delete(client: Client, tasks: Selection, *, yes: bool) -> Outcome:
    task_ids = tasks.task_ids
    if task_ids and not yes:
        if not tasks.only_dead:
            return _delete_unchanged(client, _look_up(client, task_ids))
        if _has_actions(client):
            return _delete_unchanged(client, _Seen({"dead": task_ids}, [], _cluster_time(client)))
        confirm(f"Delete {counted(len(task_ids), 'dead task')}?", "delete", "deleted")
    if task_ids is not None and tasks.only_dead:
        return _in_chunks(DELETE, task_ids, client.delete_dead, _CHUNK_COUNT)
    return act(client, DELETE, tasks, yes=yes)


def _delete_unchanged(client: Client, tasks: _Seen) -> Outcome:
    """Asks, and deletes those of the tasks that have not changed since they were seen."""
    counts = {state: len(task_ids) for state, task_ids in tasks.by_state.items()}
    if counts:
        confirm(f"Delete {_in_words(counts)}?", "delete", "deleted")
    outcome = Outcome(DELETE, sum(counts.values()) + len(tasks.missing))
    for task_id in tasks.missing:
        outcome.skipped[SkipReason.NOT_FOUND.value] += 1
        outcome.errors[task_id] = f"there is no task {task_id}"
    with working(DELETE.done, outcome.selected) as work:
        for state, task_ids in tasks.by_state.items():
            _call(client, outcome, work, task_ids=task_ids, state=state, as_of=tasks.as_of)
    return outcome


def cancel_each(
    client: Client, task_ids: Sequence[UUID], *, force: bool
) -> tuple[list[dict[str, Any]], dict[UUID, str], int]:
    """Cancels tasks one by one, and returns what `for_each` does. Unlike `act`, this tells the
    state of each task, can force, and needs neither feature level 3 nor an admin's key."""
    with working(CANCEL.done, len(task_ids)) as work:

        def cancel(task_id: UUID) -> dict[str, Any]:
            answer = client.cancel(task_id, force=force)
            work.reach(work.done + 1)
            state = answer.state.name.lower()
            return {"id": task_id, "state": state, "requested": answer.requested}

        return for_each(task_ids, cancel)


def purge(client: Client, queue: str, *, yes: bool) -> Outcome:
    """Cancels the waiting tasks of a queue. From feature level 3 on, those that begin to wait
    during the question stay."""
    workflows = _selected_workflows(client, PURGE, Selection(None, {"queue": queue}))
    pending = undos.pending_undos(workflows)
    outcome = _purge(client, queue, pending, yes=yes)
    outcome.due_undos = pending
    return outcome


def _purge(client: Client, queue: str, pending: undos.UndoNames, *, yes: bool) -> Outcome:
    found = [one for one in client.queues() if one.name == queue]
    waiting = sum(one.ready + one.scheduled + one.retrying for one in found)
    if not yes:
        if not found:
            raise NotFound(ErrorCode.NOT_FOUND.value, f"there is no queue {queue}")
        if _has_actions(client):
            return _purge_counted(client, queue, pending)
        question = f"Cancel all waiting tasks of {queue} ({count_text(waiting)} at the moment)?"
        confirm(question, "purge", "purged")
    outcome = Outcome(PURGE, waiting)
    with working(PURGE.done, waiting) as work:
        outcome.add(finish(purge_all(through_call(client), queue, work.reach)))
    return outcome


def _purge_counted(client: Client, queue: str, pending: undos.UndoNames) -> Outcome:
    tasks = _count(client, {"queue": queue}, _WAITING)
    if tasks.by_state:
        if pending:
            note(f"The pending undos of {undos.summary(pending)} will run.")
        subject = "Other workflows" if pending else "Purged workflows"
        note(
            f"{subject} end with their children, and cannot undo their steps;"
            f" `taskq cancel --queue {queue}` lets them."
        )
        confirm(f"Cancel {_in_words(tasks.by_state)} of {queue}?", "purge", "purged")
    return _on_counted(client, PURGE, tasks)


def act(client: Client, verb: Verb, tasks: Selection, *, yes: bool) -> Outcome:
    """Carries out a verb with `client.actions`. For a filter it first counts the tasks and asks,
    and leaves alone those that come to match later."""
    if tasks.task_ids is not None:
        outcome = Outcome(verb, len(tasks.task_ids))
        with working(verb.done, outcome.selected) as work:
            _call(client, outcome, work, task_ids=tasks.task_ids)
        return outcome
    matching = _count(client, tasks.where, _states(verb, tasks.where))
    if not yes:
        if verb is REDRIVE and matching.by_state:
            found = client.search(**{"state": "dead", **tasks.where}, args=False)
            _warn_of_children(client, _parents(_children(client, [task.id for task in found])))
        _confirm(verb, matching.by_state)
    return _on_counted(client, verb, matching)


# --- what a question names ------------------------------------------------------------------------


class _Counted(NamedTuple):
    """How many tasks matched `where` in each state, when the count began at `as_of`."""

    where: Mapping[str, Any]
    by_state: Mapping[str, int]
    as_of: datetime


class _Seen(NamedTuple):
    """Tasks by the state in which they were at `as_of`."""

    by_state: Mapping[str, Sequence[UUID]]
    missing: Sequence[UUID]
    as_of: datetime


def _states(verb: Verb, where: Mapping[str, Any]) -> Sequence[str]:
    """The states that a filter selects. Raises click.UsageError."""
    if "state" not in where:
        return verb.states
    allowed = (*verb.states, *verb.other_states)
    if where["state"] not in allowed:
        raise click.UsageError(f"--state: this action applies to {list_text(allowed)} tasks.")
    return [where["state"]]


def _count(client: Client, where: Mapping[str, Any], states: Sequence[str]) -> _Counted:
    """Counts the tasks that match and are in one of the states."""
    counts = {}
    with status_line() as tell:
        for state in states:
            progress = Examined(f"Counting {state} tasks", tell)
            counts[state] = client.count(**{**where, "state": state}, progress=progress)
    note_partly_searched(sum(one.partly_searched for one in counts.values()))
    by_state = {state: one.count for state, one in counts.items() if one.count}
    return _Counted(where, by_state, counts[states[0]].as_of)


def _confirmed(
    client: Client, verb: Verb, where: Mapping[str, Any], *, yes: bool
) -> dict[UUID, FoundTask]:
    """Lists the tasks of a filter and asks, for a request that takes no filter."""
    found: dict[UUID, FoundTask] = {}
    with status_line() as tell:
        for state in _states(verb, where):
            progress = Examined(f"Listing {state} tasks", tell)
            tasks = client.search(**{**where, "state": state}, args=False, progress=progress)
            found |= {task.id: task for task in tasks}
            note_partly_searched(progress.last.partly_searched if progress.last else 0)
    if not yes:
        _warn_of_children(client, _parents(_children(client, list(found))))
        _confirm(verb, Counter(task.state.name.lower() for task in found.values()))
    return dict(reversed(found.items()))  # a search has the newest first


def _look_up(client: Client, task_ids: Sequence[UUID]) -> _Seen:
    as_of = _cluster_time(client)
    by_state: dict[str, list[UUID]] = defaultdict(list)
    missing: list[UUID] = []
    for task_id, task in zip(task_ids, client.statuses(task_ids, args=False), strict=True):
        (missing if task is None else by_state[task.state.name.lower()]).append(task_id)
    return _Seen(by_state, missing, as_of)


def _cluster_time(client: Client) -> datetime:
    """The `as_of` for tasks that are read next. The clock of this machine may differ from the
    cluster's, so the time is taken from the first page of a search."""
    pages: list[TaskCount] = []
    list(client.search(limit=1, args=False, progress=pages.append))
    return pages[0].as_of


def _has_actions(client: Client) -> bool:
    """Whether the cluster can limit an action to the tasks that a question has named."""
    return bool(client.call(GetCluster()).level >= LEVEL)


def _confirm(verb: Verb, by_state: Mapping[str, int]) -> None:
    """Asks, unless there are no tasks. Raises Failure if the answer is no."""
    if by_state:
        needs_args = verb is REDRIVE and "dead" not in by_state
        caveat = " (only those with keep_args can run again)" if needs_args else ""
        confirm(f"{verb.question.format(_in_words(by_state))}{caveat}?", "go ahead", verb.done)


def _in_words(by_state: Mapping[str, int]) -> str:
    """Such as "2 dead tasks", or "3 tasks (1 ready, 2 running)"."""
    words = {"running" if state == "leased" else state: n for state, n in by_state.items()}
    total = sum(words.values())
    if len(words) == 1:
        return counted(total, f"{next(iter(words))} task")
    parts = ", ".join(f"{count_text(count)} {word}" for word, count in words.items())
    return f"{counted(total, 'task')} ({parts})"


# --- the requests ---------------------------------------------------------------------------------


def _on_counted(client: Client, verb: Verb, tasks: _Counted) -> Outcome:
    """Acts on the tasks that were counted, state by state."""
    outcome = Outcome(verb, sum(tasks.by_state.values()))
    with working(verb.done, outcome.selected) as work:
        # A purge also ends the workflows that it wakes itself, by ending their relatives.
        for state in _WAITING if verb is PURGE and tasks.by_state else tasks.by_state:
            _call(client, outcome, work, **{**tasks.where, "state": state}, as_of=tasks.as_of)
        if verb is CANCEL and "state" not in tasks.where and outcome.done < outcome.selected:
            # A cancel follows the tasks that have gone on to another state since the count. This
            # comes last, because without a state the action also passes all tasks that have ended.
            asked = outcome.stopping
            _call(client, outcome, work, **tasks.where, all_tasks=True, as_of=tasks.as_of)
            twice = min(asked, outcome.stopping - asked)  # running tasks that were asked before
            outcome.done -= twice
            outcome.stopping -= twice
    # A task that has only changed since the count is no error.
    outcome.skipped = Counter({why: n for why, n in outcome.skipped.items() if why not in _MOVED})
    if outcome.skipped.keys() <= _INTENDED:
        outcome.errors = {}
    if outcome.exact and (rest := outcome.selected - outcome.done - outcome.skipped.total()) > 0:
        outcome.skipped[SkipReason.CHANGED.value] = rest
    return outcome


def _call(client: Client, outcome: Outcome, work: Work, **selection: Any) -> None:
    """Calls the verb's method of `client.actions`, and adds its result to the outcome."""
    method = getattr(client.actions, outcome.verb.action.value)
    outcome.add(method(**selection, progress=lambda so_far: work.reach(outcome.done + so_far.done)))


def _in_chunks(
    verb: Verb,
    task_ids: Sequence[UUID],
    request: Callable[[Sequence[UUID]], list[TaskqError | None]],
    count: int,
) -> Outcome:
    """Passes `request` at most `count` ids at a time. It returns None or an error for each."""
    outcome = Outcome(verb, len(task_ids))
    with working(verb.done, outcome.selected) as work:
        for first in range(0, len(task_ids), count):
            chunk = task_ids[first : first + count]
            for task_id, error in zip(chunk, request(chunk), strict=True):
                if error is None:
                    outcome.done += 1
                else:
                    code = getattr(error, "code", "")
                    outcome.skipped[_REASON_OF_CODE.get(code, code)] += 1
                    outcome.errors[task_id] = str(error)
                    outcome.skip_messages[task_id] = str(error)
            work.reach(outcome.done)
    return outcome
