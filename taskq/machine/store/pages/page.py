"""Defines `Page`, and the format of its stored record."""

from typing import Any, Final

from taskq.limits import KIB
from taskq.machine.records import keys
from taskq.machine.records.id_records import split_ids
from taskq.machine.records.record import pack, unpack
from taskq.machine.store.task import COMPLETED, DID_COMPLETE, READY, RECORD_SIZE, Task
from taskq.primitives.hints import mypyc_attr

# The states of a row.
QUEUED: Final = 0  # it is ready, and waits in its queue
TAKEN: Final = 1  # it has left its queue, and is running
DONE: Final = 2  # it is completed
GONE: Final = 3  # it was removed or evicted

# An address is the page's number, followed by this many bits for the row.
ROW_BITS: Final = 8
ROW_MASK: Final = 255
# A larger payload has a record of its own, as it does without pages.
PAYLOAD_SIZE_MAX: Final[int] = 16 * KIB

_PLACE_SIZE: Final[int] = keys.PLACE_SIZE
# A new row can share its options with this many of the latest kinds of task in its page.
_COMPARED_OPTIONS_COUNT: Final = 8

# Tasks that were claimed together and completed together share one list with these fields.
_WORKER: Final = 0
_STARTED_WALL: Final = 1
_STARTED_MS: Final = 2
_ENDED_WALL: Final = 3
_ENDED_MS: Final = 4
_CANCEL_REQUESTED: Final = 5
_FIRST_TOKEN: Final = 6


def open_name(queue: str, priority: int) -> str:
    """Returns the name under which memory holds the open page of a queue and priority."""
    return chr(priority) + queue


def open_key(queue: str, priority: int) -> bytes:
    """Returns the key of the record that names the open page of a queue and priority."""
    return keys.OPEN_PAGE + queue.encode() + bytes((0, priority))


def is_payload_in_page(task: Task) -> bool:
    """Returns whether a task is a row whose payload is stored with those of its page."""
    return task.row != 0 and task.payload_size <= PAYLOAD_SIZE_MAX


@mypyc_attr(acyclic=True)
class Options:
    """The attributes that a submit has chosen for a task, and that rows can share."""

    __slots__ = (
        "backoff_max_ms",
        "backoff_ms",
        "fields",
        "head_size",
        "headers",
        "keep_result",
        "max_retries",
        "name",
        "timeout_ms",
    )

    def __init__(self, fields: list[Any]) -> None:
        self.fields = fields  # the stored form
        self.name: str = fields[0]
        self.headers: dict[str, str] = fields[1]
        self.keep_result: bool = fields[2]
        self.max_retries: int = fields[3]
        self.backoff_ms: int = fields[4]
        self.backoff_max_ms: int = fields[5]
        self.timeout_ms: int = fields[6]
        self.head_size: int = fields[7]

    def match(self, task: Task) -> bool:
        """Returns whether a task has exactly these options."""
        if not (
            self.head_size == task.head_size
            and self.name == task.name
            and self.keep_result == task.keep_result
            and self.max_retries == task.max_retries
            and self.backoff_ms == task.backoff_ms
            and self.backoff_max_ms == task.backoff_max_ms
            and self.timeout_ms == task.timeout_ms
        ):
            return False
        if not self.headers:
            return not task.headers
        # Equal dictionaries may differ in their order, which a worker can see.
        return self.headers == task.headers and list(self.headers) == list(task.headers)

    def copy_to(self, task: Task) -> None:
        """Gives a task these options."""
        task.name = self.name
        task.headers = self.headers
        task.keep_result = self.keep_result
        task.max_retries = self.max_retries
        task.backoff_ms = self.backoff_ms
        task.backoff_max_ms = self.backoff_max_ms
        task.timeout_ms = self.timeout_ms
        task.head_size = self.head_size


def _options_of(task: Task) -> Options:
    return Options(
        [
            task.name,
            task.headers,
            task.keep_result,
            task.max_retries,
            task.backoff_ms,
            task.backoff_max_ms,
            task.timeout_ms,
            task.head_size,
        ]
    )


# Replaces options that no row uses any more. No task matches it, because its `head_size` is 0.
_ERASED: Final = Options(["", {}, False, 0, 0, 0, 0, 0])


