"""Messages by which a worker whose runs all wait gets the tasks that they wait for."""

from __future__ import annotations

from typing import Annotated, Final, NamedTuple

from taskq import levels, limits
from taskq.commands import Lease, Number, Stale, Unanswered
from taskq.fields import Id, ListOf, Maybe
from taskq.registry import By, Role, Sort, message
from taskq.results import NAME, Claimed, TaskId, WorkerId

# The most tasks in one question. Released nodes close the connection at a longer list.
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
    since=levels.CLAIMS_BY_ID,
)
class FindNeededTask(NamedTuple):
    """Finds a task of the queues that could start now, and that one of the awaited tasks depends
    on. That is an awaited task itself, a child or receiver for which a workflow waits, or a task
    that goes first in a lane or unique key. It reads at most 1,000 tasks and steps."""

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
    since=levels.CLAIMS_BY_ID,
    weight=1,
)
class ClaimById(NamedTuple):
    """Takes one ready task under a lease, ahead of others in its queue. It returns no task if that
    one is not in the queues, or if a pause, block, lane or limit holds it back. In a lane with
    `lane_concurrency`, a task does not pass earlier ones. It is numbered and repeated like
    ClaimTask."""

    worker_id: WorkerId
    claim_number: Annotated[Number, "grows by one with each new claim of this worker"]
    lowest_unanswered: Unanswered
    queues: ServedQueues
    task_id: TaskId
    lease_ms: Annotated[Lease, "length of the lease; nil: that of the queue"] = None
