"""Runs the broker of `taskq dev` in memory, on a system where no node can run."""

import contextlib
import os
from pathlib import Path

import click

from taskq.cli.command import Failure
from taskq.cli.local.nodes.ports import PORT_MAX, choose_port, default_port
from taskq.cli.terminal.output import Events

_PORT_VARIABLE = "TASKQ_BROKER__PORT"


class MemoryBroker:
    """Serves the test broker from this process until `cleanup` is closed.

    `data` and `port` are the options of `taskq dev`. Raises Failure if `data` is given, or if the
    port is in use.
    """

    # Like `NodeProcess.status`. This broker never exits by itself.
    status: int | None = None

    def __init__(self, cleanup: contextlib.ExitStack, data: Path | None, port: int | None) -> None:
        from taskq.testing.real_time import RealTimeBroker

        if data is not None:
            raise Failure(
                "--data needs a node, which cannot run on Windows. Omit it, or run this command in"
                " a container or in WSL."
            )
        self.url = cleanup.enter_context(RealTimeBroker(_choose_port(port, cleanup))).url

    def announce(self, events: Events) -> None:
        """Prints the broker's address."""
        address = self.url.removeprefix("taskq://")
        lines = [
            f"Broker on {address}, in memory: nothing is kept, and there is no web UI.",
            # PowerShell and cmd.exe set variables with different commands.
            f"Ctrl-C stops it. In another terminal, set the variable TASKQ_URL={self.url}",
        ]
        events.answer("ready", "\n".join(lines), url=self.url, page=None, data=None)


def _choose_port(wanted: int | None, cleanup: contextlib.ExitStack) -> int:
    """Chooses the port as for a node, but without the packages that read a node's settings."""
    if wanted is not None:
        return choose_port(wanted, cleanup)
    text = os.environ.get(_PORT_VARIABLE, "").strip()
    if not text:
        return default_port(cleanup)
    if not text.isdecimal() or int(text) > PORT_MAX:
        raise click.UsageError(f"{_PORT_VARIABLE} must be a port, not {text!r}.")
    return choose_port(int(text), cleanup)
