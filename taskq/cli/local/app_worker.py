"""The worker of `taskq up` and `taskq dev`: `taskq worker` as a child process."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Sequence

import click

from taskq.app.application import APP_URL_VARIABLE
from taskq.cli.local.process import ChildProcess
from taskq.functions.target import WorkerError, parse_target

LOOK_SECS = 0.05


def checked_target(ctx: click.Context, arguments: Sequence[str]) -> str:
    """The "module:app". Raises UsageError if `taskq worker` would refuse the arguments."""
    group = ctx.find_root().command
    assert isinstance(group, click.Group)
    worker = group.get_command(ctx, "worker")
    assert worker is not None
    parsed = worker.make_context(ctx.info_name, list(arguments), ctx.parent)
    if parsed.get_parameter_source("url") is click.core.ParameterSource.COMMANDLINE:
        other = "taskq worker --reload" if ctx.info_name == "dev" else "taskq worker"
        raise click.UsageError(f"taskq {ctx.info_name} starts its own broker. With --url: {other}")
    try:
        return str(parse_target(parsed.params["tasks"]))
    except WorkerError as error:
        raise click.UsageError(str(error)) from None


def start_worker(arguments: Sequence[str], url: str | None = None) -> ChildProcess:
    """Starts `taskq worker ARGUMENTS`. With `url` it takes its tasks from there, and tasks submit
    there, too, even if the app names another cluster."""
    words = ["worker", *([f"--url={url}"] if url else []), *arguments]
    environment = {APP_URL_VARIABLE: url} if url else {}
    return ChildProcess("command_line", words, None, environment=environment, output=sys.__stdout__)


def stop_worker(worker: ChildProcess, may_wait: Callable[[], bool]) -> None:
    """Ends a worker. Its running tasks may finish while `may_wait()`; then they are given back."""
    worker.terminate()
    while worker.status is None:
        time.sleep(LOOK_SECS)
        if not may_wait():
            break
    worker.stop()
