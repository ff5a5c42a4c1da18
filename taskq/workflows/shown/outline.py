"""The steps of a task as people read them.

A wait, its time-out and its signal are three records, and one entry. The children of a `gather`
are the parts of its entry. Long lists are abridged to what needs attention.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from taskq.client.features.steps import StepStatus, TaskSteps
from taskq.functions.codec import codec_of
from taskq.functions.failure import first_line
from taskq.messages.steps import SEPARATOR
from taskq.results import FINAL_STATES
from taskq.workflows.graphs.plan import OUTLINE_KIND
from taskq.workflows.history import (
    CANCEL,
    CANCEL_POINT,
    CHILD,
    FIRST,
    GATHER,
    SIGNAL,
    STEP,
    TIMER,
    UNTYPED_STEP,
    WAIT,
)

COMPLETED, WAITING, TIMED_OUT = "completed", "waiting", "timed out"
FAILURES = frozenset({"failed", "dead", "expired", "refused", "too large"})
SLEEP = "sleep"
_TIMEOUT = f"{SEPARATOR}timeout"
_AWAITED = re.compile(r'the signal "([^/]+?)"(?= or | and |$)')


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

    @property
    def is_step(self) -> bool:
        """Whether the task can be redriven from it."""
        return self.kind not in (SIGNAL, CANCEL) and (self.step is not None or bool(self.due))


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
    awaited = awaited_signals(note)
    if awaited and not any(one.kind == WAIT and one.state == WAITING for one in entries):
        # A wait without a time-out has no record until it ends.
        made = max((max(one.made, one.number) for one in entries), default=0) + 1
        began = max(filter(None, [submitted_at, *map(_moved, entries)]), default=None)
        entries += [Entry(name, WAIT, WAITING, made, 0, began, None) for name in awaited]
    return entries


def awaited_signals(note: str) -> list[str]:
    """The names of the signals in the note of a suspended task."""
    return _AWAITED.findall(note)


class _Outline:
    def __init__(self, task: TaskSteps, submitted_at: datetime | None) -> None:
        self.entries: list[Entry] = []
        self._task = task
        self._by_name: dict[str, Entry] = {}
        self._signals: dict[str, Entry] = {}
        # When the task last did something.
        self._moved = submitted_at
        for step in task.steps:
            if step.kind != OUTLINE_KIND:
                self._add(step)
        for entry in self.entries:
            if entry.parts:
                _sum_up(entry)
            elif entry.state == WAITING and task.state in FINAL_STATES:
                entry.state = "unfinished"
        read = {id(one) for one in self._signals.values() if one.state == "read"}
        self.entries = [one for one in self.entries if id(one) not in read]

    def _add(self, step: StepStatus) -> None:
        entry = _entry(step)
        owner = self._by_name.get(step.name.rpartition(SEPARATOR)[0])
        if step.kind == SIGNAL:
            entry.state = "received" if self._task.hidden else "unread"
            self._signals[step.name] = entry
        elif step.kind == CANCEL_POINT:
            entry.name, entry.kind, entry.state = (
                step.name.rpartition(SEPARATOR)[0],
                CANCEL,
                "raised",
            )
            entry.text = "CancelRequested"
            if owner is not None and owner.state == WAITING:
                owner.state, owner.number, owner.ended = "cancelled", step.number, step.ended_at
        elif step.kind == CHILD and owner is not None and owner.kind == GATHER:
            owner.parts.append(entry)
            return
        elif step.kind in (WAIT, FIRST):
            self._end_wait(entry, step)
            if (earlier := self._by_name.get(step.name)) is not None:  # its time-out
                entry.made, entry.began = earlier.made, earlier.began
                if self._task.hidden and earlier.state == TIMED_OUT:
                    entry.state = TIMED_OUT
                self._replace(earlier, entry)
                return
            entry.began = self._moved
        if step.kind not in (SIGNAL, CANCEL, CANCEL_POINT):
            self._by_name[entry.name] = entry
        self.entries.append(entry)
        self._note_move(entry)

    def _replace(self, earlier: Entry, entry: Entry) -> None:
        for name in Entry.__slots__:
            setattr(earlier, name, getattr(entry, name))
        self._note_move(entry)

    def _note_move(self, entry: Entry) -> None:
        self._moved = _moved(entry) or self._moved

    def _end_wait(self, entry: Entry, step: StepStatus) -> None:
        try:
            ((kind, name),) = json.loads(step.value or b"").items()
        except (ValueError, AttributeError):  # it is hidden, or was cut
            entry.text = ""
            return
        if kind == TIMER:
            entry.state, entry.text = TIMED_OUT, ""
        elif kind == SIGNAL and (signal := self._signals.get(str(name))) is not None:
            signal.state = "read"
            entry.text = f"signal {signal.name}" + (f": {signal.text}" if signal.text else "")
        else:
            entry.text = f"{kind} {name}"


def _moved(entry: Entry) -> datetime | None:
    """The last moment at which the task is known to have worked on an entry."""
    if entry.kind in (SIGNAL, CANCEL):
        return None
    return entry.began if entry.kind == CHILD else entry.ended or entry.began


def _entry(step: StepStatus) -> Entry:
    name, kind, due = step.name, STEP if step.kind == UNTYPED_STEP else step.kind, step.due_at
    state = {"ok": COMPLETED, "": WAITING}.get(step.outcome, step.outcome.replace("_", " "))
    text = ": ".join(filter(None, (step.error_type, first_line(step.error)))) or value_text(step)
    if kind == CHILD:
        state = _state_of_child(step, state)
    elif kind == TIMER and name.endswith(_TIMEOUT):
        name, kind = name.removesuffix(_TIMEOUT), WAIT
        state = TIMED_OUT if state == COMPLETED else state
    elif kind == TIMER:
        kind = SLEEP
    elif kind == SIGNAL:
        name = name.partition(SEPARATOR)[0]
    elif kind == CANCEL:
        name, state = "cancel", "requested"
    elif kind == GATHER:
        text = ""
    times = step.made_at, step.ended_at
    return Entry(name, kind, state, step.made, step.number, *times, text, due, step)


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
