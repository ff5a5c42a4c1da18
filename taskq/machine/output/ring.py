"""A ring: the latest of a row of numbered items, each with a label.

Items are stored together in blocks. The newest are the tail, which stands in the record of the
ring's owner, so that a small write changes one record. The ring drops whole blocks.

    block = [count, size, packed groups, overhead]      group = [label, items]

The overhead is the part of a size that encryption has added. Records leave it out if it is 0.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from taskq.limits import KIB, MIB
from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.primitives.packing import pack_array, unpack_array

# The tail becomes a block at this weight: its size, and `_ITEM_WEIGHT` for each item.
BLOCK_WEIGHT = 4 * KIB
_ITEM_WEIGHT: Final = 8
# What a record needs for an item beside its bytes.
_ITEM_SIZE: Final = 2
# Bounds the work of a `trim`: one large item may replace thousands of blocks of small encrypted
# ones. It is more than a write can add, so later calls catch up.
_TRIMMED_OVERHEAD_MAX: Final = MIB

Label = str | int
Item = bytes | None
Overhead = Callable[[Item], int]


class Ring:
    """Has the items after `dropped`, up to `last`. `size` counts their bytes and their labels."""

    __slots__ = (
        *("dropped", "last", "overhead", "prefix", "size"),
        *("tail", "tail_count", "tail_overhead", "tail_size"),
    )

    def __init__(self, prefix: bytes, fields: Sequence[Any] = ()) -> None:
        self.prefix = prefix
        fields = fields or (0, 0, 0, 0, 0, [])
        self.dropped: int = fields[0]
        self.last: int = fields[1]
        self.size: int = fields[2]
        self.tail_count: int = fields[3]
        self.tail_size: int = fields[4]
        self.tail: list[list[Any]] = fields[5]
        self.overhead: int = fields[6] if len(fields) > 6 else 0
        self.tail_overhead: int = fields[7] if len(fields) > 6 else 0

    @property
    def fields(self) -> list[Any]:
        """What its owner stores."""
        fields = [self.dropped, self.last, self.size, self.tail_count, self.tail_size, self.tail]
        return [*fields, self.overhead, self.tail_overhead] if self.overhead else fields

    @property
    def stored_size(self) -> int:
        """About how many bytes it takes in records."""
        return self.size + _ITEM_SIZE * (self.last - self.dropped)

    @property
    def has_blocks(self) -> bool:
        """Whether it has records of its own."""
        return self.dropped < self.last - self.tail_count

    def add(
        self, view: View, label: Label, items: Sequence[Item], overhead_of: Overhead | None = None
    ) -> None:
        """Gives items the next numbers."""
        for item in items:
            size = len(item) if item else 1
            overhead = 0 if overhead_of is None else overhead_of(item)
            if self.tail and self.tail[-1][0] == label:
                self.tail[-1][1].append(item)
            else:
                label_size = len(str(label).encode())
                if overhead and not self.tail:  # each block repeats it, and there are more blocks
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
                later = [self.tail_overhead] if self.tail_overhead else []
                block = pack(self.tail_count, self.tail_size, pack_array(self.tail), *later)
                view.create(self._key(self.last - self.tail_count), block)
                self.tail, self.tail_count, self.tail_size, self.tail_overhead = [], 0, 0, 0

    def trim(self, view: View, size_max: int) -> None:
        """Drops the oldest blocks until the ring is not larger than `size_max` and its overhead."""
        least = self.overhead - _TRIMMED_OVERHEAD_MAX
        while self.size - self.overhead > size_max and self.has_blocks and self.overhead > least:
            self.drop_block(view)

    def shrink(self, view: View, size_max: int) -> None:
        """Drops the oldest blocks until the ring is not larger than `size_max` in all."""
        while self.size > size_max and self.has_blocks:
            self.drop_block(view)

    def drop_block(self, view: View) -> int:
        """Drops the oldest block. Returns its size."""
        count, size, _, overhead = self._block(view, self.dropped)
        view.delete(self._key(self.dropped))
        self.dropped += count
        self.size -= size
        self.overhead -= overhead
        return size

    def items_after(self, view: View, after: int) -> Iterator[tuple[int, Any, Item]]:
        """Number, label and item of those that it has after a number. For questions."""
        after, sealed = max(after, self.dropped), self.last - self.tail_count
        number = min(after, sealed)
        if self.dropped < after < sealed:
            ((key, _),) = view.scan_back(self.prefix, self._key(after + 1), 1)
            number = keys.from_u64(key[len(self.prefix) :])
        while number < self.last:
            groups = self.tail if number == sealed else unpack_array(self._block(view, number)[2])
            for label, items in groups:
                for place in range(max(after - number, 0), len(items)):
                    yield number + place + 1, label, items[place]
                number += len(items)

    def _key(self, before: int) -> bytes:
        """The key of the block that follows a number."""
        return self.prefix + keys.u64(before)

    def _block(self, view: View, before: int) -> tuple[int, int, bytes, int]:
        record = view.get(self._key(before))
        assert record is not None, "a ring without one of its blocks"
        count, size, groups, *later = unpack(record)
        return count, size, groups, later[0] if later else 0
