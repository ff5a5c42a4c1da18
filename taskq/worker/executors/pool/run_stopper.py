"""Stops the runs in pool processes, with increasing force."""

import asyncio
from typing import NamedTuple

from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.functions.interruption import CANCELLED_REASON, STOPPING_REASON
from taskq.worker.executors.pool import pipe
from taskq.worker.executors.pool.pool_process import PoolProcess


class Stop(NamedTuple):
    """A stop that is in progress."""

    reason: str
    stages: asyncio.Task[None]  # runs `RunStopper._stop`


class RunStopper:
    """Cancels a run, then raises RunStopped in it, and finally kills its process.

    `grace_secs` is the time between these stages.
    """

    def __init__(self, grace_secs: float) -> None:
        self._grace_secs = grace_secs
        self.stopping: dict[int, Stop] = {}  # the stops in progress, by token

    def begin(self, process: PoolProcess, token: int, reason: str) -> None:
        """Begins to stop a run. Call `call_off` when the run ends.

        An empty `reason` means an ordinary cancellation, which gets a grace period first. Any other
        reason is a shutdown or an exceeded time limit.
        """
        stages = asyncio.ensure_future(self._stop(process, token, reason))
        self.stopping[token] = Stop(reason, stages)

    def call_off(self, token: int) -> bool:
        """Skips the remaining stages for a run. Returns whether the run was being stopped."""
        stopping = self.stopping.pop(token, None)
        if stopping is not None:
            stopping.stages.cancel()
        return stopping is not None

    async def _stop(self, process: PoolProcess, token: int, reason: str) -> None:
        process.send([pipe.CANCEL, token, reason or CANCELLED_REASON])
        if not reason:
            await real_sleep_async(self._grace_secs)
        process.interrupt(token)
        await real_sleep_async(self._grace_secs)
        is_timeout = reason not in ("", STOPPING_REASON)  # neither a cancellation nor a shutdown
        process.timeout_reason = reason if is_timeout else ""
        process.kill()
