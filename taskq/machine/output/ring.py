"""A stored, bounded sequence of numbered items, used for a task's output and for its log.

Each item has a *label*: the workflow step for output, or the attempt number for a log line.
Consecutive items with the same label are stored as one *group*, `[label, items]`.

The newest items form the *tail*. The ring's owner stores the tail in its own record, so a small
write changes only one record. A full tail becomes a *block*, which is a separate record. When the
ring is too large, its oldest blocks are dropped.

The *overhead* is the part of a size that is due to encryption. `trim` does not count it, so that an
encrypted ring keeps as much content as an unencrypted ring.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from taskq.limits import KIB, MIB
from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.primitives.packing import pack_array, unpack_array

# The tail becomes a block when its size, plus `_ITEM_WEIGHT` for each item, reaches this value.
BLOCK_WEIGHT = 4 * KIB
_ITEM_WEIGHT: Final = 8
# The estimated number of bytes that encoding adds to each item.
_ITEM_SIZE: Final = 2
# One call of `trim` stops after dropping this much overhead, which bounds its work. Blocks of tiny
# encrypted items have little content, so one large item could displace thousands of them. Later
# calls of `trim` catch up, because every write adds less overhead than this.
_TRIMMED_OVERHEAD_MAX: Final = MIB

Label = str | int
Item = bytes | None
# A function that returns the overhead of an item.
Overhead = Callable[[Item], int]


class _StoredBlock(NamedTuple):
    """The record of a block."""

    item_count: int
    size: int
    packed_groups: bytes
    overhead: int = 0  # Omitted from the record if it is 0.


class Ring:
    """Contains the items with the numbers from `dropped + 1` to `last`."""

    __slots__ = (
        "dropped",
        "last",
        "overhead",
        "prefix",
        "size",
        "tail",
        "tail_count",
        "tail_overhead",
        "tail_size",
    )

    def __init__(self, prefix: bytes, fields: Sequence[Any] = ()) -> None:
        """Restores a ring from its stored `fields`, or creates an empty ring."""
        self.prefix = prefix  # The key prefix of the blocks.
        fields = fields or (0, 0, 0, 0, 0, [])
        self.dropped: int = fields[0]  # The number of items that have been dropped.
        self.last: int = fields[1]  # The number of the newest item. The first item has number 1.
        self.size: int = fields[2]  # The bytes of all items and labels, including the tail.
        self.tail_count: int = fields[3]  # The number of items in the tail.
        self.tail_size: int = fields[4]
        self.tail: list[list[Any]] = fields[5]  # The groups of the tail.
        self.overhead = 0
        self.tail_overhead = 0
        # The two overhead fields are stored only if the ring has any overhead.
        if len(fields) > 6:
            self.overhead, self.tail_overhead = fields[6:8]

    @property
    def fields(self) -> list[object]:
        """The values that the ring's owner must store."""
        fields = [self.dropped, self.last, self.size, self.tail_count, self.tail_size, self.tail]
        if self.overhead:
            fields += [self.overhead, self.tail_overhead]
        return fields

    @property
    def stored_size(self) -> int:
        """The estimated size of the ring in storage."""
        return self.size + _ITEM_SIZE * (self.last - self.dropped)

    @property
    def has_blocks(self) -> bool:
        """Whether any items are stored outside the tail."""
        return self.dropped < self.last - self.tail_count

    def add(
        self, view: View, label: Label, items: Sequence[Item], overhead_of: Overhead | None = None
    ) -> None:
        """Appends items under a label, and writes a block whenever the tail is full."""
        for item in items:
            size = len(item) if item else 1  # None and empty bytes are markers, and count as 1.
            overhead = 0 if overhead_of is None else overhead_of(item)
            if self.tail and self.tail[-1][0] == label:  # The item continues the last group.
                _, group_items = self.tail[-1]
                group_items.append(item)
            else:
                label_size = len(str(label).encode())
                starts_encrypted_block = overhead and not self.tail
                if starts_encrypted_block:
                    # Each new block repeats the label. Encryption causes extra blocks, so the
                    # repeated label counts as overhead, too.
                    overhead += label_size
                self.tail.append([label, [item]])
                size += label_size
            self.last += 1
            self.size += size
            self.tail_count += 1
            self.tail_size += size
            self.overhead += overhead
            self.tail_overhead += overhead
            if self.tail_size + _ITEM_WEIGHT * self.tail_count >= BLOCK_WEIGHT:
                self._store_tail(view)

    def _store_tail(self, view: View) -> None:
        """Writes the tail as a `_StoredBlock`, and starts an empty tail."""
        optional = [self.tail_overhead] if self.tail_overhead else []
        record = pack(self.tail_count, self.tail_size, pack_array(self.tail), *optional)
        view.create(self._key(self.last - self.tail_count), record)
        self.tail = []
        self.tail_count = 0
        self.tail_size = 0
        self.tail_overhead = 0

    def trim(self, view: View, size_max: int) -> None:
        """Drops the oldest blocks until the size, excluding overhead, is at most `size_max`."""
        overhead_before = self.overhead
        while self.size - self.overhead > size_max and self.has_blocks:
            if overhead_before - self.overhead >= _TRIMMED_OVERHEAD_MAX:
                break
            self.drop_block(view)

    def shrink(self, view: View, size_max: int) -> None:
        """Drops the oldest blocks until the size, including overhead, is at most `size_max`."""
        while self.size > size_max and self.has_blocks:
            self.drop_block(view)

    def drop_block(self, view: View) -> int:
        """Drops the oldest block, and returns its size."""
        block = self._block(view, self.dropped)
        view.delete(self._key(self.dropped))
        self.dropped += block.item_count
        self.size -= block.size
        self.overhead -= block.overhead
        return block.size

    def items_after(self, view: View, after: int) -> Iterator[tuple[int, Any, Item]]:
        """Yields (number, label, item) for the items after number `after`. Used by queries."""
        after = max(after, self.dropped)
        before_tail = self.last - self.tail_count
        # `number` is always the number of the item just before the next group to read.
        number = min(after, before_tail)
        if self.dropped < after < before_tail:
            # Start at the block that contains the first requested item. A block's key is the number
            # before its first item, so this is the last block with a key up to `after`.
            exclusive_end = self._key(after + 1)
            key, _ = view.scan_back(self.prefix, exclusive_end, 1)[0]
            number = keys.from_u64(key[len(self.prefix) :])
        while number < self.last:
            if number == before_tail:
                groups = self.tail
            else:
                groups = unpack_array(self._block(view, number).packed_groups)
            for label, items in groups:
                skipped_count = max(after - number, 0)
                for index in range(skipped_count, len(items)):
                    yield number + index + 1, label, items[index]
                number += len(items)

    def _key(self, before: int) -> bytes:
        """Returns the key of the block whose first item has the number `before + 1`."""
        return self.prefix + keys.u64(before)

    def _block(self, view: View, before: int) -> _StoredBlock:
        record = view.get(self._key(before))
        assert record is not None, "a ring without one of its blocks"
        return _StoredBlock(*unpack(record))
