"""Checks that a log database is complete: every batch, every entry, and the terms in order.

It reads the whole log once, on a copy, before the log is used. Checkpoints keep the log small.
"""

from __future__ import annotations

import struct

from cluster.storage.errors import DataDamaged
from cluster.storage.folder.recovery import Recovery
from cluster.storage.folder.witness import Attestation
from cluster.storage.leveldb.batches import check_batches, newest_batch
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.log.entry_files import read_command
from cluster.storage.log.log_records import (
    ENTRY_STOP,
    Head,
    decode_head,
    entry_index,
    entry_key,
    entry_term,
)


def read_head(database: OrderedStore) -> tuple[int, Head]:
    """Number and head of the newest batch. Raises DataDamaged, NewerFormat and StorageFailed."""
    number, record = newest_batch(database)
    try:
        return number, decode_head(record)
    except ValueError as error:
        raise DataDamaged(database.directory, str(error)) from error


def check_log(database: OrderedStore, recovery: Recovery | None = None) -> tuple[int, Head]:
    """Check every record, and return number and head of the newest batch. `recovery` gets the
    progress.

    Raises DataDamaged with the first missing or misplaced record, NewerFormat and StorageFailed.
    """
    number, head = read_head(database)
    check_batches(database, head.floor, number)
    last_term = check_entries(database, head, recovery or Recovery())
    if last_term > head.term:
        raise DataDamaged(
            database.directory, f"the last entry has term {last_term}, the log only {head.term}"
        )
    return number, head


def check_entries(database: OrderedStore, head: Head, recovery: Recovery) -> int:
    """Check that no entry from first to last is missing and that terms never fall. Returns the last
    entry's term. Raises like `check_log`.
    """
    expected, term = head.first, 0
    recovery.begin("examining the log", head.last - head.first + 1 if head.last else 0)
    for key, record in database.iterate(entry_key(head.first), ENTRY_STOP, fill_cache=False):
        read_command(database, record)
        index = entry_index(key)
        if index != expected or index > head.last:
            raise DataDamaged(
                database.directory,
                f"entry {index} follows entry {expected - 1}; the log should hold "
                f"{head.first} to {head.last}",
            )
        try:
            following = entry_term(record)
        except struct.error as error:
            raise DataDamaged(database.directory, f"entry {index} is truncated") from error
        if following < term:
            raise DataDamaged(
                database.directory, f"entry {index} has term {following} after term {term}"
            )
        expected, term = index + 1, following
        recovery.done += 1
    if head.last and expected != head.last + 1:
        raise DataDamaged(database.directory, f"entries {expected} to {head.last} are missing")
    return term


def check_witness(
    database: OrderedStore, number: int, head: Head, attestation: Attestation | None
) -> None:
    """Check that the log has every batch that its witness knows. Raises DataDamaged."""
    if attestation is None:
        return
    if attestation.log_id != head.log_id:
        raise DataDamaged(database.directory, "the witness belongs to another log")
    if attestation.number > number:
        raise DataDamaged(
            database.directory,
            f"batches {number + 1} to {attestation.number} were synced but are missing",
        )
