"""Restarts a child process when it exits, with a growing delay if it keeps failing."""

import math
import time
from collections.abc import Callable

from taskq.cli.local.processes.process import Program

# The delays before consecutive restarts. The last value applies to all further restarts.
PAUSES_SECS = (0.2, 1.0, 2.0, 5.0)
# A process that runs longer than this is considered healthy, and the delay is reset.
LIVED_SECS = 30.0


class Supervised[Child: Program]:
    """Starts a process by calling `start`, and restarts it as long as `poll` is called regularly.

    `short_lives` counts the exits in the current series of failures. A run that lasts longer than
    `LIVED_SECS` ends the series. When the count reaches `short_lives_max`, the restarts stop.
    """

    def __init__(
        self, name: str, start: Callable[[], Child], short_lives_max: float = math.inf
    ) -> None:
        self.name = name
        self._short_lives_max = short_lives_max
        self._start = start
        self.process = start()
        self._started_at = time.monotonic()
        # The monotonic time of the next restart, or None if no restart is pending.
        self._restart_at: float | None = None
        self._killed = False
        self.short_lives = 0

    @property
    def given_up(self) -> bool:
        """Whether the process has failed too often to be restarted."""
        return self.short_lives >= self._short_lives_max

    @property
    def is_restart_pending(self) -> bool:
        """Whether `poll` has seen the process exit, and has not restarted it yet."""
        return self._restart_at is not None

    def poll(self, now: float) -> list[str]:
        """Checks whether the process has exited or is due to restart. Returns messages to log."""
        if self.given_up:
            return []
        if self._restart_at is None:
            if self.process.status is None:
                return []
            return [self._schedule_restart(now)]
        if now < self._restart_at:
            return []
        try:
            self.process = self._start()
        except OSError as error:
            self._restart_at = now + PAUSES_SECS[-1]
            return [f"Cannot restart {self.name} yet: {error}"]
        self._started_at = now
        self._restart_at = None
        self._killed = False
        return [f"Restarting {self.name}."]

    def adopt(self, process: Child) -> None:
        """Supervises `process` from now on. The caller must stop the previous process."""
        self.process = process
        self._started_at = time.monotonic()
        self._restart_at = None
        self.short_lives = 0

    def kill(self) -> None:
        """Kills the process to simulate a crash. It is then restarted as usual."""
        self._killed = True
        self.process.kill()

    def _schedule_restart(self, now: float) -> str:
        """Sets the time of the restart, and returns a message that describes the exit."""
        uptime_secs = now - self._started_at
        if uptime_secs > LIVED_SECS:
            self.short_lives = 1  # This exit begins a new series.
        else:
            self.short_lives += 1
        pause_index = min(self.short_lives, len(PAUSES_SECS)) - 1
        pause = PAUSES_SECS[pause_index]
        self._restart_at = now + pause
        if self._killed:
            return f"{self.name} was killed."
        log_tail = self.process.last_words(count=3)
        text = f"{self.name} exited ({exit_status_text(self.process.status)})"
        if self.given_up:
            text += f" {self.short_lives} times and will not be restarted"
        text += "."
        if self.process.log:
            text += f" Its log: {self.process.log}."
        if log_tail:
            text += f" Last lines:\n{log_tail}"
        return text


def exit_status_text(status: int | None) -> str:
    """Formats an exit status, for example as "status 2" or "signal 9"."""
    if status is not None and status < 0:
        return f"signal {-status}"
    return f"status {status}"
