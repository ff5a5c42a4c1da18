"""Measures the CPU and memory use of a worker and its pool processes, for its heartbeats.

On Linux, the values come from /proc. Other systems report only the CPU use of the main process.
"""

import os
import sys
import time
from collections.abc import Iterable

_HAS_PROC = sys.platform == "linux"
_TICKS_PER_SEC = 100
_PAGE_SIZE = 4096
if sys.platform == "linux":
    _TICKS_PER_SEC = os.sysconf("SC_CLK_TCK")
    _PAGE_SIZE = os.sysconf("SC_PAGE_SIZE")

# The positions of fields in /proc/<pid>/stat, counted from the field after the command name.
_USER_TICKS_FIELD = 11
_SYSTEM_TICKS_FIELD = 12
_RESIDENT_PAGES_FIELD = 21

_MILLICORES_MAX = 1_000_000
# Prevents a division by zero if two samples are taken at the same time.
_ELAPSED_SECS_MIN = 0.001


def parse_stat(line: str) -> tuple[int, int]:
    """Returns the CPU ticks and the resident pages from a line of /proc/<pid>/stat."""
    # The command name is in parentheses, and may itself contain spaces and parentheses.
    fields = line.rpartition(")")[2].split()
    ticks = int(fields[_USER_TICKS_FIELD]) + int(fields[_SYSTEM_TICKS_FIELD])
    return ticks, int(fields[_RESIDENT_PAGES_FIELD])


def _stat_of(pid: int) -> tuple[int, int] | None:
    """Returns a process's CPU ticks and resident pages, or None if they cannot be read."""
    try:
        with open(f"/proc/{pid}/stat", encoding="ascii", errors="replace") as file:
            return parse_stat(file.read())
    except OSError, IndexError, ValueError:
        return None


def resident_size(pid: int) -> int:
    """Returns the resident memory of a process in bytes, or 0 if it is unknown."""
    stat = _stat_of(pid)
    if stat is None:
        return 0
    _, pages = stat
    return pages * _PAGE_SIZE


class Usage:
    """Measures resource use between consecutive calls of `sample`."""

    def __init__(self) -> None:
        # The readings of the previous sample.
        self._ticks_by_pid: dict[int, int] = {}
        self._sampled_at = time.monotonic()
        self._own_cpu_secs = time.process_time()

    def sample(self, child_pids: Iterable[int]) -> tuple[int, int]:
        """Returns the CPU use in thousandths of a core, and the resident memory in bytes."""
        now = time.monotonic()
        elapsed_secs = max(now - self._sampled_at, _ELAPSED_SECS_MIN)
        self._sampled_at = now
        if not _HAS_PROC:
            previous_secs = self._own_cpu_secs
            self._own_cpu_secs = time.process_time()
            return _millicores(self._own_cpu_secs - previous_secs, elapsed_secs), 0
        used_ticks = 0
        total_pages = 0
        ticks_by_pid = {}
        for pid in (os.getpid(), *child_pids):
            stat = _stat_of(pid)
            if stat is None:
                continue  # the process has just exited
            ticks, pages = stat
            ticks_by_pid[pid] = ticks
            total_pages += pages
            if self._ticks_by_pid:  # the first sample has nothing to compare with
                used_ticks += max(0, ticks - self._ticks_by_pid.get(pid, 0))
        self._ticks_by_pid = ticks_by_pid
        return _millicores(used_ticks / _TICKS_PER_SEC, elapsed_secs), total_pages * _PAGE_SIZE


def _millicores(cpu_secs: float, elapsed_secs: float) -> int:
    return min(int(cpu_secs / elapsed_secs * 1000), _MILLICORES_MAX)
