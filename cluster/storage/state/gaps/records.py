"""The records of gaps. They are in the batch that changes the state, but no part of the state.

    g         number of the last batch (8 bytes), series (8), whether all gaps were searched for (1)
    h + low   series (8), then msgpack [high, [[key, deleted keys], ...]]

A version that does not know these records writes batches without them. Then `g` has an old number,
and no record is valid: a new series begins, named after the present batch.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping

from cluster.storage.errors import DataDamaged
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.state.gaps.known import Gap, Gaps
from taskq.primitives.packing import pack_array, unpack_array

HEAD, GAP, STOP = b"g", b"h", b"i"
_HEAD = struct.Struct(">QQ?")


class GapRecords:
    """`is_surveyed`: whether no version without gaps has written since the state was searched."""

    def __init__(self, number: int) -> None:
        """`number`: of the last batch. After the first one a state has no deleted keys."""
        self._number = self._series = number
        self.is_surveyed = number == 1
        self._stored: set[bytes] = set()  # the `low` of each record
        self._invalid: list[bytes] = []  # the same for records of other series

    def load(self, database: OrderedStore) -> Gaps:
        """The valid gaps. Raises StorageFailed."""
        try:
            head, records = database.get(HEAD), list(database.iterate(GAP, STOP, fill_cache=False))
        except DataDamaged:
            return Gaps()  # the state may be intact; the scrub reports the damage
        gaps = Gaps()
        is_valid = head is not None and int.from_bytes(head[:8]) == self._number
        if head is not None and is_valid:
            _, self._series, self.is_surveyed = _HEAD.unpack(head)
        for key, record in records:
            self._stored.add(key[1:])
            if is_valid and int.from_bytes(record[:8]) == self._series:
                gaps.put(_decode(key[1:], record))
            else:
                self._invalid.append(key[1:])
        return gaps

    def changes(
        self, number: int, changed: Mapping[bytes, Gap | None]
    ) -> Iterator[tuple[bytes, bytes | None]]:
        """What batch `number` must write; None deletes. `changed`: as in `Revision`."""
        invalid, self._invalid = self._invalid, []
        for low, gap in {**dict.fromkeys(invalid), **changed}.items():
            if gap is not None:
                self._stored.add(low)
                yield GAP + low, _encode(self._series, gap)
            elif low in self._stored:
                self._stored.remove(low)
                yield GAP + low, None
        yield HEAD, _HEAD.pack(number, self._series, self.is_surveyed)


def _encode(series: int, gap: Gap) -> bytes:
    return series.to_bytes(8) + pack_array((gap.high, gap.marks))


def _decode(low: bytes, record: bytes) -> Gap:
    high, marks = unpack_array(record[8:])
    return Gap(low, high, tuple(map(tuple, marks)))
