"""The steps of a task as people read them.

A wait, its time-out and its signal are three records, and one entry. The children of a `gather`
are the parts of its entry. A signal that a loop has read is one entry with its answer, and so is an
ask. Long lists are abridged to what needs attention.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import NamedTuple

from taskq.client.features.steps import StepStatus, TaskSteps
from taskq.client.views import TaskStatus
from taskq.functions.failure import first_line
from taskq.limits import DURATION_MS_MAX
from taskq.messages import sealed
from taskq.messages.steps import SEPARATOR
from taskq.messages.undos import serial_of
from taskq.results import FINAL_STATES, TaskState
from taskq.text.step_text import failed_step, step_origin
from taskq.text.wait_notes import signal_waits
from taskq.typed.codec import codec_of
from taskq.workflows.plan import OUTLINE_KIND
from taskq.workflows.runs.history import (
    ANSWER,
    BACKOFF,
    CANCEL,
    CANCEL_POINT,
    CHILD,
    CLOSE,
    FIRST,
    GATHER,
    INTERRUPTION,
    NOTE,
    OK,
    RETRY_TIMER,
    SIGNAL,
    STEP,
    TIMEOUT,
    TIMER,
    UNTYPED_STEP,
    WAIT,
    note_of,
)
from taskq.workflows.shown.undos import UNDO, UNDO_KINDS, UndoRow, is_undo_child, undo_rows

COMPLETED, WAITING, TIMED_OUT = "completed", "waiting", "timed out"
FAILURES = frozenset({"failed", "dead", "expired", "refused", "too large"})
SLEEP, ASK = "sleep", "ask"
_UNREAD, _ANSWERED, _NOT_ANSWERED = "unread", "answered", "not answered"
# The state of a signal that another entry shows.
_MERGED = "merged"
# The end of the name of a step that takes or answers the signal with this number.
_OF_SIGNAL = re.compile(rf"{SEPARATOR}(?:\(read|\(answer|invalid) (\d{{1,18}})\)?$")
# The same for the timer of a loop or of an ask.
_OF_WAIT = re.compile(rf"{SEPARATOR}\((?:after \d+|answer)\)(?: \d+)?$")
_ASK_KEY, _ASK_TIMER = note_of("", "key"), note_of("", "answer")
# An ask without a time-out has the longest timer that there is. Clocks may drift meanwhile.
_NEVER = timedelta(milliseconds=DURATION_MS_MAX * 0.9)


@dataclass(slots=True)
class Entry:
    """A row of the outline. `ended` is None while it is open. `made` and `number` order its
    beginning and its end among all steps; `number` is 0 while it is open."""

    name: str
    kind: str
    state: str
    made: int
    number: int
    began: datetime | None
    ended: datetime | None
    # Its value or error, or what has ended it, in one line.
    text: str = ""
    due: datetime | None = None
    step: StepStatus | None = None
    parts: list[Entry] = field(default_factory=list)
    # Of a signal: the workflow's answer, or why there is none.
    answer: str = ""

    @property
    def is_step(self) -> bool:
        """Whether the task can be redriven from it."""
        return self.kind not in (SIGNAL, CANCEL, UNDO) and self.step is not None

    @property
    def is_from_undo_log(self) -> bool:
        """Whether it is a commit, a rollback, or an undo that has not started."""
        return self.kind in UNDO_KINDS and self.step is None

    @property
    def is_moment(self) -> bool:
        """Whether it has no duration."""
        return self.kind in (SIGNAL, CANCEL) or (self.kind == UNDO and self.step is None)

    @property
    def step_name(self) -> str:
        """The name by which a redrive or a cancel means it."""
        return self.step.name if self.step and _OF_WAIT.search(self.step.name) else self.name


class Gap(NamedTuple):
    """Entries that were left out."""

    entries: Sequence[Entry]

    @property
    def text(self) -> str:
        """Their states."""
        first, *others = {one.state for one in self.entries}
        return counts_text(self.entries) if others else first


def outline(task: TaskSteps, submitted_at: datetime | None, note: str = "") -> list[Entry]:
    """The entries in the order in which they began. `note`: what the task waits for."""
    entries = _Outline(task, submitted_at).entries
    awaited = {names[0]: " or ".join(names) for names in signal_waits(note)}
    waits = [one for one in entries if one.kind == WAIT and one.state == WAITING]
    for wait in waits:
        wait.name = awaited.get(wait.name, wait.name)
    if awaited and not waits:
        # A wait without a time-out has no record until it ends.
        made = _next_number(entries)
        began = max(filter(None, [submitted_at, *map(_moved, entries)]), default=None)
        entries += [Entry(name, WAIT, WAITING, made, 0, began, None) for name in awaited.values()]
    return entries


def with_retries(status: TaskStatus, entries: Sequence[Entry]) -> list[Entry]:
    """The entries, and one for each step that is being retried, in place of its present pause. Such
    a step has no record yet, but the errors of the task's attempts name it."""
    failed = [(failed_step(one.error), one) for one in status.attempts if one.error]
    # A stored result resets `retries`. A step with retries of its own has timers instead.
    names = [one.name for one in entries if one.kind == BACKOFF]
    names += [name for name, _ in failed[-1:] if name and status.retries]
    ended = {one.name for one in entries if one.kind == STEP}
    made, found = _next_number(entries), []
    for name in () if status.finished else dict.fromkeys(names):
        runs = [one for step, one in failed if step == name]
        if runs and name not in ended:
            text = first_line(runs[-1].error).removesuffix(f" {step_origin(name)}")
            found.append(Entry(name, STEP, "retrying", made, 0, runs[0].ended_at, None, text))
    pauses = {(one.name, BACKOFF, WAITING) for one in found}
    return [one for one in entries if (one.name, one.kind, one.state) not in pauses] + found


