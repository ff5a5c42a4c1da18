"""The things that a run can wait for, and the command that suspends it until one may have ended.

A driver treats each `Waitable` alike: it calls `begin`, asks `number` whether a result ends it, and
then calls `end`. If several results could end a wait, the one with the lowest number does, so every
run finds the same. Without a result, the driver suspends the run, which ends with `wait_for`.
"""

from __future__ import annotations

import heapq
import json
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from taskq.client.calls.moment import Duration, duration_ms, wall_ms
from taskq.functions.failure import describe
from taskq.limits import NOTE_SIZE_MAX
from taskq.messages.awaited import TIME, Awaited, AwaitedKind
from taskq.messages.steps import ERROR_SIZE_MAX, SEPARATOR, Step, StepResult, Timer, Wait
from taskq.text.wait_notes import gather_note, sleep_note, waits_in
from taskq.workflows.inferred.shields import Shield
from taskq.workflows.runs.history import BACKOFF, CHILD, OK, SIGNAL, TIMEOUT, TIMER
from taskq.workflows.runs.mailbox import SignalKind
from taskq.workflows.runs.results import signal_value
from taskq.workflows.runs.suspension import Subjects

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

# The first pause of a run that waits for a lock.
_LOCK_MS = 1_000
# How long the end of a child may wait for others, for each step that a wake replays: if the last
# wake has led to new steps, and if not. A replay takes about 0.1 ms for each.
_MERGE_MS, _IDLE_MERGE_MS = 2, 10
# Shorter pauses save little, and longer ones delay the error of a child too much.
_MERGE_MS_MIN, _MERGE_MS_MAX = 50, 10_000
# Of the failed attempts of one run, the task's history gets the last so many.
_FAILURE_COUNT_MAX = 20


class Waitable:
    """A wait of the step `name`. `place` tells it from all other waits of the run."""

    __slots__ = ("is_shielded", "name", "place")

    name: str
    place: str
    # Whether no cancel ends it, except where an earlier run has raised one.
    is_shielded: bool
    # The name of the timer that ends it at the latest.
    timer = ""
    # If it is the wait for the retry of a step, when that is due.
    due_wall_ms = 0
    # If it has no timer, after how long the task is to run again all the same; 0: never.
    pause_ms = 0
    # Whether it waits for a signal, and for no child.
    is_listening = False
    # Of the waits with one number, the lowest rank ends first. 0: in the order of their beginning.
    rank = 0

    def is_covered(self, run: Run) -> bool:
        """Whether it is shielded if the caller begins it."""
        return run.cancel.shield() is Shield.ALL

    def begin(self, run: Run) -> None:
        """The workflow's code begins to wait."""
        self.is_shielded = self.is_covered(run)
        if run.steps.awaited:
            stored, page = self.decision(run), run.exchange.page
            if stored is None or page is None or stored.ended_wall_ms > page.waited_wall_ms:
                run.steps.awaited.reach(self.subjects())  # it had not ended before that suspension

    def decision(self, run: Run) -> Step | None:
        """The step in which an earlier run has stored how it ends. No cancel changes that."""
        return None

    def number(self, run: Run) -> int:
        """The number of the result that ends it; 0 if there is none yet."""
        raise NotImplementedError

    def is_cancelled(self, run: Run) -> bool:
        """Whether the cancel ends it."""
        cancel = run.cancel
        return bool(cancel.number) and cancel.ends(
            self.place, self.number(run), is_shielded=self.is_shielded or bool(self.decision(run))
        )

    def end(self, run: Run, number: int) -> Any:
        """What it returns or raises, once it has this number or is cancelled."""
        if self.is_cancelled(run):
            raise run.cancel.raised(self.name, self.place)
        run.steps.reach(number)
        return self.take(run)

    def take(self, run: Run) -> Any:
        """The same if no cancel ends it."""

    def arm(self, run: Run) -> None:
        """Starts its timer, because it cannot end now."""

    def open_children(self, run: Run) -> int:
        """How many children must end before it can; 0 if it waits for none."""
        return 0

    def awaited(self) -> list[Awaited]:
        """All events that can end it. Empty if anybody could, as by sending a signal."""
        return []

    def subjects(self) -> Subjects:
        """The signals and children that it waits for, unless it has a step from its beginning."""
        return Subjects()

    def note(self, run: Run) -> str:
        """What it waits for, in words."""
        return self.subjects().note or _quoted(self.name)


class _Timed(Waitable):
    """A wait that may have a timer. That is `_unstarted` until the wait has to block."""

    __slots__ = ("_unstarted", "timer")

    _unstarted: Timer | None

    def number(self, run: Run) -> int:
        stored = run.history.steps.get(self.timer)
        return 0 if stored is None else stored.number

    def arm(self, run: Run) -> None:
        if self._unstarted is not None:
            run.exchange.pending.add_timer(self._unstarted)
            self._unstarted = None

    def awaited(self) -> list[Awaited]:
        return [TIME]


