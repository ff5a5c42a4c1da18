"""Reads and extends the undo log, which records a workflow's compensation.

An undo normally runs if the workflow fails or is cancelled. An undo with `always` also runs after a
success. A commit drops the earlier undos without `always`.

Each declaration, each commit and the end of the function is an entry in the log. An entry's
*serial* is its position, counted from 1. The cluster reads only the part of an entry that
`taskq/messages/undos.py` defines. This module defines the rest.
"""

import json
from collections import Counter
from collections.abc import Iterable, Sequence
from copy import copy
from enum import StrEnum
from itertools import islice
from typing import NamedTuple

from taskq.messages.steps import StepResult
from taskq.messages.undos import (
    PENDING_NAME_COUNT_MAX,
    UndoEntry,
    UndoState,
    decode_entry,
    entry_name,
)


class Happened(StrEnum):
    """The kinds of event in the log."""

    DECLARED = "declared"
    COMMIT_BEGAN = "commit began"
    COMMIT_FAILED = "commit failed"
    COMMITTED = "committed"
    # A bug has ended a `shield()` block halfway, or a later run has passed that block. Workers of
    # version 0.6.0 ignore both.
    SHIELD_BROKE = "shield broke"
    SHIELD_PASSED = "shield passed"
    # How the workflow's function has ended.
    RETURNED = "returned"
    RESTARTED = "restarted"
    ROLLED_BACK = "rolled back"
    FAILED = "failed"
    CANCELLED = "cancelled"
    # All undos that were due have run.
    FINISHED = "finished"


# After these, only undos with `always` are due.
SUCCESSES = frozenset({Happened.RETURNED, Happened.RESTARTED})
_ENDINGS = SUCCESSES | {Happened.ROLLED_BACK, Happened.FAILED, Happened.CANCELLED}


class Event(NamedTuple):
    """What one entry records. It is stored as a JSON list, so new fields go at the end."""

    # A value of `Happened`.
    happened: str
    # The task name of an undo, or the name of the first step of a commit or a `shield()` block.
    subject: str = ""
    # Identifies an undo in every run: a digest of its task and arguments, followed by a count that
    # tells identical declarations apart.
    key: str = ""
    # Whether an undo has `always`. For FINISHED, whether all undos that have run have it. Nodes
    # read that with `UndoEntry.has_run_only_always`.
    always: bool = False
    # The serials of the undos that a commit drops.
    dropped: Sequence[int] = ()


class Undo(NamedTuple):
    """A declared undo."""

    serial: int
    name: str  # The name of its task.
    always: bool
    task: bytes  # The serialized task, with its arguments and options.
    key: str = ""  # The same as `Event.key`.

    @property
    def step_name(self) -> str:
        """The name of the child that runs it."""
        return f"(undo {self.serial}) {self.name}"


