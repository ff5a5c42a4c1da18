"""The worker of `taskq up` and `taskq dev`: `taskq worker` as a child process."""

from __future__ import annotations

import contextlib
import difflib
import os
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial

import click

from taskq.app.application import APP_URL_VARIABLE
from taskq.cli import exits
from taskq.cli.command import Failure
from taskq.cli.local.process import ChildProcess
from taskq.cli.local.supervised import LIVED_SECS, Supervised
from taskq.cli.local.working_folder import WorkingFolder
from taskq.cli.stopping import StopSignals
from taskq.cli.terminal.output import Events
from taskq.client import Client
from taskq.errors import TaskqError

LOOK_SECS = 0.05


def is_django(word: str) -> bool:
    """Whether this stands for the tasks of a Django project, instead of a "module:app"."""
    return os.path.basename(word) == "manage.py"


def checked_target(ctx: click.Context, arguments: Sequence[str]) -> str:
    """The "module:app". Raises UsageError if `taskq worker` would refuse the arguments."""
    if script := next(filter(is_django, arguments), None):
        if not os.path.isfile(script):
            raise click.UsageError(f"There is no file {script} in {os.getcwd()}.")
        return script  # it checks its options itself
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
    arguments: Sequence[str], url: str | None = None, folder: WorkingFolder | None = None
) -> ChildProcess:
    """Starts `taskq worker ARGUMENTS`. With `url` it takes its tasks from there, and tasks submit
    there, too, even if the app names another cluster."""
    script = next(filter(is_django, arguments), None)
    command = [script, "taskq_worker", "--no-reload"] if script else ["worker"]
    arguments = [word for word in arguments if word != script]
    words = [*command, *([f"--url={url}"] if url else []), *arguments]
    environment = {APP_URL_VARIABLE: url} if url else {}
    return ChildProcess(
        "worker", words, None, environment=environment, output=sys.__stdout__, folder=folder
    )


def stop_worker(worker: ChildProcess, may_wait: Callable[[], bool]) -> None:
    """Ends a worker. Its running tasks may finish while `may_wait()`; then they are given back."""
    worker.terminate()
    while worker.status is None:
        time.sleep(LOOK_SECS)
        if not may_wait():
            worker.interrupt()
            break
    worker.stop()


def _is_in_service(url: str) -> bool:
    """Whether nobody is at a terminal, and the broker has had tasks, as after a reboot."""
    from cluster.early_signals import has_terminal

    if has_terminal():
        return False
    try:
        with Client(url, name="taskq up") as client:
            return any(True for _ in client.queues())
    except TaskqError:  # the worker's key may not list queues
        return True


class AppWorker:
    """A worker that is restarted if it dies, and replaced at a SIGHUP. It stops when `ends` ends.
    `look_at_nodes` keeps the nodes running."""

    def __init__(
        self,
        arguments: Sequence[str],
        url: str,
        look_at_nodes: Callable[[], None],
        events: Events,
        stops: StopSignals,
        ends: contextlib.ExitStack,
    ) -> None:
        self._look_at_nodes, self._events, self._stops = look_at_nodes, events, stops
        self._url = url
        self._draining: list[ChildProcess] = []
        with stops.held():
            start = partial(start_worker, arguments, url, WorkingFolder())
            self._worker = Supervised("worker", start)
            ends.callback(self._stop)
        self._first, self._began = self._worker.process, time.monotonic()
        # The exit codes that mean that the app cannot be loaded.
        self._mistakes = {exits.USAGE, *([exits.FAILED] if any(map(is_django, arguments)) else [])}

    def look(self) -> None:
        """Restarts what has ended. Raises Failure if the first worker cannot load the app, unless
        programs rely on the broker: it must go on accepting tasks, whatever was deployed."""
        self._look_at_nodes()
        self._stops.is_hang_up()  # it notes since when the terminal is gone
        now = time.monotonic()
        if self._first.status in self._mistakes and now < self._began + LIVED_SECS:
            if not _is_in_service(self._url):
                raise Failure("The worker did not start.", exits.USAGE)
            self._mistakes.clear()
        with self._stops.held():
            self._draining = [one for one in self._draining if one.status is None]
            if self._stops.is_reload_asked:
                self._stops.is_reload_asked = False
                self._draining.append(self._worker.replace())
            for text in self._worker.look(now):
                self._events.aside("worker", text)

    def _stop(self) -> None:
        for process in (self._worker.process, *self._draining):
            stop_worker(process, self._may_wait)

    def _may_wait(self) -> bool:
        self._look_at_nodes()  # running tasks need them for their results
        return not self._stops.repeated
