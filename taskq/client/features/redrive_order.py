"""Puts the tasks of a bulk redrive in order, before the first of them is redriven.

Tasks return to their queues oldest first. Of several with one unique key that replaces or
debounces, only the newest returns, because the others have outdated arguments.

The leader applies this rule within one request (`taskq/machine/selection.py`). A search begins with
the newest task, so the rule holds across requests only if the client first lists all tasks. The web
UI does the same in `parts/redrive_order.js`.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import batched, groupby
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple
from uuid import UUID

from taskq.client.calls.moment import Duration
from taskq.client.core import PAGE_COUNT, Core, Send, next_page, on_loop, timeout_seconds
from taskq.commands import DescribeTask, QueryStatus
from taskq.errors import ErrorCode, InvalidRequest, NotFound
from taskq.messages.actions import ACT_COUNT_MAX, Acted, ActOnTasks, SkippedTask, SkipReason
from taskq.messages.search import (
    ARGUMENTS_COUNT_MAX,
    ListArguments,
    SearchPage,
    SearchTasks,
    TaskArguments,
    TaskRow,
    filter_of,
)
from taskq.messages.terms import REPLACE
from taskq.results import TaskState, TaskView

# Stands for the unique key of a task with hidden arguments, which queries do not show.
HIDDEN_KEY = "hidden"
_REDRIVABLE_STATES = (TaskState.DEAD, TaskState.CANCELLED, TaskState.EXPIRED)


class _Found(NamedTuple):
    """What the order needs to know of a task that was named by its id."""

    task_id: bytes
    state: int
    queue: str
    submitted_wall_ms: int


class RedriveOrder:
    """The ids of a redrive, sorted into requests. `order_of` builds it."""

    def __init__(self, command: ActOnTasks) -> None:
        # A filter gets its cutoff time from the first page of the search.
        self.command = command
        # The tasks that stay as they are, each with the id of the newer task that has its key.
        self.outdated: dict[bytes, bytes] = {}
        self._newest_by_key: dict[str, bytes] = {}
        # The next two lists have the id and the state of each task, newest first.
        self._ordered: list[tuple[bytes, int | None]] = []
        # Only the leader can compare hidden keys, so the newest of these tasks must reach it first.
        self._with_hidden_keys: list[tuple[bytes, int | None]] = []
        # The tasks whose order does not matter, by state. Most are sent only to learn why the
        # cluster skips them.
        self._unordered: dict[int | None, list[bytes]] = defaultdict(list)

    def add(self, task: TaskRow | _Found, arguments: TaskArguments | None) -> None:
        """Adds a task that is older than all tasks before it."""
        state = task.state if self.command.all_tasks else self.command.if_state
        if arguments is None or state not in (None, task.state) or not _can_run(task, arguments):
            self._unordered[state].append(task.task_id)
            return
        key = replacing_key(task.queue, arguments)
        if key == HIDDEN_KEY:
            self._with_hidden_keys.append((task.task_id, state))
        elif key in self._newest_by_key:
            self.outdated[task.task_id] = self._newest_by_key[key]
        else:
            self._ordered.append((task.task_id, state))
            if key is not None:
                self._newest_by_key[key] = task.task_id

    def add_unread(self, task_ids: Iterable[bytes]) -> None:
        """Adds named tasks of which nothing is known."""
        self._unordered[self.command.if_state] += task_ids

    def requests(self) -> Iterator[ActOnTasks]:
        """Yields the requests to send, in order. They leave out the outdated tasks."""
        tasks = [*self._with_hidden_keys, *reversed(self._ordered)]
        for state, run in groupby(tasks, key=itemgetter(1)):
            yield from self._requests_for(map(itemgetter(0), run), state)
        for state, task_ids in self._unordered.items():
            yield from self._requests_for(task_ids, state)

    def _requests_for(self, task_ids: Iterable[bytes], state: int | None) -> Iterator[ActOnTasks]:
        template = ActOnTasks(self.command.action, as_of_wall_ms=self.command.as_of_wall_ms)
        for batch in batched(task_ids, ACT_COUNT_MAX, strict=False):
            yield template._replace(task_ids=list(batch), if_state=state)

    def task_ids(self) -> list[bytes]:
        """Returns the ids of `requests`, in order."""
        return [task_id for request in self.requests() for task_id in request.task_ids]

    def skip_of(self, task_id: bytes) -> SkippedTask:
        """Returns the report for an outdated task."""
        newer = UUID(bytes=self.outdated[task_id])
        cause = f"the newer task {newer} has the same unique key"
        text = f"task {UUID(bytes=task_id)} cannot run again: {cause}"
        return SkippedTask(task_id, SkipReason.KEY_HELD.value, text)

    def outdated_pages(self) -> Iterator[Acted]:
        """Yields the reports for all outdated tasks, in the form of the cluster's replies."""
        for batch in batched(self.outdated, ACT_COUNT_MAX, strict=False):
            yield Acted(0, list(map(self.skip_of, batch)), len(batch), None, 0)


