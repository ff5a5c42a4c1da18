"""What a run tells while it runs: its output, its progress, its values, and the lines of its log.

Each is handed to an `Outlet` at once, so nothing waits here for a computation to end, or is lost
with a process. The worker gathers and sends them (`taskq/worker/output`).

RunStopped may be raised anywhere in this code, and any thread may call it, so it has no locks.
"""

from __future__ import annotations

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

if TYPE_CHECKING:
    from taskq.functions.context import TaskContext

# What `Outlet.put` takes, and its value:
PIECE = 0  # bytes
AGAIN = 1  # None; the step begins anew within the run
LINE = 2  # bytes
PROGRESS = 3  # (done, of)
VALUE = 4  # (bytes, order); its name stands in the place of the step

# So many lines of a replay can explain its error.
_WITHHELD_COUNT_MAX = 100
# Bytes of text in one piece or line.
TEXT_SIZE_MAX = PIECE_SIZE_MAX - sealed.OVERHEAD
# A writer waits while so much of its output is not stored, and asks after each part of that.
AHEAD_MAX = 512 * KIB
ASK_WEIGHT = AHEAD_MAX // 8
LOOK_SECS = 0.01
# The lines of a batch go to each of its tasks. All of those copies may weigh so much.
BATCH_LOG_WEIGHT_MAX = 4 * MIB


class Outlet(Protocol):
    """The way from the runs of a process to their worker. Any thread may use it."""

    # The id of that process.
    process: int

    def put(self, token: int, kind: int, step: str, value: Any) -> None:
        """Takes something that the run with this token tells."""

    def when_stored(self, token: int, done: Callable[[], None]) -> None:
        """Calls `done`, in any thread, once all that the run has put is stored or given up."""


