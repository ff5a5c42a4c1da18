"""Runs tasks with `at_most_once` and workflows with `total_timeout` on the worker of `order_load`.

Both are judged by the effects that `order_app` has recorded. The cluster must be at feature level 6
or above.
"""

import asyncio
import contextlib
import itertools
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple
from uuid import UUID

from chaos.live import order_app
from chaos.live.actors import until_answered
from chaos.orders import ledger
from chaos.workflows.programs import INTERRUPTED_PREFIX, TIMED_OUT_PREFIX
from taskq import AsyncClient, TaskSpec, TaskState
from taskq.client.identifier import new_task_id
from taskq.commands import GetCluster
from taskq.levels import DEAD_AFTER_TOTAL_TIMEOUT, LEVEL_MAX

# The ledger is shared with the ordinary orders, whose numbers stay below this one.
FIRST_NUMBER = 1_000_000
# The shorter timeouts run out before or during an order's work, and the longest during its wait.
TOTAL_TIMEOUTS_MS = (3_000, 20, 100, 300)
# One in this many notices kills its pool process.
CRASH_EVERY = 4
PACE_SECS = 1.0
POLL_SECS = 0.1
# For each sequence of undos that may run, the work that may have been done.
UNDONE_WORK: dict[tuple[str, ...], set[str]] = {
    (): set(),
    ("release",): {"reserve"},
    ("refund", "release"): {"reserve", "charge"},
}


class Ending(NamedTuple):
    """How a task has ended."""

    number: int
    state: TaskState
    reason: str
    # An upper bound of the cluster time from its submit until its total timeout stopped it.
    lifetime_ms: int = 0
    # The cluster's feature level before the task was submitted.
    level: int = LEVEL_MAX


class OptionLoad:
    """Alternates between a notice, which has `at_most_once`, and an order that must time out."""

    def __init__(self, url: str, seen: Counter[str]) -> None:
        self._url = url
        self._seen = seen
        self._notices: list[Ending] = []
        self._orders: list[tuple[Ending, int]] = []  # with their total timeouts

    async def run(self, is_over: asyncio.Event) -> None:
        """Submits one task at a time. Returns once `is_over` is set and the last task has ended."""
        numbers = itertools.count(FIRST_NUMBER)
        async with AsyncClient(self._url) as client:
            for timeout_ms in itertools.cycle(TOTAL_TIMEOUTS_MS):
                crashes = len(self._notices) % CRASH_EVERY == 0
                await self._send_notice(client, next(numbers), crashes=crashes)
                await self._place_order(client, next(numbers), timeout_ms)
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(is_over.wait(), PACE_SECS)
                if is_over.is_set():
                    return

    def violations(self, requests: Iterable[ledger.Request]) -> Iterator[str]:
        """Describes each task whose end or effects are wrong."""
        by_number = defaultdict(list)
        for request in requests:
            by_number[request.order].append(request)
        for notice in self._notices:
            yield from wrong_notice(notice, run_count=len(by_number[notice.number]))
        for order, timeout_ms in self._orders:
            yield from wrong_timeout(order, timeout_ms, by_number[order.number])

    async def _send_notice(self, client: AsyncClient, number: int, *, crashes: bool) -> None:
        # The decorator lacks the option, so only the cluster knows whether the task has run before.
        spec = order_app.notice.options(at_most_once=True).spec(number, crashes)
        notice = await _run_to_end(client, number, spec)
        self._notices.append(notice)
        self._seen["at most once"] += 1
        self._seen["at most once, interrupted"] += notice.state is TaskState.DEAD

    async def _place_order(self, client: AsyncClient, number: int, timeout_ms: int) -> None:
        # An order with this outcome waits until it is cancelled.
        workflow = order_app.order.options(total_timeout=timeout_ms / 1000)
        order = await _run_to_end(client, number, workflow.spec(number, "cancelled", ""))
        self._orders.append((order, timeout_ms))
        self._seen["total timeouts"] += 1


async def _run_to_end(client: AsyncClient, number: int, spec: TaskSpec[Any]) -> Ending:
    """Submits a task, and waits until it has ended.

    Total timeouts use cluster time, so measuring in it needs no tolerance for wrong clocks.
    """
    spec.task_id = new_task_id()
    task_id = UUID(bytes=spec.task_id)
    level = (await until_answered(partial(client.call, GetCluster()))).level
    submitted_ms = await _cluster_time_ms(client)
    await until_answered(partial(client.submit_spec, spec))
    lifetime_ms = None
    while True:
        status = await until_answered(partial(client.status, task_id))
        if lifetime_ms is None and status.reason.startswith(TIMED_OUT_PREFIX):
            lifetime_ms = await _cluster_time_ms(client) - submitted_ms
        if status.finished:
            return Ending(number, status.state, status.reason, lifetime_ms or 0, level)
        await asyncio.sleep(POLL_SECS)


async def _cluster_time_ms(client: AsyncClient) -> int:
    stats = await until_answered(client.stats)
    return stats.elapsed_ms


def wrong_notice(notice: Ending, run_count: int) -> Iterator[str]:
    """Describes how a task with `at_most_once` has broken its promises."""
    subject = f"notice {notice.number} (at_most_once)"
    if run_count > 1:
        yield f"{subject} has begun {run_count} times"
    if notice.state is TaskState.COMPLETED:
        if run_count == 0:
            yield f"{subject} has completed without a run"
    elif notice.state is not TaskState.DEAD or not notice.reason.startswith(INTERRUPTED_PREFIX):
        yield f"{subject} is {notice.state.name}: {notice.reason}"


def wrong_timeout(
    order: Ending, timeout_ms: int, requests: Sequence[ledger.Request]
) -> Iterator[str]:
    """Describes how an order with a total timeout has broken its promises.

    The timeout may run out at any point of the work. A run that has lost its lease may still have
    its effect after the undo, so only the order of the undos is checked.
    """
    subject = f"order {order.number} (total_timeout of {timeout_ms} ms)"
    states = {TaskState.DEAD}
    if order.level < DEAD_AFTER_TOTAL_TIMEOUT:  # The level may have been raised in the meantime.
        states.add(TaskState.CANCELLED)
    if order.state not in states or not order.reason.startswith(TIMED_OUT_PREFIX):
        yield f"{subject} is {order.state.name}: {order.reason}"
    elif order.lifetime_ms < timeout_ms:
        yield f"{subject} was cancelled within {order.lifetime_ms} ms"

    actions = list({request.key: request.action for request in requests}.values())
    undos = tuple(action for action in actions if action in ("refund", "release"))
    work = set(actions) - set(undos)
    is_undone = undos in UNDONE_WORK and work <= UNDONE_WORK[undos]
    if not is_undone or len(actions) > len(set(actions)):
        yield f"{subject} has the effects {actions}"
