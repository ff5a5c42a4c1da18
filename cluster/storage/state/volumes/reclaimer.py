"""Gives the disk space of deleted payloads back (rule L7 in `cluster/DESIGN.md`).

A volume is *wasteful* if it is more than a quarter larger than its live values. A pass writes the
values of such volumes again, which moves them to the current volume. It then deletes the volumes
that have become unused.

A queue that drains empties its volumes by itself, so a pass spares the volumes that have lost
values since the previous pass.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Protocol

from cluster.storage.errors import StorageFailed
from cluster.storage.leveldb.compaction import FREE_SIZE_MIN, MERGE_SIZE, Compactor
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.state.volumes.keeper import VolumeLimits, Volumes
from cluster.storage.state.volumes.records import Volume
from cluster.storage.state.volumes.scan import STEP_SIZE, FoundValue, PointerScan

# A volume that is this many times as large as its values is cheap to empty, and is never spared.
SPARSE_FACTOR = 16
# Volumes that are spared may always waste the size of this many full volumes.
SPARED_VOLUME_COUNT = 2
# Unused volumes do not wait for a pass once they have the size of this many full volumes.
UNUSED_VOLUME_COUNT = 4
# Unused volumes, and the copies of moved values, should each take at most this share of free space.
FREE_SHARE = 1 / 16


class Writer(Protocol):
    """The writes that a pass needs. `StateStore` implements them, and documents each."""

    def close_volumes(self, numbers: Sequence[int]) -> None: ...
    def move_values(self, values: Sequence[FoundValue]) -> None: ...
    def has_open_export(self) -> bool: ...


class Reclaimer:
    """Empties and deletes the volumes of one state. One thread at a time may run its steps."""

    def __init__(
        self,
        database: OrderedStore,
        volumes: Volumes,
        scan: PointerScan,
        compactor: Compactor,
        writer: Writer,
    ) -> None:
        self._db = database
        self._volumes = volumes
        self._scan = scan
        self._compactor = compactor
        self._writer = writer
        self._at_last_pass = volumes.in_use  # the volumes as the previous pass found them

    def wants_deletion(self, free_size: int) -> bool:
        """Returns whether unused volumes take too much space to wait for the next pass."""
        size_max = UNUSED_VOLUME_COUNT * self._volumes.limits.full_size
        return self._volumes.unused_size() > min(size_max, free_size * FREE_SHARE)

    def move_size(self) -> int:
        """Returns how many free bytes are enough to empty any one volume."""
        live_sizes = (volume.live_size for volume in self._volumes.in_use.values())
        return _space_to_move(max(live_sizes, default=0))

    def deletion_steps(self, free: Callable[[], int]) -> Iterator[None]:
        """Deletes the unused volumes, and yields after each. Raises as `steps` does."""
        numbers = sorted(self._volumes.deletable())
        if not numbers:
            return
        # Damage to a write-ahead file cuts the state back to an older batch, which may point to
        # these volumes. No cut goes back beyond a flush. If the disk is too full for the flush, the
        # space matters more: opening the state would notice the missing volumes.
        with suppress(StorageFailed):
            self._compactor.flush(free)
        for number in numbers:
            self._db.check_writable()
            try:
                self._volumes.delete(number)
            except OSError as error:
                problem = f"deleting a volume in {self._db.directory} failed: {error}"
                raise StorageFailed(problem) from error
            yield

    def steps(self, free: Callable[[], int], *, is_urgent: bool) -> Iterator[None]:
        """Runs one pass, and yields after each blocking step.

        `free` returns the number of free bytes on the disk. With `is_urgent`, no volume is spared.
        Raises StorageFailed if the disk fails, and DataDamaged if a value is damaged.
        """
        volumes = self._volumes.in_use
        earlier = volumes if is_urgent else self._at_last_pass
        self._at_last_pass = volumes
        waiting = choose_volumes(volumes, earlier, self._volumes.limits)
        yield from self._replace(volumes, waiting, free, reserve_size=0)

    def erasure_steps(self, free: Callable[[], int], reserve_size: int) -> Iterator[None]:
        """Empties every volume that has a deleted value, and leaves `reserve_size` bytes free.

        Raises as `steps` does, and also raises StorageFailed if such a volume remains in use.
        """
        volumes = self._volumes.in_use
        numbers = [number for number, volume in volumes.items() if volume.waste]
        numbers.sort(key=lambda number: volumes[number].live_size)
        yield from self._replace(volumes, numbers, free, reserve_size)
        if not self._volumes.in_use.keys().isdisjoint(numbers):
            raise StorageFailed(
                f"the volumes in {self._db.directory} cannot be rewritten during a backup or a"
                " snapshot, or without free space above the reserve"
            )

    def _replace(
        self,
        volumes: Mapping[int, Volume],
        waiting: list[int],
        free: Callable[[], int],
        reserve_size: int,
    ) -> Iterator[None]:
        """Empties and deletes the volumes `waiting` in their order, for as long as that works."""

        def spare() -> int:
            return free() - reserve_size

        yield from self.deletion_steps(free)
        # An export keeps the old volumes on disk, so moving their values would only take space.
        while waiting and not self._writer.has_open_export():
            count = _fitting_count([volumes[number].live_size for number in waiting], spare())
            if not count:
                return
            yield from self._empty(waiting[:count], spare)
            yield from self.deletion_steps(free)
            waiting = waiting[count:]

    def _empty(self, numbers: list[int], free: Callable[[], int]) -> Iterator[None]:
        """Moves all values out of these volumes, unless an export begins or the disk fills up."""
        self._writer.close_volumes(numbers)
        values: list[FoundValue] = []
        left = self._volumes.in_use.keys() & numbers
        if not left:
            return
        for found in self._scan.steps(left):
            values += found
            # Each move is a synced batch, so collect the values of several steps.
            if _size_of(values) >= STEP_SIZE:
                if not self._move(values, free):
                    return
                values = []
            yield
        self._move(values, free)

    def _move(self, values: list[FoundValue], free: Callable[[], int]) -> bool:
        """Moves values if that is still worthwhile and possible. Returns whether it was."""
        if self._writer.has_open_export() or free() < _size_of(values) + FREE_SIZE_MIN:
            return False
        self._writer.move_values(values)
        return True


def choose_volumes(
    volumes: Mapping[int, Volume], earlier: Mapping[int, Volume], limits: VolumeLimits
) -> list[int]:
    """Returns the numbers of the volumes to empty, beginning with the one that has least to move.

    A wasteful volume is spared if it wastes more than it did in `earlier`. The spared volumes
    together may waste a quarter of all live bytes, and at least `SPARED_VOLUME_COUNT` volumes.
    """
    live_size = sum(volume.live_size for volume in volumes.values())
    allowance = max(live_size // 4, SPARED_VOLUME_COUNT * limits.full_size)
    chosen = []
    # The fullest volumes are the most expensive to empty, so they use the allowance first.
    for number in sorted(volumes, key=lambda number: volumes[number].live_size, reverse=True):
        volume = volumes[number]
        if volume.waste <= max(volume.live_size // 4, limits.tolerated_waste):
            continue
        is_draining = volume.waste > earlier.get(number, Volume()).waste
        is_sparse = volume.file_size >= SPARSE_FACTOR * volume.live_size
        if is_draining and not is_sparse and volume.waste <= allowance:
            allowance -= volume.waste
        else:
            chosen.append(number)
    return chosen[::-1]


def _fitting_count(live_sizes: list[int], free_size: int) -> int:
    """Returns how many of the first volumes to empty together, given their live sizes.

    One scan serves all of them, but none of them may be deleted before that scan ends.
    """
    if _space_to_move(live_sizes[0]) > free_size:
        return 0
    count = 1
    total = live_sizes[0]
    for size in live_sizes[1:]:
        total += size
        if total > free_size * FREE_SHARE:
            break
        count += 1
    return count


def _space_to_move(live_size: int) -> int:
    """Returns the free bytes that moving values needs, with a margin for other writes."""
    return live_size + min(live_size, MERGE_SIZE)


def _size_of(values: list[FoundValue]) -> int:
    return sum(len(found.value) for found in values)
