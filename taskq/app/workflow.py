"""A task that is a workflow."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from taskq.app.apps import find_task
from taskq.app.arguments import Arguments
from taskq.app.task import Submission, Task
from taskq.client.submission import TaskSpec, maker_of
from taskq.functions.encryption import find_key
from taskq.functions.function import is_raw
from taskq.functions.hooks.around import is_coroutine
from taskq.messages import sealed
from taskq.typed.codec import Codec, codec_of
from taskq.workflows.runs.called_workflows import call_in_workflow
from taskq.workflows.runs.run import running_workflow
from taskq.workflows.runs.values import Schema, schema_of_task

if TYPE_CHECKING:
    from taskq.app.application import App

P = ParamSpec("P")
R = TypeVar("R")


class Workflow(Task[P, R]):
    """A task whose function may make steps. Made by `App.workflow`."""

    def __init__(self, app: App, name: str, function: Callable[P, R], *more: Any) -> None:
        super().__init__(app, name, function, *more)
        self.rules = self.rules._replace(workflow=self)

    def __repr__(self) -> str:
        return f"<Workflow {self._name}>"

    @property
    def app(self) -> App:
        """The app that has made it."""
        return self._app

    def payload(self, codec: Codec, args: Any, kwargs: Any) -> bytes:
        """The payload of a call, for a task that was submitted with this codec."""
        arguments = Arguments(self._name, self.rules.types, codec, raw=self._arguments.raw)
        return arguments.pack(args, kwargs)

    def find_task(self, name: str) -> Task[..., Any] | None:
        """The task of this name, if an app of this process has it."""
        return find_task(self._app, name)

    def is_workflow(self, name: str) -> bool:
        """Whether an app of this process has a workflow of this name."""
        return isinstance(self.find_task(name), Workflow)

    def async_workflows(self) -> list[Any]:
        """The functions of the app's workflows that are coroutine functions."""
        workflows = [one for one in self._app._tasks.values() if isinstance(one, Workflow)]
        return [one.function for one in workflows if is_coroutine(one.function)]

    def has_replaced(self, new: str, old: str) -> bool:
        """Whether the app of the task `new` has no other function under the name `old`."""
        if (task := self.find_task(new)) is None:
            return False
        return inspect.unwrap(task._app._tasks.get(old, task)) is inspect.unwrap(task)

    def schema_of(self, spec: TaskSpec[Any]) -> Schema:
        """How the result of a child is read."""
        source: Submission[..., Any] | None = maker_of(spec)
        if source is not None:
            return source._arguments.form
        codec, task = codec_of(sealed.clear_type(spec.headers or {})), self.find_task(spec.name)
        if codec is None or task is None or is_raw(task.function):
            form = Schema(codec)
        else:
            form = schema_of_task(codec, task.rules.types)
        if not sealed.is_encrypted(spec.headers or {}):
            return form
        if task is None or find_key(self.rules.encryption, sealed.key_id_of(spec.payload)):
            return form._replace(encryption=self.rules.encryption)
        return form._replace(encryption=task.rules.encryption)

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Runs the function here, with its steps and children. In the code of another workflow, the
        steps are those of the caller."""
        if (caller := running_workflow()) is not None:
            return call_in_workflow(caller, partial(self.function, *args, **kwargs))
        from taskq.workflows.direct import DirectRun, call_directly

        def new_run() -> DirectRun:
            return DirectRun(self, self._name, self._arguments.codec)

        result: R = call_directly(new_run, self.function, args, kwargs)
        return result
