"""Helps a workload's asyncio tasks to retry during faults, and detects those that end early."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from taskq.client.leases.contact import is_temporary
from taskq.client.submitting.failures import PipelineFailed
from taskq.errors import TaskqError

PAUSE_SECS = 0.2


async def until_answered[T](call: Callable[[], Awaitable[T]]) -> T:
    """Repeats the call through outages and temporary refusals. Raises any other error."""
    while True:
        try:
            return await call()
        except TaskqError as error:
            if not is_temporary(error):
                raise
        await asyncio.sleep(PAUSE_SECS)


async def outcomes_of(submit_many: Awaitable[list[Any]]) -> list[Any]:
    """Awaits a call of `submit_many`, and returns the handle or the error of each task."""
    try:
        return await submit_many
    except PipelineFailed as failed:
        outcomes = list(failed.handles)
        for failure in failed.failures:
            outcomes.insert(failure.position, failure.error)
        return outcomes


def check(actors: Iterable[asyncio.Task[None]]) -> None:
    """Raises AssertionError where an actor was ended by an error, from that."""
    for actor in actors:
        if actor.done() and not actor.cancelled():
            failure = actor.exception()
            if failure is not None:
                raise AssertionError(f"a client failed: {failure!r}") from failure
