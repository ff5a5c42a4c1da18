"""The apps of this process. A `TaskSpec` names a task, and a signal a key, but neither an app."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from taskq.functions.context import current_step, current_workflow

if TYPE_CHECKING:
    from taskq.app.application import App
    from taskq.app.task import Task

# In the order in which they were made.
APPS: WeakKeyDictionary[App, None] = WeakKeyDictionary()


def find_task(app: App | None, name: str) -> Task[..., Any] | None:
    """The task of this name: that of `app`, or else of the latest app that has one."""
    if app is not None and name in app._tasks:
        return app._tasks[name]
    return next((one._tasks[name] for one in reversed(list(APPS)) if name in one._tasks), None)


def app_for(given: App | None) -> App:
    """The app to send with: `given`, that of the running workflow, or one that speaks for all.
    Raises TypeError if the apps use several clusters."""
    if given is not None:
        return given
    scope = current_workflow.get(None) or getattr(current_step.get(None), "run", None)
    if scope is not None:
        own: App = scope.definition.app
        return own
    apps = list(APPS)
    if len({app.worker_url() for app in apps}) != 1:
        raise TypeError("app: pass the app whose cluster has the task, or send to a handle")
    return apps[-1]
