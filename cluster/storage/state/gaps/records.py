"""Stores the known gaps, so that they survive a restart.

The records are written in the same numbered batch as the state's changes, but are not replicated.
A gap lies between the existing keys `low` and `high`. Its `marks` estimate where the deleted keys
are. There is one header, and one record for each gap:

    g             last batch number (8 bytes), series (8 bytes), `is_surveyed` (1 byte)
    h + gap.low   series (8 bytes), then msgpack [gap.high, gap.marks]

The *series* is a number that distinguishes valid records from outdated ones. After a downgrade, an
older version of taskq writes batches without updating the records. The header's batch number then
falls behind the database's. In that case, this module takes the database's batch number as the new
series, and ignores the records of earlier series.
"""

import struct
from collections.abc import Iterator, Mapping

from cluster.storage.errors import DataDamaged
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.state.gaps.known import Gap, Gaps
from taskq.primitives.packing import pack_array, unpack_array

HEAD = b"g"  # the key of the header
GAP = b"h"  # the prefix of the gaps' records
STOP = b"i"  # the first key after those records
_HEAD = struct.Struct(">QQ?")
_NUMBER_SIZE = 8  # the bytes of a batch number or a series


class GapRecords:
    """Loads the stored gaps, and produces the records that each batch must write."""

    def __init__(self, number: int) -> None:
        """Starts with no records. `number` is the number of the database's last batch."""
        self._number = number
        self._series = number
        # Whether the whole state was searched for gaps since an older version last wrote to it.
        # A state with a single batch has no deleted keys, so it needs no search.
        self.is_surveyed = number == 1
        self._stored: set[bytes] = set()  # the `low` key of each stored gap
        self._invalid: list[bytes] = []  # the `low` keys of invalid records, to be deleted

    def load(self, database: OrderedStore) -> Gaps:
        """Reads and returns the valid gaps. Raises `StorageFailed` on a disk error."""
        try:
            head = database.get(HEAD)
            records = list(database.iterate(GAP, STOP, fill_cache=False))
        except DataDamaged:
            # Gaps only speed up scans, and the state itself may be intact, so continue without
            # them. The periodic check of all files reports the damage.
            return Gaps()
        gaps = Gaps()
        is_valid = head is not None and int.from_bytes(head[:_NUMBER_SIZE]) == self._number
        if head is not None and is_valid:
            _, self._series, self.is_surveyed = _HEAD.unpack(head)
        for key, record in records:
            low = key[len(GAP) :]
            self._stored.add(low)
            if is_valid and int.from_bytes(record[:_NUMBER_SIZE]) == self._series:
                gaps.put(_decode(low, record))
            else:
                self._invalid.append(low)
        return gaps

    def changes(
        self, number: int, changed: Mapping[bytes, Gap | None]
    ) -> Iterator[tuple[bytes, bytes | None]]:
        """Yields the keys and values that batch `number` must write. None means a deletion.

        `changed` maps the `low` key of each changed gap to the gap, or to None if it was removed.
        """
        updates: dict[bytes, Gap | None] = dict.fromkeys(self._invalid, None)
        self._invalid = []
        updates.update(changed)
        for low, gap in updates.items():
            if gap is not None:
                self._stored.add(low)
                yield GAP + low, _encode(self._series, gap)
            elif low in self._stored:
                self._stored.remove(low)
                yield GAP + low, None
        yield HEAD, _HEAD.pack(number, self._series, self.is_surveyed)


def _encode(series: int, gap: Gap) -> bytes:
    return series.to_bytes(_NUMBER_SIZE) + pack_array((gap.high, gap.marks))


def _decode(low: bytes, record: bytes) -> Gap:
    high, marks = unpack_array(record[_NUMBER_SIZE:])
    return Gap(low, high, tuple(map(tuple, marks)))
