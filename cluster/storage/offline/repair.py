"""Repairs a data folder: builds new databases from the readable data, and sets the originals aside.

`taskq repair DIR` uses it. Run `examine` first and show the result. `repair` refuses to lose data
unless it is told to. Every new database is built beside the old one, synced and checked before the
swap.
"""

from __future__ import annotations

import secrets
from dataclasses import dataclass, replace
from pathlib import Path

from cluster.storage.errors import FolderRefused, StorageFailed
from cluster.storage.folder.files import discard_unfinished, is_there, sync_tree
from cluster.storage.folder.identity import require_identity
from cluster.storage.folder.lock import FolderLock
from cluster.storage.folder.swap import finish_swap, put_received, ready_name, swap_in
from cluster.storage.folder.unfinished import refuse_unfinished
from cluster.storage.leveldb.batches import FENCE, batch_key
from cluster.storage.leveldb.database import Database
from cluster.storage.leveldb.opening import copy_folder, create_whole
from cluster.storage.log.entry_files import read_command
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

REPAIRED_FLAG = "repaired"  # entries or a vote may be missing in the log; in a cluster see rule A8
CHUNK_SIZE = 4 * 1024 * 1024  # bytes per write batch while building


@dataclass(frozen=True, slots=True)
class Repaired:
    """The result. `set_aside`: the new paths of the originals."""

    examination: Examination
    set_aside: list[Path]


def examine(path: Path) -> Examination:
    """Examine the data folder `path`, and change nothing in it.

    Raises FolderInUse (stop the node first), NoIdentity, NewerFormat, DataDamaged (for the identity
    file) and StorageFailed.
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
    """Repair the data folder `path` as `examine` has planned.

    Raises FolderRefused if acknowledged data would be lost and `accept_loss` is false, and the
    errors of `examine`. After an interruption run it again.
    """
    require_identity(path)
    lock = FolderLock(path)
    try:
        refuse_unfinished(path)
        finish_swap(path / "log")
        finish_swap(path / "state")
        put_received(path / "state")
        found = examine_data(path)
        if not found.lossless and not accept_loss:
            raise FolderRefused("; ".join(found.lines()))
        originals: list[Path | None] = []
        if found.log.plan is LogPlan.KEEP_RUN:
            _build_log(path / "log", found.log)
        if found.state.plan is not StatePlan.KEEP:
            _build_state(path / "state", found.state)
            originals.append(swap_in(path / "state"))
        if found.log.plan is LogPlan.KEEP_RUN:
            originals.append(swap_in(path / "log"))
        return Repaired(found, [original for original in originals if original is not None])
    except OSError as error:
        raise StorageFailed(f"repairing {path} failed: {error}") from error
    finally:
        lock.release()


def _build_log(directory: Path, log: LogReport) -> None:
    """Build the new log at its ready path, with the kept entries and one head.

    It has the old log's id, and a batch number above that of the witness. So the witness is correct
    before and after the swap, also after a crash.
    """
    known = log.head or Head(
        log.attestation.log_id if log.attestation else secrets.randbits(63) + 1
    )
    if log.attestation is not None:
        known = replace(known, log_id=log.attestation.log_id)
    number = max(log.number, log.attestation.number if log.attestation else 0) + 1
    first, last = log.keep
    ready = ready_name(directory)
    discard_unfinished(ready)

    def fill(database: Database) -> None:
        term = known.term
        if last:
            with salvaged_copy(directory) as source:
                term = max(term, _copy_entries(source, database, first, last))
        head = Head(
            log_id=known.log_id,
            floor=number,
            first=first,
            last=last,
            lowest=first,
            term=term,
            commit_index=min(known.commit_index, last),
            vote=known.vote if term == known.term else None,
            flags={**known.flags, REPAIRED_FLAG: 1},
        )
        database.write(
            [(batch_key(number), encode_head(head, encode_tail(head.vote, head.flags))), FENCE]
        )
        check_log(database)

    create_whole(ready, fill)


def _copy_entries(source: Database, target: Database, first: int, last: int) -> int:
    """Copy entries `first` to `last`, and return the last one's term. Commands from entry files
    are copied into the database, too."""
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
            chunk, size = [], 0
    target.write(chunk)
    return term


def _build_state(directory: Path, state: StateReport) -> None:
    """Build the new state at its ready path."""
    ready = ready_name(directory)
    discard_unfinished(ready)
    if state.plan is StatePlan.REBUILD:
        StateStore.create(ready)
        return
    if state.plan is StatePlan.CUT:
        copy_folder(cut_condition(directory), ready)
        sync_tree(ready)
        return

    def fill(database: Database) -> None:
        index, terms, digest = 0, (0, 0), 0
        if is_there(directory) and any(directory.iterdir()):
            with salvaged_copy(directory) as source:
                _copy_pairs(source, database)
                index, terms, digest = read_state_head(source)[2:]
        database.write([(batch_key(1), encode_state_head(1, index, terms, digest)), FENCE])

    create_whole(ready, fill, bloom_filter_bits=BLOOM_FILTER_BITS)


def _copy_pairs(source: Database, target: Database) -> None:
    chunk: list[tuple[bytes, bytes]] = []
    size = 0
    for key, value in source.iterate(DATA, after_prefix(DATA)):
        chunk.append((key, value))
        size += len(key) + len(value)
        if size >= CHUNK_SIZE:
            target.write(chunk)
            chunk, size = [], 0
    target.write(chunk)
