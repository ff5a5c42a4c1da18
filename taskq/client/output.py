"""What a task tells while it runs, as a reader gets it: its output, its progress and its log."""

from __future__ import annotations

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
    """A text that a task has written. It is a `str`, with these attributes:

    - `step`: the step that wrote it, or None outside of a workflow. If a step of that name has
      written before a `restart`, it has a number, as in "answer #2".
    - `step_name`: the same without that number.
    - `number`: its place in the stream, from 1.
    - `cursor`: give it to `stream(after=...)` to go on after this piece.
    """

    __slots__ = ("cursor", "number", "step", "step_name")

    step: str | None
    step_name: str | None
    number: int
    cursor: str


@dataclass(frozen=True, slots=True)
class Again:
    """A step has run again, or with `step` None the task: discard the pieces that it has written so
    far. `step_name`, `number` and `cursor` are as in a `Piece`."""

    step: str | None = None
    step_name: str | None = field(default=None, compare=False, repr=False, kw_only=True)
    number: int = field(default=0, compare=False, repr=False, kw_only=True)
    cursor: str = field(default="", compare=False, repr=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class Gap:
    """Pieces are missing here: the task keeps only its latest output, or they could not be stored.
    `number` and `cursor` are as in a `Piece`."""

    number: int = field(default=0, compare=False, repr=False, kw_only=True)
    cursor: str = field(default="", compare=False, repr=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class Progress:
    """How far a task has come: `done` of `of`, which is None if the task has not said it."""

    done: float
    of: float | None = None


@dataclass(frozen=True, slots=True)
class LogLine:
    """What a run has logged in one call. `attempt` is the number of the run."""

    attempt: int
    text: str


@dataclass(frozen=True, slots=True)
class TaskLog:
    """The lines that are kept of a task's log, the oldest first. `dropped`: how many older lines of
    the task are no longer kept. `hidden`: the task hides its arguments, and so its lines."""

    lines: tuple[LogLine, ...]
    dropped: int = 0
    hidden: bool = False


Item = Piece | Again | Gap | Progress
# Where a stream goes on: a number, a cursor, or the item that has them. None is the beginning.
After = int | str | Again | Gap | None


# How long one request waits at the node, unless there are many. After that the stream asks again.
WAIT_SECONDS = 20.0
# The time-out of the last request, after that of the stream.
LATE_SECONDS = 2.0
# Makes the text of a piece or line from its bytes and its task's content type. None: it is lost.
Decode = Callable[[bytes, str], str | None]

_CURSOR = re.compile(r"(?:([0-9]{1,18})-)?([0-9]{1,18})")
_PIECE, _AGAIN, _GAP = EntryKind.PIECE.value, EntryKind.AGAIN.value, EntryKind.GAP.value


# The text of a line that stands for lines which could not be stored, or whose key was given up.
LOST_TEXT = "(lines were lost here)"


class AsyncOutputStream:
    """What a task writes, for `async for`; see `Handle.stream`. It holds nothing in the cluster, so
    it need not be closed. After an error it can be iterated further, and goes on where it was."""

    def __init__(
        self,
        core: Core,
        follower: Follower,
        timeout: Duration | None,
        arrival: Callable[[Core], Awaitable[bytes]] | None = None,
    ) -> None:
        self._core, self._follower = core, follower
        # Waits until the cluster has the task, and returns its id.
        self._arrival = arrival
        self._seconds = math.inf if timeout is None else seconds_of(timeout, "timeout")
        self._deadline = time.monotonic() + self._seconds
        self._items: deque[Item] = deque()
        self._cursor = follower.cursor

    @property
    def cursor(self) -> str:
        """The place after the last item that it has returned, for `stream(after=...)`."""
        return self._cursor

    @property
    def state(self) -> TaskState | None:
        """The state of the task when it was last asked; after the stream, how the task has ended.
        None before the first item."""
        return self._follower.state

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        core, follower = self._core, self._follower
        while not (self._items or follower.is_over):
            rest = self._deadline - time.monotonic()
            if rest <= 0 and follower.is_current:
                with suppress(TaskqError):  # a slow reader may have missed the task's end
                    page = await request(core, follower.request(0), LATE_SECONDS)
                    self._items += follower.take(page)
                if follower.state in FINAL_STATES:
                    continue
                task_id = UUID(bytes=follower.task_id)
                text = f"task {task_id} has not ended within {self._seconds:g} s"
                raise await timed_out(core, task_id.bytes, self._seconds, text)
            if self._arrival is not None:
                follower.task_id = await self._arrival(core)
            wait = min(max(rest, 0.0), core.channel.wait_seconds(WAIT_SECONDS, follower.task_id))
            read = follower.request(math.ceil(wait * 1000))
            with waiting_for(awaited_task(WaitTargetKind.UPDATE, follower.task_id, self._seconds)):
                page = await request(core, read, wait + core.channel.timeout)
            self._items += follower.take(page)
        if not self._items:
            raise StopAsyncIteration
        item = self._items.popleft()
        if not isinstance(item, Progress):
            self._cursor = item.cursor
        return item


class OutputStream(AsyncOutputStream):
    """What a task writes, for `for` or `async for`; see `Handle.stream`."""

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
    """The `Decode` of a reader without an app."""
    return sealed.shown(data) or data.decode("utf-8", "replace")


def step_fields(item: Piece | Again) -> dict[str, str | None]:
    """The fields that name the step of an item in JSON."""
    return {"step": item.step, "step_name": item.step_name}


def place_of(after: After) -> tuple[int, int]:
    """The origin and the number of a place in a stream. Raises TypeError or ValueError."""
    if isinstance(after, Piece | Again | Gap):
        after = after.cursor
    if after is None:
        return 0, 0
    if isinstance(after, bool) or not isinstance(after, int | str):
        text = f"must be a number, a cursor or an item of the stream, not {type(after).__name__}"
        raise TypeError(f"after: {text}")
    if isinstance(after, int) and 0 <= after <= U63:
        return 0, after
    found = _CURSOR.fullmatch(str(after))
    if found is None:
        raise ValueError(f"after: {after!r:.60} is not a valid cursor")
    return int(found[1] or 0), int(found[2])


class Follower:
    """Follows the output of a task from page to page, without I/O. Streams and the gateway use it:

        while not follower.is_over:
            items = follower.take(send(follower.request(wait_ms)))

    With `progress` the items include each new `Progress`; one that is reset comes as `Progress(0)`.
    `state` is that of the task in the last answer.
    """

    def __init__(
        self, task_id: bytes, after: After = 0, progress: bool = False, decode: Decode = plain_text
    ) -> None:
        self.task_id = task_id
        self._origin, self._after = place_of(after)
        self._decode = decode
        self._progress_version = 0 if progress else None
        self._is_in_gap = False
        self.state: TaskState | None = None
        # Whether the last answer had all that the task had written.
        self.is_current = False

    @property
    def is_over(self) -> bool:
        """Whether the task has ended, and all its output was taken."""
        return self.is_current and self.state in FINAL_STATES

    @property
    def cursor(self) -> str:
        """The place after the last answer."""
        return f"{self._origin}-{self._after}"

    def request(self, wait_ms: int) -> ReadOutput:
        """The request for what follows."""
        return ReadOutput(self.task_id, self._after, self._origin, wait_ms, self._progress_version)

    def take(self, page: OutputPage) -> list[Item]:
        """The items of the answer to `request`. If `decode` raises, nothing is taken."""
        items: list[Item] = []
        is_in_gap = self._is_in_gap
        for number, kind, label, data, name in page.entries:
            step = label or None
            step_name = name or step  # nodes before version 0.5.0 send no name
            cursor = f"{page.origin}-{number}"
            if kind == _PIECE and (text := self._decode(data, page.content_type)) is None:
                kind = _GAP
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
        if not page.more and self._progress_version not in (None, page.progress_version):
            if page.progress is not None or self._progress_version:
                items.append(Progress(page.progress or 0, page.progress_of))
            self._progress_version = page.progress_version
        self._origin, self._after, self._is_in_gap = page.origin, page.after, is_in_gap
        self.state, self.is_current = TaskState(page.state), not page.more
        return items


class Calls(Protocol):
    """A client's core, or the gateway."""

    async def call(self, command: Any) -> Any: ...


async def read_log(
    core: Calls, task_id: bytes, attempt: int | None, decode: Decode = plain_text
) -> TaskLog:
    """The lines of one attempt, or of all."""
    if attempt is not None and (type(attempt) is not int or attempt < 1):
        raise ValueError(f"attempt: must be None or an integer of at least 1, not {attempt!r}")
    command = ReadLog(task_id, attempt)
    lines: list[LogLine] = []
    dropped = None
    while True:
        page: LogPage = await core.call(command)
        if dropped is None:
            dropped = page.dropped
        elif page.dropped > command.after:  # while it was read: what is left begins later
            lines, dropped = [], page.dropped
        for line in page.lines:
            text = decode(line.data, page.content_type) if line.data else None
            found = LogLine(line.attempt, LOST_TEXT if text is None else text)
            if text is not None or lines[-1:] != [found]:
                lines.append(found)
        if page.after is None:
            return TaskLog(tuple(lines), dropped, page.hidden)
        command = next_page(command, page.after)
