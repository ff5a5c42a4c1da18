"""Writes and parses the note that says what a suspended workflow is waiting for.

An example is `the signal "paid" or the child "ship"`. A worker writes the note, and the cluster
stores and indexes it. A resumed workflow parses the note to find where it was suspended. Stored
workflows contain the notes of earlier releases, so the wording must not change.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

# The notes of concurrent waits are joined by " and ". A long list ends with "and 3 more".
_BETWEEN_WAITS = re.compile(r" and (?=the |\d+ more$)")
# Matches a wait for one or more signals. In `the signal "a" or "b"`, it captures `a" or "b`.
_SIGNALS = re.compile(r'the signal "([^/]+?)"(?= or (?!")| and |$)')
_CHILD = re.compile(r'(?:^| or )the child "(.+)"$')
_SEVERAL_CHILDREN = re.compile(r"(?:^| or )the first of \d+ children$")
# Users can search for workflows with the filter `waits_for`. This maps each filter value, except
# those for signals, to the notes that it matches.
_FILTER_PATTERNS = {
    "child": re.compile('the (?:child|children of|part) "|[0-9] (?:children|of its parts)'),
    "sleep": re.compile('the end of the sleep "'),
    "answer": re.compile('the answer to "'),
}
# At most this many signals of a note are indexed for searches. Each indexed signal costs two stored
# records every time the workflow is suspended.
_SIGNAL_COUNT_MAX = 16


def child_note(name: str) -> str:
    """Returns the note for a wait for one child task."""
    return f'the child "{name}"'


def first_of_note(signals: Sequence[str], children: Sequence[str]) -> str:
    """Returns the note for a wait that any one of these signals or child tasks can end."""
    parts = []
    if signals:
        parts.append("the signal " + " or ".join(f'"{name}"' for name in signals))
    if len(children) > 1:
        parts.append(f"the first of {len(children)} children")
    elif children:
        parts.append(child_note(children[0]))
    return " or ".join(parts)


def gather_note(name: str) -> str:
    """Returns the note for a call of `taskq.gather`."""
    return f'the children of "{name}"'


def graph_note(parts: Sequence[str]) -> str:
    """Returns the note for a task graph that is waiting for these parts."""
    if len(parts) == 1:
        return f'the part "{parts[0]}"'
    return f"{len(parts):,} of its parts"


def sleep_note(name: str) -> str:
    """Returns the note for a call of `taskq.sleep`."""
    return f'the end of the sleep "{name}"'


def answer_note(signal: str) -> str:
    """Returns the note for a wait for another workflow's answer to a signal."""
    return f'the answer to "{signal}"'


class StoredWait(NamedTuple):
    """One wait for signals or child tasks, parsed from a note."""

    # The part of the note that describes this wait.
    note: str
    signals: frozenset[str]
    # The child's name if the wait is for exactly one child, or else an empty string.
    child: str
    # Whether the wait is for the first of several children. The note does not name them.
    has_several_children: bool


def parse_waits(note: str) -> list[StoredWait]:
    """Splits a note into its waits, and returns only those in the format of `first_of_note`."""
    waits = []
    for part in _BETWEEN_WAITS.split(note):
        signals = frozenset(awaited_signals(part))
        child_match = _CHILD.search(part)
        child = child_match[1] if child_match else ""
        has_several_children = bool(_SEVERAL_CHILDREN.search(part))
        if signals or child or has_several_children:
            waits.append(StoredWait(part, signals, child, has_several_children))
    return waits


def signal_waits(note: str) -> list[list[str]]:
    """Returns the signal names in a note, as one list for each wait."""
    return [names.split('" or "') for names in _SIGNALS.findall(note)]


def awaited_signals(note: str) -> list[str]:
    """Returns all signal names in a note."""
    return [name for names in signal_waits(note) for name in names]


def awaits_several_tasks(note: str) -> bool:
    """Returns whether a note mentions several children, or several parts of a graph."""
    return "children" in note or "parts" in note


def waits_in(note: str) -> list[str]:
    """Returns the values of the search filter `waits_for` that match a note.

    All nodes must index the same values, even during an upgrade. A change therefore needs a new
    version of the cluster's rules (`taskq/levels.py`).
    """
    signals = list(dict.fromkeys(awaited_signals(note)))
    values = [f"signal:{name}" for name in signals[:_SIGNAL_COUNT_MAX]]
    values += [value for value, pattern in _FILTER_PATTERNS.items() if pattern.search(note)]
    return values or ["other"]
