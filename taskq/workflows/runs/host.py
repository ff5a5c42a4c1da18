"""What runs, and above all those of workflows, need from the process in which they run."""

from __future__ import annotations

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
    NEW_STEPS_SUFFIX,
    RESUMED_HEADER,
    STEPS_SUFFIX,
    VALUE_SIZE_MAX,
    StepPage,
    StepsStored,
)
from taskq.results import ClaimedTask
from taskq.workflows.runs.history import Histories

# A claim ends the name of a workflow that has begun with one of these.
RESUMED_SUFFIXES = STEPS_SUFFIX, NEW_STEPS_SUFFIX
# Is called once, from any thread, with the reply to a command or with a TaskqError.
Done = Callable[[Any], None]
Send = Callable[[Any, Done], None]


class Draining(NamedTuple):
    """A reply by which a worker also tells a run that it is shutting down."""

    reply: StepsStored


class Host:
    """The way to the cluster, the clock, chance, and the cache of steps. With `replays`, a run
    ends after each step. Without an `outlet`, what runs write is discarded."""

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
        # Whether a run may let the ends of several children share one wake.
        self.merges_wakes = True
        self.histories = Histories()
        # The cluster's feature level at the last read.
        self.level = 0
        # Its limits at that read, but at least the size up to which runs leave the check to it.
        self.result_size_max = VALUE_SIZE_MAX
        self.payload_size_max = VALUE_SIZE_MAX
        # The queues and names of workflows that this process has told the cluster of.
        self.announced: set[tuple[str, str]] = set()

    def learn(self, page: StepPage) -> None:
        """Keeps what a page of steps says about the cluster."""
        self.level = page.level
        self.result_size_max = max(page.result_size_max, VALUE_SIZE_MAX)
        self.payload_size_max = max(page.payload_size_max, VALUE_SIZE_MAX)


def ask(host: Host, command: Any) -> Any:
    """Sends a request, and blocks until it can return the reply, which may be an exception."""
    replies: list[Any] = []
    bell = Bell()

    def done(reply: Any) -> None:
        replies.append(reply)
        bell.ring()

    host.send(command, done)
    while not replies:
        bell.wait(LOOK_SECS)
    return replies[0]


def resumed(task: ClaimedTask, cluster_id: str = "") -> ClaimedTask:
    """A claimed task under the name of its workflow."""
    if not task.name.endswith(RESUMED_SUFFIXES):
        return task
    headers = {**task.headers, RESUMED_HEADER: cluster_id}
    return task._replace(name=task.name.rpartition("+")[0], headers=headers)