def _next_number(entries: Sequence[Entry]) -> int:
    return max((max(one.made, one.number) for one in entries), default=0) + 1


class _Outline:
    def __init__(self, task: TaskSteps, submitted_at: datetime | None) -> None:
        self.entries: list[Entry] = []
        self._by_name: dict[str, Entry] = {}
        self._signals: dict[str, Entry] = {}
        # By the number of a signal, the entry that shows it.
        self._by_number: dict[int, Entry] = {}
        self._unread = unread = set(task.unread)
        # False if a wait does not say what has ended it: its value is hidden, or was cut.
        self._knows_winners = True
        # When the task last did something.
        self._moved = submitted_at
        log_rows = undo_rows(task)
        for step in task.steps:
            if serial_of(step.kind, step.name):
                if step.name in log_rows:
                    self.entries.append(_log_entry(log_rows[step.name]))
                continue
            # The error that has killed the task is stale once that is redriven.
            is_stale = step.dropped and task.state != TaskState.DEAD
            retry = RETRY_TIMER.search(step.name) if step.kind == TIMER else None
            is_note = step.kind in (OUTLINE_KIND, NOTE, BACKOFF) or (retry and retry[1] == "0")
            if not (is_note or is_stale or self._merge(step)):
                self._add(step)
        for entry in self.entries:
            if entry.parts:
                _sum_up(entry)
            elif entry.state == WAITING and task.state in FINAL_STATES:
                entry.state = "unfinished"
            elif entry.state == _UNREAD and not (self._knows_winners or entry.number in unread):
                entry.state = "received"
        self.entries = [one for one in self.entries if one.state != _MERGED]

    def _merge(self, step: StepStatus) -> bool:
        """Takes in a step of a loop or an ask that has no entry of its own. False for any other."""
        if step.kind in (WAIT, ANSWER) and (found := _OF_SIGNAL.search(step.name)):
            if (signal := self._by_number.get(int(found[1]))) is None:
                return False
            self._moved = step.ended_at
            if step.kind == ANSWER:
                if step.outcome == OK:
                    signal.state = _ANSWERED
                elif signal.number not in self._unread:
                    signal.state = _NOT_ANSWERED
                signal.answer = first_line(step.error) or value_text(step)
            else:  # it is shown among the steps that it has caused
                self._by_number[signal.number] = read = replace(signal, state="read")
                read.began = read.ended = step.ended_at
                signal.state = _MERGED
                self._append(read)
            return True
        if step.kind == TIMER and not step.name.endswith(_ASK_TIMER):
            return bool(step.outcome and _OF_WAIT.search(step.name))
        if step.kind == STEP and (ask := self._by_name.get(step.name + _ASK_TIMER)):
            if step.outcome != OK:  # the send was refused
                ask.state, ask.text = "failed", _entry(step).text
                ask.number, ask.ended = step.number, step.ended_at
            return True
        return step.kind == STEP and step.name.endswith(_ASK_KEY)

    def _add(self, step: StepStatus) -> None:
        entry = _entry(step)
        owner = self._by_name.get(step.name.rpartition(SEPARATOR)[0])
        if step.kind == CHILD and owner is not None and owner.kind == GATHER:
            owner.parts.append(entry)
            return
        if step.kind == SIGNAL:
            self._signals[step.name] = self._by_number[step.number] = entry
        elif step.kind == CANCEL_POINT and owner is not None and owner.state == WAITING:
            owner.state, owner.number, owner.ended = "cancelled", step.number, step.ended_at
        if step.kind in (WAIT, FIRST):
            entry = self._wait(entry, step)
        else:
            self._append(entry)
        self._moved = _moved(entry) or self._moved

    def _append(self, entry: Entry) -> None:
        self.entries.append(entry)
        if entry.kind not in (SIGNAL, CANCEL):
            self._by_name[entry.step_name] = entry

    def _wait(self, new: Entry, step: StepStatus) -> Entry:
        """A wait has ended. If it has a time-out, that has made its entry."""
        entry = self._by_name.get(step.name)
        if entry is None:
            entry, new.began = new, self._moved
            self._append(entry)
        has_fired = entry.state == TIMED_OUT
        entry.kind, entry.number, entry.ended, entry.step = new.kind, new.number, new.ended, step
        entry.state, entry.text = COMPLETED, ""
        try:
            ((kind, name),) = json.loads(step.value or b"").items()
        except (ValueError, AttributeError):
            self._knows_winners = False
            entry.state = TIMED_OUT if has_fired else COMPLETED
            return entry
        if kind == TIMER:
            entry.state = TIMED_OUT
        elif kind == SIGNAL and (signal := self._signals.get(str(name))) is not None:
            signal.state, self._by_number[signal.number] = _MERGED, entry
            entry.text = f"signal {signal.name}" + (f": {signal.text}" if signal.text else "")
        else:
            entry.text = f"{kind} {name}"
        return entry


