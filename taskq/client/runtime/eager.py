"""Lets an eager test broker run tasks in the thread of the code that has submitted them.

The broker itself cannot do that, because it receives requests in a background thread. The clients
therefore call the functions here, which do nothing unless a test has switched `Broker.eager` on.
`taskq/testing/eager.py` has the broker's side.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Protocol

from taskq.client.runtime.current_run import current_run
from taskq.client.runtime.loop_thread import loop_thread


class EagerBroker(Protocol):
    """The part of the test broker that clients call.

    `channel` is the calling client's channel, by which the broker finds the caller's app.
    """

    @property
    def entry_count(self) -> int:
        """The number of changes that the broker has made to its state."""

    def run_ready(self, channel: object, since: int) -> None:
        """Runs the ready tasks. `since` is the `entry_count` from before they were submitted."""

    async def run_ready_async(self, channel: object, since: int) -> None:
        """The async version of `run_ready`."""

    def run_until_ended(self, channel: object, task_id: bytes, seconds: float) -> None:
        """Runs tasks and moves the clock, until a task has ended or `seconds` have passed."""

    async def run_until_ended_async(self, channel: object, task_id: bytes, seconds: float) -> None:
        """The async version of `run_until_ended`."""


# The eager brokers of this process. Only the last one runs tasks.
brokers: list[EagerBroker] = []
_is_paused = ContextVar("taskq_eager_paused", default=False)


@contextmanager
def paused() -> Iterator[None]:
    """Keeps the requests in a `with` block from running tasks."""
    token = _is_paused.set(True)
    try:
        yield
    finally:
        _is_paused.reset(token)


def is_on() -> bool:
    """Returns whether the caller's requests run the tasks that they make ready.

    A task's own requests do not. The tasks that it submits run after it has ended.
    """
    if not brokers:
        return False
    return not _is_paused.get() and current_run.get(None) is None and not _is_on_client_loop()


def _is_on_client_loop() -> bool:
    """Returns whether the caller runs on the clients' background loop, which must never wait."""
    loop = asyncio._get_running_loop()
    return loop is not None and loop_thread().runs(loop)


async def run_after[Reply](
    channel: object, request: Callable[[], Awaitable[Reply]], blocks: bool
) -> Reply:
    """Awaits `request()`, runs the tasks that it has made ready, and returns its reply.

    Call this only if `is_on()`. If `blocks` is true, the coroutine never suspends.
    """
    broker = brokers[-1]
    since = broker.entry_count
    with paused():
        reply = await request()
    if broker.entry_count == since:
        return reply
    if blocks:
        broker.run_ready(channel, since)
    else:
        await broker.run_ready_async(channel, since)
    return reply


@contextmanager
def running_afterwards(channel: object = None) -> Iterator[None]:
    """Runs the tasks that a `with` block makes ready when the block ends, and not earlier."""
    if not is_on():
        yield
        return
    broker = brokers[-1]
    since = broker.entry_count
    with paused():
        yield
    if broker.entry_count != since:
        broker.run_ready(channel, since)


def run_ready(channel: object) -> None:
    """Runs the tasks that were sent without `run_after`, such as those of a pipeline."""
    if is_on():
        brokers[-1].run_ready(channel, brokers[-1].entry_count)


async def run_ready_async(channel: object) -> None:
    """The async version of `run_ready`."""
    if is_on():
        await brokers[-1].run_ready_async(channel, brokers[-1].entry_count)


async def run_until_ended(channel: object, task_id: bytes, seconds: float, blocks: bool) -> None:
    """Lets the broker end a task for which the caller is about to wait up to `seconds`.

    Raises TimeoutError if the task would not end in that time. If `blocks` is true, the coroutine
    never suspends.
    """
    if not brokers or _is_on_client_loop():
        return
    if blocks:
        brokers[-1].run_until_ended(channel, task_id, seconds)
    else:
        await brokers[-1].run_until_ended_async(channel, task_id, seconds)
