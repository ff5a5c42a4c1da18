"""Holds the stored steps of a workflow, as far as this process has read them.

A *run* is one call of the workflow's function. It looks up the results of earlier runs here. A
worker caches the history between runs, so that each run reads only new steps.

The cluster numbers a workflow's events in order. `Step.made` is the number of a step's creation,
and `Step.number` is the number of its result, or 0 if it has none yet. The *generation* increases
when steps are dropped, as by a restart. A *redrive*, which runs a failed workflow again, also drops
steps.

A *signal* is a named value that is sent to a workflow. It is stored as a step, too.
"""

from __future__ import annotations

import json
import re
import sys
from bisect import bisect_right
from collections.abc import Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from taskq.messages.steps import (
    SEPARATOR,
    Step,
    StepKind,
    StepOutcome,
    StepPage,
    is_turn_note,
    read_name,
)
from taskq.messages.undos import UNDO_STATES
from taskq.workflows.runs.turn_notes import TickPlace, decode_ticks
from taskq.workflows.runs.undo_log import UndoLog

# The kinds of step, as plain strings, because a member of an Enum takes longer to look up.
CHILD: Final = StepKind.CHILD.value
TIMER: Final = StepKind.TIMER.value
SIGNAL: Final = StepKind.SIGNAL.value
CANCEL: Final = StepKind.CANCEL.value
CANCEL_POINT: Final = StepKind.CANCEL_POINT.value
BACKOFF: Final = StepKind.BACKOFF.value
ANSWER: Final = StepKind.ANSWER.value
CLOSE: Final = StepKind.CLOSE.value
OK: Final = StepOutcome.OK.value
STEP: Final = "step"
# A step whose function has returned another type than its annotation says.
UNTYPED_STEP: Final = "untyped step"
# The value of a gather holds the number of its children, and a checksum of their task names.
GATHER: Final = "gather"
# The value of these two kinds names the wait's *winner*, the event that has ended it. An example is
# {"signal": "approved/click-5"}.
WAIT: Final = "wait"
FIRST: Final = "first"
# Records that the workflow's own code has cancelled a step, and has continued without it.
INTERRUPTION: Final = "interruption"
# A signal with an invalid value is marked by a failed step, which has this error type.
MARK_ERROR: Final = "TypeError"
# A note holds information for later runs, under a name like `step/(subject)`. Users do not see it.
NOTE: Final = StepKind.NOTE.value

# The suffix of the note that stores an answer of `taskq.patched`.
PATCHED: Final = f"{SEPARATOR}(patched)"
# The suffix of the timer for a wait's timeout.
TIMEOUT: Final = f"{SEPARATOR}timeout"

# Greater than the number of any result. It sorts a step that has not run yet after all others.
LAST: Final = sys.maxsize

# These patterns match the ends of step names. The timer before a retry: "charge/retry 0.2".
RETRY_TIMER: Final = re.compile(rf"{SEPARATOR}retry \d+\.(\d+)$")
# A place where the cancellation was raised: "charge/(cancel 1 after 7)".
_CANCEL_POINT_AFTER = re.compile(r" after (\d+)\)$")
# A note of version 0.4.0 about an asyncio timer: "charge/(timer 500 1.0)".
_LATER_TIMER = re.compile(rf"{SEPARATOR}\(timer (\d+) (\d+)\.(\d+)\)$")
# The mark of an invalid signal: "approved/invalid 7".
_MARK = re.compile(rf"{SEPARATOR}invalid \d+$")
# The kinds of step that correspond to a call in the workflow's code.
_KINDS_IN_CODE = frozenset({STEP, UNTYPED_STEP, CHILD, GATHER, WAIT, FIRST, TIMER})
# The estimated memory of a step apart from its value, in bytes.
_STEP_SIZE = 500
# The estimated memory of an entry in `History.ticks`.
_TICK_SIZE = 250


def invalid_mark_name(signal: Step) -> str:
    """Returns the name of the step that marks a signal as invalid."""
    return f"{signal.name.partition(SEPARATOR)[0]}{SEPARATOR}invalid {signal.number}"


def read_step_name(signal: Step) -> str:
    """Returns the name of the step which records that a loop has read a signal."""
    return read_name(signal.name, signal.number)


def note_of(name: str, subject: str) -> str:
    """Returns the name of a note about the step `name`."""
    return f"{name}{SEPARATOR}({subject})"


def retry_timer(name: str, generation: int, retry: int) -> str:
    """Returns the name of the timer before a retry of a step.

    A redrive begins a new generation, whose timers have new names. So the step gets all its retries
    back.
    """
    return f"{name}{SEPARATOR}retry {generation}.{retry}"


def as_in_code(step: Step) -> Step | None:
    """Returns a stored step as the workflow's code sees it, or None if it is internal.

    The timer of a retry is returned as the unfinished step that it belongs to.
    """
    if step.kind == TIMER:
        retry = RETRY_TIMER.search(step.name)
        if retry:
            return step._replace(name=step.name[: retry.start()], kind=STEP, number=0, outcome="")
    # An answer to a signal is stored as failed if the code never gave one.
    if step.kind == ANSWER:
        return step if step.outcome == OK else None
    if step.kind in _KINDS_IN_CODE and not _MARK.search(step.name):
        return step
    return None


