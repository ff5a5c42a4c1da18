"""Tries several ways to a connection. A silent one delays the next only for a moment (RFC 8305,
"Happy Eyeballs"). It works on every event loop."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import TypeVar

Won = TypeVar("Won")

# How long an attempt may take before the next one starts as well. A node in the same region answers
# in less, and it is short compared with an election.
STAGGER_SECONDS = 0.05


class NoneWon(Exception):
    """Every attempt failed. `errors` has the error of each, in the order of the attempts."""

    def __init__(self, errors: list[Exception]) -> None:
        super().__init__("; ".join(str(error) or type(error).__name__ for error in errors))
        self.errors = errors


async def race(
    attempts: Sequence[Callable[[], Awaitable[Won]]],
    discard: Callable[[Won], None],
    is_final: Callable[[BaseException], bool] = lambda error: False,
) -> Won:
    """The result of the first attempt that succeeds. An attempt starts when the one before has
    failed or has taken `STAGGER_SECONDS`.

    `discard` is called with the results of slower attempts. Raises NoneWon, or the error of one
    attempt if `is_final` says that it holds for all.
    """
    waiting = deque(enumerate(attempts))
    running: dict[asyncio.Future[Won], int] = {}
    errors: dict[int, Exception] = {}
    try:
        while waiting or running:
            if waiting:
                position, attempt = waiting.popleft()
                running[asyncio.ensure_future(attempt())] = position
            pause = STAGGER_SECONDS if waiting else None
            done, _ = await asyncio.wait(
                running, timeout=pause, return_when=asyncio.FIRST_COMPLETED
            )
            for one in done:
                position = running.pop(one)
                error = one.exception()
                if error is None:
                    return one.result()
                if not isinstance(error, Exception) or is_final(error):
                    raise error
                errors[position] = error
    finally:
        await _call_off(running, discard)
    raise NoneWon([errors[position] for position in sorted(errors)])


async def _call_off(
    running: Collection[asyncio.Future[Won]], discard: Callable[[Won], None]
) -> None:
    for one in running:
        one.cancel()
    for late in await asyncio.gather(*running, return_exceptions=True):
        if not isinstance(late, BaseException):
            discard(late)
