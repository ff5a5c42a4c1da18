"""The callbacks through which a `Keeper` talks to the component that runs tasks.

The keeper claims tasks from the cluster and keeps their leases alive. The component that runs the
tasks, such as a worker or a gRPC stream, is called the holder.
"""

from collections.abc import Callable
from typing import NamedTuple

from taskq.client.leases.claims import ClaimPlan
from taskq.client.leases.held import Holding
from taskq.client.leases.link import Release
from taskq.commands import TaskResult
from taskq.errors import TaskqError
from taskq.messages.flow import RetryAfter
from taskq.results import ClaimedTask, TaskState

# A report ends a lease. It either states the outcome of the run, or gives the task back.
Report = TaskResult | RetryAfter | Release
# The cluster's answer to a report is the task's new state, or an error.
Answer = TaskState | TaskqError

# The two reasons for `Holder.stop`.
LEASE_LOST = True
CANCEL_REQUESTED = False


class Holder(NamedTuple):
    """Callbacks of the component that runs the tasks. They run on the keeper's event loop."""

    # Returns how many more tasks the holder can accept. The holder must set `Keeper.changed`
    # whenever this number may have grown.
    room: Callable[[], int]
    # Receives claimed tasks. Each must later be passed to `Keeper.report` or `Keeper.forget`.
    take: Callable[[list[ClaimedTask]], None]
    # Stops the run of a task. The second argument is `LEASE_LOST` or `CANCEL_REQUESTED`.
    stop: Callable[[ClaimedTask, bool], None]
    # Receives the final answer to a report. If the cluster refused the report, this callback may
    # return another report to send instead.
    answered: Callable[[Holding, Report, Answer], Report | None]
    # Called if claims or heartbeats are refused permanently, or the cluster is silent for too long.
    failed: Callable[[TaskqError], None]
    # Logs a warning, for example about an outage.
    warn: Callable[[str], object]
    # Returns whether the holder is about to run out of tasks, so that even a small claim is
    # worthwhile. The argument is the number of tasks that have already been requested.
    hungry: Callable[[int], bool] | None = None
    # Returns the processor use in thousandths of a core, and the memory use in bytes.
    usage: Callable[[], tuple[int, int]] = lambda: (0, 0)
    # Called when an operator has stopped the worker. The keeper stops claiming, but keeps the
    # leases. The holder should finish its tasks and exit. The default only logs a warning.
    dismissed: Callable[[], None] | None = None
    # Chooses the order of the queues and the size of the next claim. The arguments are the maximum
    # number of tasks, and the seconds for which the claim will wait.
    plan: Callable[[int, float], ClaimPlan] | None = None
    # Called just before `take` if contact with the cluster was interrupted during the claim. The
    # tasks may then have been claimed a while ago.
    delayed: Callable[[], None] = lambda: None