def _can_run(task: TaskRow | _Found, arguments: TaskArguments) -> bool:
    return task.state == TaskState.DEAD or "keep_args" in arguments.terms


def replacing_key(queue: str, arguments: TaskArguments) -> str | None:
    """Returns a task's queue and unique key as one text, if the task replaces or debounces."""
    terms = arguments.terms
    if terms.get("on_conflict") != REPLACE and "debounce_ms" not in terms:
        return None
    return HIDDEN_KEY if arguments.payload_hidden else f"{queue}\0{terms['unique']}"


async def order_of(
    core: Core,
    command: ActOnTasks,
    timeout: Duration | None = None,
    on_page: Callable[[SearchPage], object] = lambda _: None,
) -> RedriveOrder:
    """Reads the tasks that a redrive selects. `on_page` gets each page of a filter's search."""

    async def concurrently[Value](
        read: Callable[[Send, Sequence[bytes]], Awaitable[Value]], task_ids: Sequence[bytes]
    ) -> Value:
        def work(loop_core: Core) -> Awaitable[Value]:
            return read(partial(loop_core.call, timeout=timeout), task_ids)

        return await on_loop(core, work, timeout_seconds(core, timeout))

    async def add(tasks: Sequence[TaskRow | _Found]) -> None:
        ended_ids = [task.task_id for task in tasks if task.state in _REDRIVABLE_STATES]
        arguments = await concurrently(read_arguments, ended_ids)
        for task in tasks:
            order.add(task, arguments.get(task.task_id))

    order = RedriveOrder(command)
    if command.all_tasks:
        query = SearchTasks(**filter_of(command)._asdict(), limit=PAGE_COUNT, payload_size_max=0)
        while True:
            page: SearchPage = await core.call(query, timeout)
            as_of = order.command.as_of_wall_ms or page.wall_ms
            order.command = command._replace(as_of_wall_ms=as_of)
            # A time in the future was recorded before the clocks were set back, and is not later.
            rows = [row for row in page.tasks if not as_of < row.submitted_wall_ms <= page.wall_ms]
            await add(rows)
            on_page(page._replace(tasks=rows))
            if page.after is None:
                return order
            query = next_page(query, page.after)
    if len(command.task_ids) == 1:
        order.add_unread(command.task_ids)
        return order
    found: list[_Found] = []
    for task_ids in batched(command.task_ids, PAGE_COUNT, strict=False):
        found += await concurrently(_read_tasks, task_ids)
    found.sort(key=attrgetter("submitted_wall_ms", "task_id"), reverse=True)
    for tasks in batched(found, PAGE_COUNT, strict=False):
        await add(tasks)
    found_ids = {task.task_id for task in found}
    order.add_unread(task_id for task_id in command.task_ids if task_id not in found_ids)
    return order


async def _read_tasks(send: Send, task_ids: Sequence[bytes]) -> list[_Found]:
    queries = [QueryStatus(task_id, with_result=False) for task_id in task_ids]
    views: list[TaskView | None] = await _ask_each(send, queries)
    return [
        _Found(view.task_id, view.state, view.queue, view.submitted_wall_ms)
        for view in views
        if view is not None
    ]


async def read_arguments(send: Send, task_ids: Sequence[bytes]) -> dict[bytes, TaskArguments]:
    """Returns the terms of those tasks that exist, without payloads. It needs an event loop."""
    batches = batched(task_ids, ARGUMENTS_COUNT_MAX, strict=False)
    try:
        replies = await _ask_each(send, [ListArguments(list(batch), 0) for batch in batches])
    except InvalidRequest as error:
        if error.code != ErrorCode.UNKNOWN_MESSAGE:
            raise
    else:
        return {arguments.task_id: arguments for reply in replies for arguments in reply.tasks}
    # The cluster is below feature level 7.
    details = await _ask_each(send, [DescribeTask(task_id) for task_id in task_ids])
    return {
        task_id: TaskArguments(task_id, None, task.payload_hidden, task.terms)
        for task_id, task in zip(task_ids, details, strict=True)
        if task is not None
    }


async def _ask_each(send: Send, queries: Sequence[object]) -> list[Any]:
    """Sends queries at once, and returns their replies, with None for a task that is missing."""
    replies = await asyncio.gather(*map(send, queries), return_exceptions=True)
    for reply in replies:
        if isinstance(reply, BaseException) and not isinstance(reply, NotFound):
            raise reply
    return [None if isinstance(reply, NotFound) else reply for reply in replies]
