"""Appends entries to the log of a stopped node (offline only).

The caller makes the entries. This module decides their index by the rule of every start (A12): if
the log continues the state, they come after the log, else after the state.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from cluster.storage.log.log_records import Entry, LogBatch
from cluster.storage.log.log_store import LogStore
from cluster.storage.state.state_store import StateStore

# Takes index and term of the newest entry, and returns the entries after it, with higher terms.
MakeEntries = Callable[[tuple[int, int]], list[Entry]]
# Takes index and terms of a state, and returns replacements for its last two entries.
MakeStandIns = Callable[[int, tuple[int, int]], list[Entry]]


def end_log(path: Path, make_entries: MakeEntries, make_stand_ins: MakeStandIns) -> None:
    """Appends to the log of the folder at `path`, in one batch. The log then has the last entry's
    term, no vote in it, and no flags. If the log continues the state, no entry is truncated.

    Raises DataDamaged, NewerFormat and StorageFailed.
    """
    state = StateStore.open(path / "state", create=False)
    index, terms = state.index, state.terms
    state.close()
    log = LogStore.open(path / "log", path / "witness", create=False)
    try:
        term = max(log.term, log.last_term, terms[1])
        if _continues(log, index, terms[1]):
            entries = make_entries((log.last_index, term))
            log.write(LogBatch(entries=entries, term=entries[-1][1], flags={}))
        else:  # the state is ahead of the log, or they hold different entries
            entries = [*make_stand_ins(index, terms), *make_entries((index, term))]
            log.write(LogBatch(rebase=entries, term=entries[-1][1], flags={}))
    finally:
        log.close()


def _continues(log: LogStore, index: int, term: int) -> bool:
    if index <= 1 or index == log.first_index - 1:
        return True
    if not log.first_index <= index <= log.last_index:
        return False
    return log.read(index, 1)[0][1] == term
