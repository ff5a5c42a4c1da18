"""Sends the rows of a transaction from the process that has committed it, without waiting.

This only saves time. The rows stay in the table, and a relay sends them again and deletes them. A
framework may report a commit for a row that was rolled back, so the rows are read back first.
That is never done in a serializable transaction, where a read conflicts with the inserts of others.
"""

from __future__ import annotations

import asyncio
import atexit
import logging
import os
import time
from collections import Counter, deque
from contextlib import suppress
from contextvars import Context
from functools import cache, partial

from taskq.client import Client
from taskq.client.runtime.loop_thread import loop_thread
from taskq.errors import TaskqError
from taskq.outbox.delivery import Delivery
from taskq.outbox.table import BATCH_COUNT, POSTGRESQL, Inserted, Row, RowState, Table
from taskq.warning import warn_once

_log = logging.getLogger("taskq.outbox")

# A row is stuck after so many seconds, and the log says so at this interval.
STUCK_SECS = 60.0
# Beyond these, rows are left to the relay: those of one transaction, and transactions under way.
_ROW_COUNT_MAX = 100
_SENDING_COUNT_MAX = 32
# So are the further rows of a unique key that comes so often. While a dump is open,
# the search for an earlier row of a key passes all of its deleted rows.
_REPEAT_COUNT_MAX = 100
# The counts begin anew when they are of so many subjects.
_SUBJECT_COUNT_MAX = 10_000
# How long a program that ends waits for what is under way.
_EXIT_SECS = 1.0

_sending: set[asyncio.Task[None]] = set()
_repeats: Counter[str] = Counter()


class AddedRows:
    """The latest rows that one connection or session has added."""

    # When this process next checks that a relay runs, and its latest id at the last check.
    _next_check = 0.0
    _checked_id = 2**63

    def __init__(self) -> None:
        self._rows: dict[Client, deque[Inserted]] = {}

    def note(self, client: Client, row: Inserted) -> None:
        """A row was added."""
        self._rows.setdefault(client, deque(maxlen=_ROW_COUNT_MAX)).append(row)

    def __bool__(self) -> bool:
        return bool(self._rows)

    @property
    def is_serializable(self) -> bool:
        """Whether the caller of `send` must choose a lower isolation level."""
        return any(row.is_serializable for rows in self._rows.values() for row in rows)

    def take(self) -> dict[Client, deque[Inserted]]:
        """Forgets the rows, and returns them."""
        rows, self._rows = self._rows, {}
        return rows

    def send(self, table: Table) -> None:
        """Starts to send the rows that exist. Call it after the commit."""
        for client, added in self.take().items():
            ids = [row.id for row in added if table.dialect != POSTGRESQL or _is_rare(row.subject)]
            if ids and (rows := table.own(ids)):
                _wait_at_exit()
                loop_thread().call_soon(partial(Context().run, _begin, client, rows))
            self._check_relay(table, added[-1].id)

    def send_in_autocommit(self, table: Table) -> None:
        """`send` for a connection on which a read begins no transaction."""
        if not self.is_serializable:
            self.send(table)
            return
        try:
            table.run("BEGIN ISOLATION LEVEL READ COMMITTED")
            self.send(table)
        finally:
            table.run("COMMIT")

    @classmethod
    def _check_relay(cls, table: Table, row_id: int) -> None:
        """Looks only at recent ids, so that it does not pass all rows that a dump keeps."""
        if time.monotonic() >= cls._next_check:
            after = min(cls._checked_id, row_id) - BATCH_COUNT
            cls._next_check, cls._checked_id = time.monotonic() + STUCK_SECS, row_id
            _, age = table.first(RowState.NEW, after) or (0, 0.0)
            if age > STUCK_SECS:
                _log.warning("A row of the outbox is %d s old. Is a relay running?", age)


def leave_to_relay(error: Exception) -> None:
    """The rows could not be read back. After `SET LOCAL search_path`, that is so at each commit."""
    reason = str(error).partition("\n")[0]
    warn_once(_log, f"The new rows of the outbox are left to the relay: {reason}")


def _is_rare(subject: str) -> bool:
    if len(_repeats) >= _SUBJECT_COUNT_MAX:
        _repeats.clear()
    _repeats[subject] += 1
    return _repeats[subject] <= _REPEAT_COUNT_MAX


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
