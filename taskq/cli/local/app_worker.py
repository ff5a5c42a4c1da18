"""The worker of `taskq up` and `taskq dev`: `taskq worker` as a child process."""

from __future__ import annotations

import difflib
import os
import sys
import time
from collections.abc import Callable, Sequence

import click

from taskq.app.application import APP_URL_VARIABLE
from taskq.cli.local.process import ChildProcess

LOOK_SECS = 0.05


def is_django(word: str) -> bool:
    """Whether this stands for the tasks of a Django project, instead of a "module:app"."""
    return os.path.basename(word) == "manage.py"


def checked_target(ctx: click.Context, arguments: Sequence[str]) -> str:
    """The "module:app". Raises UsageError if `taskq worker` would refuse the arguments."""
    if arguments and is_django(arguments[0]):
        if not os.path.isfile(arguments[0]):
            raise click.UsageError(f"There is no file {arguments[0]} in {os.getcwd()}.")
        return arguments[0]  # it checks its options itself
    group = ctx.find_root().command
    assert isinstance(group, click.Group)
    worker = group.get_command(ctx, "worker")
    assert worker is not None
    try:
        parsed = worker.make_context(ctx.info_name, list(arguments), ctx.parent)
    except click.NoSuchOption as error:
        known = [name for one in (*ctx.command.params, *worker.params) for name in one.opts]
        near = difflib.get_close_matches(error.option_name, known, 1, 0.8)
        raise click.NoSuchOption(error.option_name, possibilities=near, ctx=ctx) from None
    if parsed.get_parameter_source("url") is click.core.ParameterSource.COMMANDLINE:
        other = "taskq worker --reload" if ctx.info_name == "dev" else "taskq worker"
        raise click.UsageError(f"taskq {ctx.info_name} starts its own broker. With --url: {other}")
    return str(parsed.params["tasks"])


def start_worker(
    arguments: Sequence[str], url: str | None = None, folder: str | None = None
) -> ChildProcess:
    """Starts `taskq worker ARGUMENTS`. With `url` it takes its tasks from there, and tasks submit
    there, too, even if the app names another cluster."""
    command = ["worker"]
    if is_django(arguments[0]):
        command, arguments = [arguments[0], "taskq_worker", "--no-reload"], arguments[1:]
    words = [*command, *([f"--url={url}"] if url else []), *arguments]
    environment = {APP_URL_VARIABLE: url} if url else {}
    return ChildProcess(
        "worker", words, None, environment=environment, output=sys.__stdout__, folder=folder
    )


def working_folder() -> str:
    """The working folder by the name that the shell has for it. That may be a link, which a deploy
    points at the next release."""
    named = os.environ.get("PWD", "")
    return named if os.path.isdir(named) and os.path.samefile(named, ".") else os.getcwd()


def stop_worker(worker: ChildProcess, may_wait: Callable[[], bool]) -> None:
    """Ends a worker. Its running tasks may finish while `may_wait()`; then they are given back."""
    worker.terminate()
    while worker.status is None:
        time.sleep(LOOK_SECS)
        if not may_wait():
            worker.interrupt()
            break
    worker.stop()
