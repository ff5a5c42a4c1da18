"""Defines the model's workflows, and computes a run's next request from the records it knows."""

from collections.abc import Callable
from functools import cache
from typing import NamedTuple

from chaos.models.steps.head import (
    CANCEL,
    CANCELLED,
    CHILD,
    COMPLETED,
    DEAD,
    FAILED,
    PLACE,
    REFUSED,
    SIGNAL,
    STEP,
    TIMER,
    Record,
    Records,
    find,
)
from chaos.models.steps.rule import Variant

PUT, WAIT, RESTART, DROP = "put", "wait", "restart", "drop"


class Request(NamedTuple):
    """`deed` is one of the four above, or the state in which the task ends. `lacking`: how many
    children a wait needs. `error`: the step whose error nobody caught, and the steps after it."""

    deed: str
    new: Records = ()
    lacking: int = 0
    error: tuple[str, ...] = ()


class _Next(Exception):
    """The run cannot go on without this request."""


class _Cancelled(Exception):
    pass


class _Failed(Exception):
    pass


class Replay:
    """What a workflow calls."""

    def __init__(self, known: Records, restarts: int, variant: Variant) -> None:
        self.known, self.restarts, self.variant = known, restarts, variant
        self.has_raised = False
        self.error: list[str] = []

    def step(self, name: str, kind: str = STEP) -> None:
        """Runs a step, or makes a child."""
        is_stored = find(self.known, name) is not None
        self._heed_cancel(name, is_decided=is_stored)
        if not is_stored:
            raise _Next(Request(PUT, (Record(name, kind),)))
        if self.error:
            self.error.append(name)

    def gather(self, *names: str) -> None:
        """Waits for children. Those that are new travel with the wait."""
        self._await(CHILD, names)
        for record in self.known:
            if record.name in names and record.value == FAILED:
                self.error = [record.name]
                raise _Failed

    def sleep(self, name: str) -> None:
        """Waits for a timer."""
        self._await(TIMER, (name,))

    def receive(self, name: str, timer: str = "") -> None:
        """Waits for a signal or a timer, and stores the winner."""
        is_stored = find(self.known, name) is not None
        self._heed_cancel(name, is_decided=is_stored)
        if is_stored:
            return
        rivals = [one for one in self.known if one.kind == SIGNAL or one.name == timer]
        if done := sorted((one for one in rivals if one.number), key=lambda one: one.number):
            if self.variant is Variant.SIGNAL_FIRST:
                done.sort(key=lambda one: one.kind != SIGNAL)
            raise _Next(Request(PUT, (Record(name, STEP, done[0].name),)))
        is_new = timer and not find(self.known, timer)
        raise _Next(Request(WAIT, (Record(timer, TIMER),) if is_new else ()))

    def _await(self, kind: str, names: tuple[str, ...]) -> None:
        numbers = [one.number for one in self.known if one.name in names and one.number]
        lacking, cancel = len(names) - len(numbers), find(self.known, CANCEL)
        is_first = cancel is None or all(number < cancel.number for number in numbers)
        if self.variant is Variant.RESULT_BEATS_CANCEL and not lacking:
            return
        self._heed_cancel(f"wait for {names[0]}", is_decided=not lacking and is_first)
        if lacking:
            new = tuple(Record(name, kind) for name in names if not find(self.known, name))
            raise _Next(Request(WAIT, new, lacking if kind == CHILD else 0))

    def _heed_cancel(self, here: str, *, is_decided: bool) -> None:
        if not find(self.known, CANCEL):
            return
        if self.has_raised and self.variant is not Variant.RAISED_AGAIN:
            return
        place = find(self.known, PLACE)
        if place is None:
            if not is_decided:
                raise _Next(Request(PUT, (Record(PLACE, PLACE, here),)))
        elif place.value == here or not (is_decided or self.variant is Variant.ONLY_AT_PLACE):
            self.has_raised = True
            raise _Cancelled


def _approval(run: Replay) -> None:
    run.step("ask")
    run.receive("answer", timer="time-out")


def _fan_out(run: Replay) -> None:
    run.step("left", CHILD)
    run.gather("left", "right")


def _order(run: Replay, *, sleeps: bool = True) -> None:
    try:
        run.step("pack", CHILD)
        if sleeps:
            run.sleep("cool off")
        run.step("ship")
    except _Cancelled:
        run.step("refund")
        run.step("undo", CHILD)
        raise


def _payment(run: Replay) -> None:
    try:
        run.gather("pay")
    except _Failed:
        run.step("refund")
        raise
    run.step("ship")


def _two_parts(run: Replay) -> None:
    run.step("left", CHILD)
    run.step("right", CHILD)
    run.gather("right")
    run.gather("left")


def _refusal(run: Replay) -> None:
    run.gather(REFUSED)


def _loop(run: Replay) -> None:
    run.receive("next")
    if not run.restarts:
        raise _Next(Request(RESTART))


class Program(NamedTuple):
    """A workflow, and what may happen to it. `deployed`: its code after a deploy. `rewind`: the
    step from which it may be redriven. `failing`: the child that may fail."""

    code: Callable[[Replay], None]
    signals: tuple[str, ...] = ()
    may_cancel: bool = False
    may_reuse_id: bool = False
    deployed: Callable[[Replay], None] | None = None
    failing: str = ""
    rewind: str = ""


PROGRAMS = {
    "approval": Program(_approval, ("one",), may_reuse_id=True),
    "fan-out": Program(_fan_out, may_cancel=True),
    "order": Program(_order, may_cancel=True, deployed=lambda run: _order(run, sleeps=False)),
    "payment": Program(_payment, failing="pay"),
    "two parts": Program(_two_parts, failing="right", rewind="left"),
    "refusal": Program(_refusal),
    "loop": Program(_loop, ("one", "two"), may_cancel=True),
}


@cache
def next_request(
    code: Callable[[Replay], None], known: Records, restarts: int, variant: Variant
) -> Request:
    """Runs a workflow from the top, as far as the records take it."""
    run = Replay(known, restarts, variant)
    try:
        code(run)
    except _Next as stop:
        request: Request = stop.args[0]
        return request
    except _Cancelled:
        return Request(CANCELLED)
    except _Failed:
        return Request(DEAD, error=tuple(run.error))
    return Request(COMPLETED)
