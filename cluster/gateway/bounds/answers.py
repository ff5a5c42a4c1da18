"""Keeps the answers that wait for their clients within a bound of memory.

The size of a reply is known only when it has arrived. If there is no room then, it is dropped
and asked for again when there is. Questions and claims can be repeated, and no other command has a
large reply.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from cluster.gateway.bounds.large_commands import size_of
from cluster.gateway.bounds.memory import Holding, Memory
from taskq.commands import ClaimTask
from taskq.limits import KIB, MIB
from taskq.registry import MESSAGE_OF, Sort

ROOM_SIZE = 64 * MIB
FREE_SIZE = 128 * KIB
# Until it is encoded, a reply counts so many times its size: for itself, its text and a copy.
WEIGHT = 4
# A larger page of a listing is asked for again with a lower limit.
PAGE_SIZE_MAX = 4 * MIB
# How long a question waits for room, and a claim, whose leases run meanwhile. Seconds.
PATIENCE_SECS = 60.0
CLAIM_PATIENCE_SECS = 10.0
# What a field or an item takes, besides its text.
_VALUE_SIZE = 16


def answer_memory() -> Memory:
    """The room for the answers of one port."""
    return Memory("answers", ROOM_SIZE, FREE_SIZE)


async def fitting_reply(ask: Callable[[Any], Awaitable[Any]], command: Any, room: Holding) -> Any:
    """What `ask` returns for a command, once `room` holds its size. Raises what `ask` and
    `Holding.wait` raise."""
    is_claim = type(command) is ClaimTask
    if not is_claim and MESSAGE_OF[type(command)].sort is not Sort.READ:
        return await ask(command)
    loop, latest = asyncio.get_running_loop(), 0.0
    while True:
        reply = await ask(command)
        size = size_of(reply, _VALUE_SIZE)
        if size > PAGE_SIZE_MAX and hasattr(command, "limit") and len(reply[0]) > 1:
            # With a tenth to spare, so that the next try is likely to be the last.
            count = len(reply[0]) * PAGE_SIZE_MAX * 9 // (10 * size)
            command, size = command._replace(limit=max(count, 1)), PAGE_SIZE_MAX
        elif room.take(WEIGHT * size):
            return reply
        del reply
        latest = latest or loop.time() + (CLAIM_PATIENCE_SECS if is_claim else PATIENCE_SECS)
        await room.wait(WEIGHT * size, latest - loop.time())
        if hasattr(command, "wait_ms"):
            command = command._replace(wait_ms=0)
