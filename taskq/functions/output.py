"""Forwards a running task's output, progress, named values and log lines to its worker.

Each item is handed to an `Outlet` immediately, so it is not delayed by a long computation or lost
if the process dies. The worker batches the items and sends them to the cluster (see
`taskq/worker/output`).

A run's output is sent in chunks called "pieces". The "weight" of a piece is its size in bytes plus
a fixed overhead. A workflow replays its earlier code whenever it resumes, and the progress and log
lines of that replay are suppressed.

Any thread may call this code, but it uses no locks. After a timeout or a cancellation, the worker
raises RunStopped at an arbitrary point in the task's thread, which could leave a lock held.
"""

import asyncio
import logging
import numbers
import os
import time
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, cast

from taskq.client.runtime.current_run import current_run, current_workflow
from taskq.client.runtime.real_sleep import real_sleep, real_sleep_async
from taskq.functions.encryption import FIXED_NONCE
from taskq.limits import KIB, MIB
from taskq.messages import sealed
from taskq.messages.output import LOST, PIECE_SIZE_MAX, PIECE_WEIGHT, VALUE_COUNT_MAX
from taskq.primitives.exact import exact
from taskq.results import U63
from taskq.typed.lazy_text import evaluated

if TYPE_CHECKING:
    from taskq.functions.context import TaskContext

# The kinds of items for `Outlet.put(token, kind, step, value)`.
PIECE = 0  # A piece of output. The value is its bytes.
AGAIN = 1  # The step starts over, so its earlier output is discarded. The value is None.
LINE = 2  # A log line. The value is its bytes.
PROGRESS = 3  # The value is the pair (done, total).
# A value that the task publishes under a name. The `step` argument carries that name, and the
# `value` argument is the pair `(data, order)` from `RunOutput.set_value`.
VALUE = 4

# How many suppressed log lines to keep, in case they help to explain an error during a replay.
_WITHHELD_COUNT_MAX = 100
# The maximum size of the text in a piece or a log line, in bytes. It leaves space for encryption.
TEXT_SIZE_MAX = PIECE_SIZE_MAX - sealed.OVERHEAD
# A writer waits while the weight of its unacknowledged output exceeds this limit.
AHEAD_MAX = 512 * KIB
# A writer requests an acknowledgement each time it has written this much weight.
ASK_WEIGHT = AHEAD_MAX // 8
# The polling interval of a waiting writer.
LOOK_SECS = 0.01
# A batch is one run that processes several tasks. Each of those tasks gets a copy of the run's log
# lines. This limits the total weight of the copies.
BATCH_LOG_WEIGHT_MAX = 4 * MIB
# The space for the text "[N bytes left out]" in a shortened log line.
_OMISSION_NOTE_SIZE = 100


class Outlet(Protocol):
    """A thread-safe channel from the runs in one process to their worker."""

    # The id of the process that owns the outlet.
    process: int

    def put(self, token: int, kind: int, step: str, value: object) -> None:
        """Sends an item for the run whose lease has this `token`."""

    def when_stored(self, token: int, done: Callable[[], None]) -> None:
        """Calls `done`, in any thread, once the run's items so far are all stored or dropped."""


