"""Imports the user's app for the commands that take a MODULE:APP argument."""

import os
import sys

import click

from taskq.app.application import App
from taskq.cli.command import on_command_line
from taskq.functions.target import WorkerError, app_advice, load, parse_target


def load_app(target: str) -> App:
    """Imports and returns the app at `target` ("module:name"), with all its tasks.

    Raises click.UsageError if the import fails or the object is not an app.
    """
    import_from_working_folder()
    try:
        parsed = parse_target(target)
        app = load(parsed)
        if isinstance(app, App):
            app.worker_functions()  # This imports the modules in the app's `include` list.
    except WorkerError as error:
        raise click.UsageError(str(error)) from None
    if not isinstance(app, App):
        raise click.UsageError(f"{target} is not an app; name a taskq.App.{app_advice(parsed)}")
    return app


def url_of(app: App, url: str | None) -> str | None:
    """Returns the URL of the cluster to use with `app`.

    `url` comes from `--url` or from the environment. The order of precedence is `--url`, then the
    app's own URL, and then the environment.
    """
    if on_command_line("url"):
        return url
    return app.worker_url() or url


def import_from_working_folder() -> None:
    """Makes the working folder the first place for imports, as `python -m` does."""
    cwd = os.getcwd()
    other_paths = [path for path in sys.path if path not in ("", cwd)]
    sys.path[:] = [cwd, *other_paths]
