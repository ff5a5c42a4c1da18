"""Keeps track of the `App` objects in this process.

Some calls identify a task only by its name, id or unique key. The functions here find the app that
such a call should use.
"""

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

# All live apps, oldest first. The dictionary serves as an ordered set.
APPS: WeakKeyDictionary[App, None] = WeakKeyDictionary()


def find_task(app: App | None, name: str) -> Task[..., Any] | None:
    """Returns the task with this name, or None if no app defines it.

    `app` is searched first, and then all apps from the newest to the oldest.
    """
    if app is not None and name in app._tasks:
        return app._tasks[name]
    if app is not None and name == GRAPH_NAME:
        return app.worker_graph()  # Every app has this built-in task, which runs graphs of tasks.
    for other_app in reversed(list(APPS)):
        if name in other_app._tasks:
            return other_app._tasks[name]
    return None


def task_of(app: App | None, spec: TaskSpec[Any]) -> Submission[..., Any] | None:
    """Returns the task whose `spec()` method created `spec`.

    If the spec was copied or constructed directly, the task is looked up by its name.
    """
    return maker_of(spec) or find_task(app, spec.name)


def app_of_channel(channel: object) -> App | None:
    """Returns the app whose client has this channel, or None."""
    for app in list(APPS):
        core = getattr(app._client, "core", None)  # The app may not have a client yet.
        if core is not None and core.channel is channel:
            return app
    return None


def app_for(explicit_app: App | None) -> App:
    """Returns the app through which to send a request.

    This is `explicit_app`, or else the app of the running workflow. If there is neither, it is the
    newest app, provided that all apps use the same cluster. Raises TypeError if their clusters
    differ, or if there is no app.
    """
    app = explicit_app or _running_app()
    if app is not None:
        return app
    apps = list(APPS)
    if len({app.worker_url() for app in apps}) != 1:
        raise TypeError("app: pass the app whose cluster has the task, or send to a handle")
    return apps[-1]


def encryption_for(explicit_app: App | None) -> Encrypted | None:
    """Returns the encryption keys for a request, or None if it is not encrypted.

    The keys come from `explicit_app`, or else from the app of the running workflow. If there is
    neither, all apps must encrypt with the same key. Raises TypeError if their keys differ.
    """
    app = explicit_app or _running_app()
    if app is not None:
        return app.encryption
    by_key_id: dict[str | None, Encrypted | None] = {}
    for app in list(APPS):
        # An app may have several keys, but encrypts only with the first.
        key_id = app.encryption.first.id if app.encryption else None
        by_key_id[key_id] = app.encryption
    if len(by_key_id) > 1:
        raise TypeError("app: pass the app of the workflow; the apps differ in their encryption")
    return next(iter(by_key_id.values()), None)


def _running_app() -> App | None:
    """Returns the workflow's app if the caller is a workflow or one of its steps."""
    # Inside a step, the run is found through the step. `getattr` gives None if there is no step.
    run = current_workflow.get(None) or getattr(current_step.get(None), "run", None)
    return None if run is None else app_of(cast("Run", run))


def app_of(run: Run) -> App:
    """Returns the app that defines a running workflow."""
    return cast("Workflow[..., Any]", run.definition).app
