"""Submits a task from the code of a workflow, where it becomes a child.

This is separate from `task.py` so that a program without workflows does not import their engine.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from typing import TYPE_CHECKING, Any

from taskq.app.apps import app_of
from taskq.app.handle import AsyncHandle, Handle
from taskq.client.runtime.current_run import current_workflow
from taskq.client.submission import TaskSpec
from taskq.functions.hooks.around import around, around_async
from taskq.functions.hooks.hooks import client_loop
from taskq.messages.steps import GRAPH_NAME
from taskq.workflows.children import ChildOfRun, id_of, start, step_of
from taskq.workflows.coroutines.conductor import conductor_of
from taskq.workflows.coroutines.detours import HookDetour
from taskq.workflows.runs.digests import describe_call
from taskq.workflows.runs.history import CHILD
from taskq.workflows.runs.run import Run, workflow_run

if TYPE_CHECKING:
    from taskq.app.task import PendingSubmit, Submission


def submit_child(pending: PendingSubmit) -> Handle:
    """Makes a child of the running workflow, or finds the stored one, and returns its handle."""
    run = workflow_run("submit")
    submission = pending._submission
    name = _step_in(submission, run, pending.args, pending.kwargs)
    child = _ChildSubmit(run, name, submission, Handle)

    def send(changed: PendingSubmit) -> Any:
        return child.send(submission._spec(changed))

    handle: Handle = child.handle
    if child.handle is None:
        with _outside_workflow(run):
            handle = around(submission._app.hooks.around_submit, pending, send, client_loop)
    return handle


async def submit_child_async(pending: PendingSubmit) -> AsyncHandle:
    """`submit_child` for an async workflow."""
    run = workflow_run("submit_async")
    submission = pending._submission
    pauses = conductor_of("submit_async").pauses
    name = _step_in(submission, run, pending.args, pending.kwargs)
    return await pauses.submit(name, lambda: _child_async(submission, run, name, pending))


async def _child_async(
    submission: Submission[..., Any], run: Run, name: str, pending: PendingSubmit
) -> AsyncHandle:
    handle: AsyncHandle
    child = _ChildSubmit(run, name, submission, AsyncHandle)
    hooks = submission._app.hooks.around_submit
    detour = HookDetour(conductor_of("submit_async"), name)
    await detour.repeat_waits()
    if child.handle is not None:
        handle = child.handle
        return handle

    async def send(changed: PendingSubmit) -> Any:
        return child.send(submission._spec(changed))

    with _outside_workflow(run):
        sending = around_async(hooks, pending, send)
        handle = await (detour.call(sending) if hooks else sending)
    return handle


def _step_in(
    submission: Submission[..., Any], run: Run, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> str:
    """Takes the name of the step for a child with these arguments."""
    name = step_of(run, submission._name) if submission._step is None else submission._step
    if (
        submission._name == GRAPH_NAME
    ):  # A plan has headers and ciphertexts that differ in each run.
        return run.names.take(name, b"")
    return run.names.take(
        name, describe_call(None, *submission._arguments.normalized(args, kwargs))
    )


class _ChildSubmit:
    """One submit. `handle` is set if the child is stored; else `send` makes it."""

    __slots__ = ("_is_shielded", "_kind", "_name", "_run", "_submission", "handle")

    def __init__(
        self,
        run: Run,
        name: str,
        submission: Submission[..., Any],
        kind: type[Handle | AsyncHandle],
    ) -> None:
        stored = run.steps.use(name, CHILD, True)
        child = submission._name, submission._settings.is_delayed
        self._is_shielded = run.cancel.spares_children(name, [child])
        self._run, self._name, self._submission, self._kind = run, name, submission, kind
        self.handle: Any = None
        if stored is not None:
            self._make_handle(id_of(stored))
            return
        if submission._app.worker_url() != app_of(run).worker_url() and not run.is_direct:
            text = f"{submission._name} is a task of another cluster; submit it inside a step"
            raise run.final(RuntimeError(text))
        run.cancel.check(name, is_shielded=self._is_shielded)

    def send(self, spec: TaskSpec[Any]) -> Any:
        """Makes the child, and returns its handle."""
        if self.handle is None:  # a hook may call twice
            run, name = self._run, self._name
            (task_id,) = start(run, {name: spec}, is_shielded=self._is_shielded)
            if name in run.history.dropped:  # the dead child may go on: the next run has its id
                run.start_again()
            self._make_handle(task_id)
        return self.handle

    def _make_handle(self, task_id: bytes) -> None:
        arguments = self._submission._arguments
        source = ChildOfRun(self._run, self._name, arguments.form, task_id)
        self.handle = self._kind(None, source, arguments.result, self._submission._app)


@contextmanager
def _outside_workflow(run: Run) -> Iterator[None]:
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
