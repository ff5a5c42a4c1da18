"""Metrics of schedules, limits, lanes, blocks and maps, from the replicated state.

Only limits have series of their own: there may be 100,000 schedules or lanes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from heapq import nlargest

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from taskq.limits import RULE_COUNT_MAX
from taskq.machine.flow.memory import Flow
from taskq.machine.machine import Machine
from taskq.machine.maps.memory import Maps
from taskq.machine.schedules.memory import Schedules
from taskq.messages.flow import LimitView, ListBlocks, ListLimits
from taskq.results import WaitCode

# Limits with series of their own: those with most tasks. The library takes 5 µs for each line.
LIMIT_COUNT_SHOWN = 200

_OF_LIMIT: tuple[tuple[str, str, Callable[[LimitView], int]], ...] = (
    (
        "held_tasks",
        "Ready tasks that the limit holds back.",
        lambda one: one.waiting * bool(one.holding),
    ),
    ("running", "Running tasks that count against the limit.", lambda one: one.running),
    (
        "concurrency",
        "Maximum number of concurrent tasks; 0 means unlimited.",
        lambda one: one.concurrency,
    ),
    ("started", "Runs that started in the limit's last period.", lambda one: one.started),
    ("rate", "Maximum number of starts per period; 0 means unlimited.", lambda one: one.rate),
    ("closed", "1 while the limit is closed.", lambda one: one.holding == WaitCode.LIMIT_CLOSED),
)


def flow_metrics(machine: Machine, wall_ms: int) -> Iterator[Metric]:
    """All families. `wall_ms`: now, against which schedules are late."""
    state = machine.state
    figures = state.memory(Schedules).figures(wall_ms)
    blocks = machine.ask(ListBlocks(limit=RULE_COUNT_MAX)).blocks
    blocked = sum(one.waiting for one in blocks)
    late_secs = figures.late_ms_max / 1000
    rows = (
        ("tq_schedules", "Schedules.", figures.schedules),
        ("tq_schedules_paused", "Schedules that are paused.", figures.paused),
        ("tq_schedules_late", "Schedules whose next run is overdue.", figures.late),
        ("tq_schedule_late_seconds", "Delay of the most overdue schedule.", late_secs),
        ("tq_lanes", "Lanes that have tasks.", len(state.memory(Flow).lane_names)),
        ("tq_blocks", "Active blocks on task names and lanes.", len(blocks)),
        ("tq_blocked_tasks", "Ready tasks that are blocked, counted once per block.", blocked),
        ("tq_map_bytes", "Size of all maps.", state.memory(Maps).size),
    )
    for name, about, value in rows:
        yield GaugeMetricFamily(name, about, value=value)
    about = "Due times of schedules by outcome."
    due = CounterMetricFamily("tq_schedule_due_times", about, labels=["outcome"])
    due.add_metric(["submitted"], figures.runs)
    due.add_metric(["skipped"], figures.skipped)
    due.add_metric(["missed"], figures.missed)
    yield due
    yield from _limits(machine.ask(ListLimits(limit=RULE_COUNT_MAX)).limits)


def _limits(limits: list[LimitView]) -> Iterator[Metric]:
    yield GaugeMetricFamily(
        "tq_limits", "Number of rate and concurrency limits.", value=len(limits)
    )
    shown = nlargest(LIMIT_COUNT_SHOWN, limits, key=lambda one: one.waiting + one.running)
    for name, about, value_of in _OF_LIMIT:
        family = GaugeMetricFamily(f"tq_limit_{name}", about, labels=["limit"])
        for one in shown:
            family.add_metric([one.name], value_of(one))
        yield family
