"""The apps of this process. A name of a task, or the key that a signal goes to, names no app."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast
from weakref import WeakKeyDictionary

from taskq.client.runtime.current_run import current_workflow
from taskq.client.submission import maker_of
from taskq.functions.context import current_step
from taskq.messages.steps import GRAPH_NAME

if TYPE_CHECKING:
    from taskq.app.application import App
    from taskq.app.task import Submission, Task
    from taskq.app.workflow import Workflow
    from taskq.client.submission import TaskSpec
    from taskq.functions.encryption import Encrypted
    from taskq.workflows.runs.run import Run

# In the order in which they were made.
APPS: WeakKeyDictionary[App, None] = WeakKeyDictionary()


def find_task(app: App | None, name: str) -> Task[..., Any] | None:
    """The task of this name: that of `app`, or else of the latest app that has one."""
    if app is not None and name in app._tasks:
        return app._tasks[name]
    if app is not None and name == GRAPH_NAME:
        return app.worker_graph()
    return next((one._tasks[name] for one in reversed(list(APPS)) if name in one._tasks), None)


def task_of(app: App | None, spec: TaskSpec[Any]) -> Submission[..., Any] | None:
    """The task that has made a spec. For a copy, or one made by hand, that of its name."""
    return maker_of(spec) or find_task(app, spec.name)


def app_for(given: App | None) -> App:
    """The app to send with: `given`, that of the running workflow, or one that speaks for all.
    Raises TypeError if the apps use several clusters."""
    if (app := given or _running_app()) is not None:
        return app
    apps = list(APPS)
    if len({app.worker_url() for app in apps}) != 1:
        raise TypeError("app: pass the app whose cluster has the task, or send to a handle")
    return apps[-1]


def encryption_for(given: App | None) -> Encrypted | None:
    """The keys to send with, from the same app. Raises TypeError if the apps differ in them."""
    if (app := given or _running_app()) is not None:
        return app.encryption
    by_key = {one.encryption and one.encryption.first.id: one.encryption for one in list(APPS)}
    if len(by_key) > 1:
        raise TypeError("app: pass the app of the workflow; the apps differ in their encryption")
    return next(iter(by_key.values()), None)


def _running_app() -> App | None:
    scope = current_workflow.get(None) or getattr(current_step.get(None), "run", None)
    return None if scope is None else app_of(cast("Run", scope))


def app_of(run: Run) -> App:
    """The app of a running workflow."""
    return cast("Workflow[..., Any]", run.definition).app
