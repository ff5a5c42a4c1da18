"""Operators' actions: cancelling, redriving, deleting and purging tasks, and stopping workers.

`client.actions` selects tasks by their ids or by a filter. `Client.redrive`, `delete_dead` and
`purge_queue` are short forms of it. All of them call `acting.py`. `Client.cancel` has a request of
its own, which needs no admin key.
"""

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from itertools import batched
from typing import Any, Concatenate, Unpack
from uuid import UUID

from taskq.client.calls.moment import Duration
from taskq.client.calls.refusals import doubted
from taskq.client.core import ClientPart, Core, Send, blocking
from taskq.client.features.acting import (
    CODE_OF_REASON,
    MARK_REASONS,
    Tally,
    act,
    act_on_page,
    empty_queue,
    redrive_in_order,
    selecting,
)
from taskq.client.features.redrive_order import order_of
from taskq.client.features.search import TaskFilter
from taskq.client.handle import BlockingClient
from taskq.client.identifier import TaskIdLike, task_id_bytes
from taskq.client.views import CancelStatus
from taskq.commands import CancelTask, QueryStatus
from taskq.errors import ErrorCode, NotFound, QueueFull, Refusal, TaskqError, as_exception
from taskq.messages.actions import ACT_COUNT_MAX, Acted, Action, ActOnTasks, SkippedTask, StopWorker
from taskq.messages.child_marks import mark_in
from taskq.messages.search import SearchPage
from taskq.primitives.signatures import set_signature, signature_of
from taskq.results import TaskState


@dataclass(frozen=True, slots=True)
class ActionResult:
    """The result of an action on many tasks.

    - `done`: the number of tasks to which the action was applied.
    - `stopping`: how many of those tasks are still running and have been asked to stop.
    - `skipped`: the number of selected tasks that were left unchanged, by reason. The reasons are
      not_found, wrong_state, running, changed, key_held, no_arguments, left_to_parent, undone and
      handled. `SkipReason` in `taskq/messages/actions.py` explains each. Later versions may add
      reasons.
    - `errors`: a message for each skipped task. With a filter, there are at most 1,000 for each
      reason.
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
    command = selecting(action, task_ids, all_tasks=all_tasks, as_of=as_of, **where)
    tally = Tally()
    if progress is not None:
        tally.on_page = lambda: progress(_result_of(tally))
    if action is Action.REDRIVE:
        await _redrive(self._client, command, tally, timeout)
    else:
        await act(partial(self._client.call, timeout=timeout), command, tally)
    return _result_of(tally)


async def _redrive(core: Core, command: ActOnTasks, tally: Tally, timeout: Duration | None) -> None:
    def add_searched(page: SearchPage) -> None:
        tally.add(Acted(0, [], page.seen, None, 0))

    def add_redriven(page: Acted) -> None:
        if command.all_tasks:
            page = page._replace(seen=0)  # The search has counted these tasks.
        tally.add(page, is_filtered=command.all_tasks)

    order = await order_of(core, command, timeout, add_searched)
    await redrive_in_order(partial(core.call, timeout=timeout), order, add_redriven)


def _result_of(tally: Tally) -> ActionResult:
    skipped = dict(tally.skipped)
    return ActionResult(
        tally.done, tally.stopping, skipped, tally.messages, tally.seen, tally.exact
    )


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

    `redrive` returns the tasks to their queues oldest first. Of several with one unique key that
    replaces or debounces, it takes only the newest.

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
    """Makes dead tasks ready again, in the same order as `actions.redrive`.

    - `task_ids`: the ids of the tasks.
    - `timeout`: the time limit for each page of tasks.

    Returns a list with one item per task, which is None on success and otherwise the error.

    A child is refused if its workflow has run its undos or, from feature level 7 on, has handled
    its failure. To redrive such a child anyway, pass its id to `actions.redrive`.
    """
    all_ids = [task_id_bytes(task_id) for task_id in task_ids]
    command = selecting(Action.REDRIVE, all_ids, state=TaskState.DEAD)
    order = await order_of(self, command, timeout)
    errors = await _errors_of(partial(self.call, timeout=timeout), order.requests())
    for task_id in order.outdated:
        refusal = Refusal(ErrorCode.ALREADY_EXISTS.value, order.skip_of(task_id).message)
        errors[task_id] = as_exception(refusal)
    return list(map(errors.get, all_ids))


async def delete_dead(
    self: Core, task_ids: Iterable[TaskIdLike], *, timeout: Duration | None = None
) -> list[TaskqError | None]:
    """Deletes dead tasks. The arguments and the result are as for `redrive`."""
    all_ids = [task_id_bytes(task_id) for task_id in task_ids]
    batches = batched(dict.fromkeys(all_ids), ACT_COUNT_MAX, strict=False)
    commands = (selecting(Action.DELETE, ids, state=TaskState.DEAD) for ids in batches)
    errors = await _errors_of(partial(self.call, timeout=timeout), commands)
    return list(map(errors.get, all_ids))


async def _errors_of(send: Send, commands: Iterable[ActOnTasks]) -> dict[bytes, TaskqError]:
    """Sends requests with ids, and returns an exception for each task that was not acted on."""
    errors: dict[bytes, TaskqError] = {}
    for command in commands:
        try:
            page = await act_on_page(send, command)
        except QueueFull as error:  # The disk is full.
            errors |= dict.fromkeys(command.task_ids, error)
            continue
        for task in page.skipped:
            code = CODE_OF_REASON.get(task.reason, ErrorCode.WRONG_STATE.value)
            refusal = Refusal(code, await _message_of(send, task))
            refusal = doubted(refusal, unknown=page.repeated, command=command)
            errors[task.task_id] = as_exception(refusal)
    return errors


async def _message_of(send: Send, task: SkippedTask) -> str:
    """Replaces the cluster's advice to pass a marked child's id, which the caller has just done."""
    if task.reason in MARK_REASONS:
        with suppress(NotFound):
            view = await send(QueryStatus(task.task_id, with_result=False))
            if mark := mark_in(view.reason):
                shown = UUID(bytes=task.task_id)
                advice = f"`taskq dead redrive {shown}` runs it anyway"
                return f"task {shown} {mark.explanation}: {advice}"
    return task.message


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
    tally = Tally()
    if progress is not None:
        tally.on_page = lambda: progress(tally.done)
    await empty_queue(partial(self.call, timeout=timeout), name, tally)
    return tally.done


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
