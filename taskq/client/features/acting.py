"""Carries out actions on tasks, for the client, the command line and the web UI.

`selecting` builds the request for a selection. `act` sends it page by page, and adds the replies to
a `Tally`. The web UI sends one page for each request of the browser, with `act_on_page`. A redrive
first puts its tasks in order (`redrive_order.py`), and is sent by `redrive_in_order`.

The cluster applies the rules (`taskq/machine/rules/actions.py`). A redrive from a step is in
`taskq/workflows/redriving.py`, because it has to read the workflow's steps.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Unpack
from uuid import UUID

from taskq.client.calls.moment import wall_ms
from taskq.client.core import Send, next_page
from taskq.client.display.notation import STATE_WORDS
from taskq.client.features.redrive_order import RedriveOrder
from taskq.client.features.search import TaskFilter, filter_fields
from taskq.client.identifier import TaskIdLike, task_id_bytes
from taskq.client.read_ahead import forget_fetched
from taskq.commands import PurgeQueue
from taskq.errors import ErrorCode
from taskq.messages.actions import ACT_COUNT_MAX, Acted, Action, ActOnTasks, SkipReason
from taskq.messages.child_marks import MARKS
from taskq.results import ONLY_SUSPENDED

# The reasons for which a redrive skips a child whose workflow has dealt with its failure.
MARK_REASONS = frozenset(mark.skip_reason for mark in MARKS)
# The error codes that concern a single task. A task that is skipped for any other reason is in the
# wrong state.
CODE_OF_REASON: dict[str, str] = {
    SkipReason.NOT_FOUND.value: ErrorCode.NOT_FOUND.value,
    SkipReason.WRONG_STATE.value: ErrorCode.WRONG_STATE.value,
    SkipReason.KEY_HELD.value: ErrorCode.ALREADY_EXISTS.value,
}
# A filter may skip millions of tasks, so only this many are remembered for each reason.
_SKIP_COUNT_MAX = 1_000


@dataclass(kw_only=True)
class Tally:
    """Adds up the replies to an action. `ActionResult` explains the counts."""

    done: int = 0
    stopping: int = 0
    seen: int = 0
    exact: bool = True
    skipped: Counter[str] = field(default_factory=Counter)
    # The `SkipReason` and the message of each skipped task.
    reasons: dict[UUID, str] = field(default_factory=dict)
    messages: dict[UUID, str] = field(default_factory=dict)
    # Called after each page.
    on_page: Callable[[], object] = lambda: None

    def add(self, page: Acted, *, is_filtered: bool = False) -> None:
        """Adds one reply. `is_filtered` says that a filter has selected its tasks."""
        self.done += page.done
        self.stopping += page.stopping
        self.seen += page.seen
        self.exact = self.exact and not page.repeated
        for task in page.skipped:
            self.skipped[task.reason] += 1
            if not is_filtered or self.skipped[task.reason] <= _SKIP_COUNT_MAX:
                self.reasons[UUID(bytes=task.task_id)] = task.reason
                self.messages[UUID(bytes=task.task_id)] = task.message
        self.on_page()


def selecting(
    action: Action,
    task_ids: Iterable[TaskIdLike] | None = None,
    *,
    all_tasks: bool = False,
    as_of: datetime | None = None,
    **where: Unpack[TaskFilter],
) -> ActOnTasks:
    """Returns the request for an action. The class `Actions` documents the arguments."""
    fields = filter_fields(where)
    # In the protocol, 0 means that no date is set, so a real date is sent as at least 1.
    as_of_wall_ms = 0 if as_of is None else max(wall_ms(as_of, "as_of"), 1)
    command = ActOnTasks(action.value, [], as_of_wall_ms=as_of_wall_ms)
    if task_ids is None and (fields or all_tasks):
        return command._replace(all_tasks=True, **fields)
    state = fields.pop("state", None)  # This is the only condition that may be combined with ids.
    if task_ids is None or fields or all_tasks:
        raise ValueError("pass either task_ids, or conditions such as tag, or all_tasks=True")
    if state == ONLY_SUSPENDED:
        raise ValueError('state: with task_ids, a suspended workflow is "scheduled"')
    if isinstance(task_ids, str | bytes | UUID):
        raise TypeError("task_ids: must be a list of ids, not one id")
    distinct_ids = list(dict.fromkeys(map(task_id_bytes, task_ids)))
    return command._replace(task_ids=distinct_ids, if_state=state)


async def act(send: Send, command: ActOnTasks, tally: Tally, *, is_chosen: bool = False) -> None:
    """Carries out a request from `selecting` on all its tasks. See `act_on_page`."""
    for start in range(0, len(command.task_ids), ACT_COUNT_MAX):
        batch = command._replace(task_ids=command.task_ids[start : start + ACT_COUNT_MAX])
        tally.add(await act_on_page(send, batch, is_chosen=is_chosen))
    while command.all_tasks:
        page = await act_on_page(send, command)
        tally.add(page, is_filtered=True)
        if page.after is None:
            return
        # Keep the first page's cutoff time, so that later pages exclude newly submitted tasks.
        command = next_page(command, page.after)._replace(as_of_wall_ms=page.as_of_wall_ms)


async def redrive_in_order(
    send: Send, order: RedriveOrder, add: Callable[[Acted], object], *, is_chosen: bool = False
) -> None:
    """Redrives the tasks, and passes the result of each page to `add`. See `act_on_page`."""
    for request in order.requests():
        add(await act_on_page(send, request, is_chosen=is_chosen))
    for page in order.outdated_pages():
        add(page)


async def act_on_page(send: Send, command: ActOnTasks, *, is_chosen: bool = False) -> Acted:
    """Sends one request of an action, and returns the reply.

    The cluster takes ids with `if_state` for a listing, and so redrives no child whose workflow has
    dealt with its failure. `is_chosen` says that the user has picked each id. Then it runs anyway.
    """
    try:
        page: Acted = await send(command)
    finally:
        if command.action == Action.DELETE:
            forget_fetched()  # Prefetched results may belong to the deleted tasks.
    if command.if_state is None:
        return page
    skipped = []
    marked_ids = []
    for task in page.skipped:
        if is_chosen and task.reason in MARK_REASONS:
            marked_ids.append(task.task_id)
        elif task.reason == SkipReason.CHANGED and not command.as_of_wall_ms:
            # Without a cutoff time, only the state was compared.
            text = f"task {UUID(bytes=task.task_id)} is not {STATE_WORDS[command.if_state]}"
            skipped.append(task._replace(message=text))
        else:
            skipped.append(task)
    if not marked_ids:
        return page._replace(skipped=skipped)
    by_id: Acted = await send(command._replace(task_ids=marked_ids, if_state=None))
    return page._replace(
        done=page.done + by_id.done,
        skipped=skipped + by_id.skipped,
        repeated=page.repeated or by_id.repeated,
    )


async def empty_queue(send: Send, name: str, tally: Tally) -> None:
    """Purges a queue until no task waits in it. Raises NotFound if there is no such queue.

    A purge by a filter would leave the tasks that arrive or change their state meanwhile.
    """
    while True:
        purged = await send(PurgeQueue(name))
        count = purged.cancelled
        tally.add(Acted(count, [], count, None, 0, repeated=purged.repeated))
        if not purged.more:
            return
