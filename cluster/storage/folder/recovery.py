"""Tracks the progress of a starting node, which must check and replay its log before it serves.

Each step of the start updates the progress from its own thread. The health probes report it.
"""


class Recovery:
    """The current step of the start, and how many log entries that step has processed."""

    def __init__(self) -> None:
        self.step = "opening the data folder"
        self.done = 0  # entries that the step has processed
        self.total = 0  # entries that the step must process, or 0 if it does not count entries
        self._replay_start: int | None = None  # the applied index when the replay began
        self._finished = False  # stays true even if the node later reopens its databases

    def begin(self, step: str, total: int = 0) -> None:
        """Begins the next step."""
        self.done = 0
        self.total = total
        self.step = step

    def replayed(self, applied: int, committed: int) -> None:
        """Records that the log has been applied up to the index `applied`.

        The first call sets the goal, which is to reach `committed`. Later calls do not change it.
        """
        if self._replay_start is None:
            self._replay_start = applied
            self.begin("replaying the log", committed - applied)
        self.done = applied - self._replay_start
        if self.done >= self.total:
            self._finished = True

    def __str__(self) -> str:
        """Describes the progress, or returns an empty string once the start has finished."""
        if self._finished:
            return ""
        if not self.total:
            return self.step
        return f"{self.step}: {min(self.done, self.total)} of {self.total} entries"
