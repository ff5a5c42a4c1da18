"""Turns a workflow's stored steps into the rows that the command line and the web UI show.

The list of rows is the *outline*, and each row is an *entry*. An entry may combine several steps:

- A step is shown together with the timers of its retries.
- A wait is shown together with its timeout, and with the signal that has ended it.
- A `gather` has its children as its parts.
- A signal that a loop has read is shown together with its answer.
- An ask that this workflow has sent is shown together with its answer.

Long outlines can be abridged to the entries that need attention.
"""

import json
import re
from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Sequence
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
from taskq.text.error_text import last_line, split_step_failed
from taskq.text.step_text import failed_step, step_origin
from taskq.text.wait_notes import signal_waits
from taskq.typed.codec import codec_of, may_be_whole
from taskq.workflows.plan import OUTLINE_KIND
from taskq.workflows.runs.records.history import (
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

# The states of entries.
COMPLETED = "completed"
WAITING = "waiting"
RETRYING = "retrying"
TIMED_OUT = "timed out"
FAILURES = frozenset({"failed", "dead", "expired", "refused", "too large"})
_UNREAD = "unread"
_ANSWERED = "answered"
_NOT_ANSWERED = "not answered"
# The state of a signal that is hidden, because another entry shows it.
_MERGED = "merged"
# Kinds of entry, in addition to the kinds of step.
SLEEP = "sleep"
ASK = "ask"
# Matches the name of a step that reads or answers a signal, and captures the signal's number.
_SIGNAL_STEP = re.compile(rf"{SEPARATOR}(?:\(read|\(answer|invalid) (\d{{1,18}})\)?$")
# Matches the name of a wait or timer of a signal loop, or of the timer of an ask.
_WAIT_TIMER = re.compile(rf"{SEPARATOR}\((?:after \d+|answer|loop)\)(?: \d+)?$")
# Matches the name of a step that holds a piece of an agent's large value (`pydantic_ai/steps.py`).
_VALUE_PIECE = re.compile(r", part \d+ [0-9a-f]{8}$")
# The suffix of the place at which a commit has raised the cancellation.
_COMMIT_PLACE = note_of("", "commit")
# Besides the step that sends its signal, an ask stores the signal's key, and a timer that the
# answer ends. The names of those two steps have these suffixes.
_ASK_KEY = note_of("", "key")
_ASK_TIMER = note_of("", "answer")
# An ask without a timeout is stored with the longest possible timer. So a timer of at least this
# length means "no timeout". The factor allows for clock drift.
_NEVER = timedelta(milliseconds=DURATION_MS_MAX * 0.9)
# Truncated UTF-8 may end with this many bytes of an incomplete character.
_PARTIAL_CHARACTER_SIZE_MAX = 3


@dataclass(slots=True)
class Entry:
    """A row of the outline. It is *open* until its work or wait has ended."""

    name: str
    kind: str
    state: str
    # The position of its beginning among the workflow's numbered events.
    made: int
    # The position of its end. 0 while it is open.
    number: int = 0
    began: datetime | None = None
    # None while it is open.
    ended: datetime | None = None
    # One line with its value, its error, or the event that has ended it.
    text: str = ""
    # When its timer fires.
    due: datetime | None = None
    # The stored step behind it, if there is one.
    step: StepStatus | None = None
    # For a `gather`, the entries of its children.
    parts: list[Entry] = field(default_factory=list)
    # For a signal, the workflow's answer, or the reason why there is none.
    answer: str = ""
    # For a step, how often its function is known to have been called. Otherwise 0.
    attempt_count: int = 0

    @property
    def is_step(self) -> bool:
        """Whether the task can be redriven from this entry."""
        return self.kind not in (SIGNAL, CANCEL, UNDO) and self.step is not None

    @property
    def is_work(self) -> bool:
        """Whether the entry is a step, a child or a wait, and not an event or a pending undo."""
        is_from_undo_log = self.kind in UNDO_KINDS and self.step is None
        return not (self.is_moment or is_from_undo_log)

    @property
    def is_moment(self) -> bool:
        """Whether the entry has no duration."""
        return self.kind in (SIGNAL, CANCEL) or (self.kind == UNDO and self.step is None)

    @property
    def step_name(self) -> str:
        """The step name by which a redrive or a stored cancellation refers to this entry."""
        stored_name = self.step.name.removesuffix(TIMEOUT) if self.step else ""
        return stored_name if _WAIT_TIMER.search(stored_name) else self.name


class Gap(NamedTuple):
    """Entries that were left out."""

    entries: Sequence[Entry]

    @property
    def text(self) -> str:
        """The common state of the entries, or the count of each state if they differ."""
        states = {entry.state for entry in self.entries}
        return counts_text(self.entries) if len(states) > 1 else states.pop()


def outline(task: TaskSteps, submitted_at: datetime | None, note: str = "") -> list[Entry]:
    """Returns the entries in the order in which they began.

    `note` is the status text that says what the task is waiting for.
    """
    entries = _Outline(task, submitted_at).entries
    # A wait for several signals is named after the first. Show it as "first or second".
    awaited = {names[0]: " or ".join(names) for names in signal_waits(note)}
    waits = [entry for entry in entries if entry.kind == WAIT and entry.state == WAITING]
    for wait in waits:
        wait.name = awaited.get(wait.name, wait.name)
    if awaited and not waits:
        # A wait without a timeout has no stored step until it ends.
        made = _next_number(entries)
        began = max(filter(None, [submitted_at, *map(_last_activity, entries)]), default=None)
        entries += [Entry(name, WAIT, WAITING, made, began=began) for name in awaited.values()]
    return entries


def with_retries(status: TaskStatus, entries: Sequence[Entry]) -> list[Entry]:
    """Returns the entries, completed by what only the errors of the task's attempts tell.

    A step without retry options of its own is retried by retrying the whole task. That stores no
    timer, so such a step has no entry until it ends.
    """
    entries = list(entries)
    steps = {entry.name: entry for entry in entries if entry.kind == STEP}
    failed = [attempt for attempt in status.attempts if attempt.error]
    # Storing a result resets `status.retries`. So a count above 0 means that the last failed step
    # has not succeeded yet.
    if failed and status.retries and not status.finished:
        name = failed_step(failed[-1].error)
        if name and name not in steps:
            first = next(attempt for attempt in failed if failed_step(attempt.error) == name)
            steps[name] = Entry(name, STEP, RETRYING, _next_number(entries), began=first.ended_at)
            entries.append(steps[name])
    # A step's final error ends an attempt as StepFailed. The last one belongs to the stored result.
    earlier = failed[:-1] if status.state is TaskState.DEAD else failed
    final_errors = Counter(split_step_failed(last_line(attempt.error))[1] for attempt in earlier)
    errors: dict[str, list[str]] = defaultdict(list)
    for attempt in failed:
        errors[failed_step(attempt.error)].append(attempt.error)
    for name, entry in steps.items():
        has_result = entry.step is not None and entry.step.kind in (STEP, UNTYPED_STEP)
        count = len(errors[name]) + final_errors[repr(name)] + has_result
        entry.attempt_count = max(entry.attempt_count, count)
        if errors[name] and not has_result:
            entry.text = first_line(errors[name][-1]).removesuffix(f" {step_origin(name)}")
    return entries


def _next_number(entries: Sequence[Entry]) -> int:
    return max((max(entry.made, entry.number) for entry in entries), default=0) + 1


class _Outline:
    """Builds `entries` from the stored steps of a task."""

    def __init__(self, task: TaskSteps, submitted_at: datetime | None) -> None:
        self.entries: list[Entry] = []
        self._by_name: dict[str, Entry] = {}
        self._signals: dict[str, Entry] = {}
        # The latest retry timer of each step whose result has not been seen yet.
        self._retry_timers: dict[str, StepStatus] = {}
        # The entry that shows each signal, by the signal's number.
        self._by_number: dict[int, Entry] = {}
        # The numbers of the signals that the cluster reports as unread.
        self._unread = set(task.unread)
        # A finished wait's value names the event that ended the wait, its *winner*. This is False
        # if any such value is hidden or truncated.
        self._knows_winners = True
        # When the task last did something.
        self._last_active_at = submitted_at
        log_rows = undo_rows(task)
        stored_names = {step.name for step in task.steps}
        for step in task.steps:
            if serial_of(step.kind, step.name):  # The step is an entry of the undo log.
                if step.name in log_rows:
                    self.entries.append(_log_entry(log_rows[step.name]))
                continue
            # When a step's error kills the task, the step is marked as dropped so that a redrive
            # repeats it. Show such a step only while the task is dead.
            is_stale = step.dropped and task.state != TaskState.DEAD
            if _is_internal(step, stored_names) or is_stale:
                continue
            if not self._merge(step):
                self._add(step)
        for entry in self.entries:
            if entry.parts:
                _sum_up(entry)
            elif entry.state in (WAITING, RETRYING) and task.state in FINAL_STATES:
                entry.state = "unfinished"
            elif entry.state == _UNREAD and not self._knows_winners:
                # A wait whose winner is unknown may have read this signal. So show the signal as
                # unread only if the cluster confirms that.
                entry.state = _UNREAD if entry.number in self._unread else "received"
        self.entries = [entry for entry in self.entries if entry.state != _MERGED]

    def _merge(self, step: StepStatus) -> bool:
        """Merges a step of a signal loop or of an ask into an existing entry, or ignores it.

        Returns False if the step needs an entry of its own.
        """
        if step.kind in (WAIT, ANSWER):
            return self._merge_into_signal(step)
        if step.kind == TIMER and (retry := RETRY_TIMER.search(step.name)):
            self._add_retry(step.name[: retry.start()], step, is_first=retry[1] == "1")
            return True
        if step.kind == TIMER and not step.name.endswith(_ASK_TIMER):
            # Ignore the timeout timer of a signal loop once that timer has ended.
            return bool(step.outcome and _WAIT_TIMER.search(step.name))
        if step.kind != STEP:
            return False
        if self._merge_into_signal(step):
            return True
        # The step that sends an ask is merged into the entry of the ask's timer. The step with the
        # ask's key is ignored.
        ask = self._by_name.get(step.name + _ASK_TIMER)
        if ask is None:
            return step.name.endswith(_ASK_KEY)
        if self._retry_timers.pop(step.name, None):
            self._by_name[step.name].state = _MERGED
        if step.outcome != OK:  # The ask's signal was refused.
            ask.state = "failed"
            ask.text = _entry(step).text
            ask.number = step.number
            ask.ended = step.ended_at
        return True

    def _add_retry(self, name: str, timer: StepStatus, *, is_first: bool) -> None:
        """Counts the failed attempt of the step `name` that has started a timer."""
        if name not in self._retry_timers:
            self._append(Entry(name, STEP, RETRYING, timer.made, began=timer.made_at))
        elif is_first:  # The step has failed for good once more, and was then redriven.
            self._by_name[name].attempt_count += 1
        self._retry_timers[name] = timer
        entry = self._by_name[name]
        entry.attempt_count += 1
        entry.step = timer
        entry.due = None if timer.outcome else timer.due_at

    def _merge_into_signal(self, step: StepStatus) -> bool:
        """Updates the signal that a step has read, answered or marked as invalid.

        Returns whether there is such a signal.
        """
        match = _SIGNAL_STEP.search(step.name)
        signal = self._by_number.get(int(match[1])) if match else None
        if signal is None:
            return False
        self._last_active_at = step.ended_at
        if step.kind == ANSWER:
            if step.outcome == OK:
                signal.state = _ANSWERED
            elif signal.number not in self._unread:  # An unread signal keeps its state.
                signal.state = _NOT_ANSWERED
            signal.answer = first_line(step.error) or value_text(step)
        elif step.kind == STEP:
            signal.state = "invalid"
            signal.answer = first_line(step.error)
        else:
            # Move the signal to where it was read, next to the steps that it has caused.
            read_at = step.ended_at
            read = replace(signal, state="read", began=read_at, ended=read_at, answer="")
            self._by_number[signal.number] = read
            signal.state = _MERGED
            self._append(read)
        return True

    def _add(self, step: StepStatus) -> None:
        entry = _entry(step)
        # A step named `a/b` belongs to the entry named `a`.
        owner = self._by_name.get(step.name.rpartition(SEPARATOR)[0])
        if step.kind == CHILD and owner is not None and owner.kind == GATHER:
            owner.parts.append(entry)
            return
        if step.kind == SIGNAL:
            self._signals[step.name] = entry
            self._by_number[step.number] = entry
        elif step.kind == CANCEL_POINT and owner and owner.state in (WAITING, RETRYING):
            # This step records that the workflow's cancellation was raised while `owner` waited.
            owner.state = "cancelled"
            owner.number = step.number
            owner.ended = step.ended_at
        if step.kind in (WAIT, FIRST):
            entry = self._finish_wait(entry, step)
        elif entry.kind == STEP and entry.name in self._retry_timers:
            entry = self._finish_retries(entry)
        else:
            self._append(entry)
        self._last_active_at = _last_activity(entry) or self._last_active_at

    def _append(self, entry: Entry) -> None:
        self.entries.append(entry)
        if entry.kind not in (SIGNAL, CANCEL):
            self._by_name[entry.step_name] = entry

    def _finish_retries(self, result: Entry) -> Entry:
        """Gives the entry of a retried step its result, and returns that entry."""
        del self._retry_timers[result.name]
        entry = self._by_name[result.name]
        entry.attempt_count += result.attempt_count
        entry.state = result.state
        entry.text = result.text
        entry.step = result.step
        entry.number = result.number
        entry.ended = result.ended
        entry.due = None
        return entry

    def _finish_wait(self, new: Entry, step: StepStatus) -> Entry:
        """Returns the entry for a finished wait. Reuses the entry of its timeout, if any."""
        entry = self._by_name.get(step.name)
        if entry is None:
            entry = new
            new.began = self._last_active_at
            self._append(entry)
        has_fired = entry.state == TIMED_OUT
        entry.kind = new.kind
        entry.number = new.number
        entry.ended = new.ended
        entry.step = step
        entry.state = COMPLETED
        entry.text = ""
        try:
            # The value is a JSON object with one item: {kind of the winner: name of the winner}.
            ((kind, name),) = json.loads(step.value or b"").items()
        except ValueError, AttributeError:
            self._knows_winners = False
            entry.state = TIMED_OUT if has_fired else COMPLETED
            return entry
        if kind == TIMER:
            entry.state = TIMED_OUT
        elif kind == SIGNAL and str(name) in self._signals:
            signal = self._signals[str(name)]
            signal.state = _MERGED
            self._by_number[signal.number] = entry
            entry.text = f"signal {signal.name}"
            if signal.text:
                entry.text += f": {signal.text}"
        else:
            entry.text = f"{kind} {name}"
        return entry


def is_bookkeeping(step: StepStatus) -> bool:
    """Returns whether a step only holds the key of an ask, or marks a signal as read or invalid."""
    return step.name.endswith(_ASK_KEY) or _SIGNAL_STEP.search(step.name) is not None


def _is_internal(step: StepStatus, stored_names: Container[str]) -> bool:
    """Returns whether a step is bookkeeping that is never shown."""
    if step.kind == TIMER:
        # The timer for "retry 0" only marks that a step has begun.
        retry = RETRY_TIMER.search(step.name)
        return retry is not None and retry[1] == "0"
    if step.kind == STEP and (piece := _VALUE_PIECE.search(step.name)):
        return step.name[: piece.start()] in stored_names
    return step.kind in (OUTLINE_KIND, NOTE, BACKOFF)


def _last_activity(entry: Entry) -> datetime | None:
    """Returns the last time at which the task is known to have worked on an entry."""
    if entry.kind == CANCEL or entry.state in (_UNREAD, "received"):
        return None
    if entry.kind == CHILD:
        return entry.began
    return entry.ended or entry.began


def _log_entry(row: UndoRow) -> Entry:
    first = row.first
    entry = Entry(row.name, row.kind, row.state, first.made, began=first.made_at, text=row.text)
    if row.last is not None:
        entry.number = row.last.number
        entry.ended = row.last.ended_at
    return entry


def _entry(step: StepStatus) -> Entry:
    """Returns the entry for one step, with internal names and kinds translated for people."""
    if step.kind == TIMER and step.name.endswith(_ASK_TIMER):
        return _ask_entry(step)
    name = step.name
    kind = STEP if step.kind == UNTYPED_STEP else step.kind
    state = _state_of(step)
    error_text = ": ".join(filter(None, (step.error_type, first_line(step.error))))
    text = error_text or value_text(step)
    if kind == CHILD:
        state = _state_of_child(step, state)
        if is_undo_child(step):
            name = f"undo {step.child_name}"
            kind = UNDO
    elif kind == TIMER and name.endswith(TIMEOUT):
        name = name.removesuffix(TIMEOUT)
        kind = WAIT
        if state == COMPLETED:
            state = TIMED_OUT
    elif kind == TIMER:
        kind = WAIT if _WAIT_TIMER.search(name) else SLEEP
    elif kind == CLOSE:
        name = name.partition(SEPARATOR)[0]
        kind = SIGNAL
        state = "closed"
    elif kind == SIGNAL:
        name = name.partition(SEPARATOR)[0]
        state = _UNREAD
    elif kind == CANCEL_POINT:
        name = name.rpartition(SEPARATOR)[0].removesuffix(_COMMIT_PLACE).removesuffix(TIMEOUT)
        kind = CANCEL
        state = "raised"
        text = "CancelRequested"
    elif kind == INTERRUPTION:
        name = name.rpartition(SEPARATOR)[0]
        kind = STEP
        state = "interrupted"
        text = ""
    elif kind == CANCEL:
        name = "cancel"
        state = "requested"
    elif kind == GATHER:
        text = ""
    return _entry_with(step, _WAIT_TIMER.sub("", name), kind, state, text)


def _entry_with(step: StepStatus, name: str, kind: str, state: str, text: str) -> Entry:
    """Returns an entry that takes its numbers and times from a step."""
    return Entry(
        name,
        kind,
        state,
        made=step.made,
        number=step.number,
        began=step.made_at,
        ended=step.ended_at,
        text=text,
        due=step.due_at,
        step=step,
        attempt_count=1 if step.kind in (STEP, UNTYPED_STEP) else 0,
    )


def _ask_entry(timer: StepStatus) -> Entry:
    """Returns the entry for an ask, which is stored as a timer.

    If the signal's receiver has ended that timer, the field `child_id` holds the receiver's id,
    even if the receiver is not a child.
    """
    timer = replace(timer, child_name="", child_has_steps=False, content_type="")
    if timer.child_id is None:
        # The timer has fired (outcome OK), is still running (no outcome), or was stopped.
        state = {OK: TIMED_OUT, "": WAITING}.get(timer.outcome, timer.outcome)
    else:
        state = _ANSWERED if timer.outcome == OK else _NOT_ANSWERED
    name = timer.name.removesuffix(_ASK_TIMER)
    text = first_line(timer.error) or value_text(timer)
    entry = _entry_with(timer, name, ASK, state, text)
    has_timeout = entry.due and entry.began and entry.due - entry.began < _NEVER
    if not has_timeout:
        entry.due = None
    return entry


def _state_of(step: StepStatus) -> str:
    if not step.outcome:
        return WAITING
    if step.outcome == OK:
        return COMPLETED
    return step.outcome.replace("_", " ")


def _state_of_child(step: StepStatus, state: str) -> str:
    if step.outcome:
        return "dead" if state == "failed" else state
    if step.child_suspended:
        return "suspended"
    return "open" if step.child_state is None else step.child_state.name.lower()


def _sum_up(entry: Entry) -> None:
    """Derives the state, text and end of a `gather` from its children."""
    parts = entry.parts
    entry.text = counts_text(parts)
    if all(part.number for part in parts):
        last = max(parts, key=lambda part: part.number)
        entry.number = last.number
        entry.ended = last.ended
        entry.state = overall_state(parts)
    else:
        entry.state = WAITING
        entry.number = 0
        entry.ended = None


def overall_state(entries: Iterable[Entry]) -> str:
    """Returns one state that sums up several finished entries."""
    states = {entry.state for entry in entries}
    if states & FAILURES:
        return "failed"
    if "cancelled" in states:
        return "cancelled"
    return COMPLETED


def step_count(entries: Iterable[Entry]) -> int:
    """Returns how many steps the workflow's code has reached. A `gather` counts as its children."""
    return sum(len(entry.parts) or 1 for entry in entries if entry.made and entry.is_work)


def counts_text(entries: Iterable[Entry]) -> str:
    """Returns the count of each state, failures first, such as "2 dead, 998 completed"."""
    counts = Counter(entry.state for entry in entries).most_common()
    # Each pair is (state, count). The key of a failure is False, which sorts first.
    counts.sort(key=lambda pair: pair[0] not in FAILURES)
    return ", ".join(f"{count:,} {state}" for state, count in counts)


def value_text(step: StepStatus) -> str:
    """Returns a step's value as JSON, as truncated text, or as its size. Empty if it has none."""
    if not step.value:
        return ""
    if encryption_label := sealed.shown(step.value):
        return encryption_label
    codec = codec_of(step.content_type or None)
    is_whole = len(step.value) == step.size
    if codec is not None and may_be_whole(step.value, step.size):
        try:
            value = codec.decode(step.value)
            return "" if value is None else json.dumps(value, ensure_ascii=False, default=repr)
        except ValueError, TypeError, RecursionError:
            pass
    text = step.value.decode(errors="ignore")
    invalid_size = len(step.value) - len(text.encode())
    if not text.isprintable() or invalid_size > _PARTIAL_CHARACTER_SIZE_MAX:
        return f"{step.size:,} bytes"
    return text if is_whole else f"{text}..."


def abridged(entries: Sequence[Entry], count: int) -> list[Entry | Gap]:
    """Returns at most `count` entries in their order, with a `Gap` for each omitted stretch.

    Failed and open entries are preferred, followed by the first and the last entries.
    """
    if len(entries) <= count:
        return list(entries)
    indices = range(len(entries))
    failed = [index for index in indices if entries[index].state in FAILURES]
    running = [index for index in indices if entries[index].state in ("leased", RETRYING)]
    begun = [index for index in indices if entries[index].made]
    still_open = [index for index in begun if not entries[index].number]
    # Each of four groups gets up to a quarter of the rows. The last entries fill the rest.
    share = max(count // 4, 1)
    wanted = [*failed[:share], *running[:share], *still_open[:share], *indices[:share]]
    wanted += reversed(indices[-count:])
    chosen = list(dict.fromkeys(wanted))[:count]
    shown: list[Entry | Gap] = []
    gap_start = 0
    for index in sorted(chosen):
        if index > gap_start:
            shown.append(Gap(entries[gap_start:index]))
        shown.append(entries[index])
        gap_start = index + 1
    if gap_start < len(entries):
        shown.append(Gap(entries[gap_start:]))
    return shown