class RunOutput:
    """The output stream of one run. If `outlet` is None, all output is discarded."""

    def __init__(self, context: TaskContext, outlet: Outlet | None) -> None:
        self._context = context
        self._outlet = outlet
        # The names of the workflow steps that have written output. "" stands for the task itself.
        self._steps: set[str] = set()
        # The total weight of the pieces that have been written.
        self._weight = 0
        # The value of `_weight` at the last request for an acknowledgement.
        self._requested_weight = 0
        # The total weight of the pieces that have been acknowledged.
        self._stored_weight = 0
        # The last progress that was sent.
        self._progress: tuple[float, float | None] | None = None
        # The total weight of a batch's log lines, including all copies.
        self._log_weight = 0
        # The named values that `send_values` has yet to send, as (data, order) pairs.
        self.unsent: dict[str, tuple[bytes, list[int]]] = {}
        # The names of all the values that this run has set.
        self._value_names: set[str] = set()
        # The log lines that were suppressed during a replay. Each entry has a function that logs
        # the line, and the number of steps that the replay had passed.
        self._withheld: deque[tuple[Callable[[], None], int]] = deque(maxlen=_WITHHELD_COUNT_MAX)

    def write(self, step: str, text: str) -> None:
        """Sends text as output. Outside a coroutine, it blocks while too much output is pending."""
        for piece in _pieces(text):
            while self._is_ahead() and not _is_in_coroutine():
                real_sleep(LOOK_SECS)
            self._put_piece(step, piece)

    async def write_async(self, step: str, text: str) -> None:
        """Sends text as output, waiting asynchronously while too much output is pending."""
        for piece in _pieces(text):
            while self._is_ahead():
                await real_sleep_async(LOOK_SECS)
            self._put_piece(step, piece)

    def _is_ahead(self) -> bool:
        """Returns whether the writer must wait for the cluster to catch up."""
        return self._weight - self._stored_weight > AHEAD_MAX and not self._is_forked()

    def _put_piece(self, step: str, piece: bytes) -> None:
        outlet = self._own_outlet()
        if outlet is None:
            return
        self._steps.add(step)
        token = self._context.token
        outlet.put(token, PIECE, step, self._sealed(piece, sealed.OUTPUT))
        weight = self._weight + PIECE_WEIGHT + len(piece)
        self._weight = weight
        if weight - self._requested_weight >= ASK_WEIGHT:
            outlet.when_stored(token, lambda: self._note_stored(weight))
            self._requested_weight = weight

    def _note_stored(self, weight: int) -> None:
        self._stored_weight = max(self._stored_weight, weight)

    def begin_again(self, step: str) -> None:
        """Discards a step's output before the step is called again, if it wrote any in this run."""
        if step in self._steps:
            self.take_back(step)

    def take_back(self, step: str) -> None:
        """Tells readers to discard all the output of a step, including that of earlier runs."""
        if outlet := self._own_outlet():
            outlet.put(self._context.token, AGAIN, step, None)
            self._steps.discard(step)

    def progress(self, done: object, of: object) -> None:
        """Sends the task's progress, unless it is unchanged or a workflow is replaying."""
        done_amount = _amount(done, "done")
        total_amount = None if of is None else _amount(of, "of")
        progress = (done_amount, total_amount)
        if progress == self._progress or is_repeated():
            return
        if outlet := self._own_outlet():
            outlet.put(self._context.token, PROGRESS, "", progress)
            self._progress = progress

    def set_value(self, name: str, data: bytes, order: list[int]) -> None:
        """Queues a named value for `send_values`. Raises ValueError if there are too many names.

        `order` says how far a workflow had got when it set the value. The cluster keeps the value
        with the greatest `order`, so that a replay does not bring back an outdated value.
        """
        if name not in self._value_names and len(self._value_names) >= VALUE_COUNT_MAX:
            raise ValueError(f"value {name}: a task may have at most {VALUE_COUNT_MAX} values")
        self._value_names.add(name)
        self.unsent[name] = data, order

    def send_values(self) -> None:
        """Sends the latest queued value for each name.

        Encryption uses a fixed nonce, so equal values produce identical bytes. A workflow that
        sets the same value in its next run therefore changes nothing.
        """
        state = self._context._state
        outlet = self._own_outlet()
        for name in list(self.unsent):
            # Another thread may have sent this value by now. The empty default then skips it.
            data, order = self.unsent.pop(name, (b"", []))
            if data and outlet is not None:
                if state.key is not None:
                    bound_to = sealed.VALUE, state.task_id, name.encode()
                    data = state.key.seal(data, *bound_to, nonce=FIXED_NONCE)
                outlet.put(self._context.token, VALUE, name, (data, order))

    def log(self, text: str, copies: int) -> None:
        """Sends a log line without blocking. `copies` is the number of tasks that get the line."""
        if self._outlet is None or self._is_forked() or self._log_weight > BATCH_LOG_WEIGHT_MAX:
            return
        line = _shortened(_encoded(text))
        if copies > 1:
            self._log_weight += copies * (PIECE_WEIGHT + len(line))
        # Replace the line that exceeds the limit with the marker `LOST`. Later calls return early.
        is_kept = self._log_weight <= BATCH_LOG_WEIGHT_MAX
        line = self._sealed(line, sealed.LOG) if is_kept else LOST
        self._outlet.put(self._context.token, LINE, "", line)

    def withhold(self, emit: Callable[[], None], step_count: int) -> None:
        """Suppresses a log line during a workflow's replay, but keeps it for `release`.

        `emit` logs the line. `step_count` is the number of steps that the replay has passed.
        """
        self._withheld.append((emit, step_count))

    def release(self, step_count: int) -> None:
        """Logs the lines that were suppressed at `step_count`, and drops the other ones.

        Call this when an error occurs during a replay, with the replay's current step count. The
        lines since the last step may explain the error, and earlier runs may not have logged them.
        """
        while self._withheld:
            emit, line_step_count = self._withheld.popleft()
            if line_step_count == step_count:
                emit()

    def _sealed(self, data: bytes, purpose: bytes) -> bytes:
        """Encrypts a piece or a log line if the task is encrypted."""
        state = self._context._state
        return data if state.key is None else state.key.seal(data, purpose, state.task_id)

    def _is_forked(self) -> bool:
        return self._outlet is not None and self._outlet.process != os.getpid()

    def _own_outlet(self) -> Outlet | None:
        """Returns the outlet. Raises RuntimeError in a process that the task has forked."""
        if self._is_forked():
            raise RuntimeError(
                "write() and progress() work only in the process that runs the task, not in one "
                "that it has forked"
            )
        return self._outlet


def is_repeated() -> bool:
    """Returns whether the caller is workflow code that is being replayed."""
    run = current_workflow.get(None)
    return run is not None and run.is_repeating


