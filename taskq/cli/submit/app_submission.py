"""`taskq submit --app`: a task with the options that its app gives it."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from typing import Any

import click

from taskq.app.application import App
from taskq.client.submission import TaskSpec
from taskq.functions.target import WorkerError, load, parse_target


def app_spec(
    target: str,
    names: tuple[str, str],
    arguments: list[Any] | dict[str, Any],
    given: Mapping[str, Any],
) -> tuple[TaskSpec, str | None]:
    """What to submit, and the url that the app itself names, if it does. `names`: the queue and the
    task, or the task alone. `given`: the options of the command line, which override the task's
    own. Raises click.UsageError."""
    queue, name = names if names[1] else ("", names[0])
    app = load_app(target)
    task = app.tasks.get(name)
    if task is None:
        known = ", ".join(sorted(app.tasks)) or "none"
        raise click.UsageError(f"{target} has no task {name!r}. Its tasks: {known}.")
    options = {**given, "queue": queue} if queue else given
    try:
        chosen = task.options(**options)
        if isinstance(arguments, dict):
            return chosen.spec_of_data((), arguments), app.worker_url()
        return chosen.spec_of_data(arguments, {}), app.worker_url()
    except (TypeError, ValueError) as error:
        raise click.UsageError(f"{error}.") from None


def load_app(target: str) -> App:
    """The app that "module:name" names, with all its tasks. Raises click.UsageError."""
    # As for a worker: the working folder comes first.
    sys.path[:] = [os.getcwd(), *(path for path in sys.path if path not in ("", os.getcwd()))]
    try:
        found = load(parse_target(target))
        if isinstance(found, App):
            found.worker_functions()  # also the tasks of `include`
    except WorkerError as error:
        raise click.UsageError(str(error)) from None
    if not isinstance(found, App):
        raise click.UsageError(f"{target} is not an app: --app takes the name of a taskq.App.")
    return found
