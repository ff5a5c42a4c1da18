"""Answers `SearchTasks` and `CountTasks`, one page at a time.

A `Plan` reads the *candidates*, the tasks that may match, from an index. This module checks each
candidate against the filter, until the page is full or its work budget is used up. A page may
therefore be empty, and still have a cursor for the next page.

A text search loads its candidates in batches, and first passes each batch through `sieve.py`.

A candidate's *place* is its sort key, and also serves as the cursor. It is either the task id or a
position (`records/position.py`).

A `scope` names the queues that the client's API key may see. None means all queues.
"""

from collections.abc import Callable, Iterator
from operator import attrgetter

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import LIST_SCAN_MAX, MIB
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.reads.causes import attempt_end, due_wall_ms
from taskq.machine.reads.failures import last_failure
from taskq.machine.reads.hiding import Hiding
from taskq.machine.reads.queries import (
    ended_attempts,
    has_payload,
    is_stopping,
    shown_payload,
    stored_state,
)
from taskq.machine.reads.search.plan import Candidate, Plan
from taskq.machine.reads.search.sieve import sift
from taskq.machine.reads.search.text import Needle
from taskq.machine.reads.unknown import is_stopped
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.position import is_timely, position_of, submitted_at
from taskq.machine.store.task import ENDED_STATES, RETRYING, SUSPENDED, Task
from taskq.machine.store.task_index import Wanted
from taskq.machine.store.tasks import CONTENT_SIZE_IN_HEAD, ITERATED_SIZE_MAX, has_payload_record
from taskq.messages.search import (
    CountPage,
    CountTasks,
    Filter,
    SearchPage,
    SearchTasks,
    TaskRow,
    filter_of,
)
from taskq.messages.steps import GRAPH_NAME
from taskq.messages.terms import read_tags
from taskq.text.call import CELERY_ID_HEADER
from taskq.text.error_text import summary, tells_cause
from taskq.text.tag import has_tag
from taskq.text.wait_notes import waits_in

# A page ends once its rows exceed this many bytes.
_PAGE_SIZE_MAX = 2 * MIB
_BAD_CURSOR = refuse(ErrorCode.INVALID_REQUEST, "`after` is not a valid cursor for this search")

# The work budget is counted in steps. Taking one candidate from the index costs one step.
_TAG_STEPS = 2  # counting one entry of the tag index
_READ_STEPS = 8  # reading one record
_BATCHED_READ_STEPS = 2  # reading a record just after its neighbour, for the sieve
_RANDOM_READ_STEPS = 32  # reading a record with a random id, which is far from the previous read
# A page also ends after reading this many bytes.
_READ_SIZE_MAX = 8 * MIB
# A page also ends once the cost of its text search, `Needle.work`, exceeds this.
_TEXT_WORK_MAX = 2 * MIB
# A batch of a text search has this share of `LIST_SCAN_MAX`. If a page ends within a batch, the
# rest of that batch was loaded in vain. A batch must not exceed `HEADS_AT_ONCE`.
_BATCH_SHARE = 16


def search_tasks(
    state: State, command: SearchTasks, scope: KeyScope | None = None
) -> SearchPage | Refusal:
    """Returns a page of matching tasks, newest first. Refuses an invalid cursor."""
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
    # The index is sorted by the times in the ids. Those come from the clients' clocks, so sort the
    # page by the real submission times.
    rows.sort(key=attrgetter("submitted_wall_ms"), reverse=True)
    total = walk.plan.total
    return SearchPage(rows, walk.after, walk.seen, total, walk.partly_searched, state.wall)


def count_tasks(
    state: State, command: CountTasks, scope: KeyScope | None = None
) -> CountPage | Refusal:
    """Counts the matching tasks in one page of candidates. Refuses an invalid cursor.

    The client adds up the counts of all pages.
    """
    # An empty text must become None, or the comparisons of filters below would fail.
    wanted = filter_of(command)._replace(text=command.text or None)
    walk = _Walk(state, wanted, scope)
    plan = walk.plan
    after = command.after or b""
    if not plan.can_follow(command.after):
        return _BAD_CURSOR

    # Some filters can be answered from stored counts or the tag index, without reading any task.
    count = plan.known_count
    # A stored count is the answer only if the filter has no criteria besides these four.
    countable_part = Filter(wanted.queue, wanted.state, wanted.name, waits_for=wanted.waits_for)
    if count is not None and not after and wanted == countable_part:
        return CountPage(
            count, after=None, seen=count, total=count, partly_searched=0, wall_ms=state.wall
        )
    if plan.by_tag and wanted == Filter(queue=wanted.queue, tag=wanted.tag):
        walk.count_tagged(after)
        return CountPage(
            walk.seen, walk.after, walk.seen, plan.total, walk.partly_searched, state.wall
        )

    matched = 0

    def take(_: Task) -> bool:
        nonlocal matched
        matched += 1
        return False  # a page of counts is never full

    walk.run(after, take)
    return CountPage(matched, walk.after, walk.seen, plan.total, walk.partly_searched, state.wall)