def _is_in_coroutine() -> bool:
    # A running loop is not enough. Under gevent, synchronous code may see another greenlet's loop.
    loop = asyncio._get_running_loop()
    return loop is not None and asyncio.current_task(loop) is not None


def _encoded(text: str) -> bytes:
    return str.encode(text, "utf-8", "backslashreplace")


def _pieces(text: object) -> Iterator[bytes]:
    """Encodes a string, and yields it in pieces that end at character boundaries.

    An empty string yields nothing. Raises TypeError if `text` is not a string.
    """
    text = evaluated(text)
    if not isinstance(text, str):
        advice = "; decode it first" if isinstance(text, bytes | bytearray | memoryview) else ""
        raise TypeError(f"text: must be a string, not {type(text).__name__}{advice}")
    data = _encoded(text)
    start = 0
    while start < len(data):
        end = _boundary(data, start + TEXT_SIZE_MAX)
        yield data[start:end]
        start = end


def _shortened(line: bytes) -> bytes:
    """Removes the middle of an overlong log line. The end is kept, as it matters in tracebacks."""
    if len(line) <= TEXT_SIZE_MAX:
        return line
    half = (TEXT_SIZE_MAX - _OMISSION_NOTE_SIZE) // 2
    head = _boundary(line, half)
    tail = _boundary(line, len(line) - half)
    return line[:head] + f" [{tail - head:,} bytes left out] ".encode() + line[tail:]


def _boundary(data: bytes, index: int) -> int:
    """Returns the index of the first byte of the UTF-8 character at `index`."""
    # Continuation bytes have the form 10xxxxxx.
    while index < len(data) and (data[index] & 0xC0) == 0x80:
        index -= 1
    return index


def _amount(value: Any, name: str) -> float:
    """Validates the progress argument `name`. Raises TypeError or ValueError if it is invalid."""
    kind = type(value)
    if kind is bool or not hasattr(kind, "__float__"):
        raise TypeError(f"{name}: must be a number, not {kind.__name__}")
    amount = int(value) if isinstance(value, numbers.Integral) else float(value)
    if not 0 <= amount <= U63:
        raise ValueError(f"{name}: must be a number from 0 to 2**63 - 1, not {value!r:.50}")
    return abs(amount)  # This turns -0.0 into 0.0.


def kept_level(keep_logs: object) -> int:
    """Converts the `keep_logs` option to the minimum level of the log records to store.

    0 means that no records are stored. Raises ValueError if the option is invalid.
    """
    option = exact(keep_logs)
    if isinstance(option, bool):
        return 1 if option else 0  # 1 is the lowest level, so True stores all records.
    level = logging.getLevelNamesMapping().get(option.upper()) if type(option) is str else option
    if type(level) is not int or level < 0:
        raise ValueError(
            f'keep_logs: must be True, False or a level such as "WARNING", not {keep_logs!r}'
        )
    return max(level, 1)  # `logging.NOTSET` is 0, but must store all records.


class _UtcFormatter(logging.Formatter):
    """Formats log records with ISO 8601 timestamps in UTC."""

    converter = staticmethod(time.gmtime)
    default_time_format = "%Y-%m-%dT%H:%M:%S"
    default_msec_format = "%s.%03dZ"


class _TaskLogHandler(logging.Handler):
    """Stores each log record with the task that logged it."""

    def handle(self, record: logging.LogRecord) -> bool:
        """Handles a record without taking the usual lock, which RunStopped could leave held."""
        run = cast("TaskContext | None", current_run.get(None))
        if run is None or not run._state.log_level:
            return False  # No task is running, or the task does not store its log.
        if record.levelno < run._state.log_level:
            return False
        # Skip taskq's own records. They may come from an event loop that many tasks share, so `run`
        # may be an unrelated task.
        if record.name in ("taskq.worker", "taskq.client"):
            return False
        try:
            text = self.format(record)
        except Exception:  # noqa: BLE001 - a malformed record must not fail the task
            self.handleError(record)
            return True
        outputs = run._outputs()
        workflow = current_workflow.get(None)
        for output in outputs:
            if workflow is not None and workflow.is_repeating:
                output.withhold(partial(output.log, text, copies=1), workflow.step_count)
                if record.levelno >= logging.ERROR:
                    output.release(workflow.step_count)
            else:
                output.log(text, len(outputs))
        return True


_HANDLER = _TaskLogHandler()
_HANDLER.setFormatter(_UtcFormatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))


def keep_log(run: TaskContext, level: int) -> None:
    """Starts storing a run's log records of at least `level` with its task.

    Each call adds `_HANDLER` to the root logger if it is missing, because the app may have
    reconfigured logging since the last run.
    """
    run._state.log_level = level
    root = logging.getLogger()
    if _HANDLER not in root.handlers:
        if not root.handlers and logging.lastResort is not None:
            # Python uses `lastResort` only while there are no handlers. Add it explicitly, so that
            # warnings still reach stderr.
            root.addHandler(logging.lastResort)
        root.addHandler(_HANDLER)