class RunOutput:
    """The output of one run, from its first use. Without an `outlet` it is discarded."""

    def __init__(self, context: TaskContext, outlet: Outlet | None) -> None:
        self._context = context
        self._outlet = outlet
        # The steps that have pieces; "" is the task itself.
        self._steps: set[str] = set()
        # The weight of all pieces: put, asked about, and stored.
        self._weight = self._asked = self._stored = 0
        self._progress: tuple[float, float | None] | None = None
        self._log_weight = 0
        # By name, the values that are not put yet, each with its order; and all names.
        self.unsent: dict[str, tuple[bytes, list[int]]] = {}
        self._value_names: set[str] = set()
        # For each line that a workflow seems to repeat: what logs it, and how many steps precede.
        self._withheld: deque[tuple[Callable[[], None], int]] = deque(maxlen=_WITHHELD_COUNT_MAX)

    def write(self, step: str, text: str) -> None:
        """Puts the pieces of a text. Unless an event loop would stop, it waits for room."""
        for piece in _pieces(text):
            while self._is_ahead() and not _is_in_coroutine():
                real_sleep(LOOK_SECS)
            self._put_piece(step, piece)

    async def write_async(self, step: str, text: str) -> None:
        """`write` that lets a coroutine wait for room."""
        for piece in _pieces(text):
            while self._is_ahead():
                await real_sleep_async(LOOK_SECS)
            self._put_piece(step, piece)

    def _is_ahead(self) -> bool:
        return self._weight - self._stored > AHEAD_MAX and not self._is_forked()

    def _put_piece(self, step: str, piece: bytes) -> None:
        if (outlet := self._own_outlet()) is None:
            return
        self._steps.add(step)
        token = self._context.token
        outlet.put(token, PIECE, step, self._sealed(piece, sealed.OUTPUT))
        self._weight = weight = self._weight + PIECE_WEIGHT + len(piece)
        if weight - self._asked >= ASK_WEIGHT:
            outlet.when_stored(token, lambda: self._note_stored(weight))
            self._asked = weight

    def _note_stored(self, weight: int) -> None:
        self._stored = max(self._stored, weight)

    def begin_again(self, step: str) -> None:
        """The function of a step, or of the task, is called. Readers discard what an earlier call
        in this run has written."""
        if step in self._steps:
            self.take_back(step)

    def take_back(self, step: str) -> None:
        """Readers discard what a step has written, in whichever run."""
        if outlet := self._own_outlet():
            outlet.put(self._context.token, AGAIN, step, None)
            self._steps.discard(step)

    def progress(self, done: object, of: object) -> None:
        """Puts the progress if it has changed, unless a workflow only repeats it."""
        progress = _amount(done, "done"), None if of is None else _amount(of, "of")
        if progress != self._progress and not is_repeated() and (outlet := self._own_outlet()):
            outlet.put(self._context.token, PROGRESS, "", progress)
            self._progress = progress

    def set_value(self, name: str, data: bytes, order: list[int]) -> None:
        """Keeps a value for `send_values`. Raises ValueError if its name is one too many."""
        if name not in self._value_names and len(self._value_names) >= VALUE_COUNT_MAX:
            raise ValueError(f"value {name}: a task may have at most {VALUE_COUNT_MAX} values")
        self._value_names.add(name)
        self.unsent[name] = data, order

    def send_values(self) -> None:
        """Puts the latest value of each name. Equal values have equal bytes even if they are
        encrypted, so a workflow that sets one again in its next run changes nothing."""
        state, outlet = self._context._state, self._own_outlet()
        for name in list(self.unsent):
            data, order = self.unsent.pop(name, (b"", []))  # another thread may have taken it
            if data and outlet is not None:
                if state.key is not None:
                    place = sealed.VALUE, state.task_id, name.encode()
                    data = state.key.seal(data, *place, nonce=FIXED_NONCE)
                outlet.put(self._context.token, VALUE, name, (data, order))

    def log(self, text: str, copies: int) -> None:
        """Puts a line of the log, which so many tasks get. It never waits for room."""
        if self._outlet is None or self._is_forked() or self._log_weight > BATCH_LOG_WEIGHT_MAX:
            return
        line = _shortened(_encoded(text))
        if copies > 1:
            self._log_weight += copies * (PIECE_WEIGHT + len(line))
        is_kept = self._log_weight <= BATCH_LOG_WEIGHT_MAX
        line = self._sealed(line, sealed.LOG) if is_kept else LOST
        self._outlet.put(self._context.token, LINE, "", line)

    def withhold(self, emit: Callable[[], None], place: int) -> None:
        """Sets a line aside that a replay has logged after so many steps. `emit` logs it."""
        self._withheld.append((emit, place))

    def release(self, place: int) -> None:
        """A replay has met an error after so many steps, so its lines since the last one may be
        new. Logs them."""
        while self._withheld:
            emit, at = self._withheld.popleft()
            if at == place:
                emit()

    def _sealed(self, data: bytes, purpose: bytes) -> bytes:
        """A piece or line as the cluster gets it."""
        state = self._context._state
        return data if state.key is None else state.key.seal(data, purpose, state.task_id)

    def _is_forked(self) -> bool:
        return self._outlet is not None and self._outlet.process != os.getpid()

    def _own_outlet(self) -> Outlet | None:
        if self._is_forked():
            raise RuntimeError(
                "write() and progress() work only in the process that runs the task, not in one "
                "that it has forked"
            )
        return self._outlet


def is_repeated() -> bool:
    """Whether the caller is code of a workflow that runs again at each wake."""
    run = current_workflow.get(None)
    return run is not None and run.is_repeating


def _is_in_coroutine() -> bool:
    """Under gevent, the greenlet of a plain function may see the loop of another one."""
    loop = asyncio._get_running_loop()
    return loop is not None and asyncio.current_task(loop) is not None


def _encoded(text: str) -> bytes:
    return str.encode(text, "utf-8", "backslashreplace")


