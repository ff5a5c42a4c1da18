"""Deliberately broken builds that each omit one workflow rule, in the node or in the worker."""

from collections.abc import Callable
from contextlib import ExitStack
from typing import Any
from unittest.mock import patch

from chaos.sim.broken import Decorated, Patch
from taskq.machine.live import moves
from taskq.machine.rules import advance
from taskq.machine.steps import children, runs, signals, waking
from taskq.messages.steps import StepResult
from taskq.workflows.coroutines.conductor import Conductor
from taskq.workflows.runs.persistence.exchange import Exchange
from taskq.workflows.runs.records.history import LAST, History
from taskq.workflows.runs.run import Run
from taskq.workflows.runs.waiting.waits import Choice, Waitable

# By name: what the broken promise must say, and the patch.
BUILDS: dict[str, tuple[str, Patch]] = {}


def build(name: str, shows: str) -> Decorated:
    """Registers a broken build."""

    def register(apply: Patch) -> Patch:
        BUILDS[name] = shows, apply
        return apply

    return register


def is_caught(name: str, seeds: range, run: Callable[[int], str]) -> bool:
    """Whether one of the seeds shows the fault of a build. `run` returns the broken promise."""
    shows, apply = BUILDS[name]
    with ExitStack() as stack:
        apply(stack)
        return any(shows in run(seed) for seed in seeds)


def _around(stack: ExitStack, owner: Any, name: str, instead: Callable[..., Any]) -> None:
    """`instead` gets the real function, and its arguments."""
    real = getattr(owner, name)
    stack.enter_context(patch.object(owner, name, lambda *more: instead(real, *more)))


# --- the machine ----------------------------------------------------------------------------------


@build("a wait that does not compare its counts", "asleep:")
def _unchecked_wait(stack: ExitStack) -> None:
    _around(stack, runs, "is_reached", lambda *_: False)


@build("a dead child that does not count as ended", "stuck:")
def _silent_death(stack: ExitStack) -> None:
    def counted(real: Any, state: Any, head: Any, step: Any, end: Any) -> Any:
        head.ended -= end.outcome == "failed"
        return real(state, head, step, end)

    _around(stack, children, "_with_result", counted)


@build("a handled child that gets no mark", "a bulk redrive would repeat")
def _no_mark(stack: ExitStack) -> None:
    _around(stack, runs, "note_handled", lambda *_: None)


@build("a repeated signal that counts again after a restart", "signal:")
def _keys_forgotten(stack: ExitStack) -> None:
    stack.enter_context(patch.object(signals, "remember", lambda *_, **__: None))


@build("a result that keeps the retries used up", "has had no retry")
def _no_reset(stack: ExitStack) -> None:
    _around(stack, runs, "_reset_failures", lambda *_: False)


@build("a signal that wakes nobody", "asleep:")
def _no_wake(stack: ExitStack) -> None:
    _around(stack, waking, "wake_if_reached", lambda *_: None)


@build("a lost child that runs again despite at_most_once", "at most once:")
def _lost_child_returns(stack: ExitStack) -> None:
    stack.enter_context(patch.object(advance, "end_interrupted", advance._return_lost))


@build("a total timeout that runs out after half of its time", "cancelled early")
def _short_total_timeout(stack: ExitStack) -> None:
    def start(real: Any, state: Any, task: Any) -> None:
        terms = task.terms
        if terms is not None:
            task.terms = terms._replace(total_timeout_ms=terms.total_timeout_ms // 2)
        real(state, task)
        task.terms = terms

    _around(stack, moves, "start_total_timeout", start)


# --- the run --------------------------------------------------------------------------------------


@build("a read that skips its last page", "replay:")
def _page_skipped(stack: ExitStack) -> None:
    _around(stack, History, "add", lambda add, history, pages: add(history, pages[:-1] or pages))


@build("a step that runs before what preceded it is stored", "replay:")
def _nothing_urgent(stack: ExitStack) -> None:
    def store(_: Any, exchange: Exchange, result: StepResult) -> None:
        exchange.pending.add_result(result)

    _around(stack, Exchange, "store", store)


@build("branches that get their results as they come", "replay:")
def _no_turns(stack: ExitStack) -> None:
    stack.enter_context(patch.object(Conductor, "has_no_order", True))


@build("a time-out that beats an earlier signal", "won")
def _timer_first(stack: ExitStack) -> None:
    def winner(real: Any, choice: Choice, run: Run) -> Any:
        timer = run.history.steps.get(choice.timer)
        return timer if timer is not None and timer.outcome == "ok" else real(choice, run)

    _around(stack, Choice, "_winner", winner)


@build("a result that beats an earlier cancel", "overtaken the cancel")
def _result_first(stack: ExitStack) -> None:
    _around(
        stack,
        Waitable,
        "is_cancelled",
        lambda real, need, run: need.number(run) in (0, LAST) and real(need, run),
    )
