"""The Raft log on disk: entries, term, vote, commit index and flags of one node.

The replication driver owns one `LogStore`. It writes from one executor thread, one batch at a time,
and may read from another thread meanwhile. When `write` returns, the batch is synced and the
witness has its number. Messages and answers that waited for it may then be sent. To this store,
entries are bytes.
"""

from __future__ import annotations

import enum
import secrets
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Protocol

from cluster.storage.errors import DataDamaged, StorageFailed
from cluster.storage.folder.files import is_missing_or_empty, is_there, set_aside
from cluster.storage.folder.recovery import Recovery
from cluster.storage.folder.witness import (
    Attestation,
    Witness,
    WitnessFile,
    create_witness,
    lacks_slot,
    read_witness,
)
from cluster.storage.leveldb.batches import FENCE, Batches, batch_key
from cluster.storage.leveldb.compaction import Compactor
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.leveldb.opening import Condition, check_folder, create_whole, open_folder
from cluster.storage.log.entry_files import LARGE_COMMAND_SIZE, EntryFiles, read_command
from cluster.storage.log.flags import NON_VOTING_FLAG, UNCERTAIN_FLAG, new_flag_id
from cluster.storage.log.log_check import check_log, check_witness, read_head
from cluster.storage.log.log_plan import Plan, plan_batch
from cluster.storage.log.log_records import (
    ENTRY_HEAD_SIZE,
    ENTRY_STOP,
    Entry,
    Head,
    LogBatch,
    encode_head,
    encode_tail,
    entry_index,
    entry_key,
    entry_term,
)

RECORD_OVERHEAD = 48  # bytes that LevelDB and our keys add to a record, roughly


class Opened(enum.Enum):
    """How the log was found at opening."""

    INTACT = "intact"
    TORN_TAIL = "torn tail"  # a batch that was never acknowledged was cut off
    UNCERTAIN = "uncertain"  # no readable witness: acknowledged batches may be missing


@dataclass(frozen=True, slots=True)
class CheckedLog:
    """A log that was checked and is not open yet."""

    condition: Condition
    number: int  # of its last batch
    head: Head
    witness: Path
    attestation: Attestation | None  # None: the witness is missing or unreadable


class MembersNote(Protocol):
    """A note outside of the log: index and term of the newest set of members that was ever written
    to it."""

    @property
    def members(self) -> tuple[int, int]: ...

    def note_members(self, members: tuple[int, int]) -> None: ...