@mypyc_attr(acyclic=True)
class Page:
    """One page in memory. It is stored by column: most lists have one item for each row."""

    __slots__ = (
        "_option_numbers",
        "_options",
        "_places",
        "_result_sizes",
        "_results",
        "_run_numbers",
        "_runs",
        "_submitted_deltas",
        "_token_deltas",
        "content_size",
        "first_wall",
        "front",
        "has_front_key",
        "has_locators",
        "ids",
        "is_changed",
        "is_open",
        "kept_count",
        "number",
        "payload_sizes",
        "prefix",
        "priority",
        "queue",
        "states",
        "stored_size",
        "unfinished_count",
    )

    def __init__(self, number: int, queue: str, priority: int, first_wall: int) -> None:
        """Creates an open page without rows."""
        self.number = number
        self.queue = queue
        self.priority = priority
        self.first_wall = first_wall  # when the first row was submitted
        self.is_open = True
        self.content_size = 0  # the bytes of payloads and options that the page has ever taken

        # What was submitted.
        self.ids: list[bytes] = []
        self.states: list[int] = []
        self.has_locators: list[bool] = []  # if false, the row has a pointer (`locators.py`)
        self.payload_sizes: list[int] = []
        self._places = b""  # concatenated; empty once all rows have ended
        self._submitted_deltas: list[int] = []  # counted from `first_wall`
        self._option_numbers: list[int] = []  # indexes in `_options`
        self._options: list[Options] = []

        # The outcomes of the rows that are DONE.
        self._run_numbers: list[int] = []  # indexes in `_runs`
        self._runs: list[list[Any]] = []
        self._token_deltas: list[int] = []  # counted from the run's `_FIRST_TOKEN`
        self._result_sizes: list[int] = []
        self._results: list[bytes] = []  # empty if the result has a record of its own

        # The remaining attributes are not stored.
        self.prefix = keys.ready_prefix(queue)  # the key prefix of the queue's places
        self.front = 0  # the first QUEUED row, or the number of rows if there is none
        self.unfinished_count = 0  # the number of rows that are QUEUED or TAKEN
        self.kept_count = 0  # the number of rows that are not GONE
        self.has_front_key = False  # whether the front's place key has been written
        self.is_changed = False  # whether the record needs to be written
        self.stored_size = 0  # the size of the written record, or 0 if there is none

    def encode(self) -> bytes:
        """Returns the page's record. The order of the fields must match `decode`."""
        return pack(
            self.queue,
            self.priority,
            self.first_wall,
            self.is_open,
            self.content_size,
            b"".join(self.ids),
            self.states,
            self.has_locators,
            self.payload_sizes,
            self._places,
            self._submitted_deltas,
            self._option_numbers,
            [options.fields for options in self._options],
            self._run_numbers,
            self._runs,
            self._token_deltas,
            self._result_sizes,
            self._results,
        )

    @staticmethod
    def decode(number: int, record: bytes) -> Page:
        """Decodes a page from its record."""
        fields = unpack(record)
        page = Page(number, fields[0], fields[1], fields[2])
        page.is_open = fields[3]
        page.content_size = fields[4]
        page.ids = list(split_ids(fields[5]))
        page.states = fields[6]
        page.has_locators = fields[7]
        page.payload_sizes = fields[8]
        page._places = fields[9]
        page._submitted_deltas = fields[10]
        page._option_numbers = fields[11]
        page._options = [Options(options) for options in fields[12]]
        page._run_numbers = fields[13]
        page._runs = fields[14]
        page._token_deltas = fields[15]
        page._result_sizes = fields[16]
        page._results = fields[17]
        for row_state in page.states:
            if row_state != GONE:
                page.kept_count += 1
            if row_state <= TAKEN:
                page.unfinished_count += 1
        page.front = page.next_queued(0)
        page.has_front_key = page.has_front
        page.stored_size = len(record)
        return page

    @property
    def has_front(self) -> bool:
        """Whether any row is still in the queue."""
        return self.front < len(self.ids)

    @property
    def is_at_rest(self) -> bool:
        """Whether no submit, claim or removal has stopped in the middle of the page."""
        first_state = self.states[0]
        if self.is_open or first_state == TAKEN:
            return False
        return self.states.count(first_state) == len(self.states)

    def address(self, row: int) -> int:
        """Returns the address of a row. It is never 0."""
        return self.number << ROW_BITS | row

    def place(self, row: int) -> bytes:
        """Returns the sort key of a row that has not ended."""
        return self._places[row * _PLACE_SIZE : (row + 1) * _PLACE_SIZE]

    def next_queued(self, start: int) -> int:
        """Returns the first QUEUED row from `start` on, or the number of rows if there is none."""
        states = self.states
        row = start
        while row < len(states) and states[row] != QUEUED:
            row += 1
        return row

    def task(self, row: int) -> Task:
        """Builds the task of a row, without its payload.

        A running task is READY here, as it is in a head. Its lease has the details of the run.
        """
        task = Task(self.ids[row])
        task.row = self.address(row)
        task.queue = self.queue
        task.priority = self.priority
        task.payload_size = self.payload_sizes[row]
        task.submitted_wall = self.first_wall + self._submitted_deltas[row]
        self._options[self._option_numbers[row]].copy_to(task)
        if self.states[row] == DONE:
            self._copy_outcome(row, task)
        else:
            task.state = READY
            task.place = self.place(row)
        return task

    def _copy_outcome(self, row: int, task: Task) -> None:
        run = self._runs[self._run_numbers[row]]
        first_token: int = run[_FIRST_TOKEN]
        task.token = first_token + self._token_deltas[row]
        task.worker = run[_WORKER]
        task.started_wall = run[_STARTED_WALL]
        task.started_ms = run[_STARTED_MS]
        task.ended_wall = run[_ENDED_WALL]
        task.ended_ms = run[_ENDED_MS]
        task.cancel_requested = run[_CANCEL_REQUESTED]
        task.state = COMPLETED
        task.outcome = DID_COMPLETE
        task.outcome_state = COMPLETED
        task.attempt = 1
        task.result_size = self._result_sizes[row]
        task.content = self._results[row]

    def append(self, task: Task, has_locator: bool) -> None:
        """Adds a QUEUED row for a new task."""
        self.ids.append(task.id)
        self.states.append(QUEUED)
        self.has_locators.append(has_locator)
        self.payload_sizes.append(task.payload_size)
        self._places += task.place
        self._submitted_deltas.append(task.submitted_wall - self.first_wall)
        self._option_numbers.append(self._option_number_for(task))
        self._run_numbers.append(0)
        self._token_deltas.append(0)
        self._result_sizes.append(0)
        self._results.append(b"")
        if task.payload_size <= PAYLOAD_SIZE_MAX:
            self.content_size += task.payload_size
        self.unfinished_count += 1
        self.kept_count += 1

    def _option_number_for(self, task: Task) -> int:
        """Returns the index of a task's options, and adds them if they are new."""
        count = len(self._options)
        for number in range(count - 1, max(count - _COMPARED_OPTIONS_COUNT, 0) - 1, -1):
            if self._options[number].match(task):
                return number
        self._options.append(_options_of(task))
        self.content_size += task.head_size - RECORD_SIZE
        return count

    def complete(self, row: int, task: Task) -> None:
        """Stores the outcome of a row's first run."""
        if not self._runs or not _is_run_of(self._runs[-1], task):
            self._runs.append(_run_of(task))
        first_token: int = self._runs[-1][_FIRST_TOKEN]
        self._run_numbers[row] = len(self._runs) - 1
        self._token_deltas[row] = task.token - first_token
        self._result_sizes[row] = task.result_size
        self._results[row] = task.content
        self.states[row] = DONE
        self._count_finished()

    def drop(self, row: int) -> None:
        """Marks a row that is TAKEN or DONE as GONE, and erases its result and headers."""
        if self.states[row] == TAKEN:
            self._count_finished()
        self.states[row] = GONE
        self.kept_count -= 1
        self._results[row] = b""
        number = self._option_numbers[row]
        if self._options[number].headers and not self._uses_options(number):
            self._options[number] = _ERASED

    def _count_finished(self) -> None:
        self.unfinished_count -= 1
        if not self.unfinished_count:
            self._places = b""

    def _uses_options(self, number: int) -> bool:
        # Rows are usually dropped in order, so the search begins at the end.
        for row in range(len(self.states) - 1, -1, -1):
            if self._option_numbers[row] == number and self.states[row] != GONE:
                return True
        return False


def _run_of(task: Task) -> list[Any]:
    return [
        task.worker,
        task.started_wall,
        task.started_ms,
        task.ended_wall,
        task.ended_ms,
        task.cancel_requested,
        task.token,
    ]


def _is_run_of(run: list[Any], task: Task) -> bool:
    """Returns whether a completed task can share the fields of an earlier row's run."""
    # The typed variables let compiled code compare the values without a call.
    started_wall: int = run[_STARTED_WALL]
    started_ms: int = run[_STARTED_MS]
    ended_wall: int = run[_ENDED_WALL]
    ended_ms: int = run[_ENDED_MS]
    cancel_requested: bool = run[_CANCEL_REQUESTED]
    worker: bytes = run[_WORKER]
    return (
        started_ms == task.started_ms
        and ended_ms == task.ended_ms
        and started_wall == task.started_wall
        and ended_wall == task.ended_wall
        and cancel_requested == task.cancel_requested
        and worker == task.worker
    )
