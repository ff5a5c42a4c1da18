"""Replaces the damaged databases of a stopped node's data folder.

The folder has two databases: the Raft log, and the state that results from applying the log. A
replacement is built from the readable data, next to the original. Once it is complete and synced,
the original is moved to `set-aside/`.

This module does not understand the state's records. `cluster/replication/offline/repairing.py`
checks and mends the *draft*, which is the state's replacement while it is being built.
"""

import os
import secrets
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from cluster.storage.errors import DataDamaged, StorageFailed
from cluster.storage.folder.files import (
    discard_unfinished,
    is_missing_or_empty,
    sync_directory,
    sync_tree,
)
from cluster.storage.folder.identity import require_identity
from cluster.storage.folder.lock import FolderLock
from cluster.storage.folder.rights import new_files_restricted
from cluster.storage.folder.swap import finish_swap, put_received, ready_name, swap_in
from cluster.storage.leveldb.batches import FENCE, batch_key, check_batches
from cluster.storage.leveldb.database import Database
from cluster.storage.leveldb.opening import copy_folder, create_whole
from cluster.storage.log.entry_files import read_command
from cluster.storage.log.flags import with_uncertain_end
from cluster.storage.log.log_check import check_log
from cluster.storage.log.log_records import (
    Entry,
    Head,
    encode_entry,
    encode_head,
    encode_tail,
    entry_index,
    entry_key,
    entry_term,
)
from cluster.storage.offline.examination import (
    Examination,
    LogPlan,
    LogReport,
    StatePlan,
    cut_condition,
    examine_data,
    state_in_use,
)
from cluster.storage.offline.salvage import in_chunks, salvaged_copy
from cluster.storage.state.incoming_state import SnapshotWriter
from cluster.storage.state.state_records import DATA, VOLUMES_FORMAT, after_prefix
from cluster.storage.state.state_store import (
    BLOOM_FILTER_BITS,
    StateHead,
    StateStore,
    read_state_head,
)
from cluster.storage.state.volumes.records import value_of

# Marks a repaired log, which may lack entries or a vote.
REPAIRED_FLAG = "repaired"
# A starting node deletes folders of these names, so an interrupted repair leaves nothing behind.
_DRAFT_NAME = "state.ready.building"
_COPY_NAME = "state.building"
_NO_HEAD = StateHead(number=1, floor=1, log_index=0, terms=(0, 0), digest=0)


class FolderRepair:
    """The repair of a locked folder, whose data stays unchanged until `commit`.

    All methods may raise StorageFailed or OSError.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.identity = require_identity(path)
        self.examination = examine_data(path)
        self._draft = path / _DRAFT_NAME
        self._has_draft = False

    def open_draft(self, plan: StatePlan) -> StateStore:
        """Builds a new draft, and adopts its plan. The caller must close the result."""
        discard_unfinished(self._draft)
        source = state_in_use(self.path)
        is_complete = True
        if plan is StatePlan.SALVAGE:
            is_complete = _salvage_state(source, self._draft)
        elif plan is StatePlan.REBUILD:
            _write_state(self._draft, iter(()), _NO_HEAD)  # the node will apply the whole log
        else:
            copy_folder(cut_condition(source), self._draft)
        self._has_draft = True
        draft = StateStore.open(self._draft, create=False)
        self.examination.adopt(plan, draft.index)
        self.examination.loses_records = not is_complete
        return draft

    @contextmanager
    def copy_of_draft(self) -> Iterator[StateStore]:
        """Opens a copy of the draft, which must be closed, and deletes it on exit."""
        copy = self.path / _COPY_NAME
        discard_unfinished(copy)
        try:
            copy_folder(cut_condition(self._draft), copy)
            with closing(StateStore.open(copy, create=False)) as store:
                yield store
        finally:
            discard_unfinished(copy)

    def entries_after(self, index: int) -> Iterator[Entry]:
        """Yields the log's readable entries after `index`, even those that follow a hole."""
        runs = [(max(first, index + 1), last) for first, last in self.examination.log.runs]
        if any(first <= last for first, last in runs):
            with salvaged_copy(self.path / "log") as (source, _):
                for first, last in runs:
                    yield from _entries(source, first, last)

    def commit(self) -> list[Path]:
        """Swaps in the draft and a new log, as far as needed. Returns where the originals are."""
        log = self.path / "log"
        state = self.path / "state"
        replaced = []
        put_received(state)
        if self.examination.log.plan is LogPlan.KEEP_RUN:
            is_member = bool(self.identity.founding)  # a single broker has no founding record
            restricts_vote = is_member and not self.examination.lossless
            _build_log(log, self.examination.log, restricts_vote=restricts_vote)
            replaced.append(log)
        if self._has_draft:
            # Opening moves all batches into tables, so no later repair can cut the draft back.
            StateStore.open(self._draft, create=False).close()
            sync_tree(self._draft)
            os.rename(self._draft, ready_name(state))
            sync_directory(self.path)
            replaced.insert(0, state)
        originals = [swap_in(directory) for directory in replaced]
        return [original for original in originals if original is not None]


