"""Stores a node's Raft log in LevelDB: its entries, term, vote, commit index and flags.

The replication driver owns the `LogStore`. One thread writes a batch at a time, while another
thread may read. When `write` returns, the batch is durable and may be acknowledged.

Batches are numbered, and each stores a `Head` with the log's metadata. A separate file, the
witness, records the number of the last synced batch. Its content is called an `Attestation`.
Comparing the log with the witness reveals whether the log has lost its end.
"""

import enum
import secrets
from collections.abc import Iterator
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
from cluster.storage.leveldb.batches import FENCE, Batches, batch_key, check_same_batch
from cluster.storage.leveldb.compaction import Compactor
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.leveldb.opening import Condition, check_folder, create_whole, open_folder
from cluster.storage.log.entry_files import LARGE_COMMAND_SIZE, EntryFiles, read_command
from cluster.storage.log.flags import UNCERTAIN_FLAG, with_uncertain_end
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
    """The condition of the log when it was opened."""

    INTACT = "intact"
    TORN_TAIL = "torn tail"  # a batch that was never acknowledged was cut off
    UNCERTAIN = "uncertain"  # the witness was unreadable, so acknowledged batches may be missing


@dataclass(frozen=True, slots=True)
class CheckedLog:
    """A log that was checked and is not open yet."""

    condition: Condition  # the result of examining LevelDB's files
    number: int  # the number of the last batch
    head: Head
    witness: Path
    attestation: Attestation | None  # None if the witness is missing or unreadable


class MembersNote(Protocol):
    """Remembers the index and term of the newest log entry that lists the cluster's members.

    The two numbers are stored in a separate file, so the node can notice if the log loses that
    entry. `DataDirectory` implements this interface.
    """

    @property
    def members(self) -> tuple[int, int]: ...

    def note_members(self, members: tuple[int, int]) -> None: ...


