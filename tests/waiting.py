"""Lets a test wait for a condition, instead of sleeping for a guessed time.

This module needs only the standard library, so programs in other environments can import it.
"""

import asyncio
import contextlib
import inspect
import reprlib
import time
from collections.abc import Callable
from typing import Any

# The pause between polls is this fraction of the time waited so far, within these bounds. A short
# wait thus ends promptly, and a long wait uses little CPU time.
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
    """Polls `condition` until it returns a true value, and returns that value.

        until(node.is_serving, "the node serves", seen=node.log_tail)

    - `what`: describes the condition in the error. It defaults to the condition's source code.
    - `within_secs`: the timeout.
    - `seen`: returns additional details for the error, such as a log.

    Raises NeverHappened after the timeout. The error also shows the condition's last result, and
    the variables in its closure.
    """
    __tracebackhide__ = True
    began = time.monotonic()
    while not (result := condition()):
        waited_secs = time.monotonic() - began
        if waited_secs > within_secs:
            raise NeverHappened(_report(condition, what, within_secs, result, seen))
        time.sleep(_pause_secs(waited_secs))
    assert not inspect.iscoroutine(result), "a coroutine is always true: use until_async"
    return result


async def until_async(
    condition: Callable[[], Any],
    what: str = "",
    *,
    within_secs: float = 15.0,
    seen: Callable[[], object] | None = None,
) -> Any:
    """Polls like `until`, but without blocking the event loop.

    The timeout uses the loop's clock. If `condition` returns a coroutine, that is awaited.
    """
    __tracebackhide__ = True
    loop = asyncio.get_running_loop()
    began = loop.time()
    while True:
        result = condition()
        if inspect.iscoroutine(result):
            result = await result
        if result:
            return result
        waited_secs = loop.time() - began
        if waited_secs > within_secs:
            raise NeverHappened(_report(condition, what, within_secs, result, seen))
        await asyncio.sleep(_pause_secs(waited_secs))


def _pause_secs(waited_secs: float) -> float:
    return min(max(PAUSE_SHARE * waited_secs, PAUSE_SECS_MIN), PAUSE_SECS_MAX)


def _report(
    condition: Callable[[], Any],
    what: str,
    within_secs: float,
    result: object,
    seen: Callable[[], object] | None,
) -> str:
    """Returns the error text for a wait that has timed out."""
    lines = [f"not within {within_secs:g} s: {what or _source_of(condition)}"]
    lines.append(f"last result: {result!r}")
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
