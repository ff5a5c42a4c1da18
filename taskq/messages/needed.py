"""Defines the messages with which a worker claims the tasks that its own tasks are waiting for.

A worker is stuck if all its running tasks wait for the results of tasks that have not started. It
then finds such a task with `FindNeededTask`, and claims it with `ClaimById`.

`@message` registers a request under its wire code (`taskq/registry.py`).
The string in an annotation describes the field in the generated references.
"""

from typing import Annotated, Final, NamedTuple

from taskq import limits
from taskq.commands import Lease, Number, Stale, Unanswered
from taskq.fields import Id, ListOf, Maybe
from taskq.registry import By, Role, Sort, message
from taskq.results import NAME, Claimed, TaskId, WorkerId

# The maximum number of tasks in one query.
AWAITED_COUNT_MAX: Final = 64

ServedQueues = Annotated[
    list[str], ListOf(NAME, limits.CLAIM_QUEUE_COUNT_MAX, 1), "the queues that the worker serves"
]


class NeededTask(NamedTuple):
    """A ready task that other tasks depend on."""

    task_id: Annotated[bytes | None, Maybe(Id()), "id of the task; nil: none was found"]


@message(
    0x73,
    Sort.READ,
    role=Role.WORKER,
    reply=NeededTask,
    scope=By.QUEUES,
    listing=True,
    since=5,
)
class FindNeededTask(NamedTuple):
    """Finds a task in `queues` that can start now, and that an awaited task depends on.

    The result can be an awaited task itself. It can also be a workflow's child, a task that owes a
    workflow an answer, or an earlier task with the same lane or unique key. The search reads at
    most 1,000 tasks and steps.
    """

    task_ids: Annotated[
        list[bytes], ListOf(Id(), AWAITED_COUNT_MAX, 1), "the awaited tasks, tried in order"
    ]
    queues: ServedQueues
    stale: Stale = False


@message(
    0x74,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=Claimed,
    scope=By.QUEUES,
    since=5,
    weight=1,
)
class ClaimById(NamedTuple):
    """Leases one specific ready task, ahead of the other tasks in its queue.

    The reply is empty if the task is not in `queues`, or if a pause, block, lane or limit holds it
    back. In a lane with `lane_concurrency`, a task never overtakes earlier tasks. Claim numbers and
    retries work as for ClaimTask.
    """

    worker_id: WorkerId
    claim_number: Annotated[Number, "grows by one with each new claim of this worker"]
    lowest_unanswered: Unanswered
    queues: ServedQueues
    task_id: TaskId
    lease_ms: Annotated[Lease, "length of the lease; nil: that of the queue"] = None
