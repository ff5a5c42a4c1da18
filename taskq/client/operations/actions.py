"""`client.actions`, and what else an operator does: purge a queue, stop a worker."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Protocol, Unpack
from uuid import UUID

from taskq.client.calls.moment import Duration, wall_ms
from taskq.client.identifier import TaskIdLike, task_id_bytes
from taskq.client.operations.search import TaskFilter, filter_fields
from taskq.client.operations.steps import Request, Steps, awaited, next_page, waited
from taskq.client.read_ahead import forget_fetched
from taskq.commands import PurgeQueue
from taskq.messages.actions import ACT_COUNT_MAX, Acted, Action, ActOnTasks, StopWorker
from taskq.results import ONLY_SUSPENDED

if TYPE_CHECKING:
    from taskq.client.asynchronous import AsyncClient
    from taskq.client.blocking import Client

# Skipped tasks of a filter whose errors are kept. There may be millions.
_ERROR_COUNT_MAX = 1_000


@dataclass(frozen=True, slots=True)
class ActionResult:
    """What an action has done.

    - `done`: tasks that it was carried out on. `stopping` of them run and were asked to stop.
    - `skipped`: how many selected tasks it left as they are, by reason: not_found, wrong_state,
      running, changed, key_held, no_arguments, left_to_parent. A later version may add reasons.
    - `errors`: a sentence for each skipped task. For a filter it has only the first 1,000.
    - `seen`: tasks that were examined.
    - `exact`: false if an answer was lost, as when the leader fails. The tasks of that request are
      missing from `done`, and may be among `skipped`.
    """

    done: int = 0
    stopping: int = 0
    skipped: Mapping[str, int] = field(default_factory=dict)
    errors: Mapping[UUID, str] = field(default_factory=dict)
    seen: int = 0
    exact: bool = True


class _Sum:
    """Adds up the pages of an action."""

    def __init__(self, error_count_max: int, progress: Callable[[ActionResult], object] | None):
        self.result = ActionResult()
        self._errors: dict[UUID, str] = {}
        self._error_count_max = error_count_max
        self._progress = progress

    def add(self, page: Acted) -> None:
        room = self._error_count_max - len(self._errors)
        self._errors.update((UUID(bytes=one.task_id), one.message) for one in page.skipped[:room])
        before = self.result
        self.result = ActionResult(
            done=before.done + page.done,
            stopping=before.stopping + page.stopping,
            skipped=dict(Counter(before.skipped) + Counter(one.reason for one in page.skipped)),
            errors=self._errors,
            seen=before.seen + page.seen,
            exact=before.exact and not page.repeated,
        )
        if self._progress is not None:
            self._progress(self.result)


def _ids_of(task_ids: Iterable[TaskIdLike]) -> list[bytes]:
    if isinstance(task_ids, str | bytes | UUID):
        raise TypeError("task_ids: must be a list of ids, not one id")
    return list(dict.fromkeys(map(task_id_bytes, task_ids)))


def _page(command: ActOnTasks, timeout: Duration | None) -> Steps[Acted]:
    try:
        page: Acted = yield Request(command, timeout)
    finally:
        if command.action == Action.DELETE.value:
            forget_fetched()
    return page


class _Operation(Protocol):
    def __call__(
        self,
        task_ids: Iterable[TaskIdLike] | None = None,
        *,
        all_tasks: bool = False,
        as_of: datetime | None = None,
        progress: Callable[[ActionResult], object] | None = None,
        timeout: Duration | None = None,
        **where: Unpack[TaskFilter],
    ) -> Steps[ActionResult]: ...


def _operation(action: Action, about: str) -> _Operation:
    def act(
        task_ids: Iterable[TaskIdLike] | None = None,
        *,
        all_tasks: bool = False,
        as_of: datetime | None = None,
        progress: Callable[[ActionResult], object] | None = None,
        timeout: Duration | None = None,
        **where: Unpack[TaskFilter],
    ) -> Steps[ActionResult]:
        fields = filter_fields(where)
        conditions = fields.keys() if task_ids is None else fields.keys() - {"state"}
        if (task_ids is None) != bool(conditions or all_tasks):
            raise ValueError("pass either task_ids, or conditions such as tag, or all_tasks=True")
        as_of_wall_ms = 0 if as_of is None else max(wall_ms(as_of, "as_of"), 1)
        command = ActOnTasks(action.value, [], as_of_wall_ms=as_of_wall_ms)
        if task_ids is not None:
            if fields.get("state") == ONLY_SUSPENDED:
                raise ValueError('state: with task_ids, a suspended workflow is "scheduled"')
            ids, command = _ids_of(task_ids), command._replace(if_state=fields.get("state"))
            total = _Sum(len(ids), progress)
            for start in range(0, len(ids), ACT_COUNT_MAX):
                piece = command._replace(task_ids=ids[start : start + ACT_COUNT_MAX])
                total.add((yield from _page(piece, timeout)))
            return total.result
        command = command._replace(all_tasks=bool(all_tasks), **fields)
        total = _Sum(_ERROR_COUNT_MAX, progress)
        while True:
            page = yield from _page(command, timeout)
            total.add(page)
            if page.after is None:
                return total.result
            command = next_page(command, page.after)._replace(as_of_wall_ms=page.as_of_wall_ms)

    act.__name__ = act.__qualname__ = action.value
    act.__doc__ = about
    return act


_cancel = _operation(Action.CANCEL, "Cancels waiting tasks, and asks running ones to stop.")
_redrive = _operation(
    Action.REDRIVE,
    "Makes dead tasks ready again, and cancelled or expired ones that kept their arguments.",
)
_delete = _operation(Action.DELETE, "Deletes tasks that do not run, with their results.")
_run_now = _operation(Action.RUN_NOW, "Makes scheduled and retrying tasks ready at once.")
_purge = _operation(Action.PURGE, "Cancels waiting tasks. Workflows end at once, and run no code.")


class AsyncActions:
    """`Actions` for asyncio code."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client

    cancel = awaited(_cancel)
    redrive = awaited(_redrive)
    delete = awaited(_delete)
    run_now = awaited(_run_now)
    purge = awaited(_purge)


