"""Deliberately broken builds that each omit one rule of flow control, schedules or maps.

See `chaos.sim.broken`. The oracle's reference machine has the same bug, so only the checker named
in `shows` can detect it.
"""

import itertools
from contextlib import ExitStack
from typing import Any
from unittest.mock import patch

from chaos.sim.broken import BUILDS, Build, Decorated, Patch
from chaos.sim.plan import Fault
from chaos.sim.seed import FLOW
from taskq.machine.flow import enqueue, unique
from taskq.machine.flow.lines.line import Line
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.flow.lines.rates import LaneRates, RunLimit
from taskq.machine.machine import HANDLERS
from taskq.machine.maps import changes
from taskq.machine.rules import advance
from taskq.machine.schedules import firing, planner
from taskq.messages.flow import PutLimit
from taskq.messages.maps import AddToKey, SetKey
from taskq.messages.terms import read_terms


def _failovers(seed: int) -> list[Fault]:
    """The leader is killed every five seconds, and all nodes are now and then."""
    kinds = itertools.cycle(("kill", "kill", "kill all"))
    return [Fault(float(at), next(kinds), 0, 3.0, seed) for at in range(6, 56, 5)]


def build(name: str, shows: str) -> Decorated:
    """Registers a broken build; the broken promise must say `shows`."""

    def register(apply: Patch) -> Patch:
        BUILDS[name] = Build(shows, apply, nodes=3, plan=_failovers, shows=shows, load=FLOW)
        return apply

    return register


def _after(stack: ExitStack, owner: Any, name: str, change: Any) -> None:
    """`change` is called after a method, with the same arguments."""
    method = getattr(owner, name)

    def changed(*arguments: Any) -> None:
        method(*arguments)
        change(*arguments)

    stack.enter_context(patch.object(owner, name, changed))


@build("a rate that is counted in fixed windows", "rate:")
def _fixed_windows(stack: ExitStack) -> None:
    def backdate(limit: RunLimit, now: int) -> None:
        limit.times[-1] = now - now % limit.period_ms

    _after(stack, RunLimit, "count_start", backdate)


@build("starts that a restart forgets", "P6:")
def _starts_forgotten(stack: ExitStack) -> None:
    def forget(limit: RunLimit, _: Any) -> None:
        limit.times, limit.counts, limit.started = [], [], 0

    _after(stack, RunLimit, "decode", forget)


@build("a limit that lets one more run", "concurrency:")
def _one_more(stack: ExitStack) -> None:
    put = HANDLERS[PutLimit]

    def put_more(state: Any, limit: PutLimit) -> Any:
        return put(state, limit._replace(concurrency=limit.concurrency and limit.concurrency + 1))

    stack.enter_context(patch.dict(HANDLERS, {PutLimit: put_more}))


@build("a pause that ends at once", "pause:")
def _no_pause(stack: ExitStack) -> None:
    _after(stack, RunLimit, "catch_up", lambda limit, _: setattr(limit, "closed_until", 0))


@build("a lane without its concurrency", "lane:")
def _wide_lane(stack: ExitStack) -> None:
    _after(stack, Line, "__init__", lambda line, *_: setattr(line, "concurrency", 0))


@build("a lane that forgets its starts with its last task", "lane rate:")
def _idle_lane_forgets(stack: ExitStack) -> None:
    def forget(rates: LaneRates, name: Any, _: int) -> None:
        rate = rates.held[name]
        rate.times, rate.counts, rate.started = [], [], 0

    _after(stack, LaneRates, "take_up", forget)


@build("a block that overlooks lanes", "block:")
def _lanes_unblocked(stack: ExitStack) -> None:
    stack.enter_context(patch.object(Flow, "blocks_lane", lambda *_: False))


@build("a key that is free while its task runs", "a second task")
def _free_while_running(stack: ExitStack) -> None:
    meet = enqueue._resolve_conflict

    def met(state: Any, new: Any, terms: Any, key: bytes, hold: unique.Hold) -> Any:
        runs = not hold.kept_until and unique.newest_waiting(state, hold) is None
        return None if runs else meet(state, new, terms, key, hold)

    stack.enter_context(patch.object(enqueue, "_resolve_conflict", met))


@build("a key that is kept for ever", "left behind")
def _kept_for_ever(stack: ExitStack) -> None:
    def read(*arguments: Any) -> Any:
        return read_terms(*arguments)._replace(unique_for_ms=10**9)

    stack.enter_context(patch.object(enqueue, "read_terms", read))


@build("a lost lease that overlooks at_most_once", "at most once:")
def _lost_task_returns(stack: ExitStack) -> None:
    stack.enter_context(patch.object(advance, "end_interrupted", advance._return_lost))


@build("a late due time that is fired twice", "doubled")
def _fired_twice(stack: ExitStack) -> None:
    def again(state: Any, schedule: Any, due: int) -> None:
        if state.wall - due > 1_000:
            firing._submit(state, schedule, firing.run_id(f"{schedule.name} again", due), due)

    _after(stack, firing, "_run", again)


@build("a leader that goes on from now", "missed")
def _from_now(stack: ExitStack) -> None:
    def next_run(batch: Any, schedule: Any) -> Any:
        return planner._firing(schedule, batch.effort, since=batch.wall, run=schedule.due)

    stack.enter_context(patch.object(planner._Batch, "_next_run", next_run))


@build("an addition without a receipt", "map: counter")
def _no_receipt(stack: ExitStack) -> None:
    stack.enter_context(patch.dict(HANDLERS, {AddToKey: changes.add_to_key}))


@build("a key that is set whatever its version", "replaced twice")
def _no_condition(stack: ExitStack) -> None:
    always = changes.once(lambda state, one: changes.set_key(state, one._replace(if_version=None)))
    stack.enter_context(patch.dict(HANDLERS, {SetKey: always}))
