"""What failed, grouped: by the task's name, the type of the exception and where it was raised.

    RETRYING tasks, by id, then dead ones, those that died last first
    --at most FAILURE_SCAN_MAX of them--> groups of this page, and where to go on

The asker adds up the groups of several pages (`taskq/text/failure_groups.py`).
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from itertools import islice

from taskq.commands import ListFailures
from taskq.limits import ATTEMPT_HISTORY_MAX, FAILURE_SCAN_MAX, KIB, MIB
from taskq.machine.live.scope import KeyScope, asked_queue, covers
from taskq.machine.live.state import State
from taskq.machine.reads.causes import attempt_end
from taskq.machine.reads.queries import has_dead
from taskq.machine.records import keys
from taskq.machine.records.due import SPARED
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.store.task import DEAD, HEADS_AT_ONCE, RETRYING, Task
from taskq.machine.store.task_index import Wanted
from taskq.results import FailurePage
from taskq.text.error_text import ErrorCause, cause_of, tells_cause
from taskq.text.failure_groups import FailureGroups, group_of_one

# A page ends once it has looked at so many bytes of heads and errors.
_SIZE_MAX = 8 * MIB
# The read of an earlier attempt counts as so many bytes more.
_READ_SIZE = 4 * KIB

# In which part of the walk a cursor is: its first byte.
_IN_RETRYING, _IN_DEAD = b"r", b"d"


def last_failure(state: State, task: Task) -> tuple[int, ErrorCause]:
    """When and why a dead or retrying task failed last."""
    if task.state == RETRYING:
        when, error = attempt_end(state, task, task.attempt)
        return when, cause_of(error)
    error = "" if tells_cause(task.reason) else attempt_end(state, task, task.attempt)[1]
    return task.ended_wall, cause_of(error, task.reason)


def list_failures(
    state: State, command: ListFailures, scope: KeyScope | None = None
) -> FailurePage:
    """A page of failures, grouped."""
    queue = asked_queue(command.queue, scope)
    page = _Groups(state, command.since_wall_ms, scope)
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
    spared = keys.DEAD + keys.u64(SPARED)
    first_spared = keys.DEAD + keys.u64(SPARED + since)
    edge = keys.DEAD + before if before else None
    while found := state.view.scan_back(keys.DEAD, edge, HEADS_AT_ONCE):
        for key, _ in found:
            if key < first:
                return
            if spared <= key < first_spared:  # The other spared ones are older still.
                edge = spared
                break
            yield key[1:]
            edge = key


def _by_heads(places: Iterator[bytes]) -> Iterator[list[bytes]]:
    while some := list(islice(places, HEADS_AT_ONCE)):
        yield some


class _Groups:
    """Groups, and how much was looked at for them."""

    def __init__(self, state: State, since_wall_ms: int, scope: KeyScope | None) -> None:
        self.count = self.size = 0
        self.seen = 0  # of `count`, those that the asker may know of
        self._state = state
        self._since = since_wall_ms
        self._groups = FailureGroups()
        self._identify = cache(lambda worker: state.workers.identify(worker, scope))

    def add(self, task: Task) -> None:
        """Counts in a task that is dead or retrying."""
        self.size += task.head_size + task.history_size // max(task.attempt, 1)
        when, cause = last_failure(self._state, task)
        if task.state == RETRYING and when < self._since:
            return
        times, worker = (self._began(task, cause) or when, when), self._identify(task.worker)
        self._groups.add(group_of_one(task.id, task.name, task.state, cause, times, worker))

    def _began(self, task: Task, cause: ErrorCause) -> int:
        """When an earlier attempt first failed in the same way; 0 if none did."""
        for number in range(max(1, task.attempt - ATTEMPT_HISTORY_MAX + 1), task.attempt):
            when, error = attempt_end(self._state, task, number)
            self.size += len(error) + _READ_SIZE
            if cause_of(error).group == cause.group:
                return when
        return 0

    def end(self, after: bytes | None) -> FailurePage:
        """The page; `after` as in its cursor."""
        return FailurePage(self._groups.all(), after, self.seen)
