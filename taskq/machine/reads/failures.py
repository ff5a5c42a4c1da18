"""Lists failed tasks, grouped by task name, exception type and the location of the error.

The listing first covers the retrying tasks in the order of their ids. It then covers the dead
tasks, most recent first. Each page examines at most `FAILURE_SCAN_MAX` tasks, and returns their
groups and a cursor. The client merges the groups of all pages (`taskq/text/failure_groups.py`).
"""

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

# A page ends after reading this many bytes of tasks and error texts.
_SIZE_MAX = 8 * MIB
# Each attempt that `_first_failed` reads counts as this many bytes, in addition to its error text.
_READ_SIZE = 4 * KIB

# The first byte of a cursor says which part of the listing it is in.
# The rest is a "place", the sort key of the last task examined, which ends in the task's id.
_IN_RETRYING = b"r"
_IN_DEAD = b"d"


def last_failure(state: State, task: Task) -> tuple[int, ErrorCause]:
    """Returns the time and the cause of a dead or retrying task's latest failure."""
    if task.state == RETRYING:
        when, error = attempt_end(state, task, task.attempt)
        return when, cause_of(error)
    error = ""
    # A dead task's `reason` summarizes its error. Read the full error only if that is not enough.
    if not tells_cause(task.reason):
        _, error = attempt_end(state, task, task.attempt)
    return task.ended_wall, cause_of(error, task.reason)


def list_failures(
    state: State, command: ListFailures, scope: KeyScope | None = None
) -> FailurePage:
    """Returns one page of failure groups. `scope` limits it to the queues of an API key."""
    queue = asked_queue(command.queue, scope)
    page = _Groups(state, command.since_wall_ms, scope)
    after = command.after or _IN_RETRYING
    if after[:1] == _IN_RETRYING:
        wanted_state = RETRYING
        found = state.tasks.find(Wanted(RETRYING, queue, None), after[1:], HEADS_AT_ONCE)
    elif queue is not None and not has_dead(state, queue):
        return page.end(after=None)
    else:
        wanted_state = DEAD
        found = _dead_places(state, command.since_wall_ms, after[1:])
    for places in _in_batches(islice(found, FAILURE_SCAN_MAX)):
        tasks = state.tasks.load_many([place[-ID_SIZE:] for place in places])
        for place, task in zip(places, tasks, strict=True):
            after = after[:1] + place
            page.examined_count += 1
            if task is None or not covers(scope, task.queue):
                continue
            page.visible_count += 1
            if task.state == wanted_state and queue in (None, task.queue):
                page.add(task)
            if page.size > _SIZE_MAX:
                return page.end(after)
    if page.examined_count == FAILURE_SCAN_MAX:
        return page.end(after)
    if after[:1] == _IN_RETRYING:
        return page.end(_IN_DEAD)
    return page.end(after=None)


def _dead_places(state: State, since_wall_ms: int, before: bytes) -> Iterator[bytes]:
    """Yields the places of the tasks that died since `since_wall_ms`, in descending order.

    A place begins with the time of death. Some tasks are *spared*: retention must not delete them.
    They have the large offset `SPARED` added to their time, so they are yielded first. `before` is
    the place to continue from, or empty.
    """
    ago_ms = max(state.wall - since_wall_ms, 0)
    since = max(state.age_now() - ago_ms, 0)  # the same moment on the clock that the keys use
    ordinary_cutoff = keys.DEAD + keys.u64(since)
    spared_start = keys.DEAD + keys.u64(SPARED)
    spared_cutoff = keys.DEAD + keys.u64(SPARED + since)
    cursor = keys.DEAD + before if before else None
    while found := state.view.scan_back(keys.DEAD, cursor, HEADS_AT_ONCE):
        for key, _ in found:
            if key < ordinary_cutoff:
                return
            if spared_start <= key < spared_cutoff:
                # The remaining spared tasks are too old, so skip to the ordinary tasks.
                cursor = spared_start
                break
            yield key[1:]
            cursor = key


def _in_batches(places: Iterator[bytes]) -> Iterator[list[bytes]]:
    """Splits places into batches that `TaskStore.load_many` can read."""
    while batch := list(islice(places, HEADS_AT_ONCE)):
        yield batch


class _Groups:
    """Collects the failure groups of one page, and tracks the work done for it."""

    def __init__(self, state: State, since_wall_ms: int, scope: KeyScope | None) -> None:
        self.examined_count = 0  # the number of tasks examined
        self.size = 0  # an estimate of the bytes read
        self.visible_count = 0  # the number of examined tasks that the client may see
        self._state = state
        self._since = since_wall_ms
        self._groups = FailureGroups()
        self._identify = cache(lambda worker: state.workers.identify(worker, scope))

    def add(self, task: Task) -> None:
        """Adds a dead or retrying task to its group."""
        attempt_size = task.history_size // max(task.attempt, 1)  # an average
        self.size += task.head_size + attempt_size
        when, cause = last_failure(self._state, task)
        # Dead tasks need no such check, because `_dead_places` has already filtered them by time.
        if task.state == RETRYING and when < self._since:
            return
        first_failed = self._first_failed(task, cause) or when
        times = (first_failed, when)
        worker = self._identify(task.worker)
        self._groups.add(group_of_one(task.id, task.name, task.state, cause, times, worker))

    def _first_failed(self, task: Task, cause: ErrorCause) -> int:
        """Returns when an earlier attempt first failed with the same cause, or 0 if none did."""
        # Only the last `ATTEMPT_HISTORY_MAX` attempts are stored.
        for number in range(max(1, task.attempt - ATTEMPT_HISTORY_MAX + 1), task.attempt):
            when, error = attempt_end(self._state, task, number)
            self.size += len(error) + _READ_SIZE
            if cause_of(error).group == cause.group:
                return when
        return 0

    def end(self, after: bytes | None) -> FailurePage:
        """Returns the finished page. `after` is the next cursor, or None on the last page."""
        return FailurePage(self._groups.all(), after, self.visible_count)
