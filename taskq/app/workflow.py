"""Defines `Workflow`, the kind of task that `@app.workflow` creates.

A workflow can run steps, whose results are stored, and can submit other tasks as its children. The
engine in `taskq/workflows/` does not import `taskq.app`, so the engine learns about the app's tasks
through the methods of `Workflow`.
"""

import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from taskq.app.apps import find_task
from taskq.app.arguments import Arguments
from taskq.app.task import Submission, Task
from taskq.client.submission import TaskSpec, maker_of
from taskq.functions.encryption import find_key
from taskq.functions.function import is_raw
from taskq.functions.hooks.around import is_coroutine
from taskq.messages import sealed
from taskq.messages.terms import AT_MOST_ONCE_IN_WORKFLOW
from taskq.typed.codec import Codec, codec_of
from taskq.workflows.runs.compensation.called_workflows import call_in_workflow
from taskq.workflows.runs.records.values import Schema, schema_of_task
from taskq.workflows.runs.run import running_workflow

if TYPE_CHECKING:
    import taskq
else:
    from taskq.loading import root_package as taskq


class Workflow[**P, R](Task[P, R]):
    """A task whose function may run steps and submit children. `App.workflow` creates it."""

    def __init__(
        self, app: taskq.App, name: str, function: Callable[P, R], *task_args: Any
    ) -> None:
        super().__init__(app, name, function, *task_args)
        if self._settings.at_most_once:
            raise ValueError(f"{name}: {AT_MOST_ONCE_IN_WORKFLOW}")
        self.rules = self.rules._replace(workflow=self)

    def __repr__(self) -> str:
        return f"<Workflow {self._name}>"

    @property
    def app(self) -> taskq.App:
        """The app that defines the workflow."""
        return self._app

    def payload(self, codec: Codec, args: Sequence[object], kwargs: Mapping[str, object]) -> bytes:
        """Serializes arguments for this workflow with `codec` instead of its default codec."""
        arguments = Arguments(self._name, self.rules.types, codec, raw=self._arguments.raw)
        return arguments.pack(args, kwargs)

    def find_task(self, name: str) -> Task[..., Any] | None:
        """Returns the task with this name from any app in this process, or None."""
        return find_task(self._app, name)

    def is_workflow(self, name: str) -> bool:
        """Returns whether an app in this process has a workflow with this name."""
        return isinstance(self.find_task(name), Workflow)

    def async_workflows(self) -> list[Callable[..., Any]]:
        """Returns the functions of the app's async workflows."""
        workflows = [task for task in self._app._tasks.values() if isinstance(task, Workflow)]
        return [task.function for task in workflows if is_coroutine(task.function)]

    def has_replaced(self, new: str, old: str) -> bool:
        """Returns whether the task `old` may have been renamed to `new`.

        This looks at the app that defines `new`. The result is true if that app no longer defines
        `old`, or if both names refer to the same function.
        """
        new_task = self.find_task(new)
        if new_task is None:
            return False
        old_task = new_task._app._tasks.get(old)
        if old_task is None:
            return True
        return inspect.unwrap(old_task) is inspect.unwrap(new_task)

    def schema_of(self, spec: TaskSpec[Any]) -> Schema:
        """Returns the codec, type and encryption keys for reading the result of a child."""
        source: Submission[..., Any] | None = maker_of(spec)
        if source is not None:
            return source._arguments.form
        # The spec did not come from `task.spec()`, so only its name and headers are available.
        codec = codec_of(sealed.clear_type(spec.headers or {}))
        task = self.find_task(spec.name)
        if codec is None or task is None or is_raw(task.function):
            schema = Schema(codec)
        else:
            schema = schema_of_task(codec, task.rules.types)
        if not sealed.is_encrypted(spec.headers or {}):
            return schema
        # Use this workflow's encryption keys if one of them has encrypted the child's payload.
        # Otherwise use the keys of the child's task, if that task is known.
        if task is None or find_key(self.rules.encryption, sealed.key_id_of(spec.payload)):
            return schema._replace(encryption=self.rules.encryption)
        return schema._replace(encryption=task.rules.encryption)

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Runs the workflow directly in this process, including its steps and children.

        If another workflow makes the call, the steps are recorded as steps of that workflow.
        """
        caller = running_workflow()
        if caller is not None:
            return call_in_workflow(caller, partial(self.function, *args, **kwargs))
        from taskq.workflows.direct import DirectRun, call_directly

        def new_run() -> DirectRun:
            return DirectRun(self, self._name, self._arguments.codec)

        result: R = call_directly(new_run, self.function, args, kwargs)
        return result
