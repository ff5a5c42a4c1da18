"""The source files of an app, and which of them have changed.

The files are polled. That needs no compiled package, and it works on folders that are mounted into
a container, where the system sends no notice of changes.
"""

from __future__ import annotations

import contextlib
import importlib.util
import os
import sys
import time
from collections.abc import Iterable, Iterator
from importlib.machinery import PathFinder
from pathlib import Path

# The pause between two scans, at least. Seconds.
SCAN_SECS = 0.25
# In a large tree the pause is this many times as long as a scan, to leave the processor to others.
PAUSE_FACTOR = 10

_FOREIGN_FOLDERS = {"__pycache__", "node_modules", "site-packages", "dist-packages"}
# A folder with one of these is an environment of venv or conda, whatever its name.
_ENVIRONMENT_MARKS = {"pyvenv.cfg", "conda-meta"}


class SourceFiles:
    """The Python files below some folders, except hidden ones and installed packages."""

    def __init__(self, folders: Iterable[Path]) -> None:
        self._folders = list(folders)
        self._stamps = dict(self._scan())
        self._unreported: set[str] = set()
        self._next_scan = 0.0

    def changed(self, now: float) -> list[Path]:
        """The files that were written, made or removed since the last answer that named any.

        They are named when a scan finds no further change: editors and git write in several steps.
        """
        if now < self._next_scan:
            return []
        began = time.process_time()
        before, self._stamps = self._stamps, dict(self._scan())
        self._next_scan = now + max(SCAN_SECS, PAUSE_FACTOR * (time.process_time() - began))
        if before != self._stamps:
            self._unreported |= {path for path, _ in before.items() ^ self._stamps.items()}
            return []
        paths, self._unreported = self._unreported, set()
        return sorted(map(Path, paths))

    def _scan(self) -> Iterator[tuple[str, tuple[int, int, int]]]:
        for folder in self._folders:
            for path in _python_files(folder):
                with contextlib.suppress(OSError):  # removed meanwhile, or a link to nothing
                    found = os.stat(path)
                    yield path, (found.st_mtime_ns, found.st_size, found.st_ino)


def _python_files(top: Path) -> Iterator[str]:
    for folder, inner, names in os.walk(top):
        if folder != str(top) and not _ENVIRONMENT_MARKS.isdisjoint([*inner, *names]):
            inner.clear()
            continue
        inner[:] = [name for name in inner if name[0] != "." and name not in _FOREIGN_FOLDERS]
        for name in names:
            if name.endswith(".py") and name[0] != ".":
                yield os.path.join(folder, name)


def folders_of(target: str) -> list[Path]:
    """The working folder, and the folder of the package of "module:app" if it lies elsewhere.
    Imports nothing."""
    here = Path.cwd()
    top = target.partition(":")[0].partition(".")[0]
    if not top.isidentifier():
        return [here]
    # The second finds packages that are installed as editable.
    spec = PathFinder.find_spec(top, [str(here), *sys.path]) or importlib.util.find_spec(top)
    if spec is None:
        return [here]
    places = spec.submodule_search_locations or [os.path.dirname(spec.origin or "")]
    found = [Path(place).resolve() for place in places]
    own = [one for one in found if _FOREIGN_FOLDERS.isdisjoint(one.parts)]
    return [here, *(one for one in own if not one.is_relative_to(here))]


def drop_bytecode(path: Path) -> None:
    """Removes the compiled form of a file. Python compares only the size and whole seconds, so it
    would miss a small change that follows another one closely."""
    with contextlib.suppress(OSError):
        os.unlink(importlib.util.cache_from_source(str(path)))
