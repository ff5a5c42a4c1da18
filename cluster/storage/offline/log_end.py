"""Appends entries to the Raft log of a stopped node, for a manual recovery of its cluster.

The caller builds the entries, and this module decides where they go. Normally they follow the log's
last entry. But the state, which is the database of applied entries, may be ahead of the log or
disagree with it. The log is then replaced, and the new entries follow the state's last entry. A
starting node replaces its log in the same cases (rule A12 in `cluster/DESIGN.md`).
"""

from collections.abc import Callable
from pathlib import Path

from cluster.storage.log.log_records import Entry, LogBatch
from cluster.storage.log.log_store import LogStore
from cluster.storage.state.state_store import StateStore

# Takes the pair (last index, highest term so far), and returns the entries to append. Their terms
# must be higher than that term.
MakeEntries = Callable[[tuple[int, int]], list[Entry]]
# Takes a state's index and the terms of its last two entries, and returns placeholders for those
# two entries. A replaced log starts with the placeholders.
MakeStandIns = Callable[[int, tuple[int, int]], list[Entry]]


def end_log(path: Path, make_entries: MakeEntries, make_stand_ins: MakeStandIns) -> None:
    """Appends entries to the log in the data folder at `path`, in one batch.

    The batch also sets the log's term to that of the last new entry. It clears the node's vote, and
    the log's flags, such as "non-voting". Raises DataDamaged, NewerFormat or StorageFailed.
    """
    state = StateStore.open(path / "state", create=False)
    index = state.index
    terms = state.terms
    _, state_term = terms
    state.close()
    log = LogStore.open(path / "log", path / "witness", create=False)
    try:
        term = max(log.term, log.last_term, state_term)
        if _continues(log, index, state_term):
            entries = make_entries((log.last_index, term))
            batch = LogBatch(entries=entries, flags={})
        else:  # the state is ahead of the log, or they hold different entries
            entries = [*make_stand_ins(index, terms), *make_entries((index, term))]
            batch = LogBatch(rebase=entries, flags={})
        _, new_term, _ = entries[-1]
        batch.term = new_term
        log.write(batch)
    finally:
        log.close()


def _continues(log: LogStore, index: int, term: int) -> bool:
    """Returns whether the log continues a state whose last entry has this index and term."""
    if index <= 1:
        return True  # entry 1 is the same in every log
    if index == log.first_index - 1:
        return True  # the log starts right after the state, so there is no shared entry to compare
    if not log.first_index <= index <= log.last_index:
        return False
    _, logged_term, _ = log.read(index, count=1)[0]
    return logged_term == term
