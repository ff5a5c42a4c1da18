"""Waits for a future that goes on if the waiting task is cancelled."""

from __future__ import annotations

import asyncio
from typing import TypeVar

Result = TypeVar("Result")


async def shielded(future: asyncio.Future[Result]) -> Result:
    """Like `asyncio.shield`, which from Python 3.14 on logs an error if the future fails after the
    cancellation. Use it where such a failure is expected."""
    if not future.done():
        await asyncio.wait([future])
    return future.result()
