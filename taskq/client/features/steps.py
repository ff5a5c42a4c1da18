"""`client.steps`: reads the steps of workflows, signals them, and redrives them from a step."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from uuid import UUID

from taskq.client.calls.moment import Duration, datetime_of
from taskq.client.core import (
    ClientPart,
    blocking,
)
from taskq.client.display.notation import PYTHON, converted
from taskq.client.identifier import TaskIdLike, new_signal_key, new_task_id, task_id_bytes
from taskq.client.submission import as_bytes
from taskq.limits import FRAME_SIZE_MAX, KIB
from taskq.messages.steps import (
    VALUE_SIZE_MAX,
    FindKey,
    ReadSteps,
    RedriveFrom,
    Signal,
    Step,
    StepKind,
    StepPage,
    is_turn_note,
)
from taskq.results import TaskState

# Signals and the request to cancel may have the name of another step.
_NAMED_APART = (StepKind.SIGNAL, StepKind.CANCEL)
# As a `value_size`, this cuts no value.
WHOLE_VALUES = FRAME_SIZE_MAX


@dataclass(frozen=True, slots=True)
class StepStatus:
    """A step of a workflow. A date is None if its moment has not come.

    - `kind`: where its result comes from: `child`, `timer`, `signal`, `cancel`, or a kind that the
      task's run has given it, such as `step`.
    - `made`, `number`: when it was made and got its result, in the task's own count. `number` is 0
      while it is open.
    - `outcome`: `ok`, `failed`, `cancelled`, `expired`, `refused` or `too_large`; empty while open.
    - `value`: the beginning of its encoded value of `size` bytes; None if it is hidden.
    - `due_at`: when an open timer ends.
    - `dropped`: it has killed the task, and runs again after a redrive.
    - `child_state`: the child's state now; None if the child is no longer kept.
    - `content_type`: the encoding of `value`; empty for JSON.
    - `asked`: it is a signal whose sender waits for an answer.
    """

    name: str
    kind: str
    made: int
    number: int
    outcome: str
    made_at: datetime | None
    ended_at: datetime | None
    value: bytes | None
    size: int
    error_type: str
    error: str
    child_id: UUID | None
    child_name: str
    due_at: datetime | None
    dropped: bool
    child_state: TaskState | None
    child_has_steps: bool
    child_suspended: bool
    content_type: str
    asked: bool = False


@dataclass(frozen=True, slots=True)
class TaskSteps:
    """The steps of a task, in the order in which they were made.

    - `count`, `size`: how many steps the task has, and their bytes.
    - `complete`: false if `limit` has left some out.
    - `hidden`: values are left out, because the task has `hide_args`.
    - `generation`: grows whenever steps are dropped.
    - `time`: the cluster's time at the answer.
    - `unread`: the numbers of the signals that no wait has taken; empty below feature level 4.
    """

    id: UUID
    state: TaskState
    parent: UUID | None
    steps: tuple[StepStatus, ...]
    count: int
    size: int
    complete: bool
    hidden: bool
    generation: int
    time: datetime | None
    unread: tuple[int, ...] = ()


async def read_page(
    ask: Callable[[ReadSteps], Awaitable[StepPage]], question: ReadSteps
) -> StepPage:
    """Asks for one page. Nodes of version 0.4.0 refuse a `value_size_max` above `VALUE_SIZE_MAX`,
    so that is sent only after a page has shown a larger value."""
    if question.value_size_max > VALUE_SIZE_MAX:
        page = await ask(question._replace(value_size_max=VALUE_SIZE_MAX))
        if page.hidden or all(step.size <= VALUE_SIZE_MAX for step in page.steps):
            return page
    return await ask(question)


async def read_pages(
    ask: Callable[[ReadSteps], Awaitable[StepPage]], first: ReadSteps, limit: int | None = None
) -> TaskSteps:
    """Asks the question `first`, and then for the following pages. Leaves out the notes about
    turns, which only a replay needs."""
    found: dict[tuple[bool, str], Step] = {}
    unread: list[int] = []
    after, seen = 0, None
    while True:
        count = first.limit if limit is None else min(first.limit, limit - len(found))
        page = await read_page(ask, first._replace(after=after, limit=count))
        if seen not in (None, (page.origin, page.generation)):  # steps were dropped meanwhile
            found, unread, after, seen = {}, [], 0, None
            continue
        steps = (step for step in page.steps if not is_turn_note(step.kind, step.name))
        found.update(((step.kind in _NAMED_APART, step.name), step) for step in steps)
        unread += page.unread
        if page.after is None or len(found) == limit:
            break
        after, seen = page.after, (page.origin, page.generation)
    in_order = sorted(found.values(), key=lambda step: step.made)
    return TaskSteps(
        id=UUID(bytes=first.task_id),
        state=TaskState(page.state),
        parent=None if page.parent is None else UUID(bytes=page.parent),
        steps=tuple(_step_status(step) for step in in_order),
        count=page.count,
        size=page.size,
        complete=page.after is None or len(found) >= page.count,
        hidden=page.hidden,
        generation=page.generation,
        time=datetime_of(page.wall_ms),
        unread=tuple(unread),
    )


def _step_status(step: Step) -> StepStatus:
    fields = converted(step, PYTHON)
    del fields["digest"]  # Only a replay can use it.
    return StepStatus(**fields)


class AsyncSteps(ClientPart):
    """`Steps` for asyncio code."""

    async def read(
        self,
        task_id: TaskIdLike,
        *,
        limit: int | None = None,
        value_size: int = KIB,
        timeout: Duration | None = None,
    ) -> TaskSteps:
        """The steps of a task, at most `limit`, with the first `value_size` bytes of each value.
        `timeout` is for each page. Raises NotFound."""
        if limit is not None and limit < 1:
            raise ValueError(f"limit: must be at least 1, not {limit}")
        first = ReadSteps(task_id_bytes(task_id), value_size_max=min(value_size, WHOLE_VALUES))
        return await read_pages(partial(self._client.call, timeout=timeout), first, limit)

    async def signal(
        self,
        task_id: TaskIdLike,
        name: str,
        value: bytes = b"",
        *,
        key: str | None = None,
        timeout: Duration | None = None,
    ) -> bool:
        """Sends a signal with an encoded value. Returns False if the task has had one with this
        name and `key`; without a key each call is a new signal.

        Raises NotFound, RequestRefused (`WRONG_STATE`) if the task has ended, and QueueFull if it
        has as many signals as it may.
        """
        key = new_signal_key() if key is None else key
        command = Signal(task_id_bytes(task_id), name, key, as_bytes(value, "value"))
        return not (await self._client.call(command, timeout)).known

    async def holder(self, queue: str, unique: str, *, timeout: Duration | None = None) -> UUID:
        """The id of the unfinished task that has a unique key. Raises NotFound. Signal that id, so
        that a repeat cannot reach the key's next task."""
        return UUID(bytes=(await self._client.call(FindKey(queue, unique), timeout)).task_id)

    async def redrive(
        self, task_id: TaskIdLike, *, from_step: str = "", timeout: Duration | None = None
    ) -> None:
        """Runs a dead workflow again from a step, by default from its first. That step and all
        later ones are dropped, and their open children cancelled. Signals are kept.

        Raises NotFound, and RequestRefused (`WRONG_STATE`) unless the task is dead, or cancelled
        with `keep_args`.
        """
        command = RedriveFrom(task_id_bytes(task_id), from_step, new_task_id())
        await self._client.call(command, timeout)


class Steps:
    """`client.steps`: reads the steps of workflows, signals them, and redrives them from a step."""

    def __init__(self, core: AsyncSteps) -> None:
        self.core = core

    read = blocking(AsyncSteps.read)
    signal = blocking(AsyncSteps.signal)
    holder = blocking(AsyncSteps.holder)
    redrive = blocking(AsyncSteps.redrive)