class CancelPoint(NamedTuple):
    """A place at which `CancelRequested` was raised."""

    # The number under which it is stored.
    number: int
    place: str
    # The number of the last result that the code had received, or the cancellation's number,
    # whichever is higher. 0 if version 0.3.0 has stored the point.
    after: int


class TimerMark(NamedTuple):
    """Version 0.4.0's description of an asyncio timer; see `coroutines/interruptions.py`."""

    # Its position among the timers that fired together.
    order: int
    length_ms: int
    # The depth of the asyncio task that set the timer: 1 for the main task, 2 for its children, and
    # so on.
    depth: int
    # How many other timers that task had at the time.
    nesting: int


class Interrupted(NamedTuple):
    """The value of the note about a step that the workflow's own code has cancelled."""

    # The number of the last result that the code had received.
    after: int = 0
    # The name of the code's next new step, if that is known.
    following: str = ""
    # Only version 0.4.0 fills in the remaining fields. They are still written, because that version
    # needs them to read a note.
    #
    # Identifies the batch of timers that had just fired.
    batch: int = 0
    # How many timers had fired before that batch. -1 in later versions.
    fired_count: int = -1
    # The timers of the batch that enclosed the step.
    timers: Sequence[TimerMark] = ()
    # Some other timers of the batch.
    others: Sequence[TimerMark] = ()

    @property
    def has_ticks(self) -> bool:
        """Whether the note comes from a version after 0.4.0, which records all timers."""
        return self.fired_count < 0


