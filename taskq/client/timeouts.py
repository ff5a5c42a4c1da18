"""The error of a wait for a task that has timed out. It says why the task has not ended."""

from __future__ import annotations

from contextlib import suppress

from taskq.client.core import Core
from taskq.commands import DescribeTask
from taskq.errors import TaskqError
from taskq.text.waiting_text import waiting_text

# The question may prolong a wait by at most so many seconds.
ASK_SECONDS = 0.25


async def timed_out(core: Core, task_id: bytes, seconds: float, text: str) -> TimeoutError:
    """The error after a wait of `seconds`. A very short wait is a poll, and costs no question."""
    why = ""
    if seconds >= ASK_SECONDS:
        with suppress(TaskqError):
            details = await core.call(DescribeTask(task_id), ASK_SECONDS)
            why = waiting_text(details.causes[0], details.wall_ms)
    return TimeoutError(f"{text}. {why}" if why else text)