class LogStore:
    """An open Raft log.

    The attributes `first_index`, `last_index`, `term`, `vote`, `commit_index` and `flags` reflect
    the last write. The first two are 0 if the log is empty. `commit_index` is only a lower bound.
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
        # The encoded vote and flags, with which each head's record ends. They rarely change.
        self._tail = encode_tail(head.vote, head.flags)
        self._last_term = self._term_on_disk(head.last)
        try:
            self._files = EntryFiles(database)
        except OSError as error:
            raise StorageFailed(f"opening {database.directory} failed: {error}") from error
        self.large_command_size = LARGE_COMMAND_SIZE
        self.compactor = Compactor(database)
        self.opened = opened
        self.note = note
        self._adopt(head)

    @classmethod
    def create(cls, directory: Path, witness: Path, flags: dict[str, int] | None = None) -> None:
        """Creates an empty log and its witness.

        `flags` are stored in the first batch, so that a crash cannot leave a log without them.
        Raises DataDamaged if there is or was a log with data, and StorageFailed if writing fails.
        """
        if _witness_shows_data(witness):
            raise _missing_log_error(directory, _read_attestation(witness))
        log_id = secrets.randbits(63) + 1  # never 0
        head = Head(log_id=log_id, flags=dict(flags or {}))
        record = encode_head(head, encode_tail(head.vote, head.flags))
        try:
            # Create the witness first, because a log without a witness counts as uncertain.
            create_witness(witness, head.log_id, number=1)
        except OSError as error:
            raise StorageFailed(f"creating {witness} failed: {error}") from error
        # `FENCE` is an empty record that every database has. It speeds up finding the last batch.
        create_whole(directory, lambda database: database.write([(batch_key(1), record), FENCE]))

    @classmethod
    def open(cls, directory: Path, witness: Path, *, create: bool = True) -> LogStore:
        """Checks the whole log, and then opens it.

        With `create`, a missing or empty folder becomes an empty log, unless the witness shows that
        there was data. Raises DataDamaged, NewerFormat or StorageFailed. A refused log is left
        unchanged.
        """
        if create and is_missing_or_empty(directory):
            cls.create(directory, witness)
        return cls.open_checked(cls.check(directory, witness))

    @classmethod
    def check(cls, directory: Path, witness: Path, recovery: Recovery | None = None) -> CheckedLog:
        """Checks the log without changing it. Raises the errors of `open`."""
        attestation = _read_attestation(witness)
        if is_missing_or_empty(directory):
            raise _missing_log_error(directory, attestation)
        results: list[tuple[int, Head]] = []  # carries the result out of `verify`

        def verify(database: OrderedStore, condition: Condition) -> None:
            number, head = check_log(database, recovery)
            results.append((number, head))
            try:
                check_witness(database, number, head, attestation)
            except DataDamaged as damage:
                # Add the file and the offset at which the readable data ends.
                path, offset = condition.end()
                raise DataDamaged(path, damage.problem, offset=offset) from damage

        condition = check_folder(directory, verify)
        number, head = results[0]
        return CheckedLog(condition, number, head, witness, attestation)

    @classmethod
    def open_checked(cls, checked: CheckedLog, note: MembersNote | None = None) -> LogStore:
        """Opens a log that `check` has accepted, and repairs its witness. Raises StorageFailed."""
        witness = checked.witness
        database = open_folder(checked.condition)
        try:
            number, head = read_head(database)
            check_same_batch(database, number, checked.number)
            opened = Opened.TORN_TAIL if checked.condition.cuts else Opened.INTACT
            if checked.attestation is None:
                number, head = _mark_uncertain(database, number, head)
                if is_there(witness):
                    set_aside(witness)
                create_witness(witness, head.log_id, number)
            elif lacks_slot(witness):  # one of the two copies in the witness file is damaged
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
        """Makes `head` the current head, and copies its fields to the public attributes."""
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
        """Applies `batch` in one synced write, and then updates the witness.

        Raises ValueError, without writing, if the batch would break the log's order. Raises
        StorageFailed if the write fails. The batch must then not be acknowledged, and the store
        refuses further writes.
        """
        # Each write also deletes the heads of a few old batches. `floor` is the number of the
        # oldest batch that keeps its head.
        old_batch_keys = self._batches.next_drops()
        floor = self._head.floor + len(old_batch_keys)
        plan = plan_batch(
            self._head, self._last_term, batch, floor, self._term_on_disk, self.large_command_size
        )
        head = plan.head
        if head.vote != self._head.vote or head.flags != self._head.flags:
            self._tail = encode_tail(head.vote, head.flags)
        number = self._batches.number + 1
        plan.puts.append((batch_key(number), encode_head(head, self._tail)))
        if batch.members is not None and self.note is not None:
            self.note.note_members(batch.members)
        if batch.rebase is not None or batch.truncate_from is not None:
            # Readers in other threads must not read entries that are about to be deleted.
            first_deleted = batch.truncate_from or 1  # a rebase replaces all entries
            self.last_index = min(self.last_index, first_deleted - 1)
            self._files.truncate_from(first_deleted)
        if plan.large_entries and not self.failed:  # if it has failed, `_db.write` raises below
            self._write_large_entries(plan, number)
        unused_files = self._files.drop_unused(plan)
        self._db.write(plan.puts, old_batch_keys + plan.deletes)
        try:
            self._witness.write(number)
        except OSError as error:
            self._db.fail(f"its witness could not be written: {error}")
            raise StorageFailed(f"writing the witness failed: {error}") from error
        self._batches.written(len(old_batch_keys), plan.size + RECORD_OVERHEAD * len(plan.puts))
        self._last_term = plan.last_term
        self._adopt(head)
        if unused_files:
            with suppress(OSError):  # the next opening deletes them
                self._files.remove(unused_files)

    def _write_large_entries(self, plan: Plan, batch_number: int) -> None:
        """Syncs the plan's large commands. After a failure, the log accepts no more writes."""
        try:
            self._files.append(plan, batch_number)
        except BaseException as error:
            self._db.fail(f"an entry file could not be written: {error}")
            if isinstance(error, OSError):
                raise StorageFailed(f"writing to {self._db.directory} failed: {error}") from error
            raise

    def end_entry_file(self) -> None:
        """Makes the next large command start a new file. Any thread may call this."""
        self._files.wants_new_file = True

    def read(self, first: int, count: int, size_max: int | None = None) -> list[Entry]:
        """Returns up to `count` entries, starting at the index `first`.

        `size_max` limits their total size, but the first entry is returned regardless. Raises
        LookupError if `first` is below `first_index`. May also raise DataDamaged or StorageFailed.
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
            exceeds_limit = size_max is not None and size > size_max
            if exceeds_limit and entries:
                return entries
            entries.append((index, entry_term(record), command))
            expected += 1
        # Check whether the loop ended early. `last_index` is read again, because another thread may
        # have truncated the log meanwhile.
        if expected < min(stop, self.last_index + 1):
            if expected < self.first_index:
                raise LookupError(f"entry {expected} was dropped while it was read")
            raise DataDamaged(self._db.directory, f"entry {expected} is missing")
        return entries

    def _term_on_disk(self, index: int) -> int:
        """Returns the term of the entry at `index`, or 0 for index 0."""
        if index == 0:
            return 0
        record = self._db.get(entry_key(index))
        if record is None:
            raise DataDamaged(self._db.directory, f"entry {index} is missing")
        return entry_term(record)

    @property
    def lowest_index(self) -> int:
        """The index of the oldest entry on disk. Entries below `first_index` await deletion."""
        return self._head.lowest

    def size(self) -> int:
        """Estimates the entries' size on disk, ignoring entries still in LevelDB's write buffer."""
        return self._db.approximate_size(entry_key(0), ENTRY_STOP) + self._files.size()

    def scrub(self) -> Iterator[Path]:
        """Verifies the log's checksums, and yields after each file. Raises DataDamaged."""
        yield from self._db.scrub()
        yield from self._files.scrub()

    def close(self) -> None:
        """Closes the log and syncs the witness. A second call does nothing."""
        self._db.close()
        with suppress(OSError):  # the witness may lag behind the log, as after a power cut
            self._witness.close()


def _read_attestation(witness: Path) -> Attestation | None:
    try:
        return read_witness(witness)
    except OSError as error:
        raise StorageFailed(f"reading {witness} failed: {error}") from error


def _witness_shows_data(witness: Path) -> bool:
    """Returns whether the witness suggests that the log once had data."""
    attestation = _read_attestation(witness)
    if attestation is None:
        return is_there(witness)  # an unreadable witness may have recorded data
    return attestation.number > 1  # batch 1 only creates the empty log


def never_written(directory: Path, witness: Path) -> bool:
    """Returns whether there has never been a log here. Raises NewerFormat or StorageFailed."""
    return is_missing_or_empty(directory) and not _witness_shows_data(witness)


def _missing_log_error(directory: Path, attestation: Attestation | None) -> DataDamaged:
    known = f", and its witness file records {attestation.number} batches" if attestation else ""
    return DataDamaged(directory, f"the log is missing{known}; it is not replaced by a new one")


def _mark_uncertain(database: OrderedStore, number: int, head: Head) -> tuple[int, Head]:
    """Durably flags a log that has no readable witness. Returns the new batch number and head.

    Call this before creating a new witness. Otherwise a crash in between would leave a log that
    looks intact.
    """
    marked = replace(head, flags=with_uncertain_end(head.flags))
    record = encode_head(marked, encode_tail(marked.vote, marked.flags))
    database.write([(batch_key(number + 1), record)])
    return number + 1, marked