class History:
    """The steps of one task up to the number `last`, with indexes for the lookups of a run."""

    def __init__(self) -> None:
        self._clear(origin=0, generation=0)
        # The signals, by `name/key`.
        self.signals: dict[str, Step] = {}
        # The signals of each name, in order of arrival.
        self.arrivals: dict[str, list[Step]] = {}

    def _clear(self, origin: int, generation: int) -> None:
        """Forgets everything except the signals."""
        # `origin` tells apart tasks that have used the same id. If the cluster reports another
        # origin or generation, the cached steps are invalid.
        self.origin = origin
        self.generation = generation
        # Whether there are signals that can stay cached over a restart; see `LoadSteps`.
        self.keeps_signals = False
        self.last = 0
        # The estimated memory of this history, in bytes.
        self.size = 0

        # The steps by name, without signals.
        self.steps: dict[str, Step] = {}
        # The names of failed steps that were dropped, so that a redrive repeats them.
        self.dropped: set[str] = set()
        # A cache of decoded immutable values, by the numbers of their results.
        self.scalars: dict[int, Any] = {}
        # The places at which the cancellation was raised, in order.
        self.cancel_points: list[CancelPoint] = []
        # The notes of the `taskq.patched` calls that returned True.
        self.patches: dict[str, Step] = {}

        # For each finished wait, the kind and the name of its winner.
        self.winners: dict[str, tuple[str, str]] = {}
        # The signals that have ended a wait.
        self.taken: set[str] = set()
        # The signals of each name that loops have read, in order.
        self.looped: dict[str, list[Step]] = {}

        # For each step that the code has cancelled, the note that says so.
        self.interruptions: dict[str, Step] = {}
        # The decoded values of those notes.
        self.interrupted: dict[str, Interrupted] = {}
        # For each cancelled step, the timers that fired after its interruption, each with its delay
        # in milliseconds. The inner keys are names of notes. Only version 0.4.0 wrote these.
        self.later_timers: dict[str, dict[str, tuple[TimerMark, int]]] = {}
        # The names of the notes that order asyncio's events (`turn_notes.py`). Not in `steps`.
        self.turn_notes: set[str] = set()
        # When each asyncio timer fired or thread ended, according to those notes.
        self.ticks: dict[str, TickPlace] = {}

        # The entries of the undo log, which lists compensation tasks, by name and in order.
        self.undo_entries: dict[str, bytes | None] = {}
        # The entries that `undo_log` has decoded so far.
        self._undo_log = UndoLog()
        # How many of the newest undos have succeeded. Later runs do not check those again.
        self.undone_count = 0

    def add(self, pages: Sequence[StepPage]) -> bool:
        """Adds the pages of one read.

        Results that are newer than the first page are ignored until the next read.

        Returns False if all steps must be read again. That happens if the cached signals no longer
        match the cluster's, because a restart has dropped signals other than the oldest.
        """
        first = pages[0]
        if (first.origin, first.generation) != (self.origin, self.generation):
            self._clear(first.origin, first.generation)
            self._drop_signals(first)
        self.keeps_signals = first.signal_count > 0
        self.last = first.last
        # The estimate includes a fixed overhead as large as two steps.
        self.size = first.size + (first.count + 2) * _STEP_SIZE
        steps = [step for page in pages for step in page.steps if not step.dropped]
        self.dropped.update(step.name for page in pages for step in page.steps if step.dropped)
        signals = [step for step in steps if step.kind == SIGNAL and step.number <= first.last]
        for step in sorted(signals, key=lambda signal: signal.number):
            if step.name not in self.signals:
                self.signals[step.name] = step
                self.arrivals.setdefault(step.name.partition(SEPARATOR)[0], []).append(step)
        # `kept` means that the cluster has left out the signals which this cache should have.
        if first.kept and len(self.signals) != first.signal_count:
            self._clear(origin=0, generation=0)
            return False
        for step in steps:
            if is_turn_note(step.kind, step.name):
                self.turn_notes.add(step.name)
                self.ticks.update(decode_ticks(step))
            elif step.kind not in (SIGNAL, CANCEL):
                if step.number > first.last:
                    # The result is newer than the first page, so treat the step as unfinished.
                    self._add(step._replace(number=0, outcome=""))
                else:
                    self._add(step)
        self.size += len(self.ticks) * _TICK_SIZE
        return True

    def undo_log(self) -> UndoLog:
        """Returns the stored undo log, which the caller must not change."""
        for value in islice(self.undo_entries.values(), self._undo_log.length, None):
            self._undo_log.read(value)
        return self._undo_log

    def _drop_signals(self, page: StepPage) -> None:
        """Forgets the cached signals that a new generation no longer has."""
        if not page.kept:
            self.signals = {}
            self.arrivals = {}
        # For each signal name, `read_to` has the number of the last signal that was dropped.
        for name, number in page.read_to.items():
            arrived = self.arrivals.get(name, [])
            count = bisect_right(arrived, number, key=lambda signal: signal.number)
            for signal in arrived[:count]:
                del self.signals[signal.name]
            del arrived[:count]

    def _add(self, step: Step) -> None:
        """Adds a step, and updates the index for its kind."""
        self.steps[step.name] = step
        if step.kind == CANCEL_POINT:
            self._add_cancel_point(step)
        elif step.kind == NOTE:
            self._add_note(step)
        elif step.kind in UNDO_STATES:
            self.undo_entries[step.name] = step.value
        elif step.kind == INTERRUPTION:
            self._add_interruption(step)
        elif step.kind in (WAIT, FIRST):
            self._add_wait(step)

    def _add_cancel_point(self, step: Step) -> None:
        match = _CANCEL_POINT_AFTER.search(step.name)
        after = int(match[1]) if match else 0
        point = CancelPoint(step.made, json.loads(step.value or b'""'), after)
        if not self.cancel_points or point > self.cancel_points[-1]:  # It may be read twice.
            self.cancel_points.append(point)

    def _add_note(self, note: Step) -> None:
        if note.value == b"true" and note.name.endswith(PATCHED):
            self.patches[note.name] = note
            return
        match = _LATER_TIMER.search(note.name)
        if match:
            length_ms, depth, nesting = map(int, match.groups())
            mark = TimerMark(order=0, length_ms=length_ms, depth=depth, nesting=nesting)
            step_name = note.name[: match.start()]
            timers = self.later_timers.setdefault(step_name, {})
            timers[note.name] = mark, json.loads(note.value or b"")

    def _add_interruption(self, note: Step) -> None:
        step_name = note.name.rpartition(SEPARATOR)[0]
        self.interruptions[step_name] = note
        *fields, timers, others = json.loads(note.value or b"")
        fields.append([TimerMark(*mark) for mark in timers])
        fields.append([TimerMark(*mark) for mark in others])
        self.interrupted[step_name] = Interrupted(*fields)

    def _add_wait(self, wait: Step) -> None:
        ((kind, winner),) = json.loads(wait.value or b"").items()
        self.winners[wait.name] = kind, winner
        if kind == SIGNAL:
            self.taken.add(winner)
            signal = self.signals.get(winner)
            if signal and wait.name == read_step_name(signal):
                self.looped.setdefault(winner.partition(SEPARATOR)[0], []).append(signal)


class Histories:
    """A worker's thread-safe cache of histories, which evicts the least recently used.

    A run removes its history from the cache, so that two runs never share a history.
    """

    SIZE_MAX = 16 * 1024 * 1024

    def __init__(self) -> None:
        # The most recently used history is last. Each operation on a dict is atomic.
        self._by_key: dict[object, History] = {}
        # The bytes that were added since the last eviction.
        self._added_size = 0

    def take(self, key: object) -> History:
        """Removes and returns a task's history. Returns an empty history if none is cached."""
        return self._by_key.pop(key, None) or History()

    def keep(self, key: object, history: History) -> None:
        """Caches a history for the next run of its task."""
        self._by_key[key] = history
        self._added_size += history.size
        # Eviction scans the whole cache, so it runs only after a sizeable amount has been added.
        if self._added_size > self.SIZE_MAX // 4:
            self._added_size = 0
            capacity = self.SIZE_MAX
            for other_key, other in reversed(self._by_key.copy().items()):
                capacity -= other.size
                if capacity < 0 and other is not history:
                    self._by_key.pop(other_key, None)
