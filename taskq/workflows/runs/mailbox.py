"""The signals of a task as one run reads and answers them.

A signal is *taken* by the step that names it as its winner. For `Signal.wait` the code names that
step. For `each` it is `signal/(read N)`, after the signal's own number. So a loop counts nothing,
and finds its signals again after a deploy has changed the loops around it.

A signal that may be asked is *owed* an answer from then on. Once its reader waits for the next one
of that name, and the asyncio tasks that it has made meanwhile have ended, the run stores that there
will be none.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING, NamedTuple
from weakref import ref

from taskq.errors import NotAnswered
from taskq.functions.rules import NoRetry
from taskq.messages.steps import SEPARATOR, VALUE_SIZE_MAX, Step, StepResult, answer_name
from taskq.warning import warn_once
from taskq.workflows.inferred.shields import Caller
from taskq.workflows.runs.history import (
    ANSWER,
    MARK_ERROR,
    OK,
    SIGNAL,
    WAIT,
    mark_of,
    read_of,
)
from taskq.workflows.runs.size_limits import check_space, clear_size_max, too_large
from taskq.workflows.runs.values import Schema

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

_log = logging.getLogger("taskq.worker")

# By task and name, the signal that the caller has taken last. Its asyncio tasks inherit that.
_last_taken: ContextVar[dict[tuple[bytes, str], Step]] = ContextVar("taskq_last_taken")
# The number of the signal that a loop has given the caller last, with the mailbox of that run.
_round: ContextVar[tuple[object, int]] = ContextVar("taskq_round", default=(None, 0))


class SignalKind(NamedTuple):
    """What a run needs of a `Signal`."""

    name: str
    schema: Schema
    has_answer: bool


class Mailbox:
    """Finds the next signal for a wait, and the signal that an answer belongs to."""

    def __init__(self, run: Run) -> None:
        self._run, self._history = run, run.history
        # The signals that this run has taken.
        self.taken: set[str] = set()
        # How many signals its code has got.
        self.received_count = 0
        # The names that a loop of this run has found closed.
        self.closed: set[str] = set()
        # How often `numbered` has got each name.
        self._counts: dict[str, int] = {}
        # By name, how waits of this run read signals.
        self._schemas: dict[str, Schema] = {}
        # By name, how many of `History.arrivals` and of `History.looped` the run is past.
        self._past_arrivals: dict[str, int] = {}
        self._past_looped: dict[str, int] = {}
        # The names for which `check_replayed` has passed.
        self._checked: set[str] = set()
        # Asks of an earlier run whose numbers other asks have now: each name, with a checksum.
        self.displaced_asks: set[tuple[str, str]] = set()
        # The invalid signals that its loops leave unread.
        self._left: set[str] = set()
        # By `name/key`, the signals that are owed an answer, each with the code that may give it.
        self._owed: dict[str, set[Caller]] = {}
        # Asyncio tasks that have failed or were cancelled, each after the signals that it owed.
        self.failed: list[tuple[list[Step], Caller]] = []
        # By `name/key`, the owed signals whose readers have not gone on, each with its reader.
        self._held: dict[str, tuple[Step, Caller]] = {}

    def numbered(self, name: str, separator: str) -> str:
        """A name for a step that the code does not name. From its second use on it has a number."""
        count = self._counts[name] = self._counts.get(name, 0) + 1
        return name if count == 1 else f"{name}{separator}{count}"

    def begin_round(self, signal: Step) -> None:
        """A loop gives the caller this signal."""
        _round.set((ref(self), signal.number))

    def in_round(self, name: str) -> str:
        """A name for a step that the code does not name, and that a loop may repeat. From its
        second use on, it has the number of the loop's signal."""
        owner, number = _round.get()
        if self.numbered(name, " #") == name or owner != ref(self):
            return name
        return self.numbered(f"{name} after {number}", " #")

    # --- reading ----------------------------------------------------------------------------------

    def check_open(self, kinds: Sequence[SignalKind]) -> None:
        """Raises RuntimeError if the caller would wait only for signals that it has closed."""
        if all(kind.name in self.closed for kind in kinds):
            text = f"signal {kinds[0].name}: each() has closed it; taskq.restart() opens it again"
            raise self._run.final(RuntimeError(text))

    def listen(self, kind: SignalKind) -> None:
        """The caller begins to wait for a signal, and so will not answer its last one."""
        self._schemas[kind.name] = kind.schema
        if self._held:
            caller = self._run.cancel.caller()
            for signal, reader in self._held_of(kind.name):
                if reader is caller or reader.heir is not None:
                    del self._held[signal.name]
                    self.give_up([signal], reader)

    def replayed(self, name: str) -> Step | None:
        """The next signal that a loop of an earlier run has taken. These come before all others, so
        a deploy cannot put an old, unread signal between them."""
        looped, index = self._history.looped.get(name, []), self._past_looped.get(name, 0)
        while index < len(looped) and looped[index].name in self.taken:
            index += 1
        self._past_looped[name] = index
        return looped[index] if index < len(looped) else None

    def check_replayed(self, names: Sequence[str] = ()) -> None:
        """Before a loop over these signals goes on, or without `names` at the function's end:
        halts the run if its code has passed over signals that an earlier run has handled. Its state
        would lack them. Until the end, another branch may still be on its way to them."""
        steps, history = self._run.steps, self._history
        if names and (self._checked.issuperset(names) or not self._run.is_alone):
            return
        self._checked.update(names)
        for step, (kind, source) in history.winners.items():
            signal = history.signals.get(source) if kind == SIGNAL else None
            if signal is None or step in steps.used or step == mark_of(signal):
                continue
            if step == read_of(signal) or source.partition(SEPARATOR)[0] in names:
                steps.leave_to_other_code(f"has read a signal that this code passes over ({step})")
                return

    def oldest(self, kind: SignalKind, *, in_loop: bool = False) -> Step | None:
        """The unread signal that a wait would take."""
        unread = self._unread(kind.name)
        return next((one for one in unread if not self._is_skipped(one, kind, in_loop)), None)

    def _unread(self, name: str) -> Iterator[Step]:
        arrived, past = self._history.arrivals.get(name, []), self._past_arrivals
        for index in range(past.setdefault(name, 0), len(arrived)):
            key = arrived[index].name
            if not (key in self.taken or key in self._history.taken or key in self._left):
                yield arrived[index]
            elif index == past[name]:
                past[name] += 1

    def _is_skipped(self, signal: Step, kind: SignalKind, in_loop: bool) -> bool:
        """An invalid signal kills a task that waits for it. But an asker gets the error instead.
        And a loop serves other senders too, so it leaves the signal for code that can read it."""
        run, schema = self._run, kind.schema
        if mark_of(signal) in self._history.steps:  # it has killed the task before a redrive
            return bool(run.steps.problem_with(signal, schema))
        if not (signal.asked or in_loop) or run.codec.lack_of_key(signal, schema):
            return False
        if not (problem := run.steps.problem_with(signal, schema)):
            return False
        if answer_name(signal.name, signal.number) not in self._history.steps:
            text = "Task %s %s passes over the signal %r, which it cannot decode: %s."
            _log.warning(text, run.context.name, run.context.id, signal.name, problem)
        self._left.add(signal.name)
        if signal.asked:
            self.take(signal, mark_of(signal))
        self._refuse(signal, f"it cannot decode the signal: {problem}")
        return True

    def check(self, signal: Step, kind: SignalKind, wait: str) -> None:
        """Halts the run if the signal that the step `wait` is about to take cannot be read."""
        run, (name, schema, _) = self._run, kind
        run.steps.require_key(signal, schema)
        problem = run.steps.problem_with(signal, schema)
        if not problem:
            return
        if lack := run.codec.lack_of_key(signal, schema):
            # All at once: each would take all releases, and a redrive of its own.
            others = [one for one in self._unread(name) if mark_of(one) not in self._history.steps]
            invalid = [one for one in others if run.codec.lack_of_key(one, schema) == lack]
            text = (
                f"The signal {name!r} {lack}. Add the key to all workers, "
                f"or a redrive passes over the signals that need it ({len(invalid):,})."
            )
        else:
            invalid = [signal]
            text = (
                f"The signal {signal.name!r} cannot be decoded: {problem}. "
                f"After a redrive, {wait!r} passes it over."
            )
        for one in invalid:
            run.exchange.store(StepResult(mark_of(one), error_type=MARK_ERROR, error=problem))
        raise run.fail(NoRetry(text))

    def take(self, signal: Step, step: str, timer: str = "") -> None:
        """Stores that a step has taken a signal, and stops its timer. That is not urgent: until it
        is stored, every run finds the same signal."""
        self.taken.add(signal.name)
        value = json.dumps({SIGNAL: signal.name}).encode()
        self._run.exchange.pending.add_result(StepResult(step, WAIT, value, timer=timer))

    def read_numbers(self) -> list[int]:
        """The numbers of the signals that a restart drops."""
        history, problem_with = self._history, self._run.steps.problem_with
        done = history.taken | self.taken
        if any(step.error_type == MARK_ERROR for step in history.steps.values()):
            for name, schema in self._schemas.items():  # without marks they would kill again
                marked = [one for one in self._unread(name) if mark_of(one) in history.steps]
                done.update(one.name for one in marked if problem_with(one, schema))
        return sorted(history.signals[name].number for name in done if name in history.signals)

    # --- answering --------------------------------------------------------------------------------

    def received(self, signal: Step, kind: SignalKind) -> None:
        """The caller has got a signal. Unlike `take`, this runs in the caller's asyncio task, and
        in every run."""
        self.received_count += 1
        if kind.has_answer:
            reader = self._run.cancel.caller()
            self._owed[signal.name], self._held[signal.name] = {reader}, (signal, reader)
            _last_taken.set({**_last_taken.get({}), (self._run.state.task_id, kind.name): signal})
        elif signal.asked:
            self._refuse(signal, "it has read the signal, but declares no answer for it")

    def share(self, branch: Caller) -> list[Step]:
        """The caller has made an asyncio task. Returns the signals that this may answer, too."""
        owed = [one for one in _last_taken.get({}).values() if one.name in self._owed]
        for signal in owed:
            self._owed[signal.name].add(branch)
        return owed

    def give_up(self, signals: list[Step], caller: Caller) -> None:
        """This code will not answer these signals."""
        for signal in signals:
            if (callers := self._owed.get(signal.name)) is not None:
                callers.discard(caller)
                if not (callers or self._run.is_halted):
                    self._refuse(signal, "it has gone on without answering")

    def before_suspension(self) -> None:
        """The workflow goes on without the asyncio tasks that have failed. Had one killed it, a
        redrive would still answer."""
        while self.failed:
            self.give_up(*self.failed.pop())

    def answer(self, name: str, packed: bytes, schema: Schema) -> None:
        """Answers the caller's last signal of this name, or else the one that an asyncio task has
        read for the caller. Raises RuntimeError if there is none, and ValueError if the answer is
        too large."""
        run, own = self._run, _last_taken.get({}).get((self._run.state.task_id, name))
        found = [one for one, reader in self._held_of(name) if reader.heir is run.cancel.caller()]
        if own is not None and own.name in self._owed:
            found.append(own)
        if len(found) != 1:
            text = (
                f"signal {name}: nobody has asked for this answer. Answer each signal once, in the "
                "code that has read it, and before that waits for the next one"
            )
            raise run.final(RuntimeError(text))
        step = answer_name(name, found[0].number)
        try:
            self._check_answer_size(f"signal {name}: the answer", step, len(packed))
        except ValueError as error:
            run.final(error)
            raise
        del self._owed[found[0].name]
        self._held.pop(found[0].name, None)
        stored = run.steps.use(step, ANSWER, True)
        if stored is None:
            run.exchange.store(run.codec.result(step, ANSWER, packed))
        elif stored.outcome == OK and not run.steps.contradiction:
            self._compare_answer(name, stored, packed, schema)

    def _check_answer_size(self, title: str, step: str, size: int) -> None:
        """A replay goes by the stored answer, because the cluster's limit may have changed. If that
        is small, the code has caught the error for a large one, and must get it again."""
        stored = self._run.history.steps.get(step)
        is_new = stored is None or stored.outcome != OK
        if stored is None or is_new:
            size_max = clear_size_max(self._run, size)
        elif stored.size > VALUE_SIZE_MAX:
            size_max = size
        else:
            size_max = VALUE_SIZE_MAX
        if size > size_max:
            raise too_large(f"{title} has {size:,} bytes, and may have {size_max:,}")
        if is_new:
            check_space(self._run, title, size)

    def _compare_answer(self, name: str, stored: Step, packed: bytes, schema: Schema) -> None:
        """Warns if a replay answers differently, because its state is then another one, too."""
        run = self._run
        given = stored.value if run.codec.key is None else run.steps.value(stored, Schema(None))
        if given == packed or _are_equal(given, packed, schema):
            return
        run.steps.contradiction = (
            f"Its replay answers the signal {name!r} differently than the workflow has answered "
            f"it ({stored.name}). Put a changed rule into a step, or under taskq.patched()."
        )
        text = f"Task {run.context.name} {run.context.id}: {run.steps.contradiction}"
        warn_once(_log, text, (run.context.id, name))

    def _refuse(self, signal: Step, why: str) -> None:
        self._owed.pop(signal.name, None)
        if (step := answer_name(signal.name, signal.number)) not in self._history.steps:
            self._run.exchange.store(StepResult(step, ANSWER, None, NotAnswered.__name__, why))

    def _held_of(self, name: str) -> list[tuple[Step, Caller]]:
        return [one for key, one in self._held.items() if key.startswith(name + SEPARATOR)]


def _are_equal(first: bytes | None, second: bytes, schema: Schema) -> bool:
    """Equal values may have other bytes: a set has no order, and a class may gain a default."""
    try:
        return bool(schema.read(first, None, {}) == schema.read(second, None, {}))
    except Exception:  # noqa: BLE001 - the answer's class may raise anything
        return False
