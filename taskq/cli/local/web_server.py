"""Runs the web server of `--web` beside the broker and the worker, and restarts it if it dies."""

import contextlib
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial

from taskq.cli import exits
from taskq.cli.command import Failure
from taskq.cli.local.orphans import reap_orphans, register_child
from taskq.cli.local.process import Program
from taskq.cli.local.process_group import GUARD_SCRIPT, POLL_SECS, ProcessGroup, start_guard
from taskq.cli.local.supervised import LIVED_SECS, Supervised
from taskq.cli.local.web_command import WebCommand
from taskq.cli.local.working_folder import WorkingFolder
from taskq.cli.stopping import StopSignals
from taskq.cli.terminal.output import Events
from taskq.client import Client
from taskq.client.network.credential import KEY_VARIABLE
from taskq.commands import Ping
from taskq.errors import TaskqError

# How long requests may take to finish at a stop. By default, running tasks have the same time.
STOP_SECS = 60.0
PING_TIMEOUT_SECS = 5.0
# A shell reports the death of its program by a signal as 128 plus the signal's number.
_SHELL_SIGNAL_STATUSES = range(129, 193)
_ROLES_THAT_CANNOT_SUBMIT = ("viewer", "worker")


class WebProcess(Program):
    """A web server in a process group of its own. Raises OSError if it cannot be started."""

    def __init__(
        self, command: WebCommand, url: str, folder: WorkingFolder, *, as_json: bool
    ) -> None:
        process = subprocess.Popen(
            command.arguments,
            stdin=subprocess.DEVNULL,
            # With --json, standard output is reserved for events.
            stdout=sys.__stderr__ if as_json else sys.__stdout__,
            env=command.environment_for(url) | folder.variables(),
            cwd=folder.path,
            start_new_session=True,
        )
        super().__init__(process)
        self.group = ProcessGroup(process.pid)
        try:
            self._guard = start_guard(process.pid, folder.python(), folder.follow(GUARD_SCRIPT))
        except OSError:
            self.group.kill()
            raise
        register_child(self._guard)

    def close(self) -> None:
        """Kills what is left of the server, so that its port is free. This may be repeated."""
        self.group.kill()
        self._guard.kill()
        with self._guard:  # Closes the guard's pipe, and reaps the guard.
            self._process.wait()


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
        self._poll_nodes = poll_nodes
        self._events = events
        self._stop_signals = stop_signals
        self._is_stopping = False
        # The monotonic time until which an exit may mean that the server could not start.
        self._starting_until = time.monotonic() + LIVED_SECS
        if not command.has_own_key():
            _warn_of_key(url, events)
        start = partial(WebProcess, command, url, WorkingFolder(), as_json=events.as_json)
        with stop_signals.held():
            try:
                self._server = Supervised("web server", start)
            except OSError as error:
                raise Failure(f"The web server did not start: {error}", exits.USAGE) from None
            cleanup.callback(self._stop)
        events.log("web", f"Starting the web server (process {self.pid}).")

    @property
    def pid(self) -> int:
        return self._server.process.pid

    def reload_note(self) -> str:
        """Returns a message for a user who has reloaded the worker."""
        return f"The web server is not reloaded. To restart it, run: kill {self.pid}"

    def poll(self) -> None:
        """Restarts the server if it has exited. Raises Failure if its first start has failed."""
        if self._is_stopping:
            self._advance_stop()
            return
        process = self._server.process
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
        self._server.process.group.begin_stop(STOP_SECS)

    def _advance_stop(self) -> bool:
        """Continues the stop, and returns whether it is over. A second signal kills the server."""
        process = self._server.process
        # Reap the processes that have exited, because a zombie still counts as part of the group.
        process.reap()
        reap_orphans()
        if self._stop_signals.repeated:
            process.group.kill()
        return process.group.advance_stop()

    def _stop(self) -> None:
        self.begin_stop()
        try:
            while not self._advance_stop():
                self._poll_nodes()  # Requests may still submit tasks.
                time.sleep(POLL_SECS)
        finally:
            self._server.process.close()


def _warn_of_key(url: str, events: Events) -> None:
    """Warns if the broker will refuse the web server's submits because of its API key."""
    try:
        with Client(url, name="taskq up", timeout=PING_TIMEOUT_SECS) as client:
            role = client.call(Ping()).role
    except TaskqError, ValueError:
        return  # The worker has the same key, and reports why it cannot connect.
    if role in _ROLES_THAT_CANNOT_SUBMIT:
        events.log(
            "web",
            f"The web server cannot submit tasks, because its API key has the role {role}. Use an"
            f' admin key, or give it a producer key: --web "env {KEY_VARIABLE}=@FILE COMMAND"',
        )
