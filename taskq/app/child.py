"""A submit in the code of a workflow: it makes a child, whose handle waits without a worker."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import TYPE_CHECKING, Any

from taskq.app.apps import app_of
from taskq.app.handle import AsyncHandle, Handle, _AppHandle
from taskq.client import Client
from taskq.client.calls.moment import Duration
from taskq.client.current_run import current_workflow
from taskq.client.submission import TaskSpec
from taskq.client.views import CancelStatus, TaskStatus
from taskq.results import TaskState
from taskq.workflows.blocking import blocking_run, exchange
from taskq.workflows.children import ChildOfRun, id_of, start, step_of
from taskq.workflows.conductor import conductor_of
from taskq.workflows.history import CHILD
from taskq.workflows.run import Run

if TYPE_CHECKING:
    from taskq.app.task import Submission

_STATES = {"cancelled": TaskState.CANCELLED, "expired": TaskState.EXPIRED}
_STATES |= dict.fromkeys(("failed", "refused"), TaskState.DEAD)


class _OfChild(_AppHandle[Any]):
    """In the code of its parent it asks the run. Elsewhere it is the handle of a task."""

    _child: ChildOfRun

    def __init__(self, submission: Submission[..., Any], task_id: bytes, child: ChildOfRun) -> None:
        self._task, self._joined, self._child = task_id, False, child
        self._app, self._decode = submission._app, submission._arguments.result

    @property
    def _client(self) -> Client:  # type: ignore[override]
        """Found when it is needed: a replay makes many handles and asks none."""
        if self._child.run.is_direct:
            raise RuntimeError("the child of a direct call is not in a cluster")
        assert self._app is not None
        return self._app.client

    @property
    def _is_in_parent(self) -> bool:
        return current_workflow.get(None) is self._child.run

    async def _result(self, timeout: Duration | None) -> Any:
        if self._is_in_parent:
            return await self._child.result_async(timeout)
        return await super()._result(timeout)

    def _ended(self) -> CancelStatus | None:
        """The answer to a cancel if the child has ended. Its task may be gone by now."""
        stored = self._child.run.history.steps.get(self._child.name)
        if stored is not None and stored.number:
            return CancelStatus(_STATES.get(stored.outcome, TaskState.COMPLETED), False)
        return CancelStatus(TaskState.COMPLETED, False) if self._child.run.is_direct else None


class ChildHandle(_OfChild, Handle[Any]):
    """What `submit` returns."""

    def result(self, timeout: Duration | None = None) -> Any:
        return self._child.result(timeout) if self._is_in_parent else super().result(timeout)

    def status(self) -> TaskStatus:
        self._submit("status")
        return super().status()

    def cancel(self, force: bool = False) -> CancelStatus:
        self._submit("cancel")
        return self._ended() or super().cancel(force)

    def _submit(self, caller: str) -> None:
        if self._is_in_parent:
            run = blocking_run(caller, "that of a handle from submit_async")
            run.exchange.wants_flush = run.exchange.has_urgent
            exchange(run)


class AsyncChildHandle(_OfChild, AsyncHandle[Any]):
    """What `submit_async` returns."""

    async def status(self) -> TaskStatus:
        await self._submit()
        return await super().status()

    async def cancel(self, force: bool = False) -> CancelStatus:
        await self._submit()
        return self._ended() or await super().cancel(force)

    async def _submit(self) -> None:
        if self._is_in_parent:
            conductor = conductor_of("submit_async")
            conductor.run.exchange.wants_flush = True
            await conductor.exchange()


class ChildSubmit:
    """One submit. `handle` is set if the child is stored; else `send` makes it."""

    __slots__ = ("_child", "_is_shielded", "_kind", "handle")

    def __init__(self, run: Run, submission: Submission[..., Any], kind: type[_OfChild]) -> None:
        name = step_of(run, submission._name) if submission._step is None else submission._step
        stored = run.steps.use(name, CHILD)
        is_plain_replay = stored is not None and run.conductor is None and not run.cancel.number
        self._is_shielded = not is_plain_replay and run.cancel.spares(name)
        self._kind, self._child = kind, ChildOfRun(run, name, submission._arguments.form)
        self.handle: Any = None
        if stored is not None:
            self.handle = kind(submission, id_of(stored), self._child)
            return
        if submission._app.worker_url() != app_of(run).worker_url() and not run.is_direct:
            text = f"{submission._name} is a task of another cluster; submit it inside a step"
            raise run.final(RuntimeError(text))
        run.cancel.check(name, is_shielded=self._is_shielded)

    def send(self, submission: Submission[..., Any], spec: TaskSpec[Any]) -> Any:
        """Makes the child, and returns its handle."""
        if self.handle is None:  # a hook may call twice
            run, name = self._child.run, self._child.name
            (task_id,) = start(run, {name: spec}, is_shielded=self._is_shielded)
            if name in run.history.dropped:  # the dead child may go on: the next run has its id
                run.start_again()
            self.handle = self._kind(submission, task_id, self._child)
        return self.handle


@contextmanager
def outside_workflow(run: Run) -> Iterator[None]:
    """For `around_submit` hooks, which run only when the child is made: what they submit is no
    child, and the run is not suspended meanwhile."""
    token = current_workflow.set(None)
    try:
        with nullcontext() if run.conductor is None else run.conductor.working():
            yield
    except (TypeError, ValueError) as error:  # the arguments will not fit the next time either
        run.final(error)
        raise
    finally:
        current_workflow.reset(token)