class Sleep(_Timed):
    """Waits for a timer."""

    __slots__ = ()

    def __init__(self, run: Run, name: str, until: Duration | datetime) -> None:
        name = run.names.take(name)
        self.name = self.place = self.timer = name
        self._unstarted = (
            None if run.steps.use(name, TIMER, True) else _timer(run, name, until, "duration")
        )

    def note(self, run: Run) -> str:
        return sleep_note(self.name)


class Backoff(_Timed):
    """Waits for the timer before the retry of a step."""

    __slots__ = ("due_wall_ms",)

    def __init__(self, name: str, is_shielded: bool, timer: str, due_wall_ms: int) -> None:
        self.name, self.place, self._unstarted = name, timer, None
        self.is_shielded, self.timer, self.due_wall_ms = is_shielded, timer, due_wall_ms

    def begin(self, run: Run) -> None:
        """It has the shield of its step, and is no wait of the workflow's code."""

    def note(self, run: Run) -> str:
        return f"the retry of the step {_quoted(self.name)}"


class Children(Waitable):
    """Waits until all of these children have ended. Returns their steps."""

    __slots__ = ("_children",)

    def __init__(self, name: str, place: str, children: Sequence[str]) -> None:
        self.name, self.place, self._children = name, place, children

    def is_covered(self, run: Run) -> bool:
        return run.cancel.covers_children([self.name])

    def number(self, run: Run) -> int:
        last, find = 0, run.history.steps.get
        for name in self._children:
            stored = find(name)
            if stored is None or not stored.number:
                return 0
            last = max(last, stored.number)
        return last

    def take(self, run: Run) -> list[Step]:
        steps = run.history.steps
        return [steps[name] for name in self._children]

    def open_children(self, run: Run) -> int:
        return sum(_ended(run, name) is None for name in self._children)

    def awaited(self) -> list[Awaited]:
        is_gather = self._children[0] != self.name
        return [Awaited(AwaitedKind.GATHER if is_gather else AwaitedKind.CHILD, self.name)]

    def subjects(self) -> Subjects:
        is_gather = self._children[0] != self.name
        return Subjects() if is_gather else Subjects(children=self._children)

    def note(self, run: Run) -> str:
        return self.subjects().note or gather_note(self.name)


class Choice(_Timed):
    """Waits for the first of some children, a signal and a time-out, and stores which it was.
    Returns the kind of the winner, and the name of the child or the signal with its value."""

    __slots__ = ("_children", "_kind", "_signal", "_stored", "is_listening")

    def __init__(
        self,
        run: Run,
        name: str,
        kind: str,
        children: Sequence[str],
        timeout: Duration | datetime | None,
        signal: SignalKind | None = None,
        is_checked: bool = False,
    ) -> None:
        if not is_checked:
            name = run.names.take(name)
        run.redrive.raced(children)
        self.name = self.place = name
        self._kind, self._children, self._signal = kind, children, signal
        self._stored = run.steps.use(name, kind, True)
        if signal is not None:
            run.mailbox.check_open([signal])
            run.mailbox.listen(signal)
        self.is_listening = not children
        self.timer, self._unstarted = "", None
        if timeout is not None:
            self.timer = name + TIMEOUT
            if run.steps.use(self.timer, TIMER, True) is None and self._stored is None:
                self._unstarted = _timer(run, self.timer, timeout, "timeout")

    def is_covered(self, run: Run) -> bool:
        if self._signal is None:
            return run.cancel.covers_children(self._children)
        return super().is_covered(run)

    def decision(self, run: Run) -> Step | None:
        return self._stored

    def number(self, run: Run) -> int:
        if self._stored is None:
            winner = self._winner(run)
            return 0 if winner is None else winner.number
        kind, name = run.history.winners[self.name]
        source = (run.history.signals if kind == SIGNAL else run.history.steps).get(name)
        return (source is not None and source.number) or self._stored.number

    def _winner(self, run: Run) -> Step | None:
        found = [_ended(run, name) for name in (*self._children, self.timer)]
        if self._signal is not None:
            found.append(run.mailbox.oldest(self._signal))
        return min(filter(None, found), key=lambda one: one.number, default=None)

    def take(self, run: Run) -> tuple[str, Any]:
        kind, name = run.history.winners[self.name] if self._stored else self._decide(run)
        if kind == TIMER:
            error = TimeoutError(f"{_quoted(self.name)} has timed out")
            raise run.final(error, (self.name, name))
        if kind == CHILD and name in self._children:
            return kind, name
        signal = self._signal
        if kind == CHILD or signal is None or name.partition(SEPARATOR)[0] != signal.name:
            raise run.steps.changed(
                self.name, f"was ended by the {kind} {name!r}, but waits for others"
            )
        stored = run.history.signals[name]
        return kind, (stored, signal_value(run, self.name, stored, signal.schema))

    def _decide(self, run: Run) -> tuple[str, str]:
        winner = self._winner(run)
        assert winner is not None, "a wait was taken before its turn"
        loser = self.timer if self._unstarted is None and winner.kind != TIMER else ""
        if winner.kind == SIGNAL and self._signal is not None:
            run.mailbox.check(winner, self._signal, self.name)
            run.mailbox.take(winner, self.name, loser)
        else:  # not urgent: until it is stored, every run finds the same winner
            value = json.dumps({winner.kind: winner.name}).encode()
            run.exchange.pending.add_result(StepResult(self.name, self._kind, value, timer=loser))
        return winner.kind, winner.name

    def open_children(self, run: Run) -> int:
        return 1 if self._children else 0

    def awaited(self) -> list[Awaited]:
        if self._signal is not None:
            return []
        events = [Awaited(AwaitedKind.CHILD, name) for name in self._children]
        return [*events, TIME] if self.timer else events

    def subjects(self) -> Subjects:
        signals = [] if self._signal is None else [self._signal.name]
        return Subjects(signals, self._children)


