"""Reports the progress of commands that search or count tasks."""

from collections.abc import Callable

from taskq.cli.terminal.output import note
from taskq.cli.terminal.quantity import count_text, counted
from taskq.client.features.search import TaskCount


class SearchProgress:
    """A `progress` callback for `Client.search` and `Client.count`.

    It passes a line such as "Searching: 500 tasks examined, 3 found" to `show_status`. The latest
    progress report is kept in `last`.
    """

    def __init__(self, activity: str, show_status: Callable[[str], None]) -> None:
        self.last: TaskCount | None = None
        self._activity = activity
        self._show_status = show_status

    def __call__(self, report: TaskCount) -> None:
        """Records and shows the progress after a page of results."""
        self.last = report
        self._show_status(f"{self._activity}: {self.text}, {count_text(report.count)} found")

    @property
    def text(self) -> str:
        """A phrase that says how many tasks have been examined."""
        if self.last is None:
            return "0 tasks examined"
        seen = self.last.seen
        total = self.last.total  # This is an estimate, so `seen` may exceed it.
        if total is None or total <= seen:
            return f"{counted(seen, 'task')} examined"
        return f"{count_text(seen)} of about {counted(total, 'task')} examined"


def note_partly_searched(count: int) -> None:
    """Warns that `count` tasks were too large for a complete text search, unless `count` is 0."""
    if count:
        note(f"The arguments of {counted(count, 'task')} are too large to be searched completely.")