def _moved(entry: Entry) -> datetime | None:
    """The last moment at which the task is known to have worked on an entry."""
    if entry.kind == CANCEL or entry.state in (_UNREAD, "received"):
        return None
    return entry.began if entry.kind == CHILD else entry.ended or entry.began


def _log_entry(row: UndoRow) -> Entry:
    first = row.first
    entry = Entry(row.name, row.kind, row.state, first.made, 0, first.made_at, None, row.text)
    if row.last is not None:
        entry.number = row.last.number
        entry.ended = row.last.ended_at
    return entry


def _entry(step: StepStatus) -> Entry:
    if step.kind == TIMER and step.name.endswith(_ASK_TIMER):
        return _ask(step)
    name, kind, due = step.name, STEP if step.kind == UNTYPED_STEP else step.kind, step.due_at
    state = {"ok": COMPLETED, "": WAITING}.get(step.outcome, step.outcome.replace("_", " "))
    text = ": ".join(filter(None, (step.error_type, first_line(step.error)))) or value_text(step)
    if kind == CHILD:
        state = _state_of_child(step, state)
        if is_undo_child(step):
            name = f"undo {step.child_name}"
            kind = UNDO
    elif kind == TIMER and name.endswith(TIMEOUT):
        name, kind = name.removesuffix(TIMEOUT), WAIT
        state = TIMED_OUT if state == COMPLETED else state
    elif kind == TIMER and (retry := RETRY_TIMER.search(name)):
        name, kind, text = name[: retry.start()], BACKOFF, f"before retry {retry[1]}"
    elif kind == TIMER:
        kind = WAIT if _OF_WAIT.search(name) else SLEEP
    elif kind == CLOSE:
        name, kind, state = name.partition(SEPARATOR)[0], SIGNAL, "closed"
    elif kind == SIGNAL:
        name, state = name.partition(SEPARATOR)[0], _UNREAD
    elif kind == CANCEL_POINT:
        name, kind, state, text = name.rpartition(SEPARATOR)[0], CANCEL, "raised", "CancelRequested"
    elif kind == INTERRUPTION:
        name, kind, state, text = name.rpartition(SEPARATOR)[0], STEP, "interrupted", ""
    elif kind == CANCEL:
        name, state = "cancel", "requested"
    elif kind == GATHER:
        text = ""
    times = step.made_at, step.ended_at
    name = _OF_WAIT.sub("", name)
    return Entry(name, kind, state, step.made, step.number, *times, text, due, step)


