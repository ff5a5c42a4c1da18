"""Puts off a submit until the open transactions of all databases are committed."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from django.db import connections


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


def _stands_in_test(connection: Any, callback: Callable[[], None]) -> bool:
    """Whether a `TestCase` holds the transaction, and no rollback has dropped the callback."""
    in_test = any(block._from_testcase for block in connection.atomic_blocks)
    return in_test and any(callback in entry for entry in connection.run_on_commit)