def _row(state: State, walk: _Walk, task: Task, payload_size_max: int) -> TaskRow:
    """Returns the search result for a task, with at most `payload_size_max` bytes of payload."""
    payload = walk.payload_of(task) if payload_size_max else None
    is_withheld = payload_size_max > 0 and payload is None and has_payload(task)
    if payload:
        payload = payload[:payload_size_max]
    # The arguments are positional because keywords would be a third slower.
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
        payload,
        is_withheld or walk.hiding.covers(task),
        bool(task.steps & SUSPENDED),
        task.steps > 0 and is_stopped(state, task),
    )


class _Walk:
    """Examines the candidates for one page, and tracks the page's work budget."""

    def __init__(self, state: State, wanted: Filter, scope: KeyScope | None) -> None:
        self.plan = Plan(state, wanted, scope)
        self.hiding = Hiding(state)
        self.after: bytes | None = None  # the cursor for the next page, or None on the last page
        self.seen = 0  # the number of examined tasks that the client may see
        self.partly_searched = 0  # non-matching tasks whose payloads were too large to search fully
        self._state = state
        self._wanted = wanted
        self._scope = scope
        self._index_filter = Wanted(stored_state(wanted.state), wanted.queue, wanted.name)
        self._needle = Needle(wanted.text) if wanted.text else None
        self._steps_left = LIST_SCAN_MAX * _READ_STEPS
        self._bytes_left = _READ_SIZE_MAX
        self._read_steps = _READ_STEPS  # the cost of reading one record of the current task

    def run(self, after: bytes, take: Callable[[Task], bool]) -> None:
        """Passes each matching task to `take`, which returns whether the page is full."""
        candidates = self.plan.candidates(after)
        while True:
            places, tasks = self._load_batch(candidates)
            if not places:
                return
            are_possible = self._sift(tasks)
            for index, task in enumerate(tasks):
                if task is None:
                    continue
                self.seen += 1
                if not are_possible[index]:
                    continue
                self._read_steps = _RANDOM_READ_STEPS if _has_random_id(task) else _READ_STEPS
                is_full = self._matches_records(task) and take(task)
                if is_full or self._is_budget_spent:
                    self.after = places[index]
                    return
            if self._is_budget_spent:
                self.after = places[-1]
                return

    def _load_batch(self, candidates: Iterator[Candidate]) -> tuple[list[bytes], list[Task | None]]:
        """Takes the next candidates, and returns their places and their tasks.

        A task is None if it is outside the scope or clearly does not match.
        """
        count_max = 1 if self._needle is None else max(LIST_SCAN_MAX // _BATCH_SHARE, 1)
        places: list[bytes] = []
        wanted_indexes: list[int] = []
        for place, queue in candidates:
            if self._needs_loading(place, queue):
                wanted_indexes.append(len(places))
            places.append(place)
            if len(places) == count_max:
                break
        self._steps_left -= len(places)
        store = self._state.tasks
        ids = [places[index][-ID_SIZE:] for index in wanted_indexes]
        loaded = store.load_many(ids) if len(ids) > 1 else [store.load(task_id) for task_id in ids]
        tasks: list[Task | None] = [None] * len(places)
        for index, task in zip(wanted_indexes, loaded, strict=True):
            assert task is not None, "an index with a task that is not there"
            self._charge_loading(task)
            if self._counts(task, places[index]):
                tasks[index] = task
        return places, tasks

    def _sift(self, tasks: list[Task | None]) -> list[bool]:
        """Returns whether each task may match, judging by its attributes and by the sieve."""
        fitting = [task if task and self._matches_attributes(task) else None for task in tasks]
        if self._needle is None:
            return [task is not None for task in fitting]
        are_possible, size = sift(self._state, self.hiding, self._needle.clues, fitting)
        self._bytes_left -= size
        return are_possible

    def count_tagged(self, after: bytes) -> None:
        """Adds the candidates from the tag index to `seen`, without reading their tasks."""
        for place, queue in self.plan.candidates(after):
            self._steps_left -= _TAG_STEPS
            if queue is not None and covers(self._scope, queue):
                self.seen += 1
            if self._steps_left <= 0:
                self.after = place
                return

    @property
    def _is_budget_spent(self) -> bool:
        text_work = 0 if self._needle is None else self._needle.work
        return self._steps_left <= 0 or self._bytes_left < 0 or text_work > _TEXT_WORK_MAX

    def _charge(self, size: int, count: int = 1) -> None:
        """Charges the budget for reading `count` records with `size` bytes in total."""
        self._steps_left -= count * self._read_steps
        self._bytes_left -= size

    def _charge_loading(self, task: Task) -> None:
        """Charges the budget for reading a head, and for the record that the sieve reads next."""
        is_sifted = self._needle is not None
        if _has_random_id(task):
            self._read_steps = _RANDOM_READ_STEPS
        else:
            self._read_steps = _BATCHED_READ_STEPS if is_sifted else _READ_STEPS
        self._charge(task.head_size)
        if is_sifted and has_payload_record(task) and task.payload_size <= ITERATED_SIZE_MAX:
            self._charge(size=0)

    def _needs_loading(self, place: bytes, queue: str | None) -> bool:
        """Returns False if the indexes alone show that a candidate does not match."""
        # Most ids begin with their creation time. The others are called random here.
        # `submitted_at` gives the submission time for a random id, and None for any other id.
        submitted_wall = submitted_at(place) if len(place) > ID_SIZE else None
        if queue is not None and not self.plan.allows_queue(queue):
            return False
        if submitted_wall is not None and not self._is_in_time_range(submitted_wall):
            return False
        return not self._state.tasks.rules_out(self._index_filter, place[-ID_SIZE:])

    def _counts(self, task: Task, place: bytes) -> bool:
        """Returns whether a loaded candidate is in the scope, and is not a duplicate."""
        # If a random id happens to begin with a plausible time, the index may also list the task
        # under that time. Only the entry at the task's real position counts.
        is_duplicate = len(place) > ID_SIZE and place != position_of(task.id, task.submitted_wall)
        return not is_duplicate and (self._scope is None or covers(self._scope, task.queue))

    def _is_in_time_range(self, wall: int) -> bool:
        until = self._wanted.until_wall_ms
        is_too_late = 0 < until <= wall  # 0 means that the range has no end
        return wall >= self._wanted.since_wall_ms and not is_too_late

    def _matches_attributes(self, task: Task) -> bool:
        """Returns whether a task meets the criteria that need no further reads."""
        wanted = self._wanted
        return (
            task.state in self.plan.states
            and (not self.plan.only_suspended or bool(task.steps & SUSPENDED))
            and wanted.queue in (None, task.queue)
            and wanted.name in (None, task.name)
            and self._is_in_time_range(task.submitted_wall)
            and (wanted.tag is None or has_tag(_tags_of(task), wanted.tag))
        )

    def _matches_records(self, task: Task) -> bool:
        """Returns whether a task meets the criteria for which other records have to be read."""
        wanted = self._wanted
        if wanted.error is not None or wanted.message is not None:
            if task.state == RETRYING or not tells_cause(task.reason):
                # In these cases, `last_failure` reads the task's latest attempt.
                self._charge(_mean_attempt_size(task))
            _, cause = last_failure(self._state, task)
            if not cause.matches(wanted.error, wanted.message):
                return False
        if wanted.waits_for is not None:
            # `note_of` reads one small record, which describes what the workflow waits for.
            self._charge(size=0)
            if wanted.waits_for not in waits_in(self._state.note_of(task)):
                return False
        return self._needle is None or self._contains(task, self._needle)

    def _contains(self, task: Task, needle: Needle) -> bool:
        """Returns whether the text is in the task's reason, tags, Celery id, payload or errors."""
        # Tags are stored in `task.terms`. The zero bytes below prevent matches across two texts.
        if task.reason or task.terms:
            reason_and_tags = "\0".join([task.reason, *_tags_of(task)])
            if needle.is_in(reason_and_tags):
                return True
        celery_id = task.headers.get(CELERY_ID_HEADER)  # kept even after the payload is deleted
        if celery_id and needle.is_in(celery_id):
            return True
        payload = self.payload_of(task)
        if payload and needle.is_in_payload(payload, task.headers):
            return True
        if task.history_size:
            attempts = ended_attempts(self._state, task)
            self._charge(task.history_size, len(attempts))
            if any(needle.is_in(attempt.error or attempt.outcome) for attempt in attempts):
                return True
        if payload and needle.was_partial:
            self.partly_searched += 1
        return False

    def reason_of(self, task: Task) -> str:
        """Returns why the current task will be retried, or why it has ended."""
        if task.state != RETRYING:
            return task.reason
        self._charge(_mean_attempt_size(task) + len(task.reason))
        _, error = attempt_end(self._state, task, task.attempt)
        return summary(error)

    def payload_of(self, task: Task) -> bytes | None:
        """Returns the current task's payload, or None if it is hidden or has been deleted."""
        payload = shown_payload(self._state, self.hiding, task)
        if payload:
            # A small payload needs no read of its own, unless it was kept after its task's end.
            is_inline = len(payload) <= CONTENT_SIZE_IN_HEAD and task.state not in ENDED_STATES
            self._charge(len(payload), count=0 if is_inline else 1)
        elif task.name == GRAPH_NAME and has_payload(task):
            self._charge(task.payload_size)  # The plan may have been read in order to hide it.
        return payload


def _has_random_id(task: Task) -> bool:
    return not is_timely(task.id, task.submitted_wall)


def _mean_attempt_size(task: Task) -> int:
    return task.history_size // max(task.attempt, 1)


def _tags_of(task: Task) -> list[str]:
    return [] if task.terms is None else read_tags(task.terms.tags)