def _ask(timer: StepStatus) -> Entry:
    """Once the receiver has ended the timer, `child_id` is its id, though it need be no child."""
    timer = replace(timer, child_name="", child_has_steps=False, content_type="")
    if timer.child_id is None:
        state = {OK: TIMED_OUT, "": WAITING}.get(timer.outcome, timer.outcome)
    else:
        state = _ANSWERED if timer.outcome == OK else _NOT_ANSWERED
    began, due = timer.made_at, timer.due_at
    due = due if due and began and due - began < _NEVER else None
    name, text = timer.name.removesuffix(_ASK_TIMER), first_line(timer.error) or value_text(timer)
    return Entry(
        name, ASK, state, timer.made, timer.number, began, timer.ended_at, text, due, timer
    )


def _state_of_child(step: StepStatus, state: str) -> str:
    if step.outcome:
        return "dead" if state == "failed" else state
    if step.child_suspended:
        return "suspended"
    return "open" if step.child_state is None else step.child_state.name.lower()


def _sum_up(entry: Entry) -> None:
    parts = entry.parts
    entry.text = counts_text(parts)
    if all(part.number for part in parts):
        last = max(parts, key=lambda part: part.number)
        entry.number, entry.ended = last.number, last.ended
        entry.state = overall_state(parts)
    else:
        entry.state, entry.number, entry.ended = WAITING, 0, None


def overall_state(entries: Iterable[Entry]) -> str:
    """One word for entries that have ended."""
    states = {one.state for one in entries}
    return "failed" if states & FAILURES else "cancelled" if "cancelled" in states else COMPLETED


def counts_text(entries: Iterable[Entry]) -> str:
    """ "2 dead, 998 completed"."""
    counts = Counter(one.state for one in entries).most_common()
    counts.sort(key=lambda pair: pair[0] not in FAILURES)
    return ", ".join(f"{count:,} {state}" for state, count in counts)


def value_text(step: StepStatus) -> str:
    """The value of a step as JSON, or its beginning; empty if it has none."""
    if not step.value:
        return ""
    if mark := sealed.shown(step.value):
        return mark
    codec, is_whole = codec_of(step.content_type or None), len(step.value) == step.size
    if codec is not None and is_whole:
        try:
            value = codec.decode(step.value)
            return "" if value is None else json.dumps(value, ensure_ascii=False, default=repr)
        except (ValueError, TypeError, RecursionError):
            pass
    text = step.value.decode(errors="ignore")
    if not text.isprintable() or len(text.encode()) < len(step.value) - 3:
        return f"{step.size:,} bytes"
    return text if is_whole else f"{text}..."


def abridged(entries: Sequence[Entry], count: int) -> list[Entry | Gap]:
    """At most `count` of the entries, in their order: above all those that have failed or are
    open, and then the first and the last ones."""
    if len(entries) <= count:
        return list(entries)
    places = range(len(entries))
    failed = [at for at in places if entries[at].state in FAILURES]
    running = [at for at in places if entries[at].state in ("leased", "retrying")]
    still_open = [at for at in places if entries[at].made and not entries[at].number]
    share = max(count // 4, 1)
    wanted = [*failed[:share], *running[:share], *still_open[:share], *places[:share]]
    chosen = list(dict.fromkeys([*wanted, *reversed(places[-count:])]))[:count]
    shown: list[Entry | Gap] = []
    behind = 0
    for at in [*sorted(chosen), len(entries)]:
        if at > behind:
            shown.append(Gap(entries[behind:at]))
        shown += entries[at : at + 1]
        behind = at + 1
    return shown
