"""Protects a future from the cancellation of the task that waits for it."""

import asyncio


async def shielded[Result](future: asyncio.Future[Result]) -> Result:
    """Returns a future's result. If the caller is cancelled, the future continues.

    Use this instead of `asyncio.shield` if the future may fail after the cancellation. From Python
    3.14 on, `asyncio.shield` logs such a failure as an error.
    """
    if not future.done():
        await asyncio.wait([future])
    return future.result()
