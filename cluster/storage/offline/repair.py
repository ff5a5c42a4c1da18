"""Repairs a stopped node's data folder, for the command `taskq repair`.

The folder has two databases: the Raft log, and the state that results from applying the log.
`examine` reports the damage and plans the repair, and `repair` carries the plan out.

A replacement database is built from the readable data, next to the original. Once the replacement
is complete and synced, the original is moved to `set-aside/`.
"""

import secrets
from dataclasses import dataclass, replace
from pathlib import Path

from cluster.storage.errors import DataDamaged, FolderRefused, StorageFailed
from cluster.storage.folder.files import discard_unfinished, is_there, sync_tree
from cluster.storage.folder.identity import require_identity
from cluster.storage.folder.lock import FolderLock
from cluster.storage.folder.swap import finish_swap, put_received, ready_name, swap_in
from cluster.storage.folder.unfinished import refuse_unfinished
from cluster.storage.leveldb.batches import FENCE, batch_key
from cluster.storage.leveldb.database import Database
from cluster.storage.leveldb.opening import copy_folder, create_whole
from cluster.storage.log.entry_files import read_command
from cluster.storage.log.flags import with_uncertain_end
from cluster.storage.log.log_check import check_log
from cluster.storage.log.log_records import (
    ENTRY_STOP,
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
    StateReport,
    cut_condition,
    examine_data,
)
from cluster.storage.offline.salvage import salvaged_copy
from cluster.storage.state.state_records import DATA, after_prefix, encode_state_head
from cluster.storage.state.state_store import BLOOM_FILTER_BITS, StateStore, read_state_head
from cluster.storage.state.volumes.records import value_of

# Marks a repaired log, which may lack entries or a vote.
REPAIRED_FLAG = "repaired"
CHUNK_SIZE = 4 * 1024 * 1024  # bytes per write batch while building


@dataclass(frozen=True, slots=True)
class Repaired:
    """The result of a repair."""

    examination: Examination
    set_aside: list[Path]  # where the original databases were moved


def examine(path: Path) -> Examination:
    """Examines the data folder at `path` without changing it.

    Raises FolderInUse if the node is running. May also raise NoIdentity, NewerFormat, DataDamaged
    (for the identity file) or StorageFailed.
    """
    require_identity(path)
    lock = FolderLock(path)
    try:
        return examine_data(path)
    except OSError as error:
        raise StorageFailed(f"examining {path} failed: {error}") from error
    finally:
        lock.release()


def repair(path: Path, *, accept_loss: bool = False) -> Repaired:
    """Repairs the data folder at `path`. An interrupted repair can be run again.

    Raises FolderRefused if acknowledged data would be lost and `accept_loss` is false. Also raises
    the errors of `examine`.
    """
    is_member = bool(require_identity(path).founding)  # a single broker has no founding record
    lock = FolderLock(path)
    try:
        refuse_unfinished(path)
        # As a starting node would, settle interrupted replacements and install a received snapshot.
        finish_swap(path / "log")
        finish_swap(path / "state")
        put_received(path / "state")
        examination = examine_data(path)
        if not examination.lossless and not accept_loss:
            raise FolderRefused("; ".join(examination.lines()))
        originals: list[Path | None] = []
        # Build both replacements before either is swapped in. `KEEP_RUN` means that the log is
        # damaged, and is rebuilt from one range of readable entries.
        if examination.log.plan is LogPlan.KEEP_RUN:
            restricts_vote = is_member and not examination.lossless
            _build_log(path / "log", examination.log, restricts_vote=restricts_vote)
        if examination.state.plan is not StatePlan.KEEP:
            _build_state(path / "state", examination.state)
            originals.append(swap_in(path / "state"))
        if examination.log.plan is LogPlan.KEEP_RUN:
            originals.append(swap_in(path / "log"))
        return Repaired(examination, [original for original in originals if original is not None])
    except OSError as error:
        raise StorageFailed(f"repairing {path} failed: {error}") from error
    finally:
        lock.release()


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
            with salvaged_copy(directory) as source:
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


def _copy_entries(source: Database, target: Database, first: int, last: int) -> int:
    """Copies the entries from `first` to `last`, and returns the last entry's term.

    Large commands that `source` keeps in separate files are stored directly in `target`.
    """
    term = 0
    chunk: list[tuple[bytes, bytes]] = []
    size = 0
    for key, record in source.iterate(entry_key(first), ENTRY_STOP):
        if entry_index(key) > last:
            break
        term = entry_term(record)
        command = read_command(source, record)
        chunk.append((key, encode_entry(term, command)))
        size += len(command)
        if size >= CHUNK_SIZE:
            target.write(chunk)
            chunk = []
            size = 0
    target.write(chunk)
    return term


def _build_state(directory: Path, state: StateReport) -> None:
    """Builds the replacement state next to `directory`, according to `state.plan`."""
    ready = ready_name(directory)
    discard_unfinished(ready)
    if state.plan is StatePlan.REBUILD:
        StateStore.create(ready)  # an empty state, to which the node will apply the whole log
        return
    if state.plan is StatePlan.CUT:  # keep the writes that precede the damage
        copy_folder(cut_condition(directory), ready)
        sync_tree(ready)
        return

    # The remaining plan is SALVAGE, which copies every readable record.
    def fill(database: Database) -> None:
        index = 0
        terms = (0, 0)
        digest = 0
        if is_there(directory) and any(directory.iterdir()):
            with salvaged_copy(directory) as source:
                _copy_pairs(source, database)
                _number, _floor, index, terms, digest = read_state_head(source)
        floor = 1  # the number of the oldest batch on record; the new database has only batch 1
        database.write([(batch_key(1), encode_state_head(floor, index, terms, digest)), FENCE])

    create_whole(ready, fill, bloom_filter_bits=BLOOM_FILTER_BITS)


def _copy_pairs(source: Database, target: Database) -> None:
    """Copies the readable pairs. Values that `source` keeps in volumes are stored in `target`."""
    chunk: list[tuple[bytes, bytes]] = []
    size = 0
    for key, record in source.iterate(DATA, after_prefix(DATA)):
        try:
            value = value_of(source, key.removeprefix(DATA), record)
        except DataDamaged:
            continue
        chunk.append((key, value))
        size += len(key) + len(value)
        if size >= CHUNK_SIZE:
            target.write(chunk)
            chunk = []
            size = 0
    target.write(chunk)
