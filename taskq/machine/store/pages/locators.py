"""Finds the address of a row by its task's id. Each row has either a locator or a pointer.

    | <span 6>   concatenated *locators*, each an address (8 bytes) and an id
    t <id>       a *pointer* in place of a head: the byte `POINTER`, and an address

A *span* is the 16 milliseconds of time with which a UUIDv7 begins. Tasks that were submitted
together have the same span, so their locators share a record. Any other id gets a pointer.
"""

from typing import Final

from taskq.machine.records import id_records, keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.view import View
from taskq.machine.store.pages.page import ROW_BITS

# The first byte of a pointer. msgpack never uses this byte, so no head begins with it.
POINTER: Final = 0xC1
ADDRESS_SIZE: Final = 8
LOCATOR_SIZE: Final = 24

# A record has at most this many locators (24 KiB).
LOCATOR_COUNT_MAX = 1_024
# A record has the locators of at most this many pages. The rows of different pages are removed at
# different times, and each removal rewrites the whole record.
PAGE_COUNT_MAX = 32

# After this many vain searches of a record, a set of its ids is cheaper than further searches.
_MISS_COUNT_MAX: Final = 8

_POINTER_START: Final = bytes((POINTER,))
_VERSION_AT: Final = 6  # the byte of a UUID whose upper four bits are its version


def address_in(pointer: bytes) -> int:
    """Returns the address to which a pointer refers."""
    return keys.from_u64(pointer[1:])


def pointer_to(address: int) -> bytes:
    """Returns the pointer to an address."""
    return _POINTER_START + keys.u64(address)


def locator_of(address: int, task_id: bytes) -> bytes:
    """Returns the locator of a row."""
    locator: bytes = keys.u64(address) + task_id
    return locator


def key_of_span(task_id: bytes) -> bytes:
    """Returns the key of the record that can hold an id's locator."""
    return keys.LOCATORS + task_id[:5] + bytes((task_id[5] & 0xF0,))


def _is_uuid7(task_id: bytes) -> bool:
    return len(task_id) == ID_SIZE and task_id[_VERSION_AT] >> 4 == 7


class _Span:
    """The record of one span, and the changes that the current log entry has made to it."""

    __slots__ = ("_ids", "_miss_count", "_page_numbers", "added", "key", "record", "removed")

    def __init__(self, key: bytes, record: bytes) -> None:
        self.key = key
        self.record = record  # as it was before the entry; empty if there was none
        self.added: list[bytes] = []
        self.removed: list[bytes] = []
        self._page_numbers: set[int] | None = None  # of `record` and `added`; computed on demand
        self._ids: set[bytes] | None = None  # of `record`; computed after many misses
        self._miss_count = 0

    def address_of(self, task_id: bytes) -> int:
        """Returns the address in an id's stored locator, or 0."""
        record = self.record
        if not record or (self._ids is not None and task_id not in self._ids):
            return 0
        offset = record.find(task_id)
        # Skip false matches, which include bytes of an address.
        while offset >= 0 and offset % LOCATOR_SIZE != ADDRESS_SIZE:
            offset = record.find(task_id, offset + 1)
        if offset >= 0:
            return self._address_at(offset - ADDRESS_SIZE)
        # A batch of submits looks for each of its new ids in the same record.
        self._miss_count += 1
        if self._miss_count == _MISS_COUNT_MAX:
            starts = range(ADDRESS_SIZE, len(record), LOCATOR_SIZE)
            self._ids = {record[start : start + ID_SIZE] for start in starts}
        return 0

    def add(self, address: int, task_id: bytes) -> bool:
        """Adds a locator. Returns False if the record has no room for it."""
        if len(self.record) // LOCATOR_SIZE + len(self.added) >= LOCATOR_COUNT_MAX:
            return False
        page_numbers = self._page_numbers
        if page_numbers is None:
            page_numbers = self._stored_page_numbers()
            self._page_numbers = page_numbers
        page_number = address >> ROW_BITS
        if page_number not in page_numbers:
            if len(page_numbers) >= PAGE_COUNT_MAX:
                return False
            page_numbers.add(page_number)
        self.added.append(locator_of(address, task_id))
        return True

    def _stored_page_numbers(self) -> set[int]:
        offsets = range(0, len(self.record), LOCATOR_SIZE)
        return {self._address_at(offset) >> ROW_BITS for offset in offsets}

    def _address_at(self, offset: int) -> int:
        """Returns the address of the stored locator that begins at `offset`."""
        return keys.from_u64(self.record[offset : offset + ADDRESS_SIZE])


class Locators:
    """Keeps the locators and pointers. Locators are written at the end of each log entry."""

    __slots__ = ("_changed", "_last", "_last_time", "_view")

    def __init__(self, view: View) -> None:
        self._view = view
        self._changed: dict[bytes, _Span] = {}  # by key
        # A cache of the last span used. Consecutive ids usually have the same span.
        self._last = _Span(b"", b"")
        self._last_time = -1  # the span as a number, or -1 if nothing is cached

    def _span_of(self, task_id: bytes) -> _Span:
        time = task_id[0] << 36 | task_id[1] << 28 | task_id[2] << 20
        time |= task_id[3] << 12 | task_id[4] << 4 | task_id[5] >> 4
        if time != self._last_time:
            key = key_of_span(task_id)
            self._last = self._changed.get(key) or _Span(key, self._view.get(key) or b"")
            self._last_time = time
        return self._last

    def _change(self, span: _Span) -> None:
        """Marks a span for `save`. Call it before the span's first change."""
        if not span.added and not span.removed:
            self._changed[span.key] = span

    def located(self, task_id: bytes) -> int:
        """Returns the address in an id's locator, or 0. It ignores the current entry's changes."""
        if not _is_uuid7(task_id):
            return 0
        return self._span_of(task_id).address_of(task_id)

    def pointed_to(self, task_id: bytes) -> int:
        """Returns the address in an id's pointer, or 0."""
        record = self._view.get(keys.TASK + task_id)
        if record is None or record[0] != POINTER:
            return 0
        return address_in(record)

    def add(self, task_id: bytes, address: int) -> bool:
        """Records the address of a new row. Returns True for a locator, and False for a pointer."""
        if _is_uuid7(task_id):
            span = self._span_of(task_id)
            self._change(span)
            if span.add(address, task_id):
                return True
        self._view.create(keys.TASK + task_id, pointer_to(address))
        return False

    def remove(self, task_id: bytes, address: int, has_locator: bool) -> None:
        """Removes the locator or pointer of a row."""
        if has_locator:
            span = self._span_of(task_id)
            self._change(span)
            span.removed.append(locator_of(address, task_id))
        else:
            self._view.delete(keys.TASK + task_id)

    def save(self) -> None:
        """Writes the changes of the current log entry."""
        if not self._changed:
            return
        for key, span in self._changed.items():
            if span.added and span.record:
                self._view.put(key, span.record + b"".join(span.added))
            elif span.added:
                self._view.create(key, b"".join(span.added))
            if span.removed:
                id_records.take(self._view, key, span.removed, LOCATOR_SIZE)
        self._changed = {}
        self._last_time = -1
