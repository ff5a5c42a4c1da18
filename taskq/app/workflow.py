"""A task that is a workflow."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from taskq.app.arguments import Arguments
from taskq.app.task import Task
from taskq.client.current_run import current_workflow
from taskq.functions.codec import Codec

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

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Runs the function here, with its steps and children. In the code of another workflow, the
        steps are those of the caller."""
        if current_workflow.get(None) is not None:
            return self.function(*args, **kwargs)
        from taskq.workflows.direct import DirectRun, call_directly

        def new_run() -> DirectRun:
            return DirectRun(self, self._name, self._arguments.codec)

        result: R = call_directly(new_run, self.function, args, kwargs)
        return result