class LogStore:
    """An open log.

    `first_index`, `last_index`, `term`, `vote`, `commit_index` (advisory), `flags`: as of the last
    write. The indices are 0 if the log is empty.
    `opened`: how the log was found.
    `note`: None if the caller keeps no note of the members.
    `may_use_files()`: whether large commands may go into files, which older versions cannot read.
    """

    def __init__(
        self,
        database: OrderedStore,
        witness: WitnessFile,
        number: int,
        head: Head,
        opened: Opened,
        note: MembersNote | None = None,
    ) -> None:
        self._db = database
        self._witness = witness
        self._batches = Batches(number, head.floor)
        self._tail = encode_tail(head.vote, head.flags)
        self._last_term = self._term_on_disk(head.last)
        try:
            self._files = EntryFiles(database)
        except OSError as error:
            raise StorageFailed(f"opening {database.directory} failed: {error}") from error
        self.may_use_files: Callable[[], bool] = lambda: False
        self.large_command_size = LARGE_COMMAND_SIZE
        self.compactor = Compactor(database)
        self.opened = opened
        self.note = note
        self._adopt(head)

    @classmethod
    def create(cls, directory: Path, witness: Path, flags: dict[str, int] | None = None) -> None:
        """Make an empty log. It has `flags` from its first batch on (rule A8).

        `directory` and `witness` must be missing, else it raises DataDamaged. Raises StorageFailed.
        """
        if _knows_of_data(witness):
            raise _log_gone(directory, _read_attestation(witness))
        head = Head(secrets.randbits(63) + 1, flags=dict(flags or {}))
        record = encode_head(head, encode_tail(head.vote, head.flags))
        try:
            # The witness first: a log without one would count as uncertain.
            create_witness(witness, head.log_id, 1)
        except OSError as error:
            raise StorageFailed(f"creating {witness} failed: {error}") from error
        create_whole(directory, lambda database: database.write([(batch_key(1), record), FENCE]))

    @classmethod
    def open(cls, directory: Path, witness: Path, *, create: bool = True) -> LogStore:
        """Check every batch and entry on a copy, then open the log.

        With `create`, a missing or empty folder becomes an empty log, unless the witness knows of
        synced batches. Raises DataDamaged, with file and offset if they are known, NewerFormat and
        StorageFailed. After an error the folder is unchanged.
        """
        if create and is_missing_or_empty(directory):
            cls.create(directory, witness)
        return cls.open_checked(cls.check(directory, witness))

    @classmethod
    def check(cls, directory: Path, witness: Path, recovery: Recovery | None = None) -> CheckedLog:
        """Check an existing log on a copy, and change nothing. Raises like `open`."""
        attestation = _read_attestation(witness)
        if is_missing_or_empty(directory):
            raise _log_gone(directory, attestation)
        found: list[tuple[int, Head]] = []

        def verify(database: OrderedStore, condition: Condition) -> None:
            number, head = check_log(database, recovery)
            found.append((number, head))
            try:
                check_witness(database, number, head, attestation)
            except DataDamaged as damage:
                path, offset = condition.end()
                raise DataDamaged(path, damage.problem, offset=offset) from damage

        condition = check_folder(directory, verify)
        return CheckedLog(condition, *found[0], witness, attestation)

    @classmethod
    def open_checked(cls, checked: CheckedLog, note: MembersNote | None = None) -> LogStore:
        """Open a log that `check` accepted. Raises StorageFailed."""
        witness = checked.witness
        database = open_folder(checked.condition)
        try:
            number, head = read_head(database)
            opened = Opened.TORN_TAIL if checked.condition.cuts else Opened.INTACT
            if checked.attestation is None:
                number, head = _mark_uncertain(database, number, head)
                if is_there(witness):
                    set_aside(witness)
                create_witness(witness, head.log_id, number)
            elif lacks_slot(witness):
                create_witness(witness, head.log_id, checked.attestation.number)
            if UNCERTAIN_FLAG in head.flags:
                opened = Opened.UNCERTAIN
            return cls(database, Witness(witness, head.log_id), number, head, opened, note)
        except BaseException as error:
            database.close()
            if isinstance(error, OSError):
                raise StorageFailed(f"opening {witness} failed: {error}") from error
            raise

    def _adopt(self, head: Head) -> None:
        self._head = head
        self.first_index = head.first
        self.last_index = head.last
        self.term = head.term
        self.vote = head.vote
        self.commit_index = head.commit_index
        self.flags = dict(head.flags)

    @property
    def failed(self) -> bool:
        """Whether a write failed; the store must be closed and opened again."""
        return self._db.failed

    @property
    def log_id(self) -> int:
        """The log's id, which was chosen at random when it was created."""
        return self._head.log_id

    @property
    def batch_number(self) -> int:
        """Number of the last synced batch."""
        return self._batches.number

    @property
    def last_term(self) -> int:
        """Term of the last entry; 0 if the log is empty."""
        return self._last_term

    def write(self, batch: LogBatch) -> None:
        """Note a new set of members, apply `batch` in one synced write, then update the witness.

        Raises ValueError if the batch breaks the log's order, which is a bug; nothing is written
        then. Raises StorageFailed if the write failed: messages and answers that waited for it must
        not be sent, and no further write is accepted.
        """
        drops = self._batches.next_drops()
        floor = self._head.floor + len(drops)
        large_size = self.large_command_size if self.may_use_files() else None
        plan = plan_batch(self._head, self._last_term, batch, floor, self._term_on_disk, large_size)
        head = plan.head
        if head.vote != self._head.vote or head.flags != self._head.flags:
            self._tail = encode_tail(head.vote, head.flags)
        number = self._batches.number + 1
        plan.puts.append((batch_key(number), encode_head(head, self._tail)))
        if batch.members is not None and self.note is not None:
            self.note.note_members(batch.members)
        if batch.rebase is not None or batch.truncate_from is not None:
            # Readers in other threads must not read entries that are about to be deleted.
            self.last_index = min(self.last_index, (batch.truncate_from or 1) - 1)
        if plan.large_entries and not self.failed:
            self._write_large_entries(plan, number)
        unused_files = self._files.drop_unused(plan)
        self._db.write(plan.puts, drops + plan.deletes)
        try:
            self._witness.write(number)
        except OSError as error:
            self._db.fail(f"its witness could not be written: {error}")
            raise StorageFailed(f"writing the witness failed: {error}") from error
        self._batches.written(len(drops), plan.size + RECORD_OVERHEAD * len(plan.puts))
        self._last_term = plan.last_term
        self._adopt(head)
        if unused_files:
            with suppress(OSError):  # the next opening deletes them
                self._files.remove(unused_files)

    def _write_large_entries(self, plan: Plan, batch_number: int) -> None:
        """Syncs the plan's large commands. After a failure, the log accepts no more writes (L2)."""
        try:
            self._files.append(plan, batch_number)
        except BaseException as error:
            self._db.fail(f"an entry file could not be written: {error}")
            if isinstance(error, OSError):
                raise StorageFailed(f"writing to {self._db.directory} failed: {error}") from error
            raise

    def read(self, first: int, count: int, size_max: int | None = None) -> list[Entry]:
        """At most `count` entries from index `first` on; fewer at the end of the log.

        `size_max` limits the bytes of their commands, but one entry is always returned. Raises
        LookupError if `first` is below `first_index`, DataDamaged and StorageFailed.
        """
        if first < self.first_index or first < 1:
            raise LookupError(
                f"entry {first} is not in the log, which starts at {self.first_index}"
            )
        stop = min(first + count, self.last_index + 1)
        entries: list[Entry] = []
        size = 0
        if stop <= first:
            return entries
        expected = first
        for key, record in self._db.iterate(entry_key(first), entry_key(stop)):
            index = entry_index(key)
            if index != expected:
                break
            try:
                command = read_command(self._db, record)
            except DataDamaged:
                if index < self.first_index:
                    break  # another thread has dropped the entry, and deleted its file
                raise
            size += ENTRY_HEAD_SIZE + len(command)
            if size_max is not None and size > size_max and entries:
                return entries
            entries.append((index, entry_term(record), command))
            expected += 1
        if expected < min(stop, self.last_index + 1):
            if expected < self.first_index:
                raise LookupError(f"entry {expected} was dropped while it was read")
            raise DataDamaged(self._db.directory, f"entry {expected} is missing")
        return entries

    def _term_on_disk(self, index: int) -> int:
        """The term of entry `index`; 0 for index 0."""
        if index == 0:
            return 0
        record = self._db.get(entry_key(index))
        if record is None:
            raise DataDamaged(self._db.directory, f"entry {index} is missing")
        return entry_term(record)

    @property
    def lowest_index(self) -> int:
        """The oldest entry on disk. Those before `first_index` are dropped, but not deleted yet."""
        return self._head.lowest

    def size(self) -> int:
        """Bytes of entries in tables and entry files, without those that are only in memory."""
        return self._db.approximate_size(entry_key(0), ENTRY_STOP) + self._files.size()

    def scrub(self) -> Iterator[Path]:
        """Check every table and entry file, one per step. Raises DataDamaged."""
        yield from self._db.scrub()
        yield from self._files.scrub()

    def close(self) -> None:
        """Sync the witness and close the log. A second call does nothing."""
        self._db.close()
        self._witness.close()


