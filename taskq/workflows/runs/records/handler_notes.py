"""Encodes the turn notes that open and close a handler; see `steps/handlers.py`."""

import re
from collections.abc import Container, Iterable
from typing import Final, NamedTuple

from taskq.workflows.runs.records.turn_notes import turn_note_name

OPENED: Final = "opened"
CLOSED: Final = "closed"
# A run has stopped because of the handler. The rest of the name is that of the run's skip note.
REPORTED: Final = "reported as "
_NOTE_NAME = re.compile(r"(.+)/\(turn handler (\d+) (.+)\)")


class Handler(NamedTuple):
    """Identifies an open handler in the history."""

    # The name of the first step, child or wait in the handler.
    first: str
    # Tells apart the runs that have opened a handler with the same first step.
    serial: int

    def note(self, event: str) -> str:
        """Returns the name of the note about an event of this handler."""
        return turn_note_name(self.first, f"handler {self.serial} {event}")


def open_handlers(turn_notes: Iterable[str], steps: Container[str]) -> dict[str, Handler]:
    """Returns the open handlers by their first steps, oldest first. The arguments hold names."""
    handlers = {}
    for match in filter(None, map(_NOTE_NAME.fullmatch, turn_notes)):
        first, serial, event = match.groups()
        if event == OPENED:
            handlers[first] = Handler(first, int(serial))
        elif event == CLOSED or event.removeprefix(REPORTED) not in steps:
            handlers.pop(first, None)
    return handlers
