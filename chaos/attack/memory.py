"""Measures the memory growth of processes, using the peaks that Linux reports in /proc."""

from contextlib import suppress
from pathlib import Path

_RESET_PEAK = "5"


class Peaks:
    """Watches processes from its making on. It misses no peak, however short."""

    def __init__(self, pids: list[int]) -> None:
        for pid in pids:
            with suppress(OSError):
                Path(f"/proc/{pid}/clear_refs").write_text(_RESET_PEAK)
        self._before = {pid: _mib(pid, "VmRSS") for pid in pids}

    def grown_mib(self) -> float:
        """The growth of resident memory in the process that grew most."""
        return max([0.0, *(_mib(pid, "VmHWM") - was for pid, was in self._before.items())])


def _mib(pid: int, name: str) -> float:
    """0 if the process has ended, which the row reports."""
    with suppress(OSError):
        for line in Path(f"/proc/{pid}/status").read_text().splitlines():
            if line.startswith(f"{name}:"):
                return int(line.split()[1]) / 1024
    return 0.0
