"""Watches the files that a running node reloads, such as its configuration and certificates.

The files are polled by path every few seconds. This also works when Kubernetes swaps a symbolic
link, or an editor replaces a file by renaming. SIGHUP reloads all files immediately.

A change is reported only after the files have stayed the same from one poll to the next. Even so, a
callback may occasionally read a half-written file, or a new certificate with its old key. Callbacks
must therefore validate the new content, and keep the old content if the validation fails.
"""

import asyncio
import os
from collections.abc import Callable, Iterable
from pathlib import Path

import structlog

log = structlog.get_logger(__name__)

LOOK_SECS = 2.0  # the usual time between polls
SETTLE_SECS = 0.25  # the time until the next poll after a change was detected

# The result of a poll: some `stat` fields for each file, or None for an inaccessible file.
Look = tuple[tuple[int, ...] | None, ...]


def look_at(paths: Iterable[Path]) -> Look:
    """Returns a value that changes whenever one of the files changes. Reads only metadata."""
    return tuple(_look_at(path) for path in paths)


def _look_at(path: Path) -> tuple[int, ...] | None:
    try:
        stat = os.stat(path)
    except OSError:
        return None
    # The ctime is included because a copied file may keep its size and modification time.
    return stat.st_dev, stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns


class WatchedFiles:
    """Calls back when watched files have changed, or when a reload is asked for.

    Files are checked between `start` and `stop`.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._watches: list[_Watch] = []
        self._timer: asyncio.TimerHandle | None = None

    def watch(
        self,
        name: str,
        paths: Iterable[Path],
        changed: Callable[[], None],
        since: Look | None = None,
        unchanged: Callable[[], None] = lambda: None,
    ) -> None:
        """Adds a group of files to watch.

        - `name`: describes the files in log lines.
        - `paths`: the files.
        - `changed`: called on the event loop when any of the files has changed.
        - `since`: the baseline for detecting changes. Get it from `look_at` before you read the
          files. By default, only changes after this call are reported.
        - `unchanged`: called after each poll that found no change.

        Exceptions from the callbacks are logged.
        """
        files = tuple(paths)
        self._watches.append(_Watch(name, files, changed, unchanged, since or look_at(files)))

    def start(self) -> None:
        """Checks the files now and every `LOOK_SECS`."""
        self._poll()

    def stop(self) -> None:
        """Stops checking."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def reload(self) -> None:
        """Loads all files again, changed or not. Called on SIGHUP."""
        for watch in self._watches:
            watch.report_change(look_at(watch.paths))

    def _poll(self) -> None:
        settled = [watch.poll() for watch in self._watches]
        secs = LOOK_SECS if all(settled) else SETTLE_SECS
        self._timer = self._loop.call_later(secs, self._poll)


class _Watch:
    """Some files, and the function to call when they change."""

    __slots__ = ("_changed", "_name", "_reported", "_seen", "_unchanged", "paths")

    def __init__(
        self,
        name: str,
        paths: tuple[Path, ...],
        changed: Callable[[], None],
        unchanged: Callable[[], None],
        since: Look,
    ) -> None:
        self.paths = paths
        self._name = name
        self._changed = changed
        self._unchanged = unchanged
        self._reported = since  # the files' metadata when `changed` was last called
        self._seen = since  # the files' metadata at the last poll

    def poll(self) -> bool:
        """Checks the files. Returns False if they are still changing."""
        before = self._seen
        self._seen = look_at(self.paths)
        if self._seen == self._reported:
            self._call(self._unchanged)
            return True
        if self._seen != before:
            return False
        self.report_change(self._seen)
        return True

    def report_change(self, seen: Look) -> None:
        """Records `seen` as the files' current metadata, and calls `changed`."""
        self._reported = seen
        self._seen = seen
        self._call(self._changed)

    def _call(self, function: Callable[[], None]) -> None:
        try:
            function()
        except Exception:
            # Invalid files must never stop the node.
            log.exception(
                "changed files could not be reloaded: the node keeps using the old ones",
                what=self._name,
            )
