"""Recognizes the waits at which a workflow was last suspended, when its replay reaches them.

A resumed workflow replays its function from the top. The replay lasts at least until the code
reaches those waits again. But a wait for a signal or a child stores no step until it ends. Its only
trace is the *note* of the suspension, a text such as 'the signal "approved"'.

The note is parsed once. Waits are then matched by the signals and children that they name, so a
deploy may add or reorder signals.
"""

from collections.abc import Sequence
from typing import NamedTuple

from taskq.text.wait_notes import StoredWait, first_of_note, parse_waits


class Subjects(NamedTuple):
    """The signals and children that one wait is waiting for."""

    signals: Sequence[str] = ()
    children: Sequence[str] = ()

    @property
    def note(self) -> str:
        """The description of this wait that is stored when the workflow is suspended."""
        return first_of_note(self.signals, self.children)

    def matches(self, stored: StoredWait) -> bool:
        """Returns whether this is the wait that `stored` describes."""
        if stored.signals:
            return not stored.signals.isdisjoint(self.signals)
        if stored.has_several_children:
            # The note of a wait for several children does not list their names.
            return len(self.children) > 1
        return stored.child in self.children


class Suspension:
    """The waits in a note that the code has not reached yet. The object is false if it is empty."""

    def __init__(self, note: str = "") -> None:
        self._waits = parse_waits(note) if note else []
        # The step names of the children that the note mentions.
        self.children = {wait.child for wait in self._waits}

    def __bool__(self) -> bool:
        return bool(self._waits)

    def __str__(self) -> str:
        return " and ".join(wait.note for wait in self._waits)

    def reach(self, subjects: Subjects) -> bool:
        """Removes the stored waits that match a beginning wait. Returns whether there were any."""
        count_before = len(self._waits)
        self._waits = [wait for wait in self._waits if not subjects.matches(wait)]
        return len(self._waits) < count_before