class Actions:
    """`client.actions`: acts on many tasks. It needs feature level 3.

    Each method takes either `task_ids`, or the conditions of `Client.search`, or `all_tasks=True`.
    Tasks that are submitted or come to match after the call has begun are left alone. With the
    `as_of` of a `Client.count`, so are those that came after that count. With
    `task_ids`, `state` leaves alone tasks that are in another state, or entered it after `as_of`.

    The cluster works page by page, and `timeout` is for each page. `progress` gets the result so
    far after each page. If a call raises, the earlier pages stay done.
    """

    def __init__(self, client: Client) -> None:
        self._client = client

    cancel = waited(_cancel)
    redrive = waited(_redrive)
    delete = waited(_delete)
    run_now = waited(_run_now)
    purge = waited(_purge)


def purge_queue(
    name: str, *, progress: Callable[[int], object] | None = None, timeout: Duration | None = None
) -> Steps[int]:
    """Cancels all waiting and scheduled tasks of a queue, and returns how many there were. It may
    take several requests; each has `timeout` as its deadline, and after each `progress` gets the
    number so far. The number is too low if an answer was lost, as when the leader fails.

    Tasks that are submitted during the purge may be cancelled too. To leave them alone, use
    `actions.purge` with `queue` and `as_of`."""
    return (yield from purge(name, progress, timeout)).done


def purge(
    name: str, progress: Callable[[int], object] | None = None, timeout: Duration | None = None
) -> Steps[ActionResult]:
    """As `purge_queue`, with a result that says whether the number is exact."""
    count, exact = 0, True
    while True:
        purged = yield Request(PurgeQueue(name), timeout)
        count, exact = count + int(purged.cancelled), exact and not purged.repeated
        if progress is not None:
            progress(count)
        if not purged.more:
            return ActionResult(done=count, seen=count, exact=exact)


def stop_worker(worker_id: str | bytes | UUID, *, timeout: Duration | None = None) -> Steps[int]:
    """Makes a worker finish the tasks that it runs and exit; it gets no more. `worker_id` is the
    `id` that `workers` shows. Returns how many tasks it still holds. Raises NotFound."""
    try:
        known = task_id_bytes(worker_id)
    except (TypeError, ValueError):
        raise ValueError(f"worker_id: must be the id of a worker, not {worker_id!r}") from None
    return int((yield Request(StopWorker(known), timeout)).leased)
