"""Puts off a submit until the open transactions of all databases are committed."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from django.db import connections
from django.db.transaction import TransactionManagementError


def after_commit(act: Callable[[], None]) -> None:
    """Acts once, after the last commit; at once if no transaction is open. After a rollback in any
    of the databases it never acts.

    A `TestCase` holds a transaction open in each of its databases, and never commits. There the
    callbacks of one database are enough, as `captureOnCommitCallbacks` runs those of one.
    """
    waiting: dict[Any, Callable[[], None]] = {}

    def committed(connection: Any) -> None:
        if waiting.pop(connection, None) and all(_stands_in_test(*one) for one in waiting.items()):
            waiting.clear()
            act()

    for connection in connections.all(initialized_only=True):
        if connection.in_atomic_block:
            waiting[connection] = functools.partial(committed, connection)
            connection.on_commit(waiting[connection])
    if not waiting:
        act()


def open_blocks() -> dict[Any, int]:
    """How many `atomic` blocks are open on each of this thread's connections."""
    return {one: len(one.atomic_blocks) for one in connections.all(initialized_only=True)}


def roll_back_to(before: dict[Any, int]) -> TransactionManagementError | None:
    """Rolls back the blocks that were opened since `open_blocks`. If there were any, returns the
    error that says so."""
    error = None
    for connection, count in open_blocks().items():
        for block in reversed(connection.atomic_blocks[before.get(connection, 0) : count]):
            error = TransactionManagementError(
                f"the task left an atomic block open on the database {connection.alias!r}, so its "
                "changes were rolled back; use `with transaction.atomic():`"
            )
            block.__exit__(type(error), error, None)
    return error


def _stands_in_test(connection: Any, callback: Callable[[], None]) -> bool:
    """Whether a `TestCase` holds the transaction, and no rollback has dropped the callback."""
    in_test = any(block._from_testcase for block in connection.atomic_blocks)
    return in_test and any(callback in entry for entry in connection.run_on_commit)
