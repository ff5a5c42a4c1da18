"""The stored steps of one task, as far as runs in this process have read them."""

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

# The kinds of step, as plain strings: a member of an Enum takes longer to look up.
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
# Its function has returned something else than its plain annotation says.
UNTYPED_STEP: Final = "untyped step"
# Its value is the number of its children, and a checksum of their task names.
GATHER: Final = "gather"
# The value of these two names their winner, such as {"signal": "approved/click-5"}.
WAIT: Final = "wait"
FIRST: Final = "first"
# Says that the workflow's own code has cancelled a step, and gone on.
INTERRUPTION: Final = "interruption"
# The error type of the step that `mark_of` names.
MARK_ERROR: Final = "TypeError"
# What a run notes about a step for later runs, under the name `step/(subject)`. It is not shown.
NOTE: Final = StepKind.NOTE.value

PATCHED: Final = f"{SEPARATOR}(patched)"
# Ends the name of the timer of a wait.
TIMEOUT: Final = f"{SEPARATOR}timeout"

# Later than the number of any result: the place in the order of a step that has not run yet.
LAST: Final = sys.maxsize

RETRY_TIMER: Final = re.compile(rf"{SEPARATOR}retry \d+\.(\d+)$")
_AFTER = re.compile(r" after (\d+)\)$")
_LATER_TIMER = re.compile(rf"{SEPARATOR}\(timer (\d+) (\d+)\.(\d+)\)$")
_MARK = re.compile(rf"{SEPARATOR}invalid \d+$")
_OF_CODE = frozenset({STEP, UNTYPED_STEP, CHILD, GATHER, WAIT, FIRST, TIMER})
# Memory of a step beside its value, in bytes.
_STEP_SIZE = 500
# The same for a timer or thread that has a tick.
_TICK_SIZE = 250


def mark_of(signal: Step) -> str:
    """The name of the step which records that a signal could not be read."""
    return f"{signal.name.partition(SEPARATOR)[0]}{SEPARATOR}invalid {signal.number}"


def read_of(signal: Step) -> str:
    """The name of the step by which a loop has taken a signal."""
    return read_name(signal.name, signal.number)


def note_of(name: str, subject: str) -> str:
    """The name of what is noted about a step."""
    return f"{name}{SEPARATOR}({subject})"


def retry_timer(name: str, generation: int, retry: int) -> str:
    """The name of the timer before a retry of a step. A redrive begins a generation, and so gives
    the step its retries back."""
    return f"{name}{SEPARATOR}retry {generation}.{retry}"


def as_in_code(step: Step) -> Step | None:
    """The step that a call in the workflow's code stands for, if this is one or its retry."""
    if step.kind == TIMER and (retry := RETRY_TIMER.search(step.name)):
        return step._replace(name=step.name[: retry.start()], kind=STEP, number=0, outcome="")
    if step.kind == ANSWER:  # the run itself stores those that fail
        return step if step.outcome == OK else None
    return step if step.kind in _OF_CODE and not _MARK.search(step.name) else None


class CancelPoint(NamedTuple):
    """A place at which `CancelRequested` was raised."""

    # The number under which it is stored.
    number: int
    place: str
    # The number of the last result that the code had got, or of the request; 0 from version 0.3.0.
    after: int


class TimerMark(NamedTuple):
    """How version 0.4.0 has described a timer; see `coroutines/interruptions.py`."""

    # Its place in its batch.
    order: int
    length_ms: int
    # 1 if the main task has set it, 2 if a task that this has made, and so on.
    depth: int
    # How many timers that task had then.
    nesting: int


class Interrupted(NamedTuple):
    """The value of the note about a step that the workflow's own code has cancelled."""

    # The number of the last result that the code had got.
    after: int = 0
    # The new step with which it went on, if that is known.
    following: str = ""
    # Only version 0.4.0 has filled in the rest, but it needs the fields to read a note.
    # The batch of timers that had just fired, and how many timers had before it.
    batch: int = 0
    fired_count: int = -1
    # Those of the batch that were around the step, and a few of the others.
    timers: Sequence[TimerMark] = ()
    others: Sequence[TimerMark] = ()

    @property
    def has_ticks(self) -> bool:
        """Whether the run that has written it has stored its ticks."""
        return self.fired_count < 0


