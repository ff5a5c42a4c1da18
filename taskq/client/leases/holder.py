"""What the user of a `Keeper` tells it, and is told."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from taskq.client.leases.claims import ClaimPlan
from taskq.client.leases.held import Holding
from taskq.client.leases.link import Release
from taskq.commands import TaskResult
from taskq.errors import TaskqError
from taskq.messages.flow import RetryAfter
from taskq.results import ClaimedTask, TaskState

# What ends a lease: an outcome, or a release.
Report = TaskResult | RetryAfter | Release
Answer = TaskState | TaskqError


class Holder(NamedTuple):
    """Callbacks of the component that runs the tasks. They run on the keeper's event loop."""

    # How many more tasks it can take. It sets `Keeper.changed` when that may have grown.
    room: Callable[[], int]
    # Takes claimed tasks. For each it later calls `Keeper.report` or `Keeper.forget`.
    take: Callable[[list[ClaimedTask]], None]
    # A run should stop, because its lease is lost (True) or its cancellation is requested (False).
    stop: Callable[[ClaimedTask, bool], None]
    # Hears the final answer to a report. After a refusal it may return another report to send.
    answered: Callable[[Holding, Report, Answer], Report | None]
    # Claims or heartbeats were refused for good, or the cluster is silent for too long.
    failed: Callable[[TaskqError], None]
    # Takes a sentence about an outage, for the log.
    warn: Callable[[str], object]
    # See `Claims`.
    hungry: Callable[[int], bool] | None = None
    # Processor use in thousandths of a core, and bytes of memory, for the list of workers.
    usage: Callable[[], tuple[int, int]] = lambda: (0, 0)
    # An operator has stopped the worker (`StopWorker`). The keeper claims no more, and keeps the
    # leases. The holder should finish its tasks and end. Without this it only gets a warning.
    dismissed: Callable[[], None] | None = None
    # Chooses the order of the queues and the size of each claim; see `Claims`.
    plan: Callable[[int, float], ClaimPlan] | None = None
    # Called right before `take` if a stall or an outage may have delayed the answer to the claim.
    delayed: Callable[[], None] = lambda: None
