"""Tracks the signals that one run of a workflow reads and answers.

Each run must read the same signals as earlier runs did.

To ensure that, a wait *takes* its signal: it stores a step that says which signal was read. For
`Signal.wait`, the workflow's code chooses the step's name. A loop over signals (`each`) uses the
name `signal/(read N)`, where N is the number that the cluster gave to the signal. Such names stay
valid even if a deploy changes the loops.

A signal is itself stored as a `Step` named `name/key`, where `key` distinguishes signals of the
same name. A signal that cannot be decoded is *invalid*. An extra step can *mark* it as invalid for
later runs.

If a signal's definition declares an answer, the code that reads the signal *owes* that answer. Any
asyncio task that the reader creates owes the answer too. The reader *gives up* by waiting for the
next signal of that name, and an asyncio task gives up by ending. Once all have given up, the run
stores that there will be no answer.

A `Caller` is the workflow's function or one of its asyncio tasks.
"""

import json
import logging
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING, NamedTuple
from weakref import ref
from zlib import crc32

from taskq.errors import NotAnswered
from taskq.functions.rules import NoRetry
from taskq.messages.steps import SEPARATOR, VALUE_SIZE_MAX, Step, StepResult, answer_name
from taskq.warning import warn_once
from taskq.workflows.inferred.shields import Caller
from taskq.workflows.runs.persistence.size_limits import check_space, clear_size_max, too_large
from taskq.workflows.runs.records.history import (
    ANSWER,
    MARK_ERROR,
    OK,
    SIGNAL,
    WAIT,
    invalid_mark_name,
    read_step_name,
)
from taskq.workflows.runs.records.values import Schema

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

_log = logging.getLogger("taskq.worker")

# The caller's latest signal for each (task id, signal name). New asyncio tasks inherit the dict.
_last_taken: ContextVar[dict[tuple[bytes, str], Step]] = ContextVar("taskq_last_taken")
# Identifies the current iteration ("round") of a signal loop, as the pair (weak reference to the
# mailbox, number of the iteration's signal).
_round: ContextVar[tuple[object, int]] = ContextVar("taskq_round", default=(None, 0))


class SignalKind(NamedTuple):
    """The parts of a `Signal` definition that a run needs."""

    name: str
    schema: Schema
    has_answer: bool


