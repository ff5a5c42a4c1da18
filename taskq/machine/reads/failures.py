"""What failed, grouped: by the task's name, the type of the exception and its message.

    RETRYING tasks, by id, then dead ones, those that died last first
    --at most FAILURE_SCAN_MAX of them--> groups of this page, and where to go on

Numbers, ids and addresses in a message are `#`, so that they split no group. The asker adds up the
groups of several pages: they have the same names on each.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import islice

from taskq.commands import ListFailures
from taskq.limits import FAILURE_SCAN_MAX, MIB
from taskq.machine.live.scope import KeyScope, asked_queue, covers
from taskq.machine.live.state import State
from taskq.machine.reads.causes import last_error
from taskq.machine.reads.queries import has_dead
from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.store.task import DEAD, HEADS_AT_ONCE, RETRYING, Task
from taskq.machine.store.task_index import Wanted
from taskq.results import FailureGroup, FailurePage

# A page ends once it has looked at so many bytes of heads and errors.
_SIZE_MAX = 8 * MIB
# How long a message may be in a group.
MESSAGE_SIZE_MAX = 200

# In which part of the walk a cursor is: its first byte.
_IN_RETRYING, _IN_DEAD = b"r", b"d"

# `ValueError: no such file`, `zlib.error: ...`, `UNKNOWN_TASK: ...`; `KeyboardInterrupt` alone, but
# not any other single word.
_TYPE = re.compile(r"([A-Za-z_][\w.]*): |((?:\w+\.)*[A-Z]\w+)$")
# What differs from one failure to the next: UUIDs, addresses of memory, long hex numbers, numbers
# with all that joins them (dates, versions, addresses of the network).
_VARYING = re.compile(
    r"\b[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b"
    r"|\b0x[0-9a-f]+"
    r"|\b(?=[a-f]*[0-9])[0-9a-f]{8,}\b"
    r"|[0-9]+(?:[.,:/-][0-9]+)*",
    re.IGNORECASE,
)


def split_error(line: str) -> tuple[str, str]:
    """The type of the exception in the last line of an error text, empty if there is none, and the
    message without what varies."""
    found = _TYPE.match(line)
    kind, message = ("", line) if found is None else (found[1] or found[2], line[found.end() :])
    return kind, _VARYING.sub("#", message)[:MESSAGE_SIZE_MAX]


def list_failures(
    state: State, command: ListFailures, scope: KeyScope | None = None
) -> FailurePage:
    """A page of failures, grouped."""
    queue = asked_queue(command.queue, scope)
    page = _Groups(state, command.since_wall_ms)
    after = command.after or _IN_RETRYING
    if after[:1] == _IN_RETRYING:
        wanted = RETRYING
        found = state.tasks.find(Wanted(RETRYING, queue, None), after[1:], HEADS_AT_ONCE)
    elif queue is not None and not has_dead(state, queue):
        return page.end(None)
    else:
        wanted, found = DEAD, _dead(state, command.since_wall_ms, after[1:])
    for places in _by_heads(islice(found, FAILURE_SCAN_MAX)):
        tasks = state.tasks.load_many([place[-ID_SIZE:] for place in places])
        for place, task in zip(places, tasks, strict=True):
            after = after[:1] + place
            page.count += 1
            if task is None or not covers(scope, task.queue):
                continue
            page.seen += 1
            if task.state == wanted and queue in (None, task.queue):
                page.add(task)
        if page.size > _SIZE_MAX:
            return page.end(after)
    if page.count == FAILURE_SCAN_MAX:
        return page.end(after)
    return page.end(_IN_DEAD if after[:1] == _IN_RETRYING else None)


def _dead(state: State, since_wall_ms: int, before: bytes) -> Iterator[bytes]:
    """The ends of the keys of tasks that died since then, the last first."""
    since = max(state.age_now() - max(state.wall - since_wall_ms, 0), 0)
    first = keys.DEAD + keys.u64(since)
    edge = keys.DEAD + before if before else None
    while found := state.view.scan_back(keys.DEAD, edge, HEADS_AT_ONCE):
        for key, _ in found:
            if key < first:
                return
            yield key[1:]
        edge = found[-1][0]


def _by_heads(places: Iterator[bytes]) -> Iterator[list[bytes]]:
    while some := list(islice(places, HEADS_AT_ONCE)):
        yield some


class _Groups:
    """Groups, and how much was looked at for them."""

    def __init__(self, state: State, since_wall_ms: int) -> None:
        self.count = self.size = 0
        self.seen = 0  # of `count`, those that the asker may know of
        self._state = state
        self._since = since_wall_ms
        self._groups: dict[tuple[str, str, str], FailureGroup] = {}

    def add(self, task: Task) -> None:
        """Counts in a task that is dead or retrying."""
        self.size += task.head_size
        when, line = task.ended_wall, task.reason
        if task.state == RETRYING:
            when, line = last_error(self._state, task)
            self.size += task.history_size
            if when < self._since:
                return
        key = (task.name, *split_error(line))
        known = self._groups.get(key)
        if known is None:
            known = FailureGroup(*key, 0, 0, when, when, task.id)
        self._groups[key] = known._replace(
            dead=known.dead + (task.state == DEAD),
            retrying=known.retrying + (task.state == RETRYING),
            first_wall_ms=min(when, known.first_wall_ms),
            last_wall_ms=max(when, known.last_wall_ms),
            task_id=task.id if when > known.last_wall_ms else known.task_id,
        )

    def end(self, after: bytes | None) -> FailurePage:
        """The page; `after` as in its cursor."""
        return FailurePage(list(self._groups.values()), after, self.seen)
