"""Reads the output, progress and log of a task, for the `stream` and `logs` methods of handles.

A running task can write text to its output. The cluster stores the output as numbered entries,
which readers fetch page by page. An entry is either the text of one write (`Piece`), or a marker
(`Again` or `Gap`).

A cursor marks a position in the output, and has the form "ORIGIN-NUMBER". NUMBER is an entry's
number. ORIGIN identifies the output itself, so that the cluster can refuse an outdated cursor, such
as one from an earlier task with the same id. An ORIGIN of 0 skips that check.
"""

import math
import re
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Protocol, Self
from uuid import UUID

from taskq.client.calls.moment import Duration, seconds_of
from taskq.client.core import Caller, Core, finish, for_caller, next_page, request
from taskq.client.runtime.current_run import WaitTargetKind, awaited_task, waiting_for
from taskq.client.timeouts import timed_out
from taskq.errors import TaskqError
from taskq.messages import sealed
from taskq.messages.output import EntryKind, LogPage, OutputPage, ReadLog, ReadOutput
from taskq.results import FINAL_STATES, U63, TaskState


class Piece(str):
    """The text of one write to a task's output. It is a `str` with these attributes:

    - `step`: the workflow step that wrote it, or None outside of a workflow. A workflow that has
      restarted may reuse a step's name. A number is then appended, as in "answer #2".
    - `step_name`: the step's name without that number.
    - `number`: the position in the stream, counted from 1.
    - `cursor`: pass this to `stream(after=...)` to continue after this piece.
    """

    __slots__ = ("cursor", "number", "step", "step_name")

    step: str | None
    step_name: str | None
    number: int
    cursor: str


