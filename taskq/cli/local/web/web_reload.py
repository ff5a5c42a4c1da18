"""Restarts the web server of `taskq up` after a reload has replaced the worker.

    the old server finishes its requests --> a new server starts --+-- it accepts connections
                                                                   +-- it exits, or takes too long

The site is down in between. After a failure, `WebServer` restarts a server that has exited, as it
does at any other time. A slow server is left to finish its start.
"""

import time

from taskq.cli.local.processes.supervised import exit_status_text
from taskq.cli.local.reload.reload_socket import FAILURE, PROGRESS, SUCCESS, ReloadRequest
from taskq.cli.local.web.web_server import STOP_SECS, WebLaunch, WebServer
from taskq.cli.local.web.web_start import UNSURE_SECS, StartCheck
from taskq.cli.stopping import StopSignals
from taskq.cli.terminal.output import Events
from taskq.cli.terminal.quantity import list_text
from taskq.text.duration import duration_text
from taskq.worker.holdings import Address

# After SIGHUP, which has no timeout, the log reports a server that has not started in this time.
SLOW_START_SECS = 60.0

_RETRY_TEXT = "`taskq up` keeps trying to start it."


class WebReloader:
    """Keeps `server` running, and restarts it on request, as long as `poll` is called regularly."""

    def __init__(self, server: WebServer, events: Events, stop_signals: StopSignals) -> None:
        self._server = server
        self._events = events
        self._stop_signals = stop_signals
        # The `taskq reload` that waits for the outcome.
        self._request: ReloadRequest | None = None
        # How to start the new server. It is set while the old server finishes its requests.
        self._launch: WebLaunch | None = None
        # Set while the new server starts.
        self._check: StartCheck | None = None
        # The monotonic time at which the new server was started.
        self._started_at = 0.0
        # The addresses on which the site was last seen. They outlast a server that fails to start.
        self._addresses: set[Address] = set()

    def begin(self, request: ReloadRequest | None) -> None:
        """Begins a restart for `taskq reload`, or for SIGHUP if `request` is None."""
        self._cancel("A later reload has replaced this one before its web server was ready.")
        self._request = request
        # Choose the release now. By the end of the last request, another may have been deployed
        # whose worker does not start.
        self._launch = self._server.plan_launch()
        if listeners := self._server.process.listeners():
            # A server that hangs in its start may have opened only some of its sockets.
            named = filter(self._launch.command.names, self._addresses)
            self._addresses = {*listeners, *named}
        self._server.begin_stop()
        self._report(PROGRESS, "Restarting the web server, once it has finished its requests.")

    def poll(self) -> None:
        """Advances a restart that is in progress, or else restarts a server that has exited."""
        with self._stop_signals.held():
            if self._launch is not None:
                self._start_when_stopped(self._launch)
            elif self._check is not None:
                self._advance_start(self._check)
            else:
                self._server.poll()

    def begin_stop(self) -> None:
        """Abandons any restart, and asks the server to finish its requests and exit."""
        self._cancel("`taskq up` was stopped before the new web server was ready.")
        self._server.begin_stop()

    def _start_when_stopped(self, launch: WebLaunch) -> None:
        if not self._server.advance_stop():
            return
        if self._server.process.group.has_timed_out:
            limit = duration_text(STOP_SECS)
            self._report(PROGRESS, f"The old web server was killed, {limit} after SIGTERM.")
        self._launch = None
        try:
            self._server.start_again(launch)
        except OSError as error:
            self._fail(f"Cannot start the new web server: {error}. {_RETRY_TEXT}")
        else:
            self._check = StartCheck(launch.command, self._addresses)
            self._started_at = time.monotonic()

    def _advance_start(self, check: StartCheck) -> None:
        process = self._server.process
        now = time.monotonic()
        has_started = check.has_started(process.listeners(), now)
        timeout_secs = SLOW_START_SECS if self._request is None else self._request.timeout_secs
        if process.status is not None:
            process.close()  # This collects its last lines.
            reason = f"The new web server exited ({exit_status_text(process.status)})."
            self._fail(f"{reason} {_RETRY_TEXT}", process.last_errors())
        elif has_started:
            self._addresses = check.addresses
            self._report(SUCCESS, _success_text(check.addresses))
            self._end()
        elif not check.is_settling and now > self._started_at + timeout_secs:
            self._fail(
                f"The new web server (process {process.pid}) did not accept connections on"
                f" {_addresses_text(check.addresses)} within {duration_text(timeout_secs)}. It is"
                " left running, and is restarted if it exits.",
                process.last_errors(),
            )

    def _fail(self, reason: str, last_errors: str = "") -> None:
        text = f"The reload failed. The worker was replaced, but the site is down. {reason}"
        self._report(FAILURE, text, last_errors)
        self._end()

    def _report(self, event: str, text: str, last_errors: str = "") -> None:
        """Logs `text`, and tells any waiting `taskq reload`. The log already has `last_errors`."""
        self._events.log("reload_failed" if event == FAILURE else "reload", text)
        if self._request is not None:
            details = f" Its last lines:\n{last_errors}" if last_errors else ""
            self._request.tell(event, text + details)

    def _cancel(self, reason: str) -> None:
        """Ends any restart that is in progress, and tells its `taskq reload` why."""
        if self._request is not None:
            self._request.tell(FAILURE, reason)
        self._end()

    def _end(self) -> None:
        if self._check is not None:
            self._check.close()
        self._check = None
        self._launch = None
        self._request = None


def _success_text(addresses: set[Address]) -> str:
    if addresses:
        outcome = f"accepts connections on {_addresses_text(addresses)}"
    else:
        outcome = f"has run for {duration_text(UNSURE_SECS)}. Its ports cannot be seen"
    return f"The new worker is ready, and the new web server {outcome}."


def _addresses_text(addresses: set[Address]) -> str:
    names = [f"port {address}" if isinstance(address, int) else address for address in addresses]
    return list_text(sorted(names))
