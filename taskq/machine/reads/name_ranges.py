"""The names that an asker may know of, found without looking at the other names."""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterator

from taskq.machine.live.feature import Limit

# Greater than any character of a name.
BEHIND = "\U0010ffff"


def covers(limit: Limit | None, queue: str) -> bool:
    """Whether the asker may know of a queue."""
    return limit is None or limit.covers(queue)


def asked_queue(queue: str | None, limit: Limit | None) -> str | None:
    """The queue that a question names, else the only one that the asker may know of, or None."""
    return limit.only if queue is None and limit is not None else queue


def prefix_of(limit: Limit | None) -> str:
    """What all names begin with that the asker may know of."""
    return "" if limit is None else re.split(r"[*?\[]", limit.pattern)[0]


def covered_names(names: list[str], after: str, limit: Limit | None) -> Iterator[str]:
    """The names after `after` that the asker may know of. `names` is sorted."""
    prefix = prefix_of(limit)
    start = max(bisect_right(names, after), bisect_left(names, prefix))
    is_single = limit is not None and limit.only is not None
    stop = bisect_right(names, prefix if is_single else prefix + BEHIND)
    found = map(names.__getitem__, range(start, stop))
    return found if limit is None else filter(limit.covers, found)
