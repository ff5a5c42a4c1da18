"""Detects when any process opens a watched file, using Linux's inotify.

`taskq up` uses this to find out whether a new worker needs the old worker's lock file. The standard
library has no binding for inotify, so this module uses ctypes to avoid a compiled dependency.
"""

import ctypes
import os
import select
import sys
from collections.abc import Collection

# From <sys/inotify.h>.
_IN_OPEN = 0x20


class FileWatch:
    """Watches `paths` until `close` is called. On systems without inotify, it detects nothing."""

    def __init__(self, paths: Collection[str]) -> None:
        self._descriptor = -1  # The inotify file descriptor, or -1 if nothing is being watched.
        if sys.platform == "linux" and paths:
            libc = ctypes.CDLL(None)
            self._descriptor = libc.inotify_init1(os.O_CLOEXEC)
            for path in paths:
                libc.inotify_add_watch(self._descriptor, os.fsencode(path), _IN_OPEN)

    def was_opened(self) -> bool:
        """Returns whether any of the files has been opened since the watch began."""
        if self._descriptor < 0:
            return False
        # Events are never read, so the descriptor stays readable after the first event.
        readable, _, _ = select.select([self._descriptor], [], [], 0)
        return bool(readable)

    def close(self) -> None:
        """Ends the watch."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
