"""The size limit of a value, which depends on the cluster's feature level and settings."""

from __future__ import annotations

import os

from taskq.errors import NotFound, StaleToken
from taskq.functions.context import TaskContext, state_of
from taskq.functions.output import TEXT_SIZE_MAX
from taskq.messages import sealed
from taskq.messages.output import LARGE_VALUES, NAMED_VALUE_SIZE_MAX
from taskq.workflows.runs.host import Host
from taskq.workflows.runs.size_limits import read_limits


def value_size_max(context: TaskContext, size: int) -> int:
    """Returns the limit for a value of this run that has `size` bytes of JSON. It may have to ask
    the cluster, so call it only for a value above `TEXT_SIZE_MAX`."""
    tasks = context.batch or [context]
    is_encrypted = any(state_of(task).key is not None for task in tasks)
    overhead = sealed.OVERHEAD if is_encrypted else 0
    host = state_of(tasks[0]).host
    if not isinstance(host, Host) or host.outlet is None or host.outlet.process != os.getpid():
        return NAMED_VALUE_SIZE_MAX - overhead  # a direct call or a forked process sends nothing
    if host.level < LARGE_VALUES or size + overhead > host.result_size_max:
        reply = read_limits(host, tasks[0])
        if isinstance(reply, StaleToken | NotFound):
            return NAMED_VALUE_SIZE_MAX - overhead  # the lease is lost, so no write counts
    if host.level < LARGE_VALUES:
        return TEXT_SIZE_MAX
    return min(host.result_size_max, NAMED_VALUE_SIZE_MAX) - overhead
