"""The services that a running task needs from its process. Most are used only by workflows.

A workflow's code reaches the cluster, the clock and random ids only through a `Host`. So the same
code can run in a worker, in tests and in the simulator.
"""

import math
import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, NamedTuple
from uuid import UUID, uuid4

from taskq.client.identifier import new_task_id
from taskq.client.runtime.loop_thread import Bell
from taskq.functions.function import LOOK_SECS
from taskq.functions.output import Outlet
from taskq.messages.steps import (
    KEPT_KEYS_SUFFIX,
    NEW_STEPS_SUFFIX,
    NOTED_VALUES_SUFFIX,
    RESUMED_HEADER,
    STEPS_SUFFIX,
    VALUE_SIZE_MAX,
    StepPage,
    StepsStored,
)
from taskq.results import ClaimedTask
from taskq.workflows.runs.records.history import Histories

# When a worker claims a workflow that already has stored steps, the cluster appends one of these
# suffixes to the task's name. Each suffix begins with "+".
RESUMED_SUFFIXES = STEPS_SUFFIX, NEW_STEPS_SUFFIX, KEPT_KEYS_SUFFIX, NOTED_VALUES_SUFFIX
# A callback that is called once, from any thread, with the reply to a command or a TaskqError.
Done = Callable[[Any], None]
# Sends a command to the cluster.
Send = Callable[[Any, Done], None]


class Draining(NamedTuple):
    """Wraps a reply, to tell the workflow that its worker is shutting down."""

    reply: StepsStored


class Host:
    """The services of one process, and what that process knows about its cluster.

    - `send`: sends a command, and passes the reply to a callback.
    - `now`: returns the date and time for `taskq.now`.
    - `new_id`: returns the id for a new child task.
    - `new_uuid`: returns a random UUID for `taskq.uuid`.
    - `replays`: if true, a workflow starts from the top after each step, which tests its replay.
    - `outlet`: receives the output that tasks write. Without it, the output is discarded.
    - `clock`: returns a monotonic time in seconds.
    """

    def __init__(
        self,
        send: Send,
        now: Callable[[], datetime] = lambda: datetime.now(UTC),
        new_id: Callable[[], bytes] = new_task_id,
        new_uuid: Callable[[], UUID] = uuid4,
        replays: bool = False,
        outlet: Outlet | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.send = send
        self.now = now
        self.new_id = new_id
        self.new_uuid = new_uuid
        self.replays = replays
        self.outlet = outlet
        self.clock = clock
        # Whether a suspended workflow may resume once for several finished children, instead of
        # once for each child. Resuming is costly, because it replays the workflow's function.
        self.merges_wakes = True
        # Whether workers with other code may exist. The test broker has none.
        self.has_other_workers = True
        # The cache of workflows' stored steps.
        self.histories = Histories()
        # The cluster's feature level, which says which features all nodes support. It arrives with
        # every read of a workflow's steps (see `learn`), and is 0 before the first.
        self.level = 0
        # The cluster's size limits, from the same reply. A limit below `VALUE_SIZE_MAX` is recorded
        # as `VALUE_SIZE_MAX`, so only the cluster enforces such a low limit.
        self.result_size_max = VALUE_SIZE_MAX
        self.payload_size_max = VALUE_SIZE_MAX
        # The (queue, task name) pairs that this process has announced to the cluster as workflows.
        self.announced: set[tuple[str, str]] = set()
        # When a run of this process last lingered without saving any replay, by `clock`.
        self.lingered_in_vain_at = -math.inf

    def learn(self, page: StepPage) -> None:
        """Updates the feature level and the size limits from the reply to a read."""
        self.level = page.level
        self.result_size_max = max(page.result_size_max, VALUE_SIZE_MAX)
        self.payload_size_max = max(page.payload_size_max, VALUE_SIZE_MAX)


def ask(host: Host, command: object) -> object:
    """Sends a request, and blocks until it is answered. Returns the reply or the exception."""
    replies: list[object] = []
    bell = Bell()

    def done(reply: object) -> None:
        replies.append(reply)
        bell.ring()

    host.send(command, done)
    while not replies:
        # Wake up regularly, because the worker cannot stop a thread while it is blocked.
        bell.wait(LOOK_SECS)
    return replies[0]


def resumed(task: ClaimedTask, cluster_id: str = "") -> ClaimedTask:
    """Removes a suffix in `RESUMED_SUFFIXES` from a claimed task's name, and returns the task.

    A task that had such a suffix gets the header `RESUMED_HEADER` instead. The header's value is
    `cluster_id`, which the cache of steps needs.
    """
    if not task.name.endswith(RESUMED_SUFFIXES):
        return task
    headers = {**task.headers, RESUMED_HEADER: cluster_id}
    return task._replace(name=task.name.rpartition("+")[0], headers=headers)