def _ended(run: Run, name: str) -> Step | None:
    """A child that has ended, or a timer that has fired."""
    stored = run.history.steps.get(name)
    if stored is None or not stored.number or (stored.kind != CHILD and stored.outcome != OK):
        return None
    return stored


def _timer(run: Run, name: str, until: Duration | datetime, argument: str) -> Timer:
    try:
        if isinstance(until, datetime):
            return Timer(name, 0, wall_ms(until, argument))
        if isinstance(until, timedelta):  # the time that is left until a date may be over
            until = max(until, timedelta(0))
        return Timer(name, duration_ms(until, argument))
    except (TypeError, ValueError) as error:
        raise run.final(type(error)(f"step {name!r}: {error}")) from None


def _quoted(name: str) -> str:
    return f'"{name}"'


# --- suspending -----------------------------------------------------------------------------------


def wait_for(run: Run, waitables: Sequence[Waitable], *, has_locks: bool) -> Wait:
    """The command that waits until one of these may have ended."""
    note = joined_notes([waitable.note(run) for waitable in waitables])
    children, pause_ms = _children(run, [waitable.open_children(run) for waitable in waitables])
    pauses = [pause_ms, *[waitable.pause_ms for waitable in waitables]]
    if has_locks:
        pauses.append(_lock_pause_ms(run))
    pause_ms = min(filter(None, pauses), default=0)
    until, results = waitables[0].timer if len(waitables) == 1 else "", []
    if backoffs := [
        (waitable.due_wall_ms, waitable.timer) for waitable in waitables if waitable.due_wall_ms
    ]:
        errors = [
            describe(one)[-ERROR_SIZE_MAX:] for one in run.steps.failures[-_FAILURE_COUNT_MAX:]
        ]
        until = min(backoffs)[1]
        results = [StepResult("(backoff)", BACKOFF, error=error) for error in errors or [""]]
    more = {"note": note[:NOTE_SIZE_MAX], "until": until, "pause_ms": pause_ms, "results": results}
    return run.exchange.wait(children, **more)


def awaited_by(waitables: Sequence[Waitable]) -> list[Awaited]:
    """Returns all events that can end one of these waits. Empty unless the cluster can tell from
    other tasks whether that will happen."""
    lists = [waitable.awaited() for waitable in waitables]
    events = [event for events in lists for event in events]
    return events if all(lists) and any(event != TIME for event in events) else []


def joined_notes(notes: list[str]) -> str:
    """The note for several waits. Of three or more, it names one for each value of the filter
    `waits_for`."""
    first, *others = dict.fromkeys(notes)
    if len(others) < 2:
        return " and ".join([first, *others])
    text, named, left = first, set(waits_in(first)), len(notes) - 1
    for note in others:
        waits = waits_in(note)
        if named.issuperset(waits):
            continue
        if len(f"{text} and {note} and {left} more".encode()) <= NOTE_SIZE_MAX:
            text, left = f"{text} and {note}", left - 1
            named.update(waits)
    return f"{text} and {left} more" if left else text


def _children(run: Run, counts: Sequence[int]) -> tuple[int, int]:
    """How many children must end before a wake, and the pause after which fewer will do.

    If branches wait for a child each, every end could wake the task, and every wake replays all
    branches. So while children end in quick succession, they share their wakes.
    """
    counts, page = [count for count in counts if count], run.exchange.page
    least = min(counts, default=0)
    if len(counts) < 2 or page is None or not run.host.merges_wakes:
        return least, 0
    has_progress = run.exchange.has_progress
    pause_ms = len(run.steps.used) * (_MERGE_MS if has_progress else _IDLE_MERGE_MS)
    pause_ms = min(pause_ms, _MERGE_MS_MAX)
    steps = run.history.steps.values()
    ends = heapq.nlargest(
        2, (one.ended_wall_ms for one in steps if one.kind == CHILD and one.number)
    )
    if pause_ms < _MERGE_MS_MIN or len(ends) < 2 or page.wall_ms - ends[1] >= pause_ms:
        return least, 0
    return max(least, sum(counts) // 2 if has_progress else sum(counts)), pause_ms


def _lock_pause_ms(run: Run) -> int:
    """Another run may hold the lock, and its release wakes nobody. So the task tries again, after
    about as long as it has made no progress."""
    page = run.exchange.page
    if page is None or not page.waited_wall_ms or run.exchange.has_progress:
        return _LOCK_MS
    return max(_LOCK_MS, 2 * (page.wall_ms - page.waited_wall_ms))
