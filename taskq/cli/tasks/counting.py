"""Counts tasks, and tells how far a count or a search has come."""

from __future__ import annotations

from collections.abc import Callable

from taskq.cli.terminal.output import note
from taskq.cli.terminal.quantity import count_text, counted
from taskq.client.features.search import TaskCount


class Examined:
    """The `progress` of a search or count. It keeps the `last` report, and shows it with `tell`."""

    def __init__(self, doing: str, tell: Callable[[str], None]) -> None:
        self.last: TaskCount | None = None
        self._doing = doing
        self._tell = tell

    def __call__(self, so_far: TaskCount) -> None:
        """Takes the report of a page."""
        self.last = so_far
        self._tell(f"{self._doing}: {self.text}, {count_text(so_far.count)} found")

    @property
    def text(self) -> str:
        """How many tasks were examined."""
        if self.last is None:
            return "0 tasks examined"
        seen, total = self.last.seen, self.last.total
        if total is None or total <= seen:
            return f"{counted(seen, 'task')} examined"
        return f"{count_text(seen)} of about {counted(total, 'task')} examined"


def note_partly_searched(count: int) -> None:
    """Says so if a search for a text may have missed tasks."""
    if count:
        note(f"The arguments of {counted(count, 'task')} are too large to be searched completely.")
