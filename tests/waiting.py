"""Waiting for a condition, which a test does instead of sleeping for a guessed time.

This module needs only the standard library, so programs in other environments can import it.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import reprlib
import time
from collections.abc import Callable
from typing import Any

# Each pause is this share of the time waited so far, within these bounds. A short wait thus ends
# promptly, and a long one leaves the processor to what it waits for.
PAUSE_SHARE = 0.05
PAUSE_SECS_MIN = 0.002
PAUSE_SECS_MAX = 0.05


class NeverHappened(AssertionError):
    """A condition did not come true in time."""


def until(
    condition: Callable[[], Any],
    what: str = "",
    *,
    within_secs: float = 20.0,
    seen: Callable[[], object] | None = None,
) -> Any:
    """Calls `condition` until its result is true, and returns that result. Raises NeverHappened.

    The error says `what` was awaited, by default the source of the condition. It also shows the
    last result, the variables that the condition reads, and what `seen` returns, such as a log.
    """
    __tracebackhide__ = True
    began = time.monotonic()
    while not (found := condition()):
        waited_secs = time.monotonic() - began
        if waited_secs > within_secs:
            raise NeverHappened(_report(condition, what, within_secs, found, seen))
        time.sleep(_pause_secs(waited_secs))
    assert not inspect.iscoroutine(found), "a coroutine is always true: use until_async"
    return found


async def until_async(
    condition: Callable[[], Any],
    what: str = "",
    *,
    within_secs: float = 15.0,
    seen: Callable[[], object] | None = None,
) -> Any:
    """As `until`, but the event loop goes on, and the time is that of the loop's clock. If the
    condition returns a coroutine, that is awaited."""
    __tracebackhide__ = True
    loop = asyncio.get_running_loop()
    began = loop.time()
    while True:
        found = condition()
        if inspect.iscoroutine(found):
            found = await found
        if found:
            return found
        waited_secs = loop.time() - began
        if waited_secs > within_secs:
            raise NeverHappened(_report(condition, what, within_secs, found, seen))
        await asyncio.sleep(_pause_secs(waited_secs))


def _pause_secs(waited_secs: float) -> float:
    return min(max(PAUSE_SHARE * waited_secs, PAUSE_SECS_MIN), PAUSE_SECS_MAX)


def _report(
    condition: Callable[[], Any],
    what: str,
    within_secs: float,
    found: object,
    seen: Callable[[], object] | None,
) -> str:
    lines = [f"not within {within_secs:g} s: {what or _source_of(condition)}"]
    lines.append(f"last result: {found!r}")
    if inspect.isfunction(condition):
        variables = inspect.getclosurevars(condition).nonlocals
        lines += [f"{name} = {reprlib.repr(value)}" for name, value in variables.items()]
    if seen is not None:
        lines.append(f"last seen: {seen()}")
    return "\n".join(lines)


def _source_of(condition: Callable[[], Any]) -> str:
    if inspect.isfunction(condition):
        with contextlib.suppress(OSError):
            return inspect.getsource(condition).strip()
    return repr(condition)
