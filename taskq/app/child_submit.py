"""Submits a task from inside a workflow, which makes the task a *child* of the workflow.

A workflow's function runs again from the top whenever the workflow resumes. Each child is therefore
recorded as a named step. A later run finds that step, and does not submit the child again.

This is separate from `task.py` so that programs without workflows do not import the workflow
engine.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from typing import TYPE_CHECKING, Any, cast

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
from taskq.workflows.runs.records.history import CHILD
from taskq.workflows.runs.run import Run, workflow_run
from taskq.workflows.runs.steps.digests import describe_call

if TYPE_CHECKING:
    from taskq.app.task import PendingSubmit, Submission


def submit_child(pending: PendingSubmit) -> Handle:
    """Submits a child, unless an earlier run has already done so. Returns the child's handle."""
    run = workflow_run("submit")
    submission = pending._submission
    name = _reserve_step_name(submission, run, pending.args, pending.kwargs)
    child = _ChildSubmit(run, name, submission, Handle)

    def send(pending_after_hooks: PendingSubmit) -> Any:
        return child.send(submission._spec(pending_after_hooks))

    handle: Handle = child.handle
    if child.handle is None:
        with _outside_workflow(run):
            handle = around(submission._app.hooks.around_submit, pending, send, client_loop)
    return handle


async def submit_child_async(pending: PendingSubmit) -> AsyncHandle:
    """The async version of `submit_child`."""
    run = workflow_run("submit_async")
    submission = pending._submission
    pauses = conductor_of("submit_async").pauses
    name = _reserve_step_name(submission, run, pending.args, pending.kwargs)
    # The conductor may delay the submit, if other coroutines of the workflow are still working.
    return await pauses.submit(name, lambda: _submit_through_hooks(submission, run, name, pending))


async def _submit_through_hooks(
    submission: Submission[..., Any], run: Run, name: str, pending: PendingSubmit
) -> AsyncHandle:
    """Returns the handle for the step `name`. Only a new child passes through the submit hooks."""
    handle: AsyncHandle
    child = _ChildSubmit(run, name, submission, AsyncHandle)
    hooks = submission._app.hooks.around_submit
    # Other coroutines of the workflow can run while a hook awaits. Later runs skip the hooks, which
    # would change the order of the coroutines. So `detour.call` records where the hooks paused, and
    # `repeat_waits` makes later runs pause in the same places.
    detour = HookDetour(conductor_of("submit_async"), name)
    await detour.repeat_waits()
    if child.handle is not None:
        return cast("AsyncHandle", child.handle)

    async def send(pending_after_hooks: PendingSubmit) -> Any:
        return child.send(submission._spec(pending_after_hooks))

    with _outside_workflow(run):
        sending = around_async(hooks, pending, send)
        if hooks:
            handle = await detour.call(sending)
        else:
            handle = await sending
    return cast("AsyncHandle", handle)


def _reserve_step_name(
    submission: Submission[..., Any], run: Run, args: Sequence[object], kwargs: Mapping[str, object]
) -> str:
    """Reserves and returns the step name for a child.

    Children that share a name are told apart by a description of their arguments.
    """
    name = submission._step
    if name is None:
        name = step_of(run, submission._name)
    if submission._name == GRAPH_NAME:
        # This child is a graph of tasks. Its arguments include headers and encrypted data that
        # differ in each run, so use an empty description.
        return run.names.take(name, b"")
    args, kwargs = submission._arguments.normalized(args, kwargs)
    call_description = describe_call(None, args, kwargs)
    return run.names.take(name, call_description, check_arguments=submission._check_arguments)


class _ChildSubmit:
    """The submit of one child.

    If an earlier run has submitted the child, `handle` is set at once. Otherwise it is None until
    `send` is called.
    """

    __slots__ = ("_handle_class", "_is_shielded", "_name", "_run", "_submission", "handle")

    def __init__(
        self,
        run: Run,
        name: str,
        submission: Submission[..., Any],
        handle_class: type[Handle | AsyncHandle],
    ) -> None:
        # The step that an earlier run has stored, or None. The name has been validated already.
        stored = run.steps.use(name, CHILD, is_checked=True)
        children = [(submission._name, submission._settings.is_delayed)]
        # Whether the child continues if the workflow is cancelled.
        self._is_shielded = run.cancel.shields_children(name, children)
        self._run = run
        self._name = name
        self._submission = submission
        self._handle_class = handle_class
        self.handle: Any = None
        if stored is not None:
            self._make_handle(id_of(stored))
            return
        # A child must be in its parent's cluster. The exception is a *direct* run, in which the
        # workflow is called as a plain function, without any cluster.
        is_other_cluster = submission._app.worker_url() != app_of(run).worker_url()
        if is_other_cluster and not run.is_direct:
            text = f"{submission._name} is a task of another cluster; submit it inside a step"
            raise run.final(RuntimeError(text))
        # If the workflow was cancelled, raise the cancellation instead of starting the child.
        run.cancel.check(name, is_shielded=self._is_shielded)

    def send(self, spec: TaskSpec[Any]) -> Any:
        """Submits the child, and returns its handle."""
        if self.handle is None:  # A hook may call `call_next` more than once.
            run = self._run
            (task_id,) = start(run, {self._name: spec}, is_shielded=self._is_shielded)
            if self._name in run.history.dropped:
                # An earlier child of this name has failed permanently. The cluster may revive that
                # child instead of creating a new one, so `task_id` may be wrong. Start a new run,
                # which reads the actual id.
                run.start_again()
            self._make_handle(task_id)
        return self.handle

    def _make_handle(self, task_id: bytes) -> None:
        arguments = self._submission._arguments
        source = ChildOfRun(self._run, self._name, arguments.form, task_id)
        self.handle = self._handle_class(None, source, arguments.result, self._submission._app)


@contextmanager
def _outside_workflow(run: Run) -> Iterator[None]:
    """Runs the `around_submit` hooks as if they were outside the workflow.

    The hooks are not replayed, so tasks that they submit must not become children. The workflow is
    not suspended while the hooks run.
    """
    token = current_workflow.set(None)
    try:
        prevent_suspension = nullcontext() if run.conductor is None else run.conductor.working()
        with prevent_suspension:
            yield
    except (TypeError, ValueError) as error:
        # Do not retry the workflow, because the arguments would be invalid again.
        run.final(error)
        raise
    finally:
        current_workflow.reset(token)
