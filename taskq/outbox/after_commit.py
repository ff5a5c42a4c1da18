"""Sends the rows of a transaction from the process that has committed it, without waiting.

This only saves time. The rows stay in the table, and a relay sends them again and deletes them. A
framework may report a commit for a row that was rolled back, so the rows are read back first.
"""

from __future__ import annotations

import asyncio
import atexit
import logging
import os
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import cache, partial

from taskq.client import Client
from taskq.client.runtime.loop_thread import loop_thread
from taskq.errors import TaskqError
from taskq.outbox.delivery import Delivery
from taskq.outbox.table import Row, State, Table

_log = logging.getLogger("taskq.outbox")

# A row is stuck after so many seconds, and the log says so at this interval.
STUCK_SECS = 60.0
# Beyond these, rows are left to the relay: those of one transaction, and transactions under way.
_ROW_COUNT_MAX = 100
_SENDING_COUNT_MAX = 32
# How long a program that ends waits for what is under way.
_EXIT_SECS = 1.0

_sending: set[asyncio.Task[None]] = set()


class Added:
    """The latest rows that one connection or session has added."""

    _next_check = 0.0

    def __init__(self) -> None:
        self._ids: dict[Client, deque[int]] = {}

    def note(self, client: Client, row_id: int) -> None:
        """A row was added."""
        self._ids.setdefault(client, deque(maxlen=_ROW_COUNT_MAX)).append(row_id)

    def __bool__(self) -> bool:
        return bool(self._ids)

    def take(self) -> dict[Client, deque[int]]:
        """Forgets the rows, and returns their ids."""
        ids, self._ids = self._ids, {}
        return ids

    def read(self, table: Table) -> Callable[[], None]:
        """Reads the rows that still exist. Returns what sends them once they are committed."""
        rows = {client: table.own(ids) for client, ids in self.take().items()}
        if time.monotonic() >= Added._next_check:
            Added._next_check = time.monotonic() + STUCK_SECS
            _, age = table.first(State.NEW) or (0, 0.0)
            if age > STUCK_SECS:
                _log.warning("The oldest row of the outbox is %d s old. Is a relay running?", age)
        return partial(_send_soon, rows)


def _send_soon(rows: dict[Client, list[Row]]) -> None:
    for client, some in rows.items():
        if some:
            _wait_at_exit()
            loop_thread().call_soon(partial(Context().run, _begin, client, some))


def _begin(client: Client, rows: list[Row]) -> None:
    if len(_sending) < _SENDING_COUNT_MAX:
        task = asyncio.ensure_future(Delivery(client.core.channel).send(rows))
        _sending.add(task)
        task.add_done_callback(_sending.discard)


async def _all_sent() -> None:
    if _sending:
        await asyncio.wait(_sending, timeout=_EXIT_SECS)


@cache
def _wait_at_exit() -> None:
    """Registered late, so that it runs before apps close their clients."""
    atexit.register(_finish)


def _finish() -> None:
    with suppress(TaskqError, RuntimeError):
        loop_thread().run(_all_sent())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_sending.clear)