def _read_attestation(witness: Path) -> Attestation | None:
    try:
        return read_witness(witness)
    except OSError as error:
        raise StorageFailed(f"reading {witness} failed: {error}") from error


def _knows_of_data(witness: Path) -> bool:
    """Whether the log had data. An unreadable witness does not prove that it had none. A witness
    that knows only one batch comes from a crash while the log was being created."""
    attestation = _read_attestation(witness)
    return attestation.number > 1 if attestation is not None else is_there(witness)


def never_written(directory: Path, witness: Path) -> bool:
    """Whether the folder never had a log. Raises NewerFormat and StorageFailed."""
    return is_missing_or_empty(directory) and not _knows_of_data(witness)


def _log_gone(directory: Path, attestation: Attestation | None) -> DataDamaged:
    known = f", and its witness file records {attestation.number} batches" if attestation else ""
    return DataDamaged(directory, f"the log is missing{known}; it is not replaced by a new one")


def _mark_uncertain(database: OrderedStore, number: int, head: Head) -> tuple[int, Head]:
    """Mark, durably, that the log was opened without a witness, before there is a new one. The flag
    gets a new id, even if there was one: entries since then may be missing, too. The flag of a lost
    log gets a new id as well, because the leader must compare the end of this log again."""
    flags = {**head.flags, UNCERTAIN_FLAG: new_flag_id()}
    if NON_VOTING_FLAG in flags:
        flags[NON_VOTING_FLAG] = new_flag_id()
    marked = replace(head, flags=flags)
    record = encode_head(marked, encode_tail(marked.vote, marked.flags))
    database.write([(batch_key(number + 1), record)])
    return number + 1, marked
