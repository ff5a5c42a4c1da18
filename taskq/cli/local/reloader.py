"""A worker that starts anew when a source file changes: `taskq worker --reload` and `taskq dev`.

The worker is a child process. This process never imports the app, so it outlives a mistake there.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterable, Sequence
from pathlib import Path

from taskq.cli import exits
from taskq.cli.local.process import Child
from taskq.cli.local.source_files import SourceFiles, drop_bytecode, folders_of
from taskq.cli.stopping import Interrupted, StopSignals
from taskq.cli.terminal.events import Events

LOOK_SECS = 0.05
# After a change, running tasks may go on for this long. Then they are given back, and the new code
# runs them: a person waits for it.
DRAIN_SECS = 2.0


class Reloader:
    """Runs `taskq worker ARGUMENTS`, and again after each change of a file below `folders`."""

    def __init__(
        self, arguments: Sequence[str], folders: Iterable[Path], events: Events, stops: StopSignals
    ) -> None:
        self._arguments = ["worker", *arguments]
        self._events = events
        self._stops = stops
        self._sources = SourceFiles(folders)
        # None before the start, and after the worker has ended by itself.
        self._worker: Child | None = None

    def start(self) -> None:
        """Starts the worker."""
        with self._stops.held():
            self._worker = Child("command_line", self._arguments, None, output=sys.__stdout__)

    def look(self) -> None:
        """Replaces the worker if a file has changed. Says so if it has ended by itself."""
        if changed := self._sources.changed(time.monotonic()):
            self._replace(changed)
        elif self._worker is not None and (code := self._worker.status) is not None:
            self._worker = None
            text = f"The worker exited with status {code}. It will restart when a file changes."
            self._events.aside("worker", text)

    def _replace(self, changed: list[Path]) -> None:
        first = changed[0]
        shown = first.relative_to(Path.cwd()) if first.is_relative_to(Path.cwd()) else first
        more = f" and {len(changed) - 1} more" if len(changed) > 1 else ""
        self._events.aside("reload", f"{shown}{more} changed: restarting the worker.")
        self.stop(DRAIN_SECS)
        for path in changed:
            drop_bytecode(path)
        self.start()

    def stop(self, drain_secs: float = float("inf")) -> None:
        """Ends the worker. Running tasks go back after `drain_secs`, or at a second Ctrl-C."""
        if self._worker is None:
            return
        self._worker.terminate()
        deadline = time.monotonic() + drain_secs
        while self._worker.status is None and time.monotonic() < deadline:
            time.sleep(LOOK_SECS)
            if self._stops.repeated:
                break
        self._worker.stop()
        self._worker = None


def run_reloading(
    target: str, arguments: Sequence[str], *, as_json: bool, folders: Sequence[Path] = ()
) -> int:
    """Runs `taskq worker ARGUMENTS` until a signal stops it; returns the exit code.

    `arguments` include `target`, the "module:app", and not `--reload`. `folders` are watched; by
    default those of the target.
    """
    with StopSignals() as stops:
        reloader = Reloader(arguments, folders or folders_of(target), Events(as_json), stops)
        try:
            reloader.start()
            while True:
                reloader.look()
                time.sleep(LOOK_SECS)
        except Interrupted:
            return exits.OK
        finally:
            reloader.stop()
