"""Watches files that are loaded again while the node runs, such as configuration and certificates.

Files are checked every few seconds, by name, because Kubernetes swaps a link in the path and
editors rename. On SIGHUP all are loaded at once.

A change is reported when two checks in a row saw the same. So a file is rarely read half-written,
and a certificate rarely without its new key. It can still happen, so the user of a file checks what
it reads, and keeps the old content if the new one is invalid.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable
from pathlib import Path

import structlog

log = structlog.get_logger(__name__)

# How often files are checked, and how soon again if one has changed. Seconds.
LOOK_SECS = 2.0
SETTLE_SECS = 0.25

# For each file numbers that change with it; None if it cannot be seen.
Look = tuple[tuple[int, ...] | None, ...]


def look_at(paths: Iterable[Path]) -> Look:
    """The state of the files now, without reading them."""
    return tuple(_look_at(path) for path in paths)


def _look_at(path: Path) -> tuple[int, ...] | None:
    try:
        seen = os.stat(path)
    except OSError:
        return None
    # Including the last change of the inode: a copy may keep size and modification time.
    return seen.st_dev, seen.st_ino, seen.st_size, seen.st_mtime_ns, seen.st_ctime_ns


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
        """Calls `changed` on the loop whenever one of the files has changed.

        `name`: for logs. `since`: their state (`look_at`) before they were read. Without it only
        changes from now on are reported. `unchanged`: called after each check that found no change.
        If either function raises, the error is logged.
        """
        files = tuple(paths)
        self._watches.append(_Watch(name, files, changed, unchanged, since or look_at(files)))

    def start(self) -> None:
        """Checks the files now and every `LOOK_SECS`."""
        self._look()

    def stop(self) -> None:
        """Stops checking."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def reload(self) -> None:
        """Loads all files again, changed or not. Called on SIGHUP."""
        for watch in self._watches:
            watch.tell(look_at(watch.paths))

    def _look(self) -> None:
        settled = [watch.look() for watch in self._watches]
        secs = LOOK_SECS if all(settled) else SETTLE_SECS
        self._timer = self._loop.call_later(secs, self._look)


class _Watch:
    """Some files, and the function to call when they change."""

    __slots__ = ("_changed", "_name", "_seen", "_told", "_unchanged", "paths")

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
        self._told = self._seen = since

    def look(self) -> bool:
        """Checks the files. False if a change has not settled yet."""
        before, self._seen = self._seen, look_at(self.paths)
        if self._seen == self._told:
            self._call(self._unchanged)
            return True
        if self._seen != before:
            return False
        self.tell(self._seen)
        return True

    def tell(self, seen: Look) -> None:
        """Calls `changed`."""
        self._told = self._seen = seen
        self._call(self._changed)

    def _call(self, function: Callable[[], None]) -> None:
        try:
            function()
        except Exception:
            # Whatever is in the files, the node must go on with what it has.
            log.exception(
                "changed files could not be reloaded: the node keeps using the old ones",
                what=self._name,
            )
