"""Reads the undo log of a workflow for display.

The undo log records undos, commits and the rollback as steps, called its *entries*, which are
numbered by their *serials*.

The values of entries may be hidden from a viewer, and any worker may have written them. So nothing
here raises an exception for an entry that it cannot read.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from taskq.client.features.steps import StepStatus, TaskSteps
from taskq.messages.undos import decode_entry, serial_of
from taskq.results import FINAL_STATES, TaskState
from taskq.workflows.runs.records.undo_log import SUCCESSES, Event, Happened, Undo

# The kinds of row.
UNDO = "undo"
COMMIT = "commit"
ROLLBACK = "rollback"
UNDO_KINDS = frozenset({UNDO, COMMIT, ROLLBACK})

_PENDING = "pending"
_DROPPED = "dropped"
_RUNNING = "running"
_COMPLETED = "completed"
_ENDING_TEXTS: dict[str, str] = {
    Happened.RETURNED: "after the return",
    Happened.RESTARTED: "before the restart",
    Happened.ROLLED_BACK: "by taskq.rollback()",
    Happened.FAILED: "after a failure",
    Happened.CANCELLED: "after the cancellation",
}


@dataclass(slots=True)
class UndoRow:
    """A displayed row for a commit, a rollback, or an undo that has not started."""

    name: str
    kind: str
    state: str
    # The entry with which the row begins.
    first: StepStatus
    # The entry with which it ends. None while it is in progress.
    last: StepStatus | None
    text: str = ""


def read_event(value: bytes | None) -> Event | None:
    """Decodes the value of an entry. Returns None if it cannot be read."""
    if not value:
        return None
    text = decode_entry(value).event
    if not text:  # The cluster writes an entry without an event when it cancels a dead workflow.
        return Event(Happened.CANCELLED)
    try:
        fields = json.loads(text)
        event = Event(*fields[: len(Event._fields)])  # A newer version may have added fields.
        dropped = [int(serial) for serial in event.dropped]
    except ValueError, TypeError, KeyError, OverflowError, RecursionError:
        return None
    # JSON may contain lone surrogates, which cannot be printed. Replace them.
    subject = str(event.subject).encode(errors="replace").decode()
    if event.happened not in list(Happened):
        return None
    return Event(event.happened, subject, always=bool(event.always), dropped=dropped)


def entry_document(kind: str, name: str, value: bytes | None) -> dict[str, Any] | None:
    """Returns the value of a step for `--json` and REST, if the step is an entry of the log."""
    event = read_event(value) if serial_of(kind, name) else None
    if event is None:
        return None
    return {
        "event": str(event.happened),
        "subject": event.subject,
        "always": event.always,
        "dropped": list(event.dropped),
        "pending": list(decode_entry(value).pending),
    }


def is_undo_child(step: StepStatus) -> bool:
    """Returns whether a step is the child that runs an undo. See `Undo.step_name`."""
    return step.name.startswith("(undo ") and step.name.endswith(f") {step.child_name}")


def undo_rows(task: TaskSteps) -> dict[str, UndoRow]:
    """Returns the rows for a task's undo log, by the names of their first entries.

    An undo that has started has no row here, because it is shown as a child task.
    """
    entries = [step for step in task.steps if serial_of(step.kind, step.name)]
    reader = _LogReader(task)
    for step in entries:
        event = read_event(step.value)
        if event is None:
            return _state_only(entries[-1])
        reader.add(step, event)
    reader.finish()
    return reader.rows


def pending_since(task: TaskSteps, number: int) -> list[str]:
    """Returns the task names of the pending undos that were declared after a given step.

    `number` is the position of that step's creation among the workflow's events
    (`StepStatus.made`).
    """
    rows = [row for row in undo_rows(task).values() if row.state == _PENDING]
    names = [row.name.removeprefix(f"{UNDO} ") for row in rows if row.first.made > number]
    return list(dict.fromkeys(names))


def _state_only(last: StepStatus) -> dict[str, UndoRow]:
    """Returns a single row for a log whose values cannot be read.

    The row shows only the log's state, which each entry stores in parentheses as its `kind`.
    """
    return {last.name: UndoRow("undos", UNDO, last.kind.strip("()"), last, last)}


class _LogReader:
    """Builds `rows` from the entries of an undo log, in order."""

    def __init__(self, task: TaskSteps) -> None:
        self.rows: dict[str, UndoRow] = {}
        self._state = task.state
        is_dead = task.state == TaskState.DEAD
        # A dead task is one that has failed permanently. Its failed steps are marked as `dropped`,
        # so that a rerun repeats them. Such steps are shown only while the task is dead.
        self._shown_steps = {step.name for step in task.steps if is_dead or not step.dropped}
        # The undos that have neither started nor been dropped, by their serials.
        self._pending: dict[int, UndoRow] = {}
        # The serials of the undos that also run after a success.
        self._always: set[int] = set()
        # The unfinished commits, by the names of their first steps.
        self._open_commits: dict[str, UndoRow] = {}
        self._open_rollback: UndoRow | None = None

    def add(self, step: StepStatus, event: Event) -> None:
        """Applies the next entry."""
        if event.happened == Happened.DECLARED:
            self._declare(step, event)
        elif event.happened == Happened.COMMIT_BEGAN:
            self._open_commits[event.subject] = self._begin(step, f"commit {event.subject}", COMMIT)
        elif event.happened in (Happened.COMMITTED, Happened.COMMIT_FAILED):
            self._end_commit(step, event)
        elif event.happened in _ENDING_TEXTS:
            self._end_function(step, event)
        elif self._open_rollback is not None:  # The event is FINISHED.
            self._open_rollback.state = _COMPLETED
            self._open_rollback.last = step
            self._open_rollback = None

    def finish(self) -> None:
        """Applies the end of the task, which has no entry."""
        if self._state not in FINAL_STATES:
            return
        for commit in self._open_commits.values():
            commit.state = "unfinished"
            commit.text = "its step may have happened"
        if self._open_rollback is not None:
            self._open_rollback.state = "unfinished"
        if self._state == TaskState.COMPLETED:
            self._drop(list(self._pending), "by the return")
        elif self._state != TaskState.DEAD:
            # The task was ended without running its undos. A dead task keeps them pending.
            self._drop(list(self._pending), "by force")

    def _begin(self, step: StepStatus, name: str, kind: str) -> UndoRow:
        self.rows[step.name] = UndoRow(name, kind, _RUNNING, first=step, last=None)
        return self.rows[step.name]

    def _declare(self, step: StepStatus, event: Event) -> None:
        undo = Undo(serial_of(step.kind, step.name), event.subject, event.always, task=b"")
        if undo.step_name in self._shown_steps:
            return  # The undo has started, and is shown as a child task.
        row = UndoRow(f"undo {undo.name}", UNDO, _PENDING, first=step, last=step)
        self.rows[step.name] = row
        self._pending[undo.serial] = row
        if undo.always:
            row.text = "always"
            self._always.add(undo.serial)

    def _end_commit(self, step: StepStatus, event: Event) -> None:
        row = self._open_commits.pop(event.subject, None)
        if row is None:  # A commit without a new step has no entry for its beginning.
            row = self._begin(step, f"commit {event.subject}".rstrip(), COMMIT)
        row.state = _COMPLETED if event.happened == Happened.COMMITTED else "failed"
        row.last = step
        self._drop(event.dropped, "by a commit")

    def _end_function(self, step: StepStatus, event: Event) -> None:
        has_succeeded = event.happened in SUCCESSES
        row = self._begin(step, "clean-up" if has_succeeded else "rollback", ROLLBACK)
        row.text = _ENDING_TEXTS[event.happened]
        self._open_rollback = row
        if has_succeeded:
            self._drop(list(self._pending.keys() - self._always), "by the return")

    def _drop(self, serials: Sequence[int], cause: str) -> None:
        for serial in serials:
            row = self._pending.pop(serial, None)
            if row is not None:
                row.state = _DROPPED
                row.text = f"dropped {cause}"
