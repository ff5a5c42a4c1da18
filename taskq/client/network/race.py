"""Races several attempts to connect, as in "Happy Eyeballs" (RFC 8305).

The attempts start at short intervals, so an attempt that hangs barely delays the next. This works
on any event loop.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Sequence

# How long an attempt runs before the next attempt also starts. A node in the same region answers
# within this time, and the delay is short compared with a leader election.
STAGGER_SECONDS = 0.05


class NoneWon(Exception):
    """Raised when every attempt has failed. `errors` has their errors, in the attempts' order."""

    def __init__(self, errors: list[Exception]) -> None:
        super().__init__("; ".join(str(error) or type(error).__name__ for error in errors))
        self.errors = errors


async def race[Result](
    attempts: Sequence[Callable[[], Awaitable[Result]]],
    discard: Callable[[Result], None],
    is_final: Callable[[BaseException], bool] = lambda error: False,
) -> Result:
    """Returns the result of the first attempt that succeeds.

    - `attempts`: each starts when the previous attempt has failed, or has run for
      `STAGGER_SECONDS`.
    - `discard`: called with the result of any other attempt that also succeeds.
    - `is_final`: if this returns true for an attempt's error, that error is raised immediately.

    Raises NoneWon if all attempts fail.
    """
    waiting = deque(enumerate(attempts))
    # The integers in these two dictionaries are positions in `attempts`.
    running: dict[asyncio.Future[Result], int] = {}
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
            for future in done:
                position = running.pop(future)
                error = future.exception()
                if error is None:
                    return future.result()
                if not isinstance(error, Exception) or is_final(error):
                    raise error
                errors[position] = error
    finally:
        await _cancel_all(running, discard)
    raise NoneWon([errors[position] for position in sorted(errors)])


async def _cancel_all[Result](
    running: Collection[asyncio.Future[Result]], discard: Callable[[Result], None]
) -> None:
    for future in running:
        future.cancel()
    for result in await asyncio.gather(*running, return_exceptions=True):
        if not isinstance(result, BaseException):
            discard(result)
