"""An action on many tasks: counts them, asks, shows progress, and says what was done."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

import click

from taskq.cli import exits
from taskq.cli.command import confirm
from taskq.cli.tasks.counting import Examined, note_partly_searched
from taskq.cli.terminal.output import note, print_answer
from taskq.cli.terminal.progress import Work, status_line, working
from taskq.cli.terminal.quantity import count_text, counted, list_text
from taskq.client import Client
from taskq.client.features.actions import ActionResult
from taskq.client.features.search import cluster_time
from taskq.client.operations.steps import waited
from taskq.messages.actions import Action, SkipReason

WAITING = ("scheduled", "ready", "retrying")
_ENDED = ("completed", "dead", "cancelled", "expired")
# Tasks of a filter that were skipped for these reasons no longer are what the question named.
_MOVED = {SkipReason.CHANGED, SkipReason.NOT_FOUND, SkipReason.WRONG_STATE, SkipReason.RUNNING}
_ERROR_COUNT_SHOWN = 20
INEXACT = "The number may be too low: an answer was lost, and its request was sent again."


class Verb(NamedTuple):
    """An action and its words."""

    action: Action
    # With {} for the tasks.
    question: str
    done: str
    # The states that a filter selects, and those that --state may name as well.
    states: tuple[str, ...]
    other_states: tuple[str, ...] = ()


CANCEL = Verb(Action.CANCEL, "Cancel {}", "cancelled", (*WAITING, "leased"), ("suspended",))
REDRIVE = Verb(Action.REDRIVE, "Redrive {}", "redriven", ("dead",), ("cancelled", "expired"))
DELETE = Verb(Action.DELETE, "Delete {}", "deleted", (*WAITING, *_ENDED), ("suspended",))
RUN_NOW = Verb(Action.RUN_NOW, "Run {} now", "made ready", ("scheduled", "retrying"))
PURGE = Verb(Action.PURGE, "Cancel {}", "cancelled", WAITING)


@dataclass(frozen=True)
class Counted:
    """The tasks of a filter, by state. `as_of`: when the count began."""

    where: Mapping[str, Any]
    by_state: Mapping[str, int]
    as_of: datetime

    @property
    def total(self) -> int:
        """How many tasks."""
        return sum(self.by_state.values())

    def __str__(self) -> str:
        words = {"running" if one == "leased" else one: n for one, n in self.by_state.items()}
        if len(words) == 1:
            return counted(self.total, f"{next(iter(words))} task")
        parts = ", ".join(f"{count_text(count)} {word}" for word, count in words.items())
        return f"{counted(self.total, 'task')} ({parts})"


def count_tasks(client: Client, where: Mapping[str, Any], states: Sequence[str]) -> Counted:
    """Counts the tasks that match and are in one of the states."""
    counts = {}
    with status_line() as tell:
        for state in states:
            progress = Examined(f"Counting {state} tasks", tell)
            counts[state] = client.count(**{**where, "state": state}, progress=progress)
    note_partly_searched(sum(one.partly_searched for one in counts.values()))
    by_state = {state: one.count for state, one in counts.items() if one.count}
    return Counted(where, by_state, counts[states[0]].as_of)


@dataclass(frozen=True)
class Seen:
    """Tasks by the state in which they were at `as_of`."""

    by_state: Mapping[str, Sequence[UUID]]
    missing: Sequence[UUID]
    as_of: datetime

    def __str__(self) -> str:
        return str(Counted({}, {one: len(ids) for one, ids in self.by_state.items()}, self.as_of))


def look_up(client: Client, task_ids: Sequence[UUID]) -> Seen:
    """The present states of tasks, for a question about them."""
    as_of = waited(cluster_time)(client)
    by_state: dict[str, list[UUID]] = defaultdict(list)
    missing: list[UUID] = []
    for task_id, task in zip(task_ids, client.statuses(task_ids, args=False), strict=True):
        (missing if task is None else by_state[task.state.name.lower()]).append(task_id)
    return Seen(by_state, missing, as_of)


class Run:
    """One action on `total` tasks, in one call of the client or in several."""

    def __init__(self, client: Client, verb: Verb, total: int) -> None:
        self.done = self.stopping = 0
        self.exact = True
        self.errors: dict[UUID, str] = {}
        self.skipped: Counter[str] = Counter()
        self._act = getattr(client.actions, verb.action.value)
        self._verb = verb
        self._total = total

    def on_ids(self, task_ids: Sequence[UUID]) -> None:
        """Acts on these tasks."""
        with working(self._verb.done, self._total) as work:
            self._call(work, task_ids=task_ids)

    def on_seen(self, tasks: Seen) -> None:
        """Acts on those of the tasks that have not changed since they were seen."""
        for task_id in tasks.missing:
            self.skipped[SkipReason.NOT_FOUND.value] += 1
            self.errors[task_id] = f"there is no task {task_id}"
        with working(self._verb.done, self._total) as work:
            for state, task_ids in tasks.by_state.items():
                self._call(work, task_ids=task_ids, state=state, as_of=tasks.as_of)

    def on_counted(self, tasks: Counted, *, follows: bool = False) -> None:
        """Acts on the tasks that were counted, state by state. With `follows`, also on those that
        have gone on to another state since."""
        with working(self._verb.done, self._total) as work:
            # A purge also ends the workflows that it wakes itself, by ending their relatives.
            for state in WAITING if self._verb is PURGE and tasks.total else tasks.by_state:
                self._call(work, **{**tasks.where, "state": state}, as_of=tasks.as_of)
            if follows and self.done < self._total:
                # Last, because without a state the action also passes all tasks that have ended.
                asked = self.stopping
                self._call(work, **tasks.where, all_tasks=True, as_of=tasks.as_of)
                twice = min(asked, self.stopping - asked)  # running tasks that were asked before
                self.done, self.stopping = self.done - twice, self.stopping - twice
        self.skipped = Counter({why: n for why, n in self.skipped.items() if why not in _MOVED})
        if self.skipped.keys() <= {SkipReason.LEFT_TO_PARENT}:
            self.errors = {}
        if self.exact and (rest := self._total - self.done - self.skipped.total()) > 0:
            self.skipped[SkipReason.CHANGED.value] = rest

    def _call(self, work: Work, **selection: Any) -> None:
        before = self.done

        def progress(so_far: ActionResult) -> None:
            work.reach(before + so_far.done)

        result: ActionResult = self._act(**selection, progress=progress)
        self.done += result.done
        self.exact = self.exact and result.exact
        self.stopping += result.stopping
        self.skipped.update(result.skipped)
        self.errors.update(result.errors)

    def report(self, as_json: bool) -> None:
        """Prints what was done, and ends the command: with 1 if tasks were refused."""
        text = f"{counted(self.done - self.stopping, 'task')} {self._verb.done}"
        if self.stopping:
            text += f"; {counted(self.stopping, 'task')} asked to stop"
        document = {"action": self._verb.action.value, "selected": self._total, "done": self.done}
        rest = {"stopping": self.stopping, "skipped": self.skipped, "errors": self.errors}
        text = text if self.exact else f"At least {text}"
        print_answer(document | rest | {"exact": self.exact}, f"{text}.", as_json)
        if not self.exact:
            note(f"{INEXACT} It may have acted on tasks that are now reported as skipped.")
        for error in list(self.errors.values())[:_ERROR_COUNT_SHOWN]:
            note(f"{error[:1].upper()}{error[1:]}.")
        if self.skipped and (not self.errors or self.skipped.total() > _ERROR_COUNT_SHOWN):
            reasons = [
                f"{count_text(n)} {why.replace('_', ' ')}" for why, n in self.skipped.items()
            ]
            note(f"Left alone: {', '.join(reasons)}.")
        raise click.exceptions.Exit(exits.FAILED if self.errors else exits.OK)


def act_on_filter(
    client: Client, verb: Verb, where: Mapping[str, Any], *, yes: bool, as_json: bool
) -> None:
    """Acts on the tasks that match now, after a question that names their number."""
    allowed = (*verb.states, *verb.other_states)
    if where.get("state", allowed[0]) not in allowed:
        raise click.UsageError(f"--state: this action applies to {list_text(allowed)} tasks.")
    tasks = count_tasks(client, where, [where["state"]] if "state" in where else verb.states)
    if tasks.total and not yes:
        needs_args = verb is REDRIVE and "dead" not in tasks.by_state
        caveat = " (only those with keep_args can run again)" if needs_args else ""
        confirm(f"{verb.question.format(tasks)}{caveat}?", "go ahead", verb.done)
    run = Run(client, verb, tasks.total)
    run.on_counted(tasks, follows=verb is CANCEL and "state" not in where)
    run.report(as_json)
