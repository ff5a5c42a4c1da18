"""Answers `SearchTasks` and `CountTasks`, one page at a time.

A page examines the candidates of a plan (`plan.py`) until it is full or a bound of work is reached.
So it may be empty and still have a cursor.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import HIDE_ARGS_HEADER, LIST_SCAN_MAX, MIB
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.reads.causes import attempt_end, due_wall_ms
from taskq.machine.reads.failures import last_failure
from taskq.machine.reads.queries import ended_attempts, is_stopping, shown_payload, stored_state
from taskq.machine.reads.search.plan import Plan
from taskq.machine.reads.search.text import Needle
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.position import position_of, submitted_at
from taskq.machine.store.task import RETRYING, SUSPENDED, Task
from taskq.machine.store.task_index import Wanted
from taskq.messages.search import (
    CountPage,
    CountTasks,
    Filter,
    SearchPage,
    SearchTasks,
    TaskRow,
    filter_of,
)
from taskq.messages.terms import read_tags
from taskq.text.call import CELERY_ID_HEADER
from taskq.text.error_text import summary, tells_cause
from taskq.text.tag import has_tag
from taskq.text.wait_notes import waits_in

# A page ends with the row that exceeds so many bytes.
_PAGE_SIZE_MAX = 2 * MIB
_BAD_CURSOR = refuse(ErrorCode.INVALID_REQUEST, "`after` is not a valid cursor for this search")

# Work is counted in steps. Passing an id is one. A record is read in the time of so many; more if
# its task has a random id, because then it is far from the last one on the disk.
_READ_STEPS = 8
_RANDOM_READ_STEPS = 32
# A page ends when it has read so many bytes, or done as much work for a text as searching so many.
_READ_SIZE_MAX = 8 * MIB
_SEARCHED_SIZE_MAX = 2 * MIB


def search_tasks(
    state: State, command: SearchTasks, scope: KeyScope | None = None
) -> SearchPage | Refusal:
    """A page of the tasks that match. Refused: INVALID_REQUEST."""
    walk = _Walk(state, filter_of(command), scope)
    if not walk.plan.can_follow(command.after):
        return _BAD_CURSOR
    rows: list[TaskRow] = []
    size = 0

    def take(task: Task) -> bool:
        nonlocal size
        row = _row(state, walk, task, command.payload_size_max)
        rows.append(row)
        size += task.head_size + len(row.payload or b"") + len(row.reason.encode())
        return len(rows) == command.limit or size > _PAGE_SIZE_MAX

    walk.run(command.after or b"", take)
    # The clocks of clients differ a little, and so the order of their ids and that of the submits.
    rows.sort(key=attrgetter("submitted_wall_ms"), reverse=True)
    total = walk.plan.total
    return SearchPage(rows, walk.after, walk.seen, total, walk.partly_searched, state.wall)


def count_tasks(
    state: State, command: CountTasks, scope: KeyScope | None = None
) -> CountPage | Refusal:
    """A part of the count of the tasks that match. Refused: INVALID_REQUEST."""
    wanted = filter_of(command)._replace(text=command.text or None)
    walk = _Walk(state, wanted, scope)
    plan, after = walk.plan, command.after or b""
    if not plan.can_follow(command.after):
        return _BAD_CURSOR
    count = plan.known_count
    counted = Filter(wanted.queue, wanted.state, wanted.name, waits_for=wanted.waits_for)
    if count is not None and not after and wanted == counted:
        return CountPage(count, None, count, count, 0, state.wall)
    if plan.by_tag and wanted == Filter(queue=wanted.queue, tag=wanted.tag):
        walk.count_tagged(after)
        return CountPage(walk.seen, walk.after, walk.seen, plan.total, 0, state.wall)
    matched = 0

    def take(_: Task) -> bool:
        nonlocal matched
        matched += 1
        return False

    walk.run(after, take)
    return CountPage(matched, walk.after, walk.seen, plan.total, walk.partly_searched, state.wall)


def _row(state: State, walk: _Walk, task: Task, payload_size_max: int) -> TaskRow:
    payload = walk.payload_of(task) if payload_size_max else None
    # In the order of `TaskRow`: with keywords it costs a third more.
    return TaskRow(
        task.id,
        task.state,
        task.queue,
        task.name,
        task.priority,
        task.headers,
        _tags_of(task),
        task.payload_size,
        task.submitted_wall,
        due_wall_ms(state, task),
        task.started_wall,
        task.ended_wall,
        task.attempt,
        task.retries,
        task.max_retries,
        task.worker.hex(),
        is_stopping(task),
        walk.reason_of(task),
        payload and payload[:payload_size_max],
        HIDE_ARGS_HEADER in task.headers,
        bool(task.steps & SUSPENDED),
    )


class _Walk:
    """Examines candidates for one page, and counts the work that this takes. `after`, `seen` and
    `partly_searched` are the fields of the page.
    """

    def __init__(self, state: State, wanted: Filter, scope: KeyScope | None) -> None:
        self.plan = Plan(state, wanted, scope)
        self.after: bytes | None = None
        self.seen = self.partly_searched = 0
        self._state = state
        self._wanted = wanted
        self._scope = scope
        self._listed = Wanted(stored_state(wanted.state), wanted.queue, wanted.name)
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
            self.seen += queue is not None and covers(self._scope, queue)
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
        if queue is not None and not self.plan.is_in_sight(queue):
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
        if (is_position and place != position) or not covers(self._scope, task.queue):
            return None
        self.seen += 1
        return task

    def _is_in_time(self, wall: int) -> bool:
        return self._wanted.since_wall_ms <= wall and not 0 < self._wanted.until_wall_ms <= wall

    def _matches(self, task: Task) -> bool:
        wanted = self._wanted
        if not (
            task.state in self.plan.states
            and (not self.plan.only_suspended or task.steps & SUSPENDED)
            and wanted.queue in (None, task.queue)
            and wanted.name in (None, task.name)
            and self._is_in_time(task.submitted_wall)
            and (wanted.tag is None or has_tag(_tags_of(task), wanted.tag))
        ):
            return False
        if wanted.error is not None or wanted.message is not None:
            if task.state == RETRYING or not tells_cause(task.reason):
                self._charge(task.history_size // max(task.attempt, 1))
            if not last_failure(self._state, task)[1].matches(wanted.error, wanted.message):
                return False
        if wanted.waits_for is not None:
            self._charge(0)
            if wanted.waits_for not in waits_in(self._state.note_of(task)):
                return False
        return self._needle is None or self._contains(task, self._needle)

    def _contains(self, task: Task, needle: Needle) -> bool:
        if (task.reason or task.terms) and needle.is_in("\0".join([task.reason, *_tags_of(task)])):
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
        return summary(attempt_end(self._state, task, task.attempt)[1])

    def payload_of(self, task: Task) -> bytes | None:
        """Its payload, unless that is hidden or gone."""
        payload = shown_payload(self._state, task)
        if payload:
            self._charge(len(payload), count=payload is not task.content)
        return payload


def _tags_of(task: Task) -> list[str]:
    """The tags of a task."""
    return [] if task.terms is None else read_tags(task.terms.tags)
