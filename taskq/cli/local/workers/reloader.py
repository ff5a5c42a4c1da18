"""Restarts a worker when a source file changes, for `taskq worker --reload` and `taskq dev`.

The worker is a child process. The parent never imports the app, so it survives errors in the app.
"""

import contextlib
import importlib.util
import os
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from importlib.machinery import PathFinder
from pathlib import Path

from taskq.cli import exits
from taskq.cli.local.workers.worker_process import POLL_SECS, WorkerProcess
from taskq.cli.stopping import Interrupted, StopSignals
from taskq.cli.terminal.output import Events
from taskq.worker.freezes.observer import EXIT_SIGNAL

# How long running tasks may continue after a change. Unfinished tasks then return to their queue.
# The time is short, because a developer is waiting for the new code.
DRAIN_SECS = 2.0
# The minimum pause between two scans of the source files.
SCAN_SECS = 0.25
# In a large project, the pause grows to this many times the duration of a scan, to limit CPU use.
PAUSE_FACTOR = 10
_IGNORED_FOLDERS = {"__pycache__", "node_modules", "site-packages", "dist-packages"}
# A folder that contains one of these names is a venv or conda environment.
_ENVIRONMENT_MARKS = {"pyvenv.cfg", "conda-meta"}


class Reloader:
    """Runs `taskq worker ARGUMENTS`, and restarts it whenever a file in `folders` changes."""

    def __init__(
        self,
        arguments: Sequence[str],
        folders: Iterable[Path],
        events: Events,
        stop_signals: StopSignals,
        url: str | None = None,
    ) -> None:
        self._arguments = arguments
        self._url = url
        self._events = events
        self._stop_signals = stop_signals
        self._sources = SourceFiles(folders)
        # None before the start, and after the worker has ended by itself.
        self._worker: WorkerProcess | None = None

    def start(self) -> None:
        """Starts the worker."""
        with self._stop_signals.held():
            self._worker = WorkerProcess(self._arguments, self._url)

    def poll(self) -> None:
        """Restarts the worker if a file has changed or it was frozen or could not reach the broker.

        If the worker exits for any other reason, it is restarted at the next change.
        """
        changed = self._sources.changed(time.monotonic())
        if changed:
            self._replace(changed)
            return
        if self._worker is None:
            return
        code = self._worker.status
        if code is None:
            return
        self._worker = None
        restarts_now = code in (exits.UNREACHABLE, EXIT_SIGNAL)
        when = "now" if restarts_now else "when a file changes"
        text = f"The worker exited with status {code}. It will restart {when}."
        self._events.log("worker", text)
        if restarts_now:
            self.start()

    def _replace(self, changed: list[Path]) -> None:
        first = changed[0]
        path_text = first.relative_to(Path.cwd()) if first.is_relative_to(Path.cwd()) else first
        more = f" and {len(changed) - 1} more" if len(changed) > 1 else ""
        self._events.log("reload", f"{path_text}{more} changed: restarting the worker.")
        self.stop(DRAIN_SECS)
        for path in changed:
            drop_bytecode(path)
        self.start()

    def stop(self, drain_secs: float = float("inf")) -> None:
        """Stops the worker, and gives its running tasks `drain_secs` to finish.

        A second Ctrl-C ends the wait early. Unfinished tasks return to their queues.
        """
        if self._worker is None:
            return
        deadline = time.monotonic() + drain_secs
        self._worker.drain(lambda: time.monotonic() < deadline and not self._stop_signals.repeated)
        self._worker = None


def run_reloading(
    target: str, arguments: Sequence[str], *, as_json: bool, folders: Sequence[Path] = ()
) -> int:
    """Runs an auto-reloading worker until a signal stops it, and returns the exit code.

    - `target`: the app, as "module:app".
    - `arguments`: the arguments for `taskq worker`, including `target` but without `--reload`.
    - `as_json`: whether status messages are printed as JSON.
    - `folders`: the folders to watch. The default is `folders_of(target)`.
    """
    with StopSignals() as stop_signals:
        reloader = Reloader(arguments, folders or folders_of(target), Events(as_json), stop_signals)
        try:
            reloader.start()
            while True:
                reloader.poll()
                time.sleep(POLL_SECS)
        except Interrupted:
            return exits.OK
        finally:
            reloader.stop()


class SourceFiles:
    """Detects changes to the Python files in `folders`, except hidden files and installed packages.

    The files are polled. Polling needs no compiled dependency. It also works on folders that are
    mounted into a container, where change notifications may not arrive.
    """

    def __init__(self, folders: Iterable[Path]) -> None:
        self._folders = list(folders)
        self._fingerprints = dict(self._scan())
        self._unreported: set[str] = set()
        self._next_scan = 0.0

    def changed(self, now: float) -> list[Path]:
        """Returns the files that were modified, created or deleted, and have not been reported yet.

        Editors and git write in several steps, so files are reported only after a scan finds no
        further changes.
        """
        if now < self._next_scan:
            return []
        began = time.process_time()
        before = self._fingerprints
        self._fingerprints = dict(self._scan())
        self._next_scan = now + max(SCAN_SECS, PAUSE_FACTOR * (time.process_time() - began))
        if before != self._fingerprints:
            differences = before.items() ^ self._fingerprints.items()
            self._unreported.update(path for path, _ in differences)
            return []
        paths = self._unreported
        self._unreported = set()
        return sorted(map(Path, paths))

    def _scan(self) -> Iterator[tuple[str, tuple[int, int, int]]]:
        """Yields each file's path with its fingerprint: modification time, size and inode."""
        for folder in self._folders:
            for path in _python_files(folder):
                with contextlib.suppress(OSError):  # The file was deleted, or is a broken link.
                    stat = os.stat(path)
                    yield path, (stat.st_mtime_ns, stat.st_size, stat.st_ino)


def _python_files(top: Path) -> Iterator[str]:
    for folder, subfolders, names in os.walk(top):
        is_environment = not _ENVIRONMENT_MARKS.isdisjoint([*subfolders, *names])
        if is_environment and folder != str(top):
            subfolders.clear()  # This stops `os.walk` from descending.
            continue
        subfolders[:] = [
            name for name in subfolders if name[0] != "." and name not in _IGNORED_FOLDERS
        ]
        for name in names:
            if name.endswith(".py") and name[0] != ".":
                yield os.path.join(folder, name)


def folders_of(target: str) -> list[Path]:
    """Returns the folders to watch for `target` ("module:app"), without importing the app.

    The working folder is always watched. The app's package is added if it lies outside that folder.
    """
    cwd = Path.cwd()
    package = target.partition(":")[0].partition(".")[0]
    if not package.isidentifier():
        return [cwd]
    # Search the import path first. The fallback finds packages that are installed in editable mode.
    spec = PathFinder.find_spec(package, [str(cwd), *sys.path]) or importlib.util.find_spec(package)
    if spec is None:
        return [cwd]
    # A package lists its own folders. For a single-file module, use the folder of that file.
    locations = spec.submodule_search_locations or [os.path.dirname(spec.origin or "")]
    folders = [Path(location).resolve() for location in locations]
    project_folders = [folder for folder in folders if _IGNORED_FOLDERS.isdisjoint(folder.parts)]
    return [cwd, *(folder for folder in project_folders if not folder.is_relative_to(cwd))]


def drop_bytecode(path: Path) -> None:
    """Deletes the cached bytecode of a source file.

    Python validates the cache by the file's size and its modification time in whole seconds. It
    could therefore miss a second edit within the same second.
    """
    with contextlib.suppress(OSError):
        os.unlink(importlib.util.cache_from_source(str(path)))
