"""Gives the tasks that a client submits by name the options of their functions.

These coroutines serve every kind of caller (see `core.py`). Only a lookup runs on the connection's
loop. The cache is read, and the tasks are completed, in the caller's thread.
"""

import time
from collections.abc import Sequence
from typing import Any

from taskq.client.calls.batch import LAST_ATTEMPT_SECONDS
from taskq.client.core import Core, on_loop
from taskq.client.submitting.lookups import (
    are_all_plain,
    complete_request,
    completed,
    has_marked_tasks,
    lookups_of,
    names_in,
)
from taskq.client.submitting.marks import Passed
from taskq.errors import TaskqError
from taskq.messages.flow import Submit


async def complete_each(
    core: Core, tasks: list[Any], passed: Sequence[Passed], seconds: float
) -> tuple[list[Any], float]:
    """Returns for each task the task to send or an error, and the rest of the timeout `seconds`.

    An error in `tasks` is passed through. A timeout of 0 stands for the client's own, and stays 0.
    """
    names = names_in(tasks, passed)
    if not names:
        return tasks, seconds
    channel = core.channel
    lookups = lookups_of(channel)
    results = lookups.all_cached(names)
    if results is None:
        began = time.monotonic()
        limit = seconds or channel.timeout
        results = await on_loop(core, lambda _: lookups.find(channel.send, names, limit), limit)
        # Leave time for a reply, or the submit's outcome would be unknown.
        seconds = max(seconds - (time.monotonic() - began), min(seconds, LAST_ATTEMPT_SECONDS))
    if are_all_plain(results):
        return tasks, seconds
    return list(completed(tasks, passed, results)), seconds


async def complete_all(
    core: Core, tasks: list[Submit], passed: Sequence[Passed], seconds: float
) -> tuple[list[Submit], float]:
    """Works like `complete_each`, but raises the first error."""
    tasks, seconds = await complete_each(core, tasks, passed, seconds)
    for task in tasks:
        if isinstance(task, TaskqError):
            raise task
    return tasks, seconds


async def completed_request(core: Core, request: Any, seconds: float | None = None) -> Any:
    """Returns a request in which the marked tasks are completed. Raises as `complete_all` does."""
    if not has_marked_tasks(request):
        return request
    limit = seconds or core.channel.timeout
    return await on_loop(core, lambda _: complete_request(core.channel, request, limit), limit)
