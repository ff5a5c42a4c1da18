"""What a workflow waits for when others talk to it: its next signal, and the answer to an ask."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Generic, Self, TypeVar

from taskq import levels
from taskq.functions.rules import NoRetry
from taskq.messages.awaited import TIME, Awaited, AwaitedKind
from taskq.messages.steps import SEPARATOR, Step, StepResult, Timer, close_name
from taskq.text.wait_notes import answer_note
from taskq.workflows.blocking import blocking_run, wait
from taskq.workflows.coroutines.conductor import conductor_of
from taskq.workflows.inferred.shields import Shield
from taskq.workflows.runs.history import CLOSE, TIMER, WAIT, note_of, read_of
from taskq.workflows.runs.mailbox import SignalKind
from taskq.workflows.runs.results import signal_value
from taskq.workflows.runs.run import Run
from taskq.workflows.runs.suspension import Subjects
from taskq.workflows.runs.waits import Waitable

Item = TypeVar("Item")
# A signal with its kind and its value.
Received = tuple[Step, SignalKind, Any]


class SignalLoop(Generic[Item]):
    """The signals of a workflow in order, for `for` or `async for`. `make` turns the name and the
    value of a signal into an item."""

    def __init__(
        self,
        run: Run,
        kinds: Sequence[SignalKind],
        idle_ms: int | None,
        make: Callable[[str, Any], Item],
    ) -> None:
        if idle_ms != 0:
            run.mailbox.check_open(kinds)
        self._kinds, self._idle_ms, self._make = kinds, idle_ms, make
        self._last = 0  # the number of its latest signal

    def __iter__(self) -> Self:
        return self

    def __aiter__(self) -> Self:
        return self

    def __next__(self) -> Item:
        run = blocking_run("each", "its items with `async for`")
        if (received := self._replayed(run) or wait(run, self._next(run))) is None:
            raise StopIteration
        return self._item(run, received)

    async def __anext__(self) -> Item:
        conductor = conductor_of("each")
        await conductor.check()
        received = self._replayed(conductor.run) if conductor.has_no_order else None
        if (received := received or await conductor.wait(self._next(conductor.run))) is None:
            raise StopAsyncIteration
        return self._item(conductor.run, received)

    def _replayed(self, run: Run) -> Received | None:
        """The next signal of an earlier run, if there is nothing to decide. Each wake passes all of
        them, so they take a shorter way than a wait."""
        mailbox, steps = run.mailbox, run.steps
        if run.cancel.number or (found := _next_replayed(run, self._kinds)) is None:
            return None
        (signal, kind), name, page = found, read_of(found[0]), run.exchange.page
        if steps.awaited and page and run.history.steps[name].ended_wall_ms > page.waited_wall_ms:
            return None  # it may be the wait that has suspended the task
        _begin(run, self._kinds, self._last)
        steps.use(name, WAIT, True)
        steps.reach(signal.number)
        mailbox.taken.add(signal.name)
        return signal, kind, signal_value(run, name, signal, kind.schema)

    def _next(self, run: Run) -> _NextSignal:
        return _NextSignal(run, self._kinds, self._idle_ms, self._last)

    def _item(self, run: Run, received: Received) -> Item:
        signal, kind, value = received
        run.mailbox.received(signal, kind)
        run.mailbox.begin_round(signal)
        self._last = signal.number
        return self._make(kind.name, value)


def _begin(run: Run, kinds: Sequence[SignalKind], after: int) -> str:
    """A loop asks for the signal that follows this number. Returns the name of its timer."""
    place = run.mailbox.numbered(note_of(kinds[0].name, f"after {after}"), " ")
    run.steps.use(place, TIMER, True)
    for kind in kinds:
        run.mailbox.listen(kind)
    return place


def _next_replayed(run: Run, kinds: Sequence[SignalKind]) -> tuple[Step, SignalKind] | None:
    found = [(one, kind) for kind in kinds if (one := run.mailbox.replayed(kind.name))]
    if len(found) > 1:
        found.sort(key=lambda pair: run.history.steps[read_of(pair[0])].number)
    return found[0] if found else None


class _NextSignal(Waitable):
    """Waits for the oldest signal of some kinds, and returns it. Returns None if all are closed.

    Its timer does not end it. After the timer it asks the cluster to close the signals, which that
    does only if none has come meanwhile.
    """

    __slots__ = ("_armed", "_found", "_idle_ms", "_kinds", "timer")

    is_listening = True

    def __init__(
        self, run: Run, kinds: Sequence[SignalKind], idle_ms: int | None, after: int
    ) -> None:
        self.name, self._kinds, self._idle_ms = kinds[0].name, kinds, idle_ms
        self.place = _begin(run, kinds, after)
        self.timer = self.place if idle_ms else ""
        self._armed: Timer | StepResult | None = None
        self._found: tuple[Step, SignalKind] | None = None
        if run.exchange.page is None:  # a first run has read neither its signals nor the level
            run.exchange.is_behind = True

    def decision(self, run: Run) -> Step | None:
        found = self._oldest(run)
        return run.history.steps.get(read_of(found[0])) if found else self._close(run)

    def _oldest(self, run: Run) -> tuple[Step, SignalKind] | None:
        """No later read brings an older signal, but another branch may take this one."""
        if self._found is not None and self._found[0].name not in run.mailbox.taken:
            return self._found
        self._found = _next_replayed(run, self._kinds)
        if self._found is None and self._close(run) is None:
            unread = [(run.mailbox.oldest(kind, in_loop=True), kind) for kind in self._kinds]
            found = [(signal, kind) for signal, kind in unread if signal]
            self._found = min(found, key=lambda pair: pair[0].number, default=None)
        return self._found

    def _close(self, run: Run) -> Step | None:
        """The step that has ended the loop. If a deploy has added a kind since, that is open."""
        steps = {one.name: run.history.steps.get(close_name(one.name)) for one in self._kinds}
        closes = {name: step for name, step in steps.items() if step}
        is_own = closes.keys() - run.mailbox.closed and not run.steps.has_had_branches
        if not (is_own or len(closes) == len(steps)):
            return None
        return max(closes.values(), key=lambda one: one.number)

    def number(self, run: Run) -> int:
        found = self._oldest(run)
        step = found[0] if found else self._close(run)
        return 0 if step is None else step.number

    def take(self, run: Run) -> Received | None:
        if (found := self._oldest(run)) is None:
            run.mailbox.closed.update(kind.name for kind in self._kinds)
            return None
        (signal, kind), name = found, read_of(found[0])
        if name not in run.history.steps:
            run.mailbox.check_replayed([one.name for one in self._kinds])
        if run.steps.use(name, WAIT, True) is None:
            if run.codec.lack_of_key(signal, kind.schema):  # others that fail were passed over
                run.mailbox.check(signal, kind, "each")
            run.mailbox.take(signal, name, self.timer)
        run.mailbox.taken.add(signal.name)
        return signal, kind, signal_value(run, name, signal, kind.schema)

    def arm(self, run: Run) -> None:
        run.mailbox.check_replayed([kind.name for kind in self._kinds])
        if self._idle_ms is None or run.is_halted or self._oldest(run):
            return
        if run.lacks(levels.MAILBOX):
            advice = "run `taskq cluster upgrade`, and redrive the task"
            run.fail(NoRetry(f"each(idle=...) needs feature level {levels.MAILBOX}: {advice}."))
        elif (wanted := self._wanted(run, self._idle_ms)) not in (None, self._armed):
            self._armed = wanted
            if isinstance(wanted, Timer):
                run.exchange.pending.add_timer(wanted)
            elif wanted is not None:
                run.exchange.pending.add_result(wanted)

    def _wanted(self, run: Run, idle_ms: int) -> Timer | StepResult | None:
        """The timer, and when that is over, the request to close."""
        steps = run.history.steps
        if idle_ms and self.timer not in steps:
            return Timer(self.timer, idle_ms)
        names = [kind.name for kind in self._kinds if close_name(kind.name) not in steps]
        if not names or (idle_ms and not steps[self.timer].number):
            return None
        value = SEPARATOR.join([str(run.history.last), *names]).encode()
        return StepResult(close_name(names[0]), CLOSE, value)

    def subjects(self) -> Subjects:
        return Subjects([kind.name for kind in self._kinds])


class AnswerWait(Waitable):
    """Waits for the timer that the cluster has started with an ask, and returns its step."""

    __slots__ = ("_signal", "timer")

    def __init__(self, run: Run, timer: str, signal: str, *, has_timeout: bool) -> None:
        run.steps.use(timer, TIMER, True)
        self.name = self.place = timer
        self._signal, self.timer = signal, timer if has_timeout else ""

    def is_covered(self, run: Run) -> bool:
        return run.cancel.shield() >= Shield.STEPS

    def number(self, run: Run) -> int:
        stored = run.history.steps.get(self.name)
        return 0 if stored is None else stored.number

    def take(self, run: Run) -> Step:
        return run.history.steps[self.name]

    def awaited(self) -> list[Awaited]:
        answer = Awaited(AwaitedKind.ANSWER, self.name)
        return [answer, TIME] if self.timer else [answer]

    def note(self, run: Run) -> str:
        return answer_note(self._signal)