class History:
    """All that has happened up to the number `last`, and nothing later."""

    def __init__(self) -> None:
        self._clear(0, 0)
        # By `name/key`, and by name in the order of their arrival.
        self.signals: dict[str, Step] = {}
        self.arrivals: dict[str, list[Step]] = {}

    def _clear(self, origin: int, generation: int) -> None:
        """Forgets everything except the signals."""
        self.origin, self.generation = origin, generation
        # Whether it has signals, and the cluster can tell which of them a restart has dropped.
        self.keeps_signals = False
        self.last = 0
        self.size = 0
        # By name. Signals have names of their own.
        self.steps: dict[str, Step] = {}
        # The names of steps that were dropped because they killed the task.
        self.dropped: set[str] = set()
        # For each wait, the kind and name of its winner.
        self.winners: dict[str, tuple[str, str]] = {}
        # In order.
        self.cancel_points: list[CancelPoint] = []
        # The notes by which `patched` has answered True.
        self.patches: dict[str, Step] = {}
        # The notes of steps that the code has cancelled, by the names of those steps.
        self.interruptions: dict[str, Step] = {}
        # The values of those notes.
        self.interrupted: dict[str, Interrupted] = {}
        # From version 0.4.0, for such a step and by their notes: the timers that fired later, and
        # how many milliseconds.
        self.later_timers: dict[str, dict[str, tuple[TimerMark, int]]] = {}
        # The names of the notes about turns, which are not in `steps`.
        self.turn_notes: set[str] = set()
        # What those notes say, by the names of timers and threads.
        self.ticks: dict[str, TickPlace] = {}
        # The values of the undo log's entries, by their names and in order.
        self.undo_entries: dict[str, bytes | None] = {}
        # Those of the entries that `undo_log` has decoded.
        self._undo_log = UndoLog()
        # How many of the newest undos have succeeded. Later runs do not check those again.
        self.undone_count = 0
        # Decoded values that cannot be changed, by the numbers of their results.
        self.scalars: dict[int, Any] = {}
        # The signals that stored waits have taken.
        self.taken: set[str] = set()
        # By name, the signals that loops have taken, in that order.
        self.looped: dict[str, list[Step]] = {}

    def add(self, pages: Sequence[StepPage]) -> bool:
        """Takes in the pages of one read. Results that came after the first page are left for the
        next read. Returns False if all steps must be read again, because signals of one name were
        not dropped in order."""
        first = pages[0]
        if (first.origin, first.generation) != (self.origin, self.generation):
            self._clear(first.origin, first.generation)
            self._drop_signals(first)
        self.keeps_signals = first.signal_count > 0
        self.last, self.size = first.last, first.size + (first.count + 2) * _STEP_SIZE
        steps = [step for page in pages for step in page.steps if not step.dropped]
        self.dropped.update(step.name for page in pages for step in page.steps if step.dropped)
        signals = [step for step in steps if step.kind == SIGNAL and step.number <= first.last]
        for step in sorted(signals, key=lambda one: one.number):
            if step.name not in self.signals:
                self.signals[step.name] = step
                self.arrivals.setdefault(step.name.partition(SEPARATOR)[0], []).append(step)
        if first.kept and len(self.signals) != first.signal_count:
            self._clear(0, 0)
            return False
        for step in steps:
            if is_turn_note(step.kind, step.name):
                self.turn_notes.add(step.name)
                self.ticks.update(decode_ticks(step))
            elif step.kind not in (SIGNAL, CANCEL):
                is_late = step.number > first.last
                self._add(step._replace(number=0, outcome="") if is_late else step)
        self.size += len(self.ticks) * _TICK_SIZE
        return True

    def undo_log(self) -> UndoLog:
        """Returns the stored undo log, which the caller must not change."""
        for value in islice(self.undo_entries.values(), self._undo_log.length, None):
            self._undo_log.read(value)
        return self._undo_log

    def _drop_signals(self, page: StepPage) -> None:
        if not page.kept:
            self.signals, self.arrivals = {}, {}
        for name, number in page.read_to.items():
            arrived = self.arrivals.get(name, [])
            count = bisect_right(arrived, number, key=lambda one: one.number)
            for one in arrived[:count]:
                del self.signals[one.name]
            del arrived[:count]

    def _add(self, step: Step) -> None:
        self.steps[step.name] = step
        if step.kind == CANCEL_POINT:
            after = int(found[1]) if (found := _AFTER.search(step.name)) else 0
            point = CancelPoint(step.made, json.loads(step.value or b'""'), after)
            if not self.cancel_points or point > self.cancel_points[-1]:  # it may be read twice
                self.cancel_points.append(point)
        elif step.kind == NOTE and step.value == b"true" and step.name.endswith(PATCHED):
            self.patches[step.name] = step
        elif step.kind == NOTE and (found := _LATER_TIMER.search(step.name)):
            mark = TimerMark(0, *map(int, found.groups()))
            later = self.later_timers.setdefault(step.name[: found.start()], {})
            later[step.name] = mark, json.loads(step.value or b"")
        elif step.kind in UNDO_STATES:
            self.undo_entries[step.name] = step.value
        elif step.kind == INTERRUPTION:
            interrupted = step.name.rpartition(SEPARATOR)[0]
            self.interruptions[interrupted] = step
            *fields, timers, others = json.loads(step.value or b"")
            fields += [[TimerMark(*one) for one in marks] for marks in (timers, others)]
            self.interrupted[interrupted] = Interrupted(*fields)
        elif step.kind in (WAIT, FIRST):
            ((kind, source),) = json.loads(step.value or b"").items()
            self.winners[step.name] = kind, source
            if kind == SIGNAL:
                self.taken.add(source)
                if (signal := self.signals.get(source)) and step.name == read_of(signal):
                    self.looped.setdefault(source.partition(SEPARATOR)[0], []).append(signal)


class Histories:
    """A worker's cache. A run takes its history out, so that no two runs share one. Any thread may
    call it."""

    SIZE_MAX = 16 * 1024 * 1024

    def __init__(self) -> None:
        # The one that was used last is at the end. Each operation on a dict is atomic.
        self._by_key: dict[object, History] = {}
        self._added_size = 0

    def take(self, key: object) -> History:
        """What is known of a task; nothing, if it is not in the cache."""
        return self._by_key.pop(key, None) or History()

    def keep(self, key: object, history: History) -> None:
        """Gives it back, for the next run of its task."""
        self._by_key[key] = history
        self._added_size += history.size
        if self._added_size > self.SIZE_MAX // 4:
            self._added_size, room = 0, self.SIZE_MAX
            for other, one in reversed(self._by_key.copy().items()):
                room -= one.size
                if room < 0 and one is not history:
                    self._by_key.pop(other, None)
