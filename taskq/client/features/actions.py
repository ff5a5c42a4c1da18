"""Operators' actions: cancelling, redriving, deleting and purging tasks, and stopping workers.

There are two interfaces, and the cluster applies the same rules to both:

- `client.actions` selects tasks by their ids or by a filter.
- `Client.cancel`, `redrive`, `delete_dead` and `purge_queue` each send a command of their own. They
  are defined at the end of this module.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from typing import Any, Concatenate, Unpack
from uuid import UUID

from taskq.client.calls.batch import batch_answers
from taskq.client.calls.moment import Duration, wall_ms
from taskq.client.core import ClientPart, Core, blocking, next_page
from taskq.client.features.search import TaskFilter, filter_fields
from taskq.client.handle import BlockingClient
from taskq.client.identifier import TaskIdLike, task_id_bytes
from taskq.client.read_ahead import forget_fetched
from taskq.client.views import CancelStatus
from taskq.commands import CancelTask, DeleteDead, PurgeQueue, RedriveDead
from taskq.errors import TaskqError
from taskq.limits import BATCH_COUNT_MAX
from taskq.messages.actions import ACT_COUNT_MAX, Acted, Action, ActOnTasks, StopWorker
from taskq.primitives.signatures import set_signature, signature_of
from taskq.results import ONLY_SUSPENDED, TaskState

# A filter may skip millions of tasks, so only this many error messages are kept.
ERROR_COUNT_MAX = 1_000


@dataclass(frozen=True, slots=True)
class ActionResult:
    """The result of an action on many tasks.

    - `done`: the number of tasks to which the action was applied.
    - `stopping`: how many of those tasks are still running and have been asked to stop.
    - `skipped`: the number of selected tasks that were left unchanged, by reason. The reasons are
      not_found, wrong_state, running, changed, key_held, no_arguments, left_to_parent, undone and
      handled. `SkipReason` in `taskq/messages/actions.py` explains each. Later versions may add
      reasons.
    - `errors`: a message for each skipped task. With a filter, only the first 1,000 are included.
    - `seen`: the number of tasks that were examined.
    - `exact`: false if a reply was lost, for example because the leader failed. The tasks of that
      request are missing from `done`, and may be counted in `skipped`.
    """

    done: int = 0
    stopping: int = 0
    skipped: Mapping[str, int] = field(default_factory=dict)
    errors: Mapping[UUID, str] = field(default_factory=dict)
    seen: int = 0
    exact: bool = True


class _RunningTotal:
    """Adds up the replies to an action, and reports the total to the `progress` callback."""

    def __init__(self, error_count_max: int, progress: Callable[[ActionResult], object] | None):
        self.result = ActionResult()
        self._errors: dict[UUID, str] = {}
        self._error_count_max = error_count_max
        self._progress = progress

    def add(self, page: Acted) -> None:
        capacity = self._error_count_max - len(self._errors)
        for task in page.skipped[:capacity]:
            self._errors[UUID(bytes=task.task_id)] = task.message
        before = self.result
        skipped = Counter(before.skipped) + Counter(task.reason for task in page.skipped)
        self.result = ActionResult(
            done=before.done + page.done,
            stopping=before.stopping + page.stopping,
            skipped=dict(skipped),
            errors=self._errors,
            seen=before.seen + page.seen,
            exact=before.exact and not page.repeated,
        )
        if self._progress is not None:
            self._progress(self.result)


def _ids_of(task_ids: Iterable[TaskIdLike]) -> list[bytes]:
    """Converts task ids to bytes, and removes duplicates."""
    if isinstance(task_ids, str | bytes | UUID):
        raise TypeError("task_ids: must be a list of ids, not one id")
    return list(dict.fromkeys(map(task_id_bytes, task_ids)))


async def _act_on_page(core: Core, command: ActOnTasks, timeout: Duration | None) -> Acted:
    try:
        page: Acted = await core.call(command, timeout)
    finally:
        if command.action == Action.DELETE.value:
            forget_fetched()  # Prefetched results may belong to the deleted tasks.
    return page


async def _act(
    action: Action,
    /,
    self: AsyncActions,
    task_ids: Iterable[TaskIdLike] | None = None,
    *,
    all_tasks: bool = False,
    as_of: datetime | None = None,
    progress: Callable[[ActionResult], object] | None = None,
    timeout: Duration | None = None,
    **where: Unpack[TaskFilter],
) -> ActionResult:
    """Implements all methods of `AsyncActions`. The class `Actions` documents the arguments.

    `action` comes before `self`, so that `_method` can bind it and leave an ordinary method.
    """
    fields = filter_fields(where)
    has_ids = task_ids is not None
    # `state` is the only condition that may be combined with ids.
    conditions = set(fields)
    if has_ids:
        conditions.discard("state")
    has_filter = bool(conditions or all_tasks)
    selects_in_one_way = has_ids != has_filter
    if not selects_in_one_way:
        raise ValueError("pass either task_ids, or conditions such as tag, or all_tasks=True")
    # In the protocol, 0 means that no date is set, so a real date is sent as at least 1.
    as_of_wall_ms = 0 if as_of is None else max(wall_ms(as_of, "as_of"), 1)
    command = ActOnTasks(action.value, [], as_of_wall_ms=as_of_wall_ms)
    if task_ids is not None:
        if fields.get("state") == ONLY_SUSPENDED:
            raise ValueError('state: with task_ids, a suspended workflow is "scheduled"')
        ids = _ids_of(task_ids)
        command = command._replace(if_state=fields.get("state"))
        total = _RunningTotal(len(ids), progress)
        for start in range(0, len(ids), ACT_COUNT_MAX):
            batch = command._replace(task_ids=ids[start : start + ACT_COUNT_MAX])
            total.add(await _act_on_page(self._client, batch, timeout))
        return total.result
    command = command._replace(all_tasks=bool(all_tasks), **fields)
    total = _RunningTotal(ERROR_COUNT_MAX, progress)
    while True:
        page = await _act_on_page(self._client, command, timeout)
        total.add(page)
        if page.after is None:
            return total.result
        # Keep the first page's cutoff time, so that later pages exclude newly submitted tasks.
        command = next_page(command, page.after)._replace(as_of_wall_ms=page.as_of_wall_ms)


def _method[**P](
    act: Callable[Concatenate[Action, P], Awaitable[ActionResult]], action: Action, docstring: str
) -> Callable[P, Coroutine[Any, Any, ActionResult]]:
    """Builds a method that calls `act` with a fixed action. A `partial` would not bind `self`."""

    async def method(*args: P.args, **kwargs: P.kwargs) -> ActionResult:
        return await act(action, *args, **kwargs)

    method.__name__ = action.value
    method.__qualname__ = action.value
    method.__doc__ = docstring
    set_signature(method, signature_of(partial(act, action)))
    return method


class AsyncActions(ClientPart):
    """`Actions` for asyncio code."""

    cancel = _method(_act, Action.CANCEL, "Cancels waiting tasks, and asks running ones to stop.")
    redrive = _method(
        _act,
        Action.REDRIVE,
        "Makes dead tasks ready again, as well as cancelled or expired tasks with `keep_args`.",
    )
    delete = _method(
        _act, Action.DELETE, "Deletes tasks that are not running, with their results and children."
    )
    run_now = _method(
        _act,
        Action.RUN_NOW,
        "Makes scheduled and retrying tasks ready at once.\n\n"
        "From feature level 7 on, the ready tasks in `task_ids` get the highest priority.",
    )
    purge = _method(
        _act,
        Action.PURGE,
        "Cancels waiting tasks. Workflows end at once, unless they have undos pending.",
    )


class Actions:
    """Acts on many tasks at once. It is available as `client.actions`.

    Each method returns an `ActionResult`. Select the tasks in one of three ways:

    - `task_ids`: a list of ids. If you also pass `state`, a task is skipped if it is in another
      state, or entered that state after `as_of`.
    - The conditions of `Client.search`, such as `queue` or `tag`.
    - `all_tasks=True`.

    The other arguments are:

    - `as_of`: tasks that were submitted or began to match after this time are left unchanged. The
      default is the start of the call. Pass the `as_of` from `Client.count` to exclude tasks that
      came after the count.
    - `progress`: called with the result so far after each page of tasks.
    - `timeout`: the time limit for each page.

    If a call raises an error, the changes from earlier pages remain. A typical call is:

        result = client.actions.cancel(queue="emails", tag="campaign:spring")
        print(result.done, "tasks were cancelled or asked to stop")

    `redrive` skips a child whose workflow has handled its failure, or has run its undos. To redrive
    such a child anyway, pass `task_ids` without `state`.
    """

    def __init__(self, client: BlockingClient) -> None:
        self.core = AsyncActions(client.core)

    cancel = blocking(AsyncActions.cancel)
    redrive = blocking(AsyncActions.redrive)
    delete = blocking(AsyncActions.delete)
    run_now = blocking(AsyncActions.run_now)
    purge = blocking(AsyncActions.purge)


# --- methods of `AsyncClient` ---------------------------------------------------------------------


async def cancel(
    self: Core, task_id: TaskIdLike, *, force: bool = False, timeout: Duration | None = None
) -> CancelStatus:
    """Cancels a task, and returns its new state.

    - `task_id`: the task's id.
    - `force`: cancel the task immediately, without waiting for its code to stop.
    - `timeout`: overrides the client's timeout.

    The effect depends on the task:

    - A waiting task is cancelled immediately.
    - A running task is asked to stop. With `force`, the outcome of its run is ignored.
    - A workflow that has started is asked to stop, even while it is waiting. With `force`, it and
      its children end without running any more code.
    - A dead workflow runs its pending undos, or drops them with `force`. A dead workflow without
      pending undos stays dead, and the cancellation takes effect if the workflow is redriven.

    Raises NotFound if there is no such task.
    """
    reply = await self.call(CancelTask(task_id_bytes(task_id), force), timeout)
    return CancelStatus(TaskState(reply.state), reply.requested)


async def redrive(
    self: Core, task_ids: Iterable[TaskIdLike], *, timeout: Duration | None = None
) -> list[TaskqError | None]:
    """Makes dead tasks ready again.

    - `task_ids`: the ids of the tasks.
    - `timeout`: the time limit for each batch of 1,000 tasks.

    Returns a list with one item per task, which is None on success and otherwise the error.

    From feature level 7 on, a child is refused if its workflow has handled its failure, or has run
    its undos. To redrive such a child anyway, pass its id to `actions.redrive`.
    """
    return await _for_each_dead(self, RedriveDead, task_ids, timeout)


async def delete_dead(
    self: Core, task_ids: Iterable[TaskIdLike], *, timeout: Duration | None = None
) -> list[TaskqError | None]:
    """Deletes dead tasks. The arguments and the result are as for `redrive`."""
    return await _for_each_dead(self, DeleteDead, task_ids, timeout)


async def _for_each_dead(
    core: Core,
    kind: type[RedriveDead | DeleteDead],
    task_ids: Iterable[TaskIdLike],
    timeout: Duration | None,
) -> list[TaskqError | None]:
    ids = [task_id_bytes(task_id) for task_id in task_ids]
    answers: list[TaskqError | None] = []
    for start in range(0, len(ids), BATCH_COUNT_MAX):
        batch = kind(ids[start : start + BATCH_COUNT_MAX])
        replies = batch_answers(batch, await core.call(batch, timeout))
        answers += [reply if isinstance(reply, TaskqError) else None for reply in replies]
    return answers


async def purge_queue(
    self: Core,
    name: str,
    *,
    progress: Callable[[int], object] | None = None,
    timeout: Duration | None = None,
) -> int:
    """Cancels all waiting and scheduled tasks of a queue, and returns their number.

    - `name`: the queue's name.
    - `progress`: called with the number so far after each request. A purge may need several
      requests.
    - `timeout`: the time limit for each request.

    The number is too low if a reply was lost, for example because the leader failed. Workflows with
    pending undos are only asked to stop, and their undo tasks are not cancelled.

    Tasks that are submitted during the purge may be cancelled, too. To avoid that, use
    `actions.purge` with `queue` and `as_of`.
    """
    return (await purge(self, name, progress, timeout)).done


async def purge(
    core: Core,
    name: str,
    progress: Callable[[int], object] | None = None,
    timeout: Duration | None = None,
) -> ActionResult:
    """Purges a queue like `purge_queue`. The result also says whether the number is exact."""
    count = 0
    exact = True
    while True:
        purged = await core.call(PurgeQueue(name), timeout)
        count += int(purged.cancelled)
        if purged.repeated:
            exact = False
        if progress is not None:
            progress(count)
        if not purged.more:
            return ActionResult(done=count, seen=count, exact=exact)


async def stop_worker(
    self: Core, worker_id: str | bytes | UUID, *, timeout: Duration | None = None
) -> int:
    """Asks a worker to finish its current tasks and exit. It gets no new tasks.

    - `worker_id`: the worker's `id`, as listed by `workers`.
    - `timeout`: overrides the client's timeout.

    Returns the number of tasks that the worker still holds. Raises NotFound if there is no such
    worker.
    """
    try:
        # Worker ids have the same format as task ids.
        id_bytes = task_id_bytes(worker_id)
    except TypeError, ValueError:
        raise ValueError(f"worker_id: must be the id of a worker, not {worker_id!r}") from None
    reply = await self.call(StopWorker(id_bytes), timeout)
    return int(reply.leased)
