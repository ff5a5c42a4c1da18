"""Restricts queries to the queues and workers that an API key may see, its *scope*.

An unrestricted key has the scope None. Anything outside a scope is treated as if it did not exist.
Log entries carry no API keys, so command handlers never receive a scope.
"""

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Protocol

# Sorts after every character of a name, so `prefix + BEHIND` bounds all names with that prefix.
BEHIND = "\U0010ffff"


class KeyScope(Protocol):
    """The permissions of a restricted API key. The node provides the implementation."""

    @property
    def only(self) -> str | None:
        """The queue name if `pattern` can match only one name, and otherwise None."""

    @property
    def pattern(self) -> str:
        """The shell-style pattern that the names of the key's queues must match."""

    @property
    def mark(self) -> bytes:
        """The prefix of the ids of the key's workers."""

    def covers(self, queue: str, /) -> bool:
        """Returns whether the key may see a queue and its tasks."""

    def holds(self, worker_id: bytes, /) -> bool:
        """Returns whether the key may see a worker."""


def covers(scope: KeyScope | None, queue: str) -> bool:
    """Returns whether a queue is visible in a scope."""
    return scope is None or scope.covers(queue)


def asked_queue(queue: str | None, scope: KeyScope | None) -> str | None:
    """Returns the queue to filter a query by. It defaults to the scope's only queue, if any."""
    if queue is None and scope is not None:
        return scope.only
    return queue


def prefix_of(scope: KeyScope | None) -> str:
    """Returns the part of a scope's pattern before the first wildcard."""
    return "" if scope is None else re.split(r"[*?\[]", scope.pattern)[0]


def covered_names(names: list[str], after: str, scope: KeyScope | None) -> Iterator[str]:
    """Iterates over the visible names that are greater than `after`. `names` must be sorted."""
    prefix = prefix_of(scope)
    start = max(bisect_right(names, after), bisect_left(names, prefix))
    is_single = scope is not None and scope.only is not None
    upper_bound = prefix if is_single else prefix + BEHIND
    stop = bisect_right(names, upper_bound)
    # Index lazily, because a slice would copy names that the caller may never read.
    found = map(names.__getitem__, range(start, stop))
    return found if scope is None else filter(scope.covers, found)
