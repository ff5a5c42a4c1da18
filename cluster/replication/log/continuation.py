"""Whether a log and a state belong together (A12)."""

from __future__ import annotations

from cluster.replication.log.journal import LogJournal


class LogConflict(Exception):
    """The log and the state hold different entries at one index; see the message."""


def holds_state(journal: LogJournal, index: int, term: int) -> bool:
    """A12: whether the log continues a state at this index, whose last entry has this term.

    False if the log ends before that index. That happens after a repair, or if a snapshot was
    installed and the node stopped before the log was rebased. A log that begins right after the
    state continues it, too; a repair may leave one. Raises LogConflict if the log holds another
    entry at that index.
    """
    if index <= 1:
        return True
    if not len(journal) or journal.last_index < index:
        return False
    if index < journal.first_index:
        return True
    held: int = journal.entries(index, 1)[0][2]
    if held != term:
        text = f"entry {index} has term {held} in the log and {term} in the state"
        raise LogConflict(f"{text}; check that both come from the same data folder")
    return True
