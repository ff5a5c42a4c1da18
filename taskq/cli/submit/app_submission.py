"""`taskq submit --app`: a task with the options that its app gives it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from taskq.app.application import App
from taskq.cli.apps import load_app
from taskq.client.submission import TaskSpec


def app_spec(
    target: str,
    names: tuple[str, str],
    arguments: list[Any] | dict[str, Any],
    given: Mapping[str, Any],
) -> tuple[TaskSpec, App]:
    """What to submit, and the app. `names`: the queue and the task, or the task alone. `given`: the
    options of the command line, which override the task's own. Raises click.UsageError."""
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
            return chosen.spec_of_data((), arguments), app
        return chosen.spec_of_data(arguments, {}), app
    except (TypeError, ValueError) as error:
        raise click.UsageError(f"{error}.") from None
