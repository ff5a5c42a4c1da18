"""Runs the web server of `--web` beside the broker and the worker, and restarts it if it dies."""

import contextlib
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from taskq.cli import exits
from taskq.cli.command import Failure
from taskq.cli.local.process_group import GUARD_SCRIPT, POLL_SECS, ProcessGroup, start_guard
from taskq.cli.local.processes.orphans import reap_orphans, register_child
from taskq.cli.local.processes.process import Program
from taskq.cli.local.processes.supervised import LIVED_SECS, Supervised
from taskq.cli.local.processes.working_folder import WorkingFolder
from taskq.cli.local.web.error_relay import ErrorRelay
from taskq.cli.local.web.web_command import WebCommand
from taskq.cli.stopping import StopSignals
from taskq.cli.terminal.output import Events
from taskq.worker import holdings

# How long requests may take to finish at a stop or a reload. By default, running tasks have the
# same time at a stop.
STOP_SECS = 60.0
# A shell reports the death of its program by a signal as 128 plus the signal's number.
_SHELL_SIGNAL_STATUSES = range(129, 193)


class WebLaunch(NamedTuple):
    """Everything that is needed to start the server in one particular release."""

    command: WebCommand  # Its environment is complete.
    folder: Path
    python: str  # The interpreter for the guard.
    guard_script: str


class WebProcess(Program):
    """A web server in a process group of its own. Raises OSError if it cannot be started.

    With `keeps_errors`, its standard error passes through this process, for `last_errors`.
    """

    def __init__(self, launch: WebLaunch, *, as_json: bool, keeps_errors: bool = False) -> None:
        process = subprocess.Popen(
            launch.command.arguments,
            stdin=subprocess.DEVNULL,
            # With --json, standard output is reserved for events.
            stdout=sys.__stderr__ if as_json else sys.__stdout__,
            stderr=subprocess.PIPE if keeps_errors else None,
            env=launch.command.environment,
            cwd=launch.folder,
            start_new_session=True,
        )
        super().__init__(process)
        self.group = ProcessGroup(process.pid)
        pipes = [] if process.stderr is None else [process.stderr.fileno()]
        try:
            self._guard = start_guard(process.pid, launch.python, launch.guard_script, pipes)
        except OSError:
            with process:  # Closes the pipe, and reaps the server.
                self.group.kill()
            raise
        register_child(self._guard)
        self._errors = None if process.stderr is None else ErrorRelay(process.stderr)

    def listeners(self) -> dict[holdings.Address, holdings.Endpoint]:
        """Returns the visible sockets on which the server's processes listen."""
        return holdings.listeners_of_family(self.pid) if self.status is None else {}

    def last_errors(self) -> str:
        """Returns the last lines of the server's standard error, or "" if they are not kept."""
        return "" if self._errors is None else self._errors.last_lines()

    def close(self) -> None:
        """Kills what is left of the server, so that its port is free. This may be repeated."""
        self.group.kill()
        self._guard.kill()
        with self._guard:  # Closes the guard's pipe, and reaps the guard.
            self._process.wait()
        if self._errors is not None:
            self._errors.finish()


class WebServer:
    """Starts a web server, and keeps it running as long as the caller calls `poll` regularly.

    - `command`: the server's command.
    - `url`: the broker to which the server submits. It must be ready.
    - `poll_nodes`: a function that restarts any nodes that have exited.
    - `events`: prints status messages.
    - `stop_signals`: reports requests to stop.
    - `cleanup`: stops the server when it is closed, and waits for its requests.
    """

    def __init__(
        self,
        command: WebCommand,
        url: str,
        poll_nodes: Callable[[], None],
        events: Events,
        stop_signals: StopSignals,
        cleanup: contextlib.ExitStack,
    ) -> None:
        self._command = command
        self._url = url
        self._folder = WorkingFolder()
        self._poll_nodes = poll_nodes
        self._events = events
        self._stop_signals = stop_signals
        self._is_stopping = False
        # The monotonic time until which an exit may mean that the server could not start.
        self._starting_until = time.monotonic() + LIVED_SECS
        with stop_signals.held():
            try:
                self._server = Supervised("web server", self._start)
            except OSError as error:
                raise Failure(f"The web server did not start: {error}", exits.USAGE) from None
            cleanup.callback(self._stop)
        events.log("web", f"Starting the web server (process {self.process.pid}).")

    @property
    def process(self) -> WebProcess:
        """The latest process, which may have exited."""
        return self._server.process

    def plan_launch(self) -> WebLaunch:
        """Returns how to start the server in the release that is deployed now."""
        folder = self._folder
        command = WebCommand(
            [folder.follow_in_text(argument) for argument in self._command.arguments],
            self._command.environment_for(self._url) | folder.variables(),
        )
        real_folder = folder.path.resolve()
        return WebLaunch(command, real_folder, folder.python(), folder.follow(GUARD_SCRIPT))

    def _start(self) -> WebProcess:
        return WebProcess(self.plan_launch(), as_json=self._events.as_json)

    def start_again(self, launch: WebLaunch) -> None:
        """Starts a new server, after `advance_stop` has returned True.

        Raises OSError if it cannot be started. `poll` then keeps trying.
        """
        self.process.close()
        self._is_stopping = False
        self._starting_until = 0.0  # From now on, a failed start must not end the command.
        self._server.adopt(WebProcess(launch, as_json=self._events.as_json, keeps_errors=True))
        self._events.log("web", f"Starting the web server (process {self.process.pid}).")

    def poll(self) -> None:
        """Restarts the server if it has exited. Raises Failure if its first start has failed."""
        if self._is_stopping:
            self.advance_stop()
            return
        process = self.process
        with self._stop_signals.held():
            status = process.status
            if status is None:
                return
            if not self._server.is_restart_pending:
                process.close()
                self._check_start(status)
            for text in self._server.poll(time.monotonic()):
                self._events.log("web", text)

    def _check_start(self, status: int) -> None:
        """Raises Failure if an exit with `status` shows that the server could not start."""
        if time.monotonic() > self._starting_until:
            return
        if status < 0 or status in _SHELL_SIGNAL_STATUSES:
            self._starting_until = 0.0  # The server was killed, which is not its own failure.
        elif status != 0 or self._server.short_lives:
            # Status 0 counts only the second time. With several processes, uvicorn exits with it
            # if the app cannot start, but also if somebody sends it SIGTERM.
            raise Failure(f"The web server did not start (status {status}).", exits.USAGE)

    def begin_stop(self) -> None:
        """Asks the server to finish its requests and exit, without waiting for that."""
        self._is_stopping = True
        self.process.group.begin_stop(STOP_SECS)

    def advance_stop(self) -> bool:
        """Continues the stop, and returns whether it is over. A second signal kills the server."""
        process = self.process
        # Reap the processes that have exited, because a zombie still counts as part of the group.
        process.reap()
        reap_orphans()
        if self._stop_signals.repeated:
            process.group.kill()
        return process.group.advance_stop()

    def _stop(self) -> None:
        self.begin_stop()
        try:
            while not self.advance_stop():
                self._poll_nodes()  # Requests may still submit tasks.
                time.sleep(POLL_SECS)
        finally:
            self.process.close()