@contextmanager
def folder_repair(path: Path) -> Iterator[FolderRepair]:
    """Locks and examines the data folder at `path`. An interrupted repair can be run again.

    Raises FolderInUse if the node is running. May also raise NoIdentity, NewerFormat, DataDamaged
    (for the identity file) or StorageFailed.
    """
    try:
        require_identity(path)
        lock = FolderLock(path)
        try:
            # Settle interrupted replacements, as a starting node would.
            finish_swap(path / "log")
            finish_swap(path / "state")
            with new_files_restricted():  # drafts hold payloads, even in a dry run
                yield FolderRepair(path)
        finally:
            with suppress(OSError):
                discard_unfinished(path / _DRAFT_NAME)
            lock.release()
    except OSError as error:
        raise StorageFailed(f"repairing {path} failed: {error}") from error


def examine(path: Path) -> Examination:
    """Examines the files of the data folder at `path`. Raises the errors of `folder_repair`."""
    with folder_repair(path) as repair:
        return repair.examination


def _build_log(directory: Path, log: LogReport, *, restricts_vote: bool) -> None:
    """Builds the replacement log next to `directory`, from the entries in `log.keep`.

    `log.attestation` is the content of the witness, a separate file with the log's id and its last
    batch number. A node refuses a log whose id differs, or whose last batch number is lower. The
    new log gets the same id and a higher number, so the existing witness stays valid.

    With `restricts_vote`, the log is flagged as possibly incomplete, which limits the node's vote.
    Otherwise a member that has lost entries could help to elect a leader that lacks them, too.
    """
    # Start from the old log's metadata. If that is unreadable, choose a new, nonzero id.
    old_head = log.head or Head(log_id=secrets.randbits(63) + 1)
    number = log.number + 1
    if log.attestation is not None:
        old_head = replace(old_head, log_id=log.attestation.log_id)
        number = max(number, log.attestation.number + 1)
    flags = {**old_head.flags, REPAIRED_FLAG: 1}
    if restricts_vote:
        flags = with_uncertain_end(flags)
    first, last = log.keep
    ready = ready_name(directory)
    discard_unfinished(ready)

    def fill(database: Database) -> None:
        term = old_head.term
        if last:  # 0 means that no entries are kept
            with salvaged_copy(directory) as (source, _):
                last_term = _copy_entries(source, database, first, last)
            term = max(term, last_term)
        head = Head(
            log_id=old_head.log_id,
            floor=number,
            first=first,
            last=last,
            lowest=first,
            term=term,
            commit_index=min(old_head.commit_index, last),
            # A vote is valid only for the term in which it was cast.
            vote=old_head.vote if term == old_head.term else None,
            flags=flags,
        )
        record = encode_head(head, encode_tail(head.vote, head.flags))
        # `FENCE` is an empty record that every database has. It speeds up finding the last batch.
        database.write([(batch_key(number), record), FENCE])
        check_log(database)

    create_whole(ready, fill)


def _entries(source: Database, first: int, last: int) -> Iterator[Entry]:
    for key, record in source.iterate(entry_key(first), entry_key(last + 1)):
        yield entry_index(key), entry_term(record), read_command(source, record)


def _copy_entries(source: Database, target: Database, first: int, last: int) -> int:
    """Copies the entries from `first` to `last`, and returns the last entry's term.

    Large commands that `source` keeps in separate files are stored directly in `target`.
    """
    records = (
        (entry_key(index), encode_entry(term, command))
        for index, term, command in _entries(source, first, last)
    )
    for chunk in in_chunks(records):
        target.write(chunk)
    [(_, last_term, _)] = _entries(source, last, last)
    return last_term


def _salvage_state(directory: Path, target: Path) -> bool:
    """Copies the readable pairs into a new state, without the values that volumes have lost.

    Returns false if LevelDB's own files have lost records.
    """
    if is_missing_or_empty(directory):
        _write_state(target, iter(()), _NO_HEAD)
        return False
    with salvaged_copy(directory) as (source, is_complete):
        head = _NO_HEAD
        try:
            head = read_state_head(source)
            check_batches(source, head.floor, head.number, VOLUMES_FORMAT)
        except DataDamaged:
            is_complete = False
        _write_state(target, _readable_pairs(source), head)
    return is_complete


def _readable_pairs(source: Database) -> Iterator[tuple[bytes, bytes]]:
    for database_key, record in source.iterate(DATA, after_prefix(DATA)):
        key = database_key.removeprefix(DATA)
        try:
            value = value_of(source, key, record)
        except DataDamaged:
            continue
        yield key, value


def _write_state(target: Path, pairs: Iterator[tuple[bytes, bytes]], head: StateHead) -> None:
    database = Database.open(target, create=True, bloom_filter_bits=BLOOM_FILTER_BITS)
    with closing(database):
        writer = SnapshotWriter(database)
        for chunk in in_chunks(pairs):
            writer.add(chunk)
        writer.finish(head.log_index, head.terms, head.digest)
