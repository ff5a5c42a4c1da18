"""Adds an explanation to the TimeoutError of a wait for a task.

The client asks the cluster why the task has not ended, and appends the answer to the message.
"""

import asyncio
import math
import time
from collections.abc import Iterator
from contextlib import contextmanager

from taskq.client.core import Core
from taskq.commands import DescribeTask
from taskq.errors import TaskqError
from taskq.text.waiting_text import waiting_text

# The timeout of the query for the explanation. Waits that are shorter than this get no explanation.
ASK_SECONDS = 0.25


async def timed_out(core: Core, task_id: bytes, seconds: float, text: str) -> TimeoutError:
    """Returns the TimeoutError for a wait of `seconds` that has already expired.

    The error's message is `text`, followed by the explanation if there is one.
    """
    if seconds >= ASK_SECONDS:
        text += await _explanation(core, task_id)
    return TimeoutError(text)


@contextmanager
def explaining(core: Core, task_id: bytes, seconds: float, deadline: float) -> Iterator[None]:
    """Adds the explanation to a TimeoutError that the `with` block raises.

    `seconds` is the length of the wait, and `deadline` is its end as a value of `time.monotonic()`.
    The query is sent shortly before the deadline, so that it does not delay the error.
    """
    if seconds < ASK_SECONDS or seconds == math.inf:
        yield
        return
    loop = asyncio.get_running_loop()
    query: asyncio.Task[str] | None = None

    def start_query() -> None:
        nonlocal query
        query = loop.create_task(_explanation(core, task_id))

    delay = deadline - time.monotonic() - ASK_SECONDS
    timer = loop.call_later(delay, start_query)
    try:
        yield
    except TimeoutError as error:
        if query is not None and query.done():
            error.args = (f"{error}{query.result()}",)
        raise
    finally:
        timer.cancel()
        if query is not None:
            query.cancel()


async def _explanation(core: Core, task_id: bytes) -> str:
    """Returns the text to append. It is empty if the task has ended or the query fails."""
    try:
        details = await core.call(DescribeTask(task_id), ASK_SECONDS)
    except TaskqError:
        return ""
    reason = waiting_text(details.causes[0], details.wall_ms)
    return f". {reason}" if reason else ""
