"""Loads the app that a command names."""

from __future__ import annotations

import os
import sys

import click

from taskq.app.application import App
from taskq.cli.command import on_command_line
from taskq.functions.target import WorkerError, app_advice, load, parse_target


def load_app(target: str) -> App:
    """The app that "module:name" names, with all its tasks. Raises click.UsageError."""
    import_from_working_folder()
    try:
        found = load(parsed := parse_target(target))
        if isinstance(found, App):
            found.worker_functions()  # also the tasks of `include`
    except WorkerError as error:
        raise click.UsageError(str(error)) from None
    if not isinstance(found, App):
        raise click.UsageError(f"{target} is not an app; name a taskq.App.{app_advice(parsed)}")
    return found


def url_of(app: App, url: str | None) -> str | None:
    """The URL that the app names, unless it has none or `--url` was typed."""
    return url if on_command_line("url") else app.worker_url() or url


def import_from_working_folder() -> None:
    """Makes the working folder the first place for imports, as `python -m` does."""
    sys.path[:] = [os.getcwd(), *(path for path in sys.path if path not in ("", os.getcwd()))]
