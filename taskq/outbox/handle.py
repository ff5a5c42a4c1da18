"""Lets the handle that `outbox.add` returns wait for its task to reach the cluster.

At first, such a task is only a row in the application's database. The cluster learns of it some
time after the commit. So the handle polls for the task before it waits for the result.
"""

import asyncio
import math
import time
from contextlib import suppress
from functools import lru_cache
from uuid import UUID

from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.core import Core, finish, switch, thread_core
from taskq.client.handle import BlockingClient, Source
from taskq.client.network.channel import Channel
from taskq.client.result import stall_of_wait, time_left, wait_for_result
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.client.submitting.marks import may_have_key
from taskq.commands import QueryStatus
from taskq.errors import ErrorCode, NotFound
from taskq.messages.flow import Submit
from taskq.outbox.delivery import find_submit
from taskq.outbox.entries import subject_of

# The pause between two polls doubles from the minimum to the maximum.
_PAUSE_SECS_MIN = 0.005
_PAUSE_SECS_MAX = 0.25
# Among the handles that have reached the maximum pause, only this many poll at a time.
_POLLING_COUNT_MAX = 50


@lru_cache(maxsize=1)
def _turns(_loop: asyncio.AbstractEventLoop) -> asyncio.Semaphore:
    """Returns the semaphore that limits polling.

    `_loop` is only the cache's key. A forked process has a new loop, and so gets a new semaphore.
    """
    return asyncio.Semaphore(_POLLING_COUNT_MAX)


class InOutbox(Source):
    """Tracks, on behalf of a handle, a task that was submitted through the outbox.

    A submit *joins* an existing task if that task already holds its unique key. `task_id` starts as
    the submit's own id, and changes to the existing task's id once a join is discovered.
    """

    def __init__(self, task: Submit) -> None:
        assert task.id is not None
        super().__init__(task.id)
        self.submit_id = task.id
        self.queue = task.queue
        # Outbox rows with the same subject are sent in order. Signals to this task reuse its
        # subject, so that they cannot overtake the task.
        self.subject = subject_of(task)
        self.may_join = may_have_key(task)
        self._has_arrived = False

    def __hash__(self) -> int:
        return hash(self.submit_id)

    async def prepare(self, core: Core, method: str) -> None:
        """Checks whether the submit has joined another task, without waiting for it to arrive."""
        if self.may_join and not self._has_arrived:
            # `switch` runs a coroutine on the client's event loop. `stall` limits how long that
            # loop may be unresponsive.
            stall = stall_of_wait(core, math.inf)
            self._has_arrived = await switch(core, self._is_in_cluster(core.channel), stall)

    async def arrive(self, core: Core, timeout: Duration | None) -> Duration | None:  # noqa: ASYNC109
        """Waits until the cluster has the task, and returns the remainder of `timeout`."""
        if self._has_arrived:
            return timeout
        secs = math.inf if timeout is None else seconds_of(timeout, "timeout")
        deadline = time.monotonic() + secs
        await switch(core, self._wait(core.channel, secs), stall_of_wait(core, secs))
        # A timeout of 0 means a single poll. Like an unlimited timeout, it is returned unchanged.
        has_deadline = 0 < secs < math.inf
        return time_left(deadline) if has_deadline else timeout

    def result(self, client: BlockingClient, timeout: Duration | None) -> bytes | None:
        """Waits for the task to arrive and to end, and returns its stored result."""
        began = time.monotonic()
        core = thread_core(client)
        # `finish` runs a coroutine to completion in the calling thread.
        finish(self.arrive(core, timeout))
        return finish(wait_for_result(core, self.task_id, timeout, began))

    async def _is_in_cluster(self, channel: Channel) -> bool:
        """Returns whether the cluster has the task. Updates the task's id after a join."""
        if self.may_join:
            found = await find_submit(channel, self.submit_id, self.queue, channel.timeout)
            self._task_id, self._joined = found or (self.submit_id, False)
            return found is not None
        try:
            await channel.send(QueryStatus(self.submit_id, wait_ms=0, with_result=False))
        except NotFound:
            return False
        return True

    async def _wait(self, channel: Channel, secs: float) -> None:
        """Waits up to `secs` for the task to arrive, or raises TimeoutError. With 0, it polls once.

        A task whose transaction was rolled back never arrives. So even an unlimited wait ends after
        the client's timeout, and then raises NotFound.
        """
        text = (
            f"task {UUID(bytes=self.submit_id)} has not arrived from the outbox: its"
            " transaction is open or was rolled back, or its row is stuck"
        )
        if secs == math.inf:
            if await self._poll(channel, channel.timeout):
                return
            raise NotFound(ErrorCode.NOT_FOUND.value, text)
        with suppress(TimeoutError):
            # This timeout also interrupts a request that the cluster does not answer. With
            # `secs=0` the timeout is turned off, so that the single poll can finish.
            async with asyncio.timeout(secs or None):
                if await self._poll(channel, secs):
                    return
        raise TimeoutError(f"{text}, or the cluster does not answer" if secs else text)

    async def _poll(self, channel: Channel, secs: float) -> bool:
        """Polls for up to `secs` seconds, and returns whether the task has arrived."""
        deadline = time.monotonic() + secs
        pause = _PAUSE_SECS_MIN
        while not (self._has_arrived or await self._is_in_cluster(channel)):
            secs_left = deadline - time.monotonic()
            if secs_left <= 0:
                return False
            if pause < _PAUSE_SECS_MAX:
                await real_sleep_async(min(pause, secs_left))
            else:
                await self._poll_in_turns(channel, secs_left)
            pause = min(2 * pause, _PAUSE_SECS_MAX)
        self._has_arrived = True
        return True

    async def _poll_in_turns(self, channel: Channel, secs: float) -> None:
        """Polls for up to `secs` seconds, taking turns with the other handles.

        After an unsuccessful poll, a handle keeps the semaphore while it sleeps. That limits the
        request rate even for thousands of handles. After a successful poll, the handle releases the
        semaphore at once, so the limit does not slow down handles whose tasks have arrived.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(secs):
                while not self._has_arrived:
                    async with _turns(asyncio.get_running_loop()):
                        self._has_arrived = await self._is_in_cluster(channel)
                        if not self._has_arrived:
                            await real_sleep_async(_PAUSE_SECS_MAX)
