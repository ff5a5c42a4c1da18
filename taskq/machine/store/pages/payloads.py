"""Stores the payloads of each page in one record, while the page has a row that has not ended.

The record is a list with one payload for each row. An item is empty if the row is GONE, or if its
payload has a record of its own. Payloads are separate from their page, because they are written
once, and only the node that answers a claim reads them.
"""

from typing import Final

from taskq.limits import MIB
from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.store.late_writes import LateWrites

# The size of the unchanged records that stay in memory.
CACHE_SIZE_MAX = 8 * MIB
# The memory that a payload takes in addition to its bytes.
_ITEM_SIZE: Final = 48


def payloads_key(page_number: int) -> bytes:
    """Returns the key of a page's payloads."""
    key: bytes = keys.PAGE_PAYLOADS + keys.u64(page_number)
    return key


def decode_payloads(record: bytes) -> list[bytes]:
    """Returns the payloads in a record."""
    payloads: list[bytes] = unpack(record)[0]
    return payloads


class _Record:
    """The payloads of one page in memory."""

    __slots__ = ("is_stored", "payloads", "size")

    def __init__(self, payloads: list[bytes], size: int, *, is_stored: bool) -> None:
        self.payloads = payloads
        self.size = size  # the approximate memory that they take
        self.is_stored = is_stored


class PagePayloads:
    """Reads and changes the payloads of pages, and defers writing them."""

    __slots__ = ("_cached", "_cached_size", "_changed", "_writes", "unwritten_size")

    def __init__(self, writes: LateWrites) -> None:
        self._writes = writes
        # A record is in at most one of these dictionaries, under its page's number.
        self._changed: dict[int, _Record] = {}
        self._cached: dict[int, _Record] = {}  # oldest first
        self.unwritten_size = 0  # the total size of `_changed`
        self._cached_size = 0

    def get(self, page_number: int, row: int) -> bytes:
        """Returns the payload of a row."""
        record = self._cached.get(page_number) or self._changed.get(page_number)
        if record is None:
            record = self._read(page_number)
            self._cache(page_number, record)
        return record.payloads[row]

    def create(self, page_number: int) -> None:
        """Begins the record of a new page."""
        self._changed[page_number] = _Record([], 0, is_stored=False)

    def append(self, page_number: int, payload: bytes) -> None:
        """Adds the payload of a page's newest row."""
        record = self._to_change(page_number)
        record.payloads.append(payload)
        size = _ITEM_SIZE + len(payload)
        record.size += size
        self.unwritten_size += size
        # The record may never be written, so add the payload to the checksum that nodes compare.
        self._writes.compare(payload)

    def erase(self, page_number: int, row: int) -> None:
        """Replaces the payload of a row by an empty one."""
        self._to_change(page_number).payloads[row] = b""

    def delete(self, page_number: int) -> None:
        """Deletes the record of a page whose rows have all ended."""
        record = self._take_changed(page_number) or self._uncache(page_number)
        if record is None or record.is_stored:
            self._writes.delete(payloads_key(page_number))

    def close(self, page_number: int) -> None:
        """Writes the record of a page that takes no more rows, which frees its memory."""
        record = self._take_changed(page_number)
        if record is not None:
            self._write(page_number, record)

    def write_out(self) -> None:
        """Writes all changed records."""
        for page_number, record in self._changed.items():
            self._write(page_number, record)
            self._cache(page_number, record)
        self._changed = {}
        self.unwritten_size = 0

    def _to_change(self, page_number: int) -> _Record:
        record = self._changed.get(page_number)
        if record is None:
            record = self._uncache(page_number) or self._read(page_number)
            self._changed[page_number] = record
            self.unwritten_size += record.size
        return record

    def _take_changed(self, page_number: int) -> _Record | None:
        record = self._changed.pop(page_number, None)
        if record is not None:
            self.unwritten_size -= record.size
        return record

    def _read(self, page_number: int) -> _Record:
        stored = self._writes.view.get(payloads_key(page_number))
        assert stored is not None, "a page without its payloads"
        payloads = decode_payloads(stored)
        return _Record(payloads, len(stored) + _ITEM_SIZE * len(payloads), is_stored=True)

    def _write(self, page_number: int, record: _Record) -> None:
        if record.is_stored:
            self._writes.put(payloads_key(page_number), pack(record.payloads))
        else:
            self._writes.create(payloads_key(page_number), pack(record.payloads))
            record.is_stored = True

    def _cache(self, page_number: int, record: _Record) -> None:
        self._cached[page_number] = record
        self._cached_size += record.size
        while self._cached_size > CACHE_SIZE_MAX:
            self._uncache(next(iter(self._cached)))

    def _uncache(self, page_number: int) -> _Record | None:
        record = self._cached.pop(page_number, None)
        if record is not None:
            self._cached_size -= record.size
        return record
