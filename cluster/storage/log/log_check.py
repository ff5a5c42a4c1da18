"""Checks that a stored Raft log is complete and that its terms are in order.

The log is written in numbered batches. Each batch stores a `Head` with the log's metadata, such as
its first and last index. The checks compare the stored entries with the newest head.

The checks read the whole log before it is opened. That is affordable, because a node regularly
drops the entries that it has applied and saved.
"""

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
    """Returns the newest batch's number and head.

    Raises DataDamaged, NewerFormat or StorageFailed.
    """
    number, record = newest_batch(database)
    try:
        return number, decode_head(record)
    except ValueError as error:
        raise DataDamaged(database.directory, str(error)) from error


def check_log(database: OrderedStore, recovery: Recovery | None = None) -> tuple[int, Head]:
    """Checks all batches and entries, and returns the newest batch's number and head.

    Progress is reported to `recovery`. Raises DataDamaged for the first missing or misplaced
    record. May also raise NewerFormat or StorageFailed.
    """
    number, head = read_head(database)
    check_batches(database, head.floor, number)  # `floor` is the oldest batch still on record
    last_term = check_entries(database, head, recovery or Recovery())
    if last_term > head.term:
        raise DataDamaged(
            database.directory, f"the last entry has term {last_term}, the log only {head.term}"
        )
    return number, head


def check_entries(database: OrderedStore, head: Head, recovery: Recovery) -> int:
    """Checks that no entry is missing, and that the entries' terms never decrease.

    Returns the last entry's term. Raises the errors of `check_log`.
    """
    expected = head.first
    last_term = 0
    is_empty = head.last == 0
    entry_count = 0 if is_empty else head.last - head.first + 1
    recovery.begin("examining the log", entry_count)
    for key, record in database.iterate(entry_key(head.first), ENTRY_STOP, fill_cache=False):
        read_command(database, record)  # raises if the command is damaged
        index = entry_index(key)
        if index != expected or index > head.last:
            raise DataDamaged(
                database.directory,
                f"entry {index} follows entry {expected - 1}; the log should hold "
                f"{head.first} to {head.last}",
            )
        try:
            term = entry_term(record)
        except struct.error as error:
            raise DataDamaged(database.directory, f"entry {index} is truncated") from error
        if term < last_term:
            raise DataDamaged(
                database.directory, f"entry {index} has term {term} after term {last_term}"
            )
        expected = index + 1
        last_term = term
        recovery.done += 1
    if not is_empty and expected != head.last + 1:
        raise DataDamaged(database.directory, f"entries {expected} to {head.last} are missing")
    return last_term


def check_witness(
    database: OrderedStore, number: int, head: Head, attestation: Attestation | None
) -> None:
    """Raises DataDamaged if the log has lost its newest batches.

    - `number`: the log's newest batch.
    - `attestation`: the content of the witness, a separate file that records the last synced batch.
      Pass None if that file is missing or unreadable.
    """
    if attestation is None:
        return
    if attestation.log_id != head.log_id:
        raise DataDamaged(database.directory, "the witness belongs to another log")
    if attestation.number > number:
        raise DataDamaged(
            database.directory,
            f"batches {number + 1} to {attestation.number} were synced but are missing",
        )