@dataclass(frozen=True, slots=True)
class Again:
    """Tells the reader that a step has run again, so its earlier pieces should be discarded.

    If `step` is None, the whole task has run again. The other attributes are as in `Piece`.
    """

    step: str | None = None
    step_name: str | None = field(default=None, compare=False, repr=False, kw_only=True)
    number: int = field(default=0, compare=False, repr=False, kw_only=True)
    cursor: str = field(default="", compare=False, repr=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class Gap:
    """Marks a place in the stream where pieces are missing.

    Either they were dropped in favour of newer output, or they could not be stored. The attributes
    are as in `Piece`.
    """

    number: int = field(default=0, compare=False, repr=False, kw_only=True)
    cursor: str = field(default="", compare=False, repr=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class Progress:
    """The progress that a task has reported.

    - `done`: the amount of work that is done.
    - `of`: the total amount, or None if the task has not reported a total.
    """

    done: float
    of: float | None = None


@dataclass(frozen=True, slots=True)
class LogLine:
    """The text of one logging call. `attempt` is the number of the run that logged it."""

    attempt: int
    text: str


@dataclass(frozen=True, slots=True)
class TaskLog:
    """The stored log of a task.

    - `lines`: the stored lines, oldest first.
    - `dropped`: the number of older lines that are no longer stored.
    - `hidden`: whether the lines are withheld because the task hides its arguments.
    """

    lines: tuple[LogLine, ...]
    dropped: int = 0
    hidden: bool = False


Item = Piece | Again | Gap | Progress
# The position after which a stream starts: a number, a cursor or an item. None is the beginning.
After = int | str | Again | Gap | None


# How long the node holds a request while there is no new output. The stream then sends another
# request. A client with many open requests waits longer.
WAIT_SECONDS = 20.0
# When a stream's timeout has passed, it checks once more whether the task has ended. This is the
# timeout of that last request.
LATE_SECONDS = 2.0
# Takes the bytes of a piece or log line, and the task's content type. Returns the text, or None if
# the text cannot be recovered.
Decode = Callable[[bytes, str], str | None]

_CURSOR = re.compile(r"(?:([0-9]{1,18})-)?([0-9]{1,18})")
_PIECE = EntryKind.PIECE.value
_AGAIN = EntryKind.AGAIN.value
_GAP = EntryKind.GAP.value

# Replaces log lines that could not be stored, or whose encryption key is no longer available.
LOST_TEXT = "(lines were lost here)"


class AsyncOutputStream:
    """An async iterator over a task's output; see `Handle.stream`.

    It holds no resources in the cluster, so it need not be closed. If it raises an error, iterate
    again to continue at the same position.
    """

    def __init__(
        self,
        core: Core,
        follower: Follower,
        timeout: Duration | None,
        arrival: Callable[[Core], Awaitable[bytes]] | None = None,
    ) -> None:
        self._core = core
        self._follower = follower  # Tracks the position, builds requests and decodes their replies.
        # For a task that may not have been sent yet: waits for the submit, and returns the id.
        self._arrival = arrival
        self._seconds = math.inf if timeout is None else seconds_of(timeout, "timeout")
        self._deadline = time.monotonic() + self._seconds
        self._items: deque[Item] = deque()
        self._cursor = follower.cursor

    @property
    def cursor(self) -> str:
        """The position after the last returned item. Pass it to `stream(after=...)` to continue."""
        return self._cursor

    @property
    def state(self) -> TaskState | None:
        """The task's state in the latest reply, or None before the first reply.

        Once the stream has ended, this is the task's final state.
        """
        return self._follower.state

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        core = self._core
        follower = self._follower
        while not (self._items or follower.is_over):
            seconds_left = self._deadline - time.monotonic()
            # The stream times out only after it has caught up with the output written so far.
            if seconds_left <= 0 and follower.is_current:
                # Check once more, because the task may have ended while the reader was busy.
                with suppress(TaskqError):
                    page = await request(core, follower.request(wait_ms=0), LATE_SECONDS)
                    self._items += follower.take(page)
                if follower.state in FINAL_STATES:
                    continue
                task_id = UUID(bytes=follower.task_id)
                text = f"task {task_id} has not ended within {self._seconds:g} s"
                raise await timed_out(core, task_id.bytes, self._seconds, text)
            if self._arrival is not None:
                follower.task_id = await self._arrival(core)
            wait_max = core.channel.wait_seconds(WAIT_SECONDS, follower.task_id)
            wait = min(max(seconds_left, 0.0), wait_max)
            query = follower.request(math.ceil(wait * 1000))
            # If the reader is itself a running task, tell its worker about the wait.
            with waiting_for(awaited_task(WaitTargetKind.UPDATE, follower.task_id, self._seconds)):
                page = await request(core, query, wait + core.channel.timeout)
            self._items += follower.take(page)
        if not self._items:
            raise StopAsyncIteration
        item = self._items.popleft()
        if not isinstance(item, Progress):
            self._cursor = item.cursor
        return item


class OutputStream(AsyncOutputStream):
    """An iterator over a task's output that also supports `async for`; see `Handle.stream`."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Item:
        self._core = for_caller(self._core, Caller.THREAD)
        try:
            return finish(super().__anext__())
        except StopAsyncIteration:
            raise StopIteration from None

    async def __anext__(self) -> Item:
        self._core = for_caller(self._core, Caller.OTHER_LOOP)
        return await super().__anext__()


def plain_text(data: bytes, _content_type: str) -> str:
    """Decodes UTF-8 for a reader without an app. Encrypted data becomes a placeholder."""
    return sealed.shown(data) or data.decode("utf-8", "replace")


def step_fields(item: Piece | Again) -> dict[str, str | None]:
    """Returns the JSON fields that name an item's step."""
    return {"step": item.step, "step_name": item.step_name}


def place_of(after: After) -> tuple[int, int]:
    """Parses a position in a stream into (origin, number). Raises TypeError or ValueError."""
    if isinstance(after, Piece | Again | Gap):
        after = after.cursor
    if after is None:
        return 0, 0
    if isinstance(after, bool) or not isinstance(after, int | str):
        text = f"must be a number, a cursor or an item of the stream, not {type(after).__name__}"
        raise TypeError(f"after: {text}")
    if isinstance(after, int) and 0 <= after <= U63:
        return 0, after
    match = _CURSOR.fullmatch(str(after))
    if match is None:
        raise ValueError(f"after: {after!r:.60} is not a valid cursor")
    origin, number = match.groups()
    return int(origin or 0), int(number)


class Follower:
    """Tracks a reader's position in a task's output, and converts pages to items.

    It does no I/O. Streams and the gateway use it like this:

        while not follower.is_over:
            items = follower.take(send(follower.request(wait_ms)))

    If `progress` is true, the items include a `Progress` for each change of the task's progress.
    If the progress is cleared, as happens at a retry, the item is `Progress(0)`.
    """

    def __init__(
        self, task_id: bytes, after: After = 0, progress: bool = False, decode: Decode = plain_text
    ) -> None:
        self.task_id = task_id
        self._origin, self._after = place_of(after)
        self._decode = decode
        # The cluster numbers the changes of a task's progress. This is the last number seen. It is
        # 0 at first, and None if the reader does not want progress.
        self._progress_version = 0 if progress else None
        # Whether the last entry was a gap. Consecutive gaps are merged.
        self._is_in_gap = False
        # The task's state in the last page.
        self.state: TaskState | None = None
        # Whether the last page reached the end of the output written so far.
        self.is_current = False

    @property
    def is_over(self) -> bool:
        """Whether the task has ended and all of its output has been read."""
        return self.is_current and self.state in FINAL_STATES

    @property
    def cursor(self) -> str:
        """The position after the last page."""
        return f"{self._origin}-{self._after}"

    def request(self, wait_ms: int) -> ReadOutput:
        """Returns the request for the next page."""
        return ReadOutput(self.task_id, self._after, self._origin, wait_ms, self._progress_version)

    def take(self, page: OutputPage) -> list[Item]:
        """Returns the items of a page, and advances the position past them.

        If `decode` raises an error, the position is unchanged.
        """
        items: list[Item] = []
        is_in_gap = self._is_in_gap
        for number, kind, raw_step, data, raw_step_name in page.entries:
            step = raw_step or None
            step_name = raw_step_name or None
            cursor = f"{page.origin}-{number}"
            text = self._decode(data, page.content_type) if kind == _PIECE else None
            if kind == _PIECE and text is None:
                kind = _GAP  # The piece cannot be recovered.
            if kind == _PIECE:
                piece = Piece(text)
                piece.step = step
                piece.step_name = step_name
                piece.number = number
                piece.cursor = cursor
                items.append(piece)
            elif kind == _AGAIN:
                items.append(Again(step, step_name=step_name, number=number, cursor=cursor))
            elif kind == _GAP and not is_in_gap:
                items.append(Gap(number=number, cursor=cursor))
            is_in_gap = kind == _GAP
        wants_progress = self._progress_version is not None
        has_new_progress = wants_progress and self._progress_version != page.progress_version
        if has_new_progress and not page.more:
            # `page.progress` is None if the progress was cleared. Report that only to a reader
            # that has seen earlier progress.
            has_seen_progress = bool(self._progress_version)
            if page.progress is not None or has_seen_progress:
                items.append(Progress(page.progress or 0, page.progress_of))
            self._progress_version = page.progress_version
        self._origin = page.origin
        self._after = page.after
        self._is_in_gap = is_in_gap
        self.state = TaskState(page.state)
        self.is_current = not page.more
        return items


class Calls(Protocol):
    """An object that can send commands, such as a client or the gateway."""

    async def call(self, command: Any) -> Any: ...


async def read_log(
    core: Calls, task_id: bytes, attempt: int | None, decode: Decode = plain_text
) -> TaskLog:
    """Fetches the log of one attempt of a task, or of all attempts if `attempt` is None."""
    if attempt is not None and (type(attempt) is not int or attempt < 1):
        raise ValueError(f"attempt: must be None or an integer of at least 1, not {attempt!r}")
    command = ReadLog(task_id, attempt)
    lines: list[LogLine] = []
    dropped = None  # How many of the oldest lines are missing. None before the first page.
    while True:
        page: LogPage = await core.call(command)
        if dropped is None:
            dropped = page.dropped
        elif page.dropped > command.after:
            # `command.after` is the position read so far, and the cluster has since dropped lines
            # beyond it. Discard the earlier pages, to avoid a hole in the middle of the log.
            lines = []
            dropped = page.dropped
        for line in page.lines:
            # A line without data stands for lines that were lost.
            text = decode(line.data, page.content_type) if line.data else None
            log_line = LogLine(line.attempt, LOST_TEXT if text is None else text)
            repeats_lost_text = text is None and lines[-1:] == [log_line]
            if not repeats_lost_text:
                lines.append(log_line)
        if page.after is None:
            return TaskLog(tuple(lines), dropped, page.hidden)
        command = next_page(command, page.after)
