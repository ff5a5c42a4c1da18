"""Starts the programs that `taskq up` runs for an app: its worker, and optionally a web server."""

import contextlib
from collections.abc import Callable, Sequence
from typing import NamedTuple

from taskq.cli.local.web.web_command import WebCommand
from taskq.cli.local.web.web_reload import WebReloader
from taskq.cli.local.web.web_server import WebServer
from taskq.cli.local.workers.app_worker import AppWorker, LocalBroker
from taskq.cli.stopping import StopSignals
from taskq.cli.terminal.output import Events


class Site(NamedTuple):
    """The programs to run when the broker is ready."""

    worker_arguments: Sequence[str]  # The arguments for `taskq worker`.
    web: WebCommand | None

    def web_ports(self) -> set[int]:
        """Returns the ports that the nodes must leave to the web server."""
        return set() if self.web is None else self.web.ports()

    def start(
        self,
        broker: LocalBroker,
        poll_nodes: Callable[[], None],
        events: Events,
        stop_signals: StopSignals,
        cleanup: contextlib.ExitStack,
    ) -> Callable[[], None]:
        """Starts the programs. Returns a function that keeps them and the nodes running.

        Call that function regularly. `AppWorker` explains the arguments.
        """
        arguments = self.worker_arguments
        if self.web is None:
            return AppWorker(arguments, broker, poll_nodes, events, stop_signals, cleanup).poll
        server = WebServer(self.web, broker.url, poll_nodes, events, stop_signals, cleanup)
        reloader = WebReloader(server, events, stop_signals)

        def poll_others() -> None:
            poll_nodes()
            reloader.poll()

        try:
            worker = AppWorker(
                arguments, broker, poll_others, events, stop_signals, cleanup, reloader.begin
            )
        finally:
            # The last callback runs first. So requests finish while the worker's tasks do.
            cleanup.callback(reloader.begin_stop)
        return worker.poll
