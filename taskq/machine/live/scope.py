"""The scope of an API key: the queues and workers that the asker of a question may know of.

A key that is not limited has the scope None. What lies outside a scope is answered as if it did not
exist. The log knows nothing of keys, so no handler gets a scope.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Protocol

# Greater than any character of a name.
BEHIND = "\U0010ffff"


class KeyScope(Protocol):
    """What the machine needs to know of a limited key. The node implements it."""

    @property
    def only(self) -> str | None:
        """The queue, if the pattern matches only one name; else None."""

    @property
    def pattern(self) -> str:
        """The names of its queues, with the wildcards of a shell."""

    @property
    def mark(self) -> bytes:
        """What the ids of its workers begin with."""

    def covers(self, queue: str, /) -> bool:
        """Whether the key may know of this queue and its tasks."""

    def holds(self, worker_id: bytes, /) -> bool:
        """Whether the key may know of this worker."""


def covers(scope: KeyScope | None, queue: str) -> bool:
    """Whether the asker may know of a queue."""
    return scope is None or scope.covers(queue)


def asked_queue(queue: str | None, scope: KeyScope | None) -> str | None:
    """The queue that a question names, else the only one that the asker may know of, or None."""
    return scope.only if queue is None and scope is not None else queue


def prefix_of(scope: KeyScope | None) -> str:
    """What all names begin with that the asker may know of."""
    return "" if scope is None else re.split(r"[*?\[]", scope.pattern)[0]


def covered_names(names: list[str], after: str, scope: KeyScope | None) -> Iterator[str]:
    """The names after `after` that the asker may know of. `names` is sorted."""
    prefix = prefix_of(scope)
    start = max(bisect_right(names, after), bisect_left(names, prefix))
    is_single = scope is not None and scope.only is not None
    stop = bisect_right(names, prefix if is_single else prefix + BEHIND)
    found = map(names.__getitem__, range(start, stop))
    return found if scope is None else filter(scope.covers, found)
