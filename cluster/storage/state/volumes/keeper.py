"""Appends the large payloads of each batch to a volume, and counts what each volume still holds.

The records in LevelDB decide what belongs to the state. A value is synced before the batch with its
pointer is written. A volume is deleted only after the batch that removes its last pointer. So a
crash may leave unused bytes, but never a pointer to missing bytes.

    current  --- is full, or is to be emptied -->  closed  --- has no pointer -->  unused

One thread at a time may call `writing` and `close_current`. Any thread may call the rest.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from cluster.storage.errors import StorageFailed
from cluster.storage.folder.held_folder import TABLES_SECS
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.state.state_records import DATA
from cluster.storage.state.volumes.pins import Pins
from cluster.storage.state.volumes.records import (
    Pointer,
    Volume,
    checksum_of,
    pointer_in,
    volume_key,
)
from taskq.limits import KIB, MIB

# The most pointers that are remembered in memory. They take about 4 MiB.
REMEMBERED_COUNT_MAX = 16_384
# Values are joined into writes of about this size. Each write has to regain the interpreter lock.
_WRITE_SIZE = MIB

# Returns the record of each database key, or None for a key that is absent.
ReadRecords = Callable[[Sequence[bytes]], list[bytes | None]]


class VolumeLimits(NamedTuple):
    """The sizes that govern volumes, in bytes. The simulator and tests use smaller ones."""

    # A smaller value stays in LevelDB. Unless it waits long, a volume would cost more CPU time.
    value_size_min: int = 2 * KIB
    # A volume of this size gets no more values.
    full_size: int = 64 * MIB
    # A volume may always waste this much, as a slice of LevelDB's keys may (`compaction.py`).
    tolerated_waste: int = 256 * KIB


class Placement(NamedTuple):
    """What a batch must store so that its values are found in the volumes."""

    pointers: dict[bytes, bytes]  # the record to store instead of a value, by the state's key
    records: dict[bytes, bytes | None]  # the volumes' records by database key; None deletes one
    has_volumes: bool  # whether the state has any pointer after the batch


class _Unused(NamedTuple):
    """A volume that is still on disk, although no pointer leads to it."""

    file_size: int
    since: int  # the `Pins.batch_count` from which on no pointer leads to it


class Volumes:
    """The volumes of an open state.

    - `stored`: the result of `load_volumes`.
    - `read_records`: reads the records that a batch is about to replace.
    """

    def __init__(
        self, database: OrderedStore, stored: dict[int, Volume], read_records: ReadRecords
    ) -> None:
        self._db = database
        self._files = database.volume_files
        self._read_records = read_records
        self.limits = VolumeLimits()
        self.pins = Pins()
        # The volumes with pointers, and the current volume. The dictionary is replaced instead of
        # changed, because other threads read it.
        self.in_use = stored
        self._unused: dict[int, _Unused] = {}
        # The volume that gets the next value. A state that is opened again starts a new volume,
        # because the previous one may end with a torn write.
        self._current: int | None = None
        self.newest = max(stored, default=0)  # the highest number that a volume has had
        # Pointers by the state's key. While it has all of them, a batch needs no reads.
        self._remembered: dict[bytes, Pointer] = {}
        self._pointer_count = sum(volume.pointer_count for volume in stored.values())
        self._next_file_check_at = 0.0

    def delete_unrecorded(self) -> None:
        """Deletes any files without a record. Raises StorageFailed.

        That is safe only directly after opening a database, which moves its batches into tables.
        """
        try:
            for number in sorted(self._files.numbers() - self.in_use.keys()):
                self._files.remove(number)
        except OSError as error:
            raise StorageFailed(f"opening {self._db.directory} failed: {error}") from error

    def live_size(self) -> int:
        """Returns the total size of the values to which pointers lead."""
        return sum(volume.live_size for volume in self.in_use.values())

    def unused_size(self) -> int:
        """Returns the size of the unused volumes that no reader needs."""
        return sum(self.deletable().values())

    def disk_size(self) -> int:
        """Returns the size of all volumes on disk."""
        used_size = sum(volume.file_size for volume in self.in_use.values())
        return used_size + sum(volume.file_size for volume in self._unused.copy().values())

    @contextmanager
    def writing(
        self, payloads: Mapping[bytes, bytes | None], families: Sequence[bytes]
    ) -> Iterator[Placement]:
        """Syncs the large values of a batch, which the caller writes inside the `with` block.

        `payloads` are the batch's changes of payloads. Only those in `families` go into a volume.
        Raises StorageFailed or DataDamaged. After any error, even in the block, the database
        accepts no more writes.
        """
        self._db.check_writable()
        try:
            changed = self._subtract(self._take_pointers(payloads))
            pointers = self._append(self._large_values(payloads, families), changed)
            self._check_none_deleted()
            records = {
                volume_key(number): volume.encode() if volume.pointer_count else None
                for number, volume in changed.items()
            }
            yield Placement(pointers, records, has_volumes=self._pointer_count > 0)
            self._note_written(changed)
        except BaseException as error:
            self._db.fail(str(error) or type(error).__name__)
            if isinstance(error, OSError):
                raise StorageFailed(f"writing to {self._db.directory} failed: {error}") from error
            raise

    def _take_pointers(self, payloads: Mapping[bytes, object]) -> list[Pointer]:
        """Returns the pointers that these keys have now, and forgets them."""
        remembered = self._remembered
        unknown = []
        if len(remembered) < self._pointer_count:
            unknown = [key for key in payloads if key not in remembered]
        pointers = [remembered.pop(key) for key in payloads if key in remembered]
        records = self._read_records([DATA + key for key in unknown])
        for key, record in zip(unknown, records, strict=True):
            pointer = None if record is None else pointer_in(key, record)
            if pointer is not None:
                pointers.append(pointer)
        self._pointer_count -= len(pointers)
        return pointers

    def _subtract(self, pointers: list[Pointer]) -> dict[int, Volume]:
        """Returns the volumes that these pointers lead to, as they are without the pointers."""
        counts = Counter(pointer.volume for pointer in pointers)
        sizes = dict.fromkeys(counts, 0)
        for pointer in pointers:
            sizes[pointer.volume] += pointer.size
        changed = {}
        for number, count in counts.items():
            volume = self.in_use[number]
            changed[number] = volume._replace(
                live_size=volume.live_size - sizes[number],
                pointer_count=volume.pointer_count - count,
            )
        return changed

    def _large_values(
        self, payloads: Mapping[bytes, bytes | None], families: Sequence[bytes]
    ) -> dict[bytes, bytes]:
        """Selects the values that go into a volume."""
        size_min = self.limits.value_size_min
        large = {}
        for key, value in payloads.items():
            if value is None:
                continue
            is_large = len(value) >= size_min and key[:1] in families
            # A value that looks like a pointer cannot be stored as it is.
            if is_large or pointer_in(key, value) is not None:
                large[key] = value
        return large

    def _append(self, values: dict[bytes, bytes], changed: dict[int, Volume]) -> dict[bytes, bytes]:
        """Syncs values to the current volume, and adds it to `changed`. Returns their pointers."""
        if not values:
            return {}
        number = self._volume_with_room()
        volume = changed.get(number, self.in_use[number])
        offset = volume.size
        records = {}
        for key, value in values.items():
            pointer = Pointer(number, offset, len(value), checksum_of(value))
            records[key] = pointer.encode()
            offset += len(value)
            if len(self._remembered) < REMEMBERED_COUNT_MAX:
                self._remembered[key] = pointer
        self._files.append(_joined(values))
        # Writing to an open file succeeds even after it was deleted or truncated.
        if self._files.size(number) != offset:
            raise StorageFailed(f"{self._files.path(number)} was changed while it was in use")
        self._pointer_count += len(values)
        changed[number] = Volume(
            size=offset,
            live_size=volume.live_size + offset - volume.size,
            pointer_count=volume.pointer_count + len(values),
        )
        return records

    def _volume_with_room(self) -> int:
        """Returns the number of the current volume, after starting a new one if necessary."""
        if self._current is not None and self.in_use[self._current].size < self.limits.full_size:
            return self._current
        self.newest += 1
        self._files.create(self.newest)
        self._current = self.newest
        self.in_use = {**self.in_use, self.newest: Volume()}
        return self.newest

    def _check_none_deleted(self) -> None:
        """Raises StorageFailed if a volume is missing. It looks as seldom as for missing tables."""
        now = self._db.clock()
        if not self.in_use or now < self._next_file_check_at:
            return
        self._next_file_check_at = now + TABLES_SECS
        missing = self.in_use.keys() - self._files.numbers()
        if missing:
            raise StorageFailed(f"{self._files.path(min(missing))} was deleted while it was in use")

    def _note_written(self, changed: dict[int, Volume]) -> None:
        self.pins.batch_count += 1
        if changed:
            self._set_in_use({**self.in_use, **changed})

    def _set_in_use(self, volumes: dict[int, Volume]) -> None:
        """Replaces `in_use`. The closed volumes without pointers become unused."""
        in_use = {}
        for number, volume in volumes.items():
            if volume.pointer_count or number == self._current:
                in_use[number] = volume
            else:
                self._unused[number] = _Unused(volume.file_size, self.pins.batch_count)
        self.in_use = in_use

    def close_current(self, numbers: Sequence[int]) -> None:
        """Closes the current volume if it is among `numbers`. Raises OSError."""
        if self._current in numbers:
            self._current = None
            self._set_in_use(self.in_use)
            self._files.close()  # a deleted file keeps its disk space as long as it is open

    def deletable(self) -> dict[int, int]:
        """Returns the sizes of the unused volumes that no reader needs, by number."""
        return {
            number: volume.file_size
            for number, volume in self._unused.copy().items()
            if not self.pins.protect(number, volume.since)
        }

    def delete(self, number: int) -> None:
        """Deletes a volume that `deletable` has returned, if it still exists. Raises OSError."""
        self._files.remove(number)
        self._unused.pop(number, None)


def _joined(values: Mapping[bytes, bytes]) -> Iterator[bytes]:
    """Yields the concatenation of the values, in parts of about `_WRITE_SIZE` bytes."""
    group = []
    size = 0
    for value in values.values():
        group.append(value)
        size += len(value)
        if size >= _WRITE_SIZE:
            yield b"".join(group)
            group = []
            size = 0
    yield b"".join(group)