class UndoLog:
    """The state of a workflow's undos after the first `length` entries of its log."""

    def __init__(self) -> None:
        self.length = 0
        # All undos that were ever declared, by their keys.
        self.by_key: dict[str, Undo] = {}
        # The undos that have neither been dropped nor finished, by their serials.
        self.pending: dict[int, Undo] = {}
        # How many pending undos have each task name.
        self._pending_names: Counter[str] = Counter()
        # The serials of the commits whose outcome is not known, by the names of their first steps.
        self.open_commits: dict[str, int] = {}
        # The first step of every commit that has begun, by the commit's serial.
        self.commit_steps: dict[int, str] = {}
        # The serial of the last commit that has dropped every earlier undo without `always`, or 0.
        self.last_commit = 0
        # The first steps of the `shield()` blocks that a bug has left unfinished.
        self.broken_shields: frozenset[str] = frozenset()
        # How the function has ended; empty until then.
        self.ending = ""
        # Whether all undos that were due have run.
        self.is_finished = False

    def read(self, value: bytes | None) -> None:
        """Applies the next stored entry."""
        entry = decode_entry(value)
        if entry.event:
            event = Event(*json.loads(entry.event))
        else:  # The cluster writes an entry without an event when it cancels a dead workflow.
            event = Event(Happened.CANCELLED)
        self._apply(event, entry.task)

    def copy(self) -> UndoLog:
        """Returns a log to which entries can be added without changing this one."""
        other = copy(self)
        other.by_key = self.by_key.copy()
        other.pending = self.pending.copy()
        other._pending_names = self._pending_names.copy()
        other.open_commits = self.open_commits.copy()
        other.commit_steps = self.commit_steps.copy()
        return other

    @property
    def pending_names(self) -> list[str]:
        """The first few task names of the pending undos."""
        return list(islice(self._pending_names, PENDING_NAME_COUNT_MAX))

    @property
    def ordinary(self) -> list[Undo]:
        """The pending undos without `always`, which a commit would drop."""
        return [undo for undo in self.pending.values() if not undo.always]

    @property
    def is_in_doubt(self) -> bool:
        """Whether the pending undos may be the wrong ones.

        A commit with an unknown outcome may have made an undo obsolete, and an unfinished
        `shield()` block may have been about to declare one.
        """
        if self.broken_shields:
            return True
        if not self.open_commits:
            return False
        last_began = max(self.open_commits.values())
        return any(undo.serial < last_began for undo in self.ordinary)

    @property
    def state(self) -> UndoState:
        """The state after the last entry. The cluster reads it from that entry's `kind` field."""
        if self.ending in SUCCESSES:
            return UndoState.CLEANED_UP if self.is_finished else UndoState.CLEANING_UP
        if self.ending:
            return UndoState.ROLLED_BACK if self.is_finished else UndoState.ROLLING_BACK
        if self.is_in_doubt:
            return UndoState.COMMITTING
        return UndoState.PENDING if self.pending else UndoState.CLEAR

    def add(
        self, event: Event, *, task: bytes = b"", redrive_from: str = "", redrive_limit: str = ""
    ) -> StepResult:
        """Adds an entry. Returns the result that the caller must store."""
        self._apply(event, task)
        encoded = json.dumps(event).encode()
        entry = UndoEntry(self.pending_names, redrive_from, encoded, task, redrive_limit)
        return StepResult(entry_name(self.length), self.state.value, entry.encode())

    def _apply(self, event: Event, task: bytes) -> None:
        self.length += 1
        if event.happened == Happened.DECLARED:
            undo = Undo(self.length, event.subject, event.always, task, event.key)
            self.by_key[event.key] = undo
            self.pending[undo.serial] = undo
            self._pending_names[undo.name] += 1
        elif event.happened == Happened.COMMIT_BEGAN:
            self.open_commits[event.subject] = self.length
            self.commit_steps[self.length] = event.subject
        elif event.happened == Happened.COMMIT_FAILED:
            del self.open_commits[event.subject]
        elif event.happened == Happened.COMMITTED:
            # A commit that ran no new step has no COMMIT_BEGAN entry, and begins with this entry.
            began = self.open_commits.pop(event.subject, self.length)
            self._drop(event.dropped)
            if not any(undo.serial < began for undo in self.ordinary):
                self.last_commit = self.length
        elif event.happened == Happened.SHIELD_BROKE:
            self.broken_shields |= {event.subject}
        elif event.happened == Happened.SHIELD_PASSED:
            self.broken_shields -= {event.subject}
        elif event.happened in _ENDINGS:
            self.ending = event.happened
            if self.ending in SUCCESSES:
                self._drop([undo.serial for undo in self.ordinary])
        elif event.happened == Happened.FINISHED:
            self.is_finished = True
            self._drop(list(self.pending))

    def _drop(self, serials: Iterable[int]) -> None:
        for serial in serials:
            name = self.pending.pop(serial).name
            self._pending_names[name] -= 1
            if not self._pending_names[name]:
                del self._pending_names[name]


class StoredUndos:
    """Caches a task's stored undo log between runs, so that each entry is decoded only once."""

    def __init__(self) -> None:
        # The encoded entries, by name and in order.
        self.entries: dict[str, bytes | None] = {}
        # The state after the entries that `log()` has decoded so far.
        self._log = UndoLog()
        # How many of the newest undos have succeeded. Later runs do not check those again.
        self.undone_count = 0

    def log(self) -> UndoLog:
        """Returns the stored undo log, which the caller must not change."""
        for value in islice(self.entries.values(), self._log.length, None):
            self._log.read(value)
        return self._log
