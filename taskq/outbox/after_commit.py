"""Sends new outbox rows in the background, from the process that has just committed them.

A separate relay sends every row to the cluster and deletes it, and the cluster ignores duplicates.
This module only reduces latency, so it may skip any row.

A row's *subject* identifies its task or unique key. Rows with the same subject are sent in order.

A framework may report a commit even for a row that was rolled back. The rows are therefore read
back before they are sent. That read must not use the isolation level "serializable", because it
would then conflict with concurrent inserts.
"""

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
from taskq.client.runtime import eager
from taskq.client.runtime.loop_thread import loop_thread
from taskq.errors import TaskqError
from taskq.outbox.delivery import Delivery
from taskq.outbox.rounds import flush_table
from taskq.outbox.table import BATCH_COUNT, POSTGRESQL, Inserted, Row, RowState, Table
from taskq.warning import warn_once

_log = logging.getLogger("taskq.outbox")

# A row counts as stuck after this many seconds. Warnings about it repeat at the same interval.
STUCK_SECS = 60.0
# At most this many rows of one transaction are sent.
_ROW_COUNT_MAX = 100
# The rows of at most this many transactions are being sent at a time.
_SENDING_COUNT_MAX = 32
# On PostgreSQL, this process sends at most this many rows of one subject. Reading a row back
# searches for earlier rows of its subject. That search can become slow for a frequent subject,
# because PostgreSQL keeps deleted rows while a long transaction, such as a dump, is open.
_REPEAT_COUNT_MAX = 100
# To bound memory, the counts per subject are cleared when there are this many subjects.
_SUBJECT_COUNT_MAX = 10_000
# How long an exiting program waits for the sends that are in progress.
_EXIT_SECS = 1.0

# The sends that are in progress.
_sending: set[asyncio.Task[None]] = set()
# How many rows this process has added for each subject.
_repeats: Counter[str] = Counter()


class AddedRows:
    """Collects the rows that one connection or session adds, to send them after the commit."""

    # The monotonic time at which this process next checks that a relay is running.
    _next_check = 0.0
    # The id of this process's newest row at the last check. The initial value is above all ids, so
    # that the `min` in `_check_relay` ignores it.
    _checked_id = 2**63

    def __init__(self) -> None:
        self._rows: dict[Client, deque[Inserted]] = {}

    def note(self, client: Client, row: Inserted) -> None:
        """Remembers a new row, and the client that should send it."""
        self._rows.setdefault(client, deque(maxlen=_ROW_COUNT_MAX)).append(row)

    def __bool__(self) -> bool:
        return bool(self._rows)

    @property
    def is_serializable(self) -> bool:
        """Whether the connection may be serializable. If so, lower its isolation before `send`."""
        return any(row.is_serializable for rows in self._rows.values() for row in rows)

    def take(self) -> dict[Client, deque[Inserted]]:
        """Removes and returns the collected rows."""
        rows = self._rows
        self._rows = {}
        return rows

    def send(self, table: Table) -> None:
        """Reads the collected rows back, and starts sending them. Call it after the commit."""
        for client, added in self.take().items():
            if eager.brokers:
                # A test has no relay, and expects the tasks as soon as the commit has returned.
                flush_table(table, client)
                continue
            if table.dialect == POSTGRESQL:
                ids = [row.id for row in added if _is_within_repeat_limit(row.subject)]
            else:
                ids = [row.id for row in added]
            rows = table.own(ids) if ids else []
            if rows:
                _wait_at_exit()
                # An empty `Context` keeps the caller's context variables out of the send.
                loop_thread().call_soon(partial(Context().run, _begin, client, rows))
            self._check_relay(table, added[-1].id)

    def send_in_autocommit(self, table: Table) -> None:
        """Calls `send` on a connection in autocommit mode, at a safe isolation level."""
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
        """Periodically warns if an old row suggests that no relay is running.

        `row_id` is the row that this process has just added.
        """
        if time.monotonic() >= cls._next_check:
            # A search from id 0 could scan many deleted rows. Search near the row of the previous
            # check, which a relay should have sent by now. On the first check, use the new row.
            reference_id = min(cls._checked_id, row_id)
            # Start one batch of rows earlier, so that even the first check can find older rows.
            search_after_id = reference_id - BATCH_COUNT
            cls._next_check = time.monotonic() + STUCK_SECS
            cls._checked_id = row_id
            oldest = table.first(RowState.NEW, search_after_id)
            if oldest is not None and oldest.age > STUCK_SECS:
                _log.warning("A row of the outbox is %d s old. Is a relay running?", oldest.age)


def leave_to_relay(error: Exception) -> None:
    """Logs that the new rows could not be read back, so that only the relay will send them.

    Each reason is logged only once, because the read may fail after every commit. For example, the
    table may be visible only through a `search_path` that the application sets for each
    transaction.
    """
    reason = str(error).partition("\n")[0]
    warn_once(_log, f"The new rows of the outbox are left to the relay: {reason}")


def _is_within_repeat_limit(subject: str) -> bool:
    """Counts a row of this subject, and returns whether the count is within the limit."""
    if len(_repeats) >= _SUBJECT_COUNT_MAX:
        _repeats.clear()
    _repeats[subject] += 1
    return _repeats[subject] <= _REPEAT_COUNT_MAX


def _begin(client: Client, rows: list[Row]) -> None:
    """Starts sending rows, unless too many sends are in progress. Runs on the client's loop."""
    if len(_sending) < _SENDING_COUNT_MAX:
        task = asyncio.ensure_future(Delivery(client.core.channel).send(rows))
        _sending.add(task)
        task.add_done_callback(_sending.discard)


async def _all_sent() -> None:
    if _sending:
        await asyncio.wait(_sending, timeout=_EXIT_SECS)


@cache
def _wait_at_exit() -> None:
    """Registers, once, an exit handler that waits for the sends in progress.

    Exit handlers run in reverse order. Registering this one late makes it run before apps close
    their clients.
    """
    atexit.register(_finish)


def _finish() -> None:
    with suppress(TaskqError, RuntimeError):
        loop_thread().run(_all_sent())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_sending.clear)
