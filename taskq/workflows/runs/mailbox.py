"""The signals of a task as one run reads and answers them.

A signal is *taken* by the step that names it as its winner. For `Signal.wait` the code names that
step. For `each` it is `signal/(read N)`, after the signal's own number. So a loop counts nothing,
and finds its signals again after a deploy has changed the loops around it.

A signal that may be asked is *owed* an answer from then on. If its reader waits for the next one
of that name instead, the run stores that there will be none.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING, NamedTuple

from taskq.errors import NotAnswered
from taskq.functions.rules import NoRetry
from taskq.messages.steps import SEPARATOR, Step, StepResult, answer_name
from taskq.workflows.runs.cancel import Caller
from taskq.workflows.runs.history import ANSWER, MARK_ERROR, SIGNAL, WAIT, mark_of, read_of
from taskq.workflows.runs.values import Schema

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

_log = logging.getLogger("taskq.worker")

# By task and name, the signal that the caller has taken last. Its asyncio tasks inherit that.
_last_taken: ContextVar[dict[tuple[bytes, str], Step]] = ContextVar("taskq_last_taken")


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
        # How often a loop has waited at each place.
        self.places: dict[str, int] = {}
        # By name, how waits of this run read signals.
        self._schemas: dict[str, Schema] = {}
        # For `_unread`, how many of the oldest signals of a name it may skip.
        self._skipped: dict[tuple[str, bool], int] = {}
        # By `name/key`, the signals that are owed an answer, each with its reader.
        self._owed: dict[str, tuple[Step, Caller]] = {}

    # --- reading ----------------------------------------------------------------------------------

    def check_open(self, kinds: Sequence[SignalKind]) -> None:
        """Raises RuntimeError if the caller would wait only for signals that it has closed."""
        if all(kind.name in self.closed for kind in kinds):
            text = f"signal {kinds[0].name}: each() has closed it; taskq.restart() opens it again"
            raise self._run.final(RuntimeError(text))

    def listen(self, kind: SignalKind) -> None:
        """The caller begins to wait for a signal, and so will not answer its last one."""
        self._schemas[kind.name] = kind.schema
        if self._owed:
            own = self._own(kind.name)
            for signal, reader in self._owed_of(kind.name):
                if signal is own or reader.heir is not None:
                    self._refuse(signal, "it has gone on without answering")

    def oldest(self, kind: SignalKind, *, in_loop: bool = False) -> Step | None:
        """The signal that a wait would take. A loop also takes those that loops of earlier runs
        have taken."""
        for one in self._unread(kind.name, in_loop):
            if one.name in self._history.taken or not self._is_skipped(one, kind.schema):
                return one
        return None

    def _unread(self, name: str, in_loop: bool = False) -> Iterator[Step]:
        history, key = self._history, (name, in_loop)
        arrived = history.arrivals.get(name, [])
        for index in range(self._skipped.setdefault(key, 0), len(arrived)):
            one = arrived[index]
            if one.name not in self.taken and (
                one.name not in history.taken or (in_loop and read_of(one) in history.steps)
            ):
                yield one
            elif index == self._skipped[key]:
                self._skipped[key] += 1

    def _is_skipped(self, signal: Step, schema: Schema) -> bool:
        """An invalid signal kills the task, so that it is not lost in silence. But if its sender
        waits for an answer, that sender gets the error instead."""
        run = self._run
        is_marked = mark_of(signal) in self._history.steps  # it has killed the task before
        if not (is_marked or (signal.asked and not run.codec.lack_of_key(signal, schema))):
            return False
        problem = run.steps.problem_with(signal, schema)
        if problem and not is_marked:
            text = "Task %s %s has refused the signal %r: %s."
            _log.warning(text, run.context.name, run.context.id, signal.name, problem)
            self.take(signal, mark_of(signal))
            self._refuse(signal, f"it cannot decode the signal: {problem}")
        return bool(problem)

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
            self._owed[signal.name] = signal, self._run.cancel.caller()
            _last_taken.set({**_last_taken.get({}), (self._run.state.task_id, kind.name): signal})
        elif signal.asked:
            self._refuse(signal, "it has read the signal, but declares no answer for it")

    def answer(self, name: str, packed: bytes) -> None:
        """Answers the caller's last signal of this name, or else the one that an asyncio task has
        read for the caller. Raises RuntimeError if there is none."""
        run, own, owed = self._run, self._own(name), self._owed_of(name)
        found = [signal for signal, _ in owed if signal is own]
        found = found or [signal for signal, reader in owed if reader.heir is run.cancel.caller()]
        if len(found) != 1:
            text = (
                f"signal {name}: nobody has asked for this answer. Answer each signal once, in the "
                "code that has read it, and before that waits for the next one"
            )
            raise run.final(RuntimeError(text))
        step = answer_name(name, found[0].number)
        del self._owed[found[0].name]
        if run.steps.use(step, ANSWER, True) is None:
            run.exchange.store(run.codec.result(step, ANSWER, packed))

    def _refuse(self, signal: Step, why: str) -> None:
        self._owed.pop(signal.name, None)
        if (step := answer_name(signal.name, signal.number)) not in self._history.steps:
            self._run.exchange.store(StepResult(step, ANSWER, None, NotAnswered.__name__, why))

    def _own(self, name: str) -> Step | None:
        return _last_taken.get({}).get((self._run.state.task_id, name))

    def _owed_of(self, name: str) -> list[tuple[Step, Caller]]:
        return [one for key, one in self._owed.items() if key.startswith(name + SEPARATOR)]
