"""The progress of a starting node, until it serves.

Each step writes it, in its own thread. The probe that tells an operator reads it.
"""

from __future__ import annotations


class Recovery:
    """`step`: the present step, in words. `done`, `total`: entries; `total` is 0 if they are not
    counted. After the start it stays empty, also if the folder is opened again later."""

    def __init__(self) -> None:
        self.step = "opening the data folder"
        self.done = self.total = 0
        self._base: int | None = None
        self._over = False

    def begin(self, step: str, total: int = 0) -> None:
        """Begins the next step."""
        self.done, self.total = 0, total
        self.step = step

    def replayed(self, applied: int, committed: int) -> None:
        """The folder is open, and the log is applied up to `applied`. The first call sets the goal:
        the entries that are committed then."""
        if self._base is None:
            self._base = applied
            self.begin("replaying the log", committed - applied)
        self.done = applied - self._base
        self._over = self._over or self.done >= self.total

    def __str__(self) -> str:
        """The progress in words; empty after the start."""
        if self._over or not self.total:
            return "" if self._over else self.step
        return f"{self.step}: {min(self.done, self.total)} of {self.total} entries"
