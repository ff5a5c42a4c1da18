"""One page of a search: examines the tasks of a plan until a bound of work is reached."""

from __future__ import annotations

from collections.abc import Callable

from taskq.limits import LIST_SCAN_MAX, MIB
from taskq.machine.live.feature import Limit
from taskq.machine.live.state import State
from taskq.machine.reads.causes import last_error
from taskq.machine.reads.failures import split_error
from taskq.machine.reads.name_ranges import covers
from taskq.machine.reads.queries import ended_attempts, shown_payload, stored_state
from taskq.machine.reads.search.plan import Plan
from taskq.machine.reads.search.text import Needle
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.position import position_of, submitted_at
from taskq.machine.store.task import RETRYING, SUSPENDED, Task
from taskq.machine.store.task_index import Wanted
from taskq.messages.search import Filter
from taskq.results import ONLY_SUSPENDED
from taskq.terms import read_tags
from taskq.text.celery_call import CELERY_ID_HEADER
from taskq.text.tag import has_tag

# Work is counted in steps. Passing an id is one. A record is read in the time of so many; more if
# its task has a random id, because then it is far from the last one on the disk.
_READ_STEPS = 8
_RANDOM_READ_STEPS = 32
# A page ends when it has read so many bytes, or done as much work for a text as searching so many.
_READ_SIZE_MAX = 8 * MIB
_SEARCHED_SIZE_MAX = 2 * MIB


class Walk:
    """See the module. `after`, `seen` and `partly_searched` are those of the page."""

    def __init__(self, state: State, wanted: Filter, limit: Limit | None) -> None:
        self._only_suspended = wanted.state == ONLY_SUSPENDED
        wanted = wanted._replace(state=stored_state(wanted.state))
        self.plan = Plan(state, wanted, limit)
        self.after: bytes | None = None
        self.seen = self.partly_searched = 0
        self._state = state
        self._wanted = wanted
        self._limit = limit
        self._listed = Wanted(wanted.state, wanted.queue, wanted.name)
        self._needle = Needle(wanted.text) if wanted.text else None
        self._steps = LIST_SCAN_MAX * _READ_STEPS
        self._read_steps = _READ_STEPS  # for the task that is being examined
        self._room = _READ_SIZE_MAX

    def run(self, after: bytes, take: Callable[[Task], bool]) -> None:
        """Gives each task that matches to `take`, which returns whether the page is full."""
        for place, queue in self.plan.candidates(after):
            self._steps -= 1
            task = self._load(place, queue)
            if (task is not None and self._matches(task) and take(task)) or self._is_spent:
                self.after = place
                return

    def count_tagged(self, after: bytes) -> None:
        """As `run`, if the keys of a tag decide alone: each task that is `seen` matches."""
        for place, queue in self.plan.candidates(after):
            self._steps -= 2
            self.seen += queue is not None and covers(self._limit, queue)
            if self._steps <= 0:
                self.after = place
                return

    @property
    def _is_spent(self) -> bool:
        work = 0 if self._needle is None else self._needle.work
        return self._steps <= 0 or self._room < 0 or work > _SEARCHED_SIZE_MAX

    def _charge(self, size: int, count: int = 1) -> None:
        """Counts the reading of so many records."""
        self._steps -= count * self._read_steps
        self._room -= size

    def _load(self, place: bytes, queue: str | None) -> Task | None:
        """The task at a position or with an id, if the asker may know of it and it may match."""
        tasks, task_id, is_position = self._state.tasks, place[-ID_SIZE:], len(place) > ID_SIZE
        wall = submitted_at(place) if is_position else None
        if queue is not None and not covers(self._limit, queue):
            return None
        if (wall is not None and not self._is_in_time(wall)) or tasks.rules_out(
            self._listed, task_id
        ):
            return None
        task = tasks.load(task_id)
        assert task is not None, "an index with a task that is not there"
        position = position_of(task_id, task.submitted_wall)
        self._read_steps = _READ_STEPS if submitted_at(position) is None else _RANDOM_READ_STEPS
        self._charge(task.head_size)
        # An id that only looks timely comes up again at its real position.
        if (is_position and place != position) or not covers(self._limit, task.queue):
            return None
        self.seen += 1
        return task

    def _is_in_time(self, wall: int) -> bool:
        return self._wanted.since_wall_ms <= wall and not 0 < self._wanted.until_wall_ms <= wall

    def _matches(self, task: Task) -> bool:
        wanted = self._wanted
        if not (
            task.state in self.plan.states
            and (not self._only_suspended or task.steps & SUSPENDED)
            and wanted.queue in (None, task.queue)
            and wanted.name in (None, task.name)
            and self._is_in_time(task.submitted_wall)
            and (wanted.tag is None or has_tag(tags_of(task), wanted.tag))
        ):
            return False
        if wanted.error is not None or wanted.message is not None:
            error, message = split_error(self.reason_of(task))
            if wanted.error not in (None, error) or wanted.message not in (None, message):
                return False
        return self._needle is None or self._contains(task, self._needle)

    def _contains(self, task: Task, needle: Needle) -> bool:
        if (task.reason or task.terms) and needle.is_in("\0".join([task.reason, *tags_of(task)])):
            return True
        celery_id = task.headers.get(CELERY_ID_HEADER)  # it outlasts the payload
        if celery_id and needle.is_in(celery_id):
            return True
        payload = self.payload_of(task)
        if payload and needle.is_in_payload(payload, task.headers):
            return True
        if task.history_size:
            attempts = ended_attempts(self._state, task)
            self._charge(task.history_size, len(attempts))
            if any(needle.is_in(one.error or one.outcome) for one in attempts):
                return True
        self.partly_searched += bool(payload) and needle.was_partial
        return False

    def reason_of(self, task: Task) -> str:
        """Why the task that is being examined will be retried, or has ended."""
        if task.state != RETRYING:
            return task.reason
        self._charge(task.history_size // max(task.attempt, 1) + len(task.reason))
        return last_error(self._state, task)[1]

    def payload_of(self, task: Task) -> bytes | None:
        """Its payload, unless that is hidden or gone."""
        payload = shown_payload(self._state, task)
        if payload:
            self._charge(len(payload), count=payload is not task.content)
        return payload


def tags_of(task: Task) -> list[str]:
    """The tags of a task."""
    return [] if task.terms is None else read_tags(task.terms.tags)