class Mailbox:
    """Finds the next signal for a wait, and the signal that an answer belongs to."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._history = run.history
        # The signals that this run has taken.
        self.taken: set[str] = set()
        # How many signals the workflow's code has received in this run.
        self.received_count = 0
        # The names of the signals that a loop has found closed, so that no more can arrive.
        self.closed: set[str] = set()
        # How often `numbered` has been called with each name.
        self._counts: dict[str, int] = {}
        # How this run decodes the signals of each name.
        self._schemas: dict[str, Schema] = {}
        # For each signal name, how many leading items this run has finished with in two lists:
        # `StoredSignals.arrivals` (all signals) and `History.looped` (those that loops have read).
        self._past_arrivals: dict[str, int] = {}
        self._past_looped: dict[str, int] = {}
        # The names for which `check_replayed` has passed.
        self._checked: set[str] = set()
        # The (name, stored checksum) of each ask that this workflow sends with a different value
        # than in an earlier run. `taskq/app/signals.py` uses them to detect reordered asks.
        self.displaced_asks: set[tuple[str, str]] = set()
        # The invalid signals that this run skips.
        self._skipped: set[str] = set()
        # For each unanswered signal, by `name/key`, the callers that may still answer it.
        self._owed: dict[str, set[Caller]] = {}
        # For each asyncio task that failed or was cancelled: (the signals that it owed, the task).
        self.failed: list[tuple[list[Step], Caller]] = []
        # The (signal, reader) of each unanswered signal, by `name/key`. An item is removed when its
        # reader waits for the next signal of that name.
        self._held: dict[str, tuple[Step, Caller]] = {}
        # A checksum of each answer that differs from the stored answer, by the name of its step.
        self.changed_answers: dict[str, int] = {}

    def numbered(self, name: str, separator: str) -> str:
        """Returns a unique step name. If `name` was used before, a count is appended."""
        count = self._counts.get(name, 0) + 1
        self._counts[name] = count
        return name if count == 1 else f"{name}{separator}{count}"

    def begin_round(self, signal: Step) -> None:
        """Records that a loop begins an iteration with this signal."""
        _round.set((ref(self), signal.number))

    def in_round(self, name: str) -> str:
        """Returns a name for an automatically named step that a signal loop may repeat.

        From its second use on, the name includes the number of the loop's current signal.
        """
        loop_mailbox, number = _round.get()
        is_first_use = self.numbered(name, " #") == name
        if is_first_use:
            return name
        if loop_mailbox != ref(self):  # The caller is outside of this run's signal loops.
            return name
        return self.numbered(f"{name} after {number}", " #")

    # --- reading ----------------------------------------------------------------------------------

    def check_open(self, kinds: Sequence[SignalKind]) -> None:
        """Raises RuntimeError if the caller would wait only for signals that it has closed."""
        if all(kind.name in self.closed for kind in kinds):
            text = f"signal {kinds[0].name}: each() has closed it; taskq.restart() opens it again"
            raise self._run.final(RuntimeError(text))

    def listen(self, kind: SignalKind) -> None:
        """Records that the caller waits for a signal, and so will not answer the previous one."""
        self._schemas[kind.name] = kind.schema
        if self._held:
            caller = self._run.cancel.caller()
            for signal, reader in self._held_of(kind.name):
                # Only a caller that has ended has a `surviving_ancestor`.
                has_reader_ended = reader.surviving_ancestor is not None
                if reader is caller or has_reader_ended:
                    del self._held[signal.name]
                    self.give_up([signal], reader)

    def replayed(self, name: str) -> Step | None:
        """Returns the next signal of this name that a loop took in an earlier run, or None.

        A loop reads these signals again before any unread signal, even an older one. So their order
        stays the same after a deploy.
        """
        looped = self._history.looped.get(name, [])
        index = self._past_looped.get(name, 0)
        while index < len(looped) and looped[index].name in self.taken:
            index += 1
        self._past_looped[name] = index
        return looped[index] if index < len(looped) else None

    def check_replayed(self, names: Sequence[str] = ()) -> None:
        """Halts the run if its code has skipped signals that an earlier run has handled.

        The workflow's state would lack the effects of the skipped signals. A loop calls this method
        with its signal `names` before it reads new signals. The method is also called without names
        when the workflow's function ends.
        """
        steps = self._run.steps
        history = self._history
        if names and self._checked.issuperset(names):
            return
        if names and not self._run.is_alone:
            return  # Another asyncio task may still read the signals.
        self._checked.update(names)
        # `winners` maps the step of each finished wait to the event that ended the wait.
        for step, (kind, source) in history.winners.items():
            signal = history.signals.by_step_name.get(source) if kind == SIGNAL else None
            if signal is None or step in steps.used or step == invalid_mark_name(signal):
                continue
            # This run has not reached the step that took the signal. That is an error if a loop
            # took the signal, or if the calling loop reads signals of that name.
            if step == read_step_name(signal) or source.partition(SEPARATOR)[0] in names:
                steps.release_for_other_code(
                    f"has read a signal that this code passes over ({step})"
                )
                return

    def oldest(self, kind: SignalKind, *, in_loop: bool = False) -> Step | None:
        """Returns the oldest unread signal that a wait may take, or None."""
        for signal in self._unread(kind.name):
            if not self._is_skipped(signal, kind, in_loop):
                return signal
        return None

    def _unread(self, name: str) -> Iterator[Step]:
        """Yields the unread signals of a name, oldest first."""
        arrived = self._history.signals.arrivals.get(name, [])
        past = self._past_arrivals
        for index in range(past.setdefault(name, 0), len(arrived)):
            key = arrived[index].name
            if not (key in self.taken or key in self._history.taken or key in self._skipped):
                yield arrived[index]
            elif index == past[name]:
                past[name] += 1  # Later calls start after this signal.

    def _is_skipped(self, signal: Step, kind: SignalKind, in_loop: bool) -> bool:
        """Returns whether a signal is skipped because it cannot be decoded, and records that.

        An invalid signal normally fails the workflow that waits for it. But for an ask, the sender
        gets the error instead. And a loop must keep serving other senders, so it leaves the signal
        unread.
        """
        run = self._run
        schema = kind.schema
        # A marked signal has already made the workflow fail, and the workflow was redriven. Skip
        # the signal, unless the current code can decode it.
        if invalid_mark_name(signal) in self._history.steps:
            return bool(run.steps.problem_with(signal, schema))
        # `check` handles these two cases: an ordinary signal outside of a loop, and a signal whose
        # encryption key this worker lacks.
        if not (signal.asked or in_loop) or run.codec.missing_key_text(signal, schema):
            return False
        problem = run.steps.problem_with(signal, schema)
        if not problem:
            return False
        # Log only once. Later runs find the answer step that `_refuse` stores below.
        if answer_name(signal.name, signal.number) not in self._history.steps:
            text = "Task %s %s passes over the signal %r, which it cannot decode: %s."
            _log.warning(text, run.context.name, run.context.id, signal.name, problem)
        self._skipped.add(signal.name)
        if signal.asked:
            self.take(signal, invalid_mark_name(signal))
        self._refuse(signal, f"it cannot decode the signal: {problem}")
        return True

    def check(self, signal: Step, kind: SignalKind, wait: str) -> None:
        """Halts the run if the signal that the step `wait` is about to take cannot be read."""
        run = self._run
        name, schema, _ = kind
        run.steps.require_key(signal, schema)
        problem = run.steps.problem_with(signal, schema)
        if not problem:
            return
        if missing_key := run.codec.missing_key_text(signal, schema):
            # Mark all signals that need this key. Otherwise each would need a redrive of its own.
            unmarked = [
                other
                for other in self._unread(name)
                if invalid_mark_name(other) not in self._history.steps
            ]
            invalid = [
                other
                for other in unmarked
                if run.codec.missing_key_text(other, schema) == missing_key
            ]
            text = (
                f"The signal {name!r} {missing_key}. Add the key to all workers, "
                f"or a redrive passes over the signals that need it ({len(invalid):,})."
            )
        else:
            invalid = [signal]
            text = (
                f"The signal {signal.name!r} cannot be decoded: {problem}. "
                f"After a redrive, {wait!r} passes it over."
            )
        for unreadable in invalid:
            run.exchange.store(
                StepResult(invalid_mark_name(unreadable), error_type=MARK_ERROR, error=problem)
            )
        raise run.fail(NoRetry(text))

    def take(self, signal: Step, step: str, timer: str = "") -> None:
        """Records that a step has taken a signal, and stops that step's timer.

        The record need not be stored at once, because until then every run picks the same signal.
        """
        self.taken.add(signal.name)
        value = json.dumps({SIGNAL: signal.name}).encode()
        self._run.exchange.pending.add_result(StepResult(step, WAIT, value, timer=timer))

    def read_numbers(self) -> list[int]:
        """Returns the numbers of the read or invalid signals, which `taskq.restart` drops."""
        history = self._history
        problem_with = self._run.steps.problem_with
        done = history.taken | self.taken
        if any(step.error_type == MARK_ERROR for step in history.steps.values()):
            # A restart forgets which signals are invalid. Drop them, or they would fail the task
            # again.
            for name, schema in self._schemas.items():
                marked = [
                    signal
                    for signal in self._unread(name)
                    if invalid_mark_name(signal) in history.steps
                ]
                done.update(signal.name for signal in marked if problem_with(signal, schema))
        signals = history.signals.by_step_name
        return sorted(signals[name].number for name in done if name in signals)

    # --- answering --------------------------------------------------------------------------------

    def received(self, signal: Step, kind: SignalKind) -> None:
        """Records that the caller has received a signal, and may owe an answer.

        Unlike `take`, this method is called in every run, and in the caller's own asyncio task.
        """
        self.received_count += 1
        if kind.has_answer:
            reader = self._run.cancel.caller()
            self._owed[signal.name] = {reader}
            self._held[signal.name] = (signal, reader)
            key = self._run.state.task_id, kind.name
            _last_taken.set({**_last_taken.get({}), key: signal})
        elif signal.asked:
            self._refuse(signal, "it has read the signal, but declares no answer for it")

    def share(self, branch: Caller) -> list[Step]:
        """Lets a new asyncio task answer the signals that its creator owes, and returns them."""
        owed = [signal for signal in _last_taken.get({}).values() if signal.name in self._owed]
        for signal in owed:
            self._owed[signal.name].add(branch)
        return owed

    def give_up(self, signals: list[Step], caller: Caller) -> None:
        """Records that `caller` will not answer these signals.

        If no other caller owes a signal's answer, the sender is told that none will come.
        """
        for signal in signals:
            callers = self._owed.get(signal.name)
            if callers is not None:
                callers.discard(caller)
                if not (callers or self._run.is_halted):
                    self._refuse(signal, "it has gone on without answering")

    def before_suspension(self) -> None:
        """Gives up the answers that failed asyncio tasks still owe.

        This is delayed until the workflow is suspended, which shows that it has survived those
        failures. A workflow that dies must leave the signals open, so that a redrive can answer
        them.
        """
        while self.failed:
            self.give_up(*self.failed.pop())

    def answer(self, name: str, packed: bytes, schema: Schema) -> None:
        """Stores the answer to the caller's latest signal of this name.

        That signal may also have been read by a finished asyncio task that the caller created.
        Raises RuntimeError unless there is exactly one such signal, and ValueError if the answer is
        too large.
        """
        run = self._run
        latest = _last_taken.get({}).get((self._run.state.task_id, name))
        candidates = [
            signal
            for signal, reader in self._held_of(name)
            if reader.surviving_ancestor is run.cancel.caller()
        ]
        if latest is not None and latest.name in self._owed:
            candidates.append(latest)
        if len(candidates) != 1:
            text = (
                f"signal {name}: nobody has asked for this answer. Answer each signal once, in the "
                "code that has read it, and before that waits for the next one"
            )
            raise run.final(RuntimeError(text))
        (signal,) = candidates
        step = answer_name(name, signal.number)
        try:
            self._check_answer_size(f"signal {name}: the answer", step, len(packed))
        except ValueError as error:
            run.final(error)
            raise
        del self._owed[signal.name]
        self._held.pop(signal.name, None)
        stored = run.steps.use(step, ANSWER, is_checked=True)
        if stored is None:
            run.exchange.store(run.codec.result(step, ANSWER, packed))
        elif stored.outcome == OK:
            self._compare_answer(name, stored, packed, schema)

    def _check_answer_size(self, title: str, step: str, size: int) -> None:
        """Raises ValueError if an answer is too large.

        A replay must accept and reject the same answers as the earlier run, even if the cluster's
        limit has changed since. So the current limit applies only if no answer is stored yet. Every
        cluster accepts answers up to `VALUE_SIZE_MAX`.
        """
        stored = self._run.history.steps.get(step)
        is_new = stored is None or stored.outcome != OK
        if stored is None or is_new:  # `is_new` covers None, but the type checker cannot tell.
            size_max = clear_size_max(self._run, size)
        elif stored.size > VALUE_SIZE_MAX:
            # The earlier run was allowed to store a large answer, so accept any size.
            size_max = size
        else:
            # The earlier run stored a small answer. If the code first tried a large answer, that
            # try raised an error, and must raise it again.
            size_max = VALUE_SIZE_MAX
        if size > size_max:
            raise too_large(f"{title} has {size:,} bytes, and may have {size_max:,}")
        if is_new:
            check_space(self._run, title, size)

    def _compare_answer(self, name: str, stored: Step, packed: bytes, schema: Schema) -> None:
        """Warns if a replay's answer differs from the stored answer.

        Such a difference means that the replay has not rebuilt the workflow's state correctly.
        """
        run = self._run
        earlier = stored.value
        if run.codec.key is not None:
            earlier = run.steps.value(stored, Schema(codec=None))  # Decrypts the bytes.
        if earlier == packed or _are_equal(earlier, packed, schema):
            return
        self.changed_answers[stored.name] = crc32(packed)
        self.warn_of_changed_answer(name, stored.name)

    def warn_of_changed_answer(self, name: str, step: str) -> None:
        """Logs that the answer to the signal `name` differs from the one stored in `step`."""
        run = self._run
        text = f"Task {run.context.name} {run.context.id}: {changed_answer_text(step)}"
        warn_once(_log, text, (run.context.id, name))

    def _refuse(self, signal: Step, why: str) -> None:
        """Stores that a signal will not be answered, and why."""
        self._owed.pop(signal.name, None)
        step = answer_name(signal.name, signal.number)
        if step not in self._history.steps:
            refusal = StepResult(step, ANSWER, error_type=NotAnswered.__name__, error=why)
            self._run.exchange.store(refusal)

    def _held_of(self, name: str) -> list[tuple[Step, Caller]]:
        return [held for key, held in self._held.items() if key.startswith(name + SEPARATOR)]


def changed_answer_text(step: str) -> str:
    """Returns the warning that a replay's answer differs from the answer stored in `step`."""
    name = step.partition(SEPARATOR)[0]
    return (
        f"Its replay answers the signal {name!r} differently than the workflow has answered "
        f"it ({step}). Put a changed rule into a step, or under taskq.patched()."
    )


def _are_equal(first: bytes | None, second: bytes, schema: Schema) -> bool:
    """Returns whether two encoded values are equal after decoding.

    Their bytes may differ, because a set has no order, and a class may have gained a default.
    """
    try:
        first_value = schema.read(first, name=None, scalars={})
        second_value = schema.read(second, name=None, scalars={})
        return bool(first_value == second_value)
    except Exception:  # noqa: BLE001 - the answer's class may raise anything
        return False
