"""Sleep functions that a program's tests cannot patch by accident.

Tests often patch `time.sleep` or `asyncio.sleep` to skip the pauses in their own code. Such a patch
applies to the whole process, so taskq's loops would spin, and the mock would count their calls. All
of taskq except its command line therefore sleeps through this module.

This module does not simply save `time.sleep` and `asyncio.sleep` when it is imported, because they
may already be patched by then.
"""

import asyncio.tasks

from taskq.client.runtime.green import green_sleep
from taskq.client.runtime.loop_thread import Bell

# Patching `asyncio.sleep` leaves the original function available as `asyncio.tasks.sleep`.
# Do not reimplement it: taskq's workflow engine recognizes a sleeping coroutine by the timer
# callback that asyncio's own function schedules.
real_sleep_async = asyncio.tasks.sleep


def real_sleep(seconds: float) -> None:
    """Blocks the calling thread or greenlet, as `time.sleep` does."""
    sleep = green_sleep()
    if sleep is None:
        Bell().wait(seconds)  # Nobody rings this bell, so the wait lasts for the full time.
    else:
        sleep(seconds)
