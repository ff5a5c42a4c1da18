"""The error of a wait for a task that has timed out. It says why the task has not ended."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Iterator
from contextlib import contextmanager

from taskq.client.core import Core
from taskq.commands import DescribeTask
from taskq.errors import TaskqError
from taskq.text.waiting_text import waiting_text

# The time-out of the question. A shorter wait is a poll, and costs no question.
ASK_SECONDS = 0.25


async def timed_out(core: Core, task_id: bytes, seconds: float, text: str) -> TimeoutError:
    """The error after a wait of `seconds`, which the node itself has ended."""
    return TimeoutError(text + (await _why(core, task_id) if seconds >= ASK_SECONDS else ""))


@contextmanager
def explaining(core: Core, task_id: bytes, seconds: float, deadline: float) -> Iterator[None]:
    """Adds the cause to a TimeoutError of the block without delaying it: the question is sent
    shortly before the `deadline`, a time of `time.monotonic`."""
    if not ASK_SECONDS <= seconds < math.inf:
        yield
        return
    loop = asyncio.get_running_loop()
    asked: list[asyncio.Task[str]] = []
    delay = deadline - time.monotonic() - ASK_SECONDS
    timer = loop.call_later(delay, lambda: asked.append(loop.create_task(_why(core, task_id))))
    try:
        yield
    except TimeoutError as error:
        if asked and asked[0].done():
            error.args = (f"{error}{asked[0].result()}",)
        raise
    finally:
        timer.cancel()
        if asked:
            asked[0].cancel()


async def _why(core: Core, task_id: bytes) -> str:
    """The end of the message; empty if the task has ended, or the cluster does not tell at once."""
    try:
        details = await core.call(DescribeTask(task_id), ASK_SECONDS)
    except TaskqError:
        return ""
    why = waiting_text(details.causes[0], details.wall_ms)
    return why and f". {why}"