def _pieces(text: object) -> Iterator[bytes]:
    """The text in pieces of whole characters; none if it is empty. Raises TypeError."""
    if not isinstance(text, str):
        advice = "; decode it first" if isinstance(text, bytes | bytearray | memoryview) else ""
        raise TypeError(f"text: must be a string, not {type(text).__name__}{advice}")
    data, start = _encoded(text), 0
    while start < len(data):
        end = _boundary(data, start + TEXT_SIZE_MAX)
        yield data[start:end]
        start = end


def _shortened(line: bytes) -> bytes:
    """The line without its middle, if it is too long. A traceback says most at its end."""
    if len(line) <= TEXT_SIZE_MAX:
        return line
    half = TEXT_SIZE_MAX // 2 - 50
    head, tail = _boundary(line, half), _boundary(line, len(line) - half)
    return line[:head] + f" [{tail - head:,} bytes left out] ".encode() + line[tail:]


def _boundary(data: bytes, index: int) -> int:
    """The start of the UTF-8 character at `index`."""
    while index < len(data) and data[index] & 0xC0 == 0x80:
        index -= 1
    return index


def _amount(value: Any, name: str) -> float:
    """Raises TypeError or ValueError, naming the argument."""
    kind = type(value)
    if kind is bool or not hasattr(kind, "__float__"):
        raise TypeError(f"{name}: must be a number, not {kind.__name__}")
    amount = int(value) if isinstance(value, numbers.Integral) else float(value)
    if not 0 <= amount <= U63:
        raise ValueError(f"{name}: must be a number from 0 to 2**63 - 1, not {value!r:.50}")
    return abs(amount)  # -0.0


# --- the option `keep_logs`: what a run logs is also kept with its task ---------------------------


def kept_level(keep_logs: object) -> int:
    """The lowest level that is kept; 0 for none. Raises ValueError."""
    given = exact(keep_logs)
    if isinstance(given, bool):
        return int(given)
    level = logging.getLevelNamesMapping().get(given.upper()) if type(given) is str else given
    if type(level) is not int or level < 0:
        raise ValueError(
            f'keep_logs: must be True, False or a level such as "WARNING", not {keep_logs!r}'
        )
    return max(level, 1)


class _Lines(logging.Formatter):
    """A record with its time in UTC, and its traceback below."""

    converter = staticmethod(time.gmtime)
    default_time_format = "%Y-%m-%dT%H:%M:%S"
    default_msec_format = "%s.%03dZ"


class _ToTask(logging.Handler):
    """Hands each record to the run in whose context it was made."""

    def handle(self, record: logging.LogRecord) -> bool:
        """Takes no lock, which RunStopped could leave held."""
        run = cast("TaskContext | None", current_run.get(None))
        if run is None or not 0 < run._state.log_level <= record.levelno:
            return False
        # Our event loops serve all runs, in whichever context they were last woken.
        if record.name in ("taskq.worker", "taskq.client"):
            return False
        try:
            text = self.format(record)
        except Exception:  # noqa: BLE001 - as other handlers: a bad record breaks no task
            self.handleError(record)
            return True
        outputs, workflow = run._outputs(), current_workflow.get(None)
        for output in outputs:
            if workflow is not None and workflow.is_repeating:
                output.withhold(partial(output.log, text, 1), workflow.step_count)
                if record.levelno >= logging.ERROR:
                    output.release(workflow.step_count)
            else:
                output.log(text, len(outputs))
        return True


_HANDLER = _ToTask()
_HANDLER.setFormatter(_Lines("%(asctime)s %(levelname)s %(name)s: %(message)s"))


def keep_log(run: TaskContext, level: int) -> None:
    """Keeps the records of a run that begins. The app may have replaced the handlers since the
    last one."""
    run._state.log_level = level
    root = logging.getLogger()
    if _HANDLER not in root.handlers:
        if not root.handlers and logging.lastResort is not None:
            root.addHandler(logging.lastResort)  # Python uses it only while there is no handler
        root.addHandler(_HANDLER)
