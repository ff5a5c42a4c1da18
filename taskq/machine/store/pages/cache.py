"""Holds the pages that are in use, and defers writing them and their place keys.

A page is changed by each of its submits, claims, completions and removals. It is written only when
the node writes its state (see `late_writes.py`).
"""

from typing import Final

from taskq.machine.records import keys
from taskq.machine.store.late_writes import LateWrites
from taskq.machine.store.pages.page import GONE, Page, open_key, open_name

# The number of rows in the unchanged pages that stay in memory. They take about 7 MiB.
CACHED_ROW_COUNT_MAX = 32_768
# A page takes as much memory as this many rows, in addition to its own rows.
_PAGE_WEIGHT: Final = 8


def page_key(number: int) -> bytes:
    """Returns the key of a page's record."""
    key: bytes = keys.PAGE + keys.u64(number)
    return key


class PageCache:
    """Loads and writes pages. Call `touch` before each change of a page.

    Loading a page may drop unchanged pages from memory, so do not keep a page across such a call.
    """

    __slots__ = (
        "_changed",
        "_open",
        "_pages",
        "_unchanged",
        "_unchanged_weight",
        "_without_key",
        "_writes",
        "addresses",
        "unwritten_size",
    )

    def __init__(self, writes: LateWrites) -> None:
        self._writes = writes
        self._pages: dict[int, Page] = {}  # all pages in memory, by number
        self._open: dict[str, Page] = {}  # those that are open, by `open_name`
        self._changed: list[Page] = []
        self._unchanged: dict[int, Page] = {}  # oldest first
        self._unchanged_weight = 0
        self._without_key: dict[Page, None] = {}  # changed pages whose fronts may lack their keys
        self.addresses: dict[bytes, int] = {}  # of all rows in memory that are not GONE, by id
        self.unwritten_size = 0  # the approximate bytes of the changed pages

    def find(self, number: int) -> Page | None:
        """Returns a page, or None if it does not exist."""
        page = self._pages.get(number)
        if page is not None:
            return page
        record = self._writes.view.get(page_key(number))
        if record is None:
            return None
        page = Page.decode(number, record)
        self._trim()
        self._pages[number] = page
        if page.is_open:
            self._open[open_name(page.queue, page.priority)] = page
        for row, task_id in enumerate(page.ids):
            if page.states[row] != GONE:
                self.addresses[task_id] = page.address(row)
        self._keep(page)
        return page

    def find_open(self, queue: str, priority: int) -> Page | None:
        """Returns the open page of a queue and priority, if there is one."""
        page = self._open.get(open_name(queue, priority))
        if page is not None:
            return page
        record = self._writes.view.get(open_key(queue, priority))
        return None if record is None else self.find(keys.from_u64(record))

    def open(self, page: Page) -> None:
        """Adds a new page. Its queue and priority must have no open page."""
        self._pages[page.number] = page
        self._open[open_name(page.queue, page.priority)] = page
        self._writes.view.create(open_key(page.queue, page.priority), keys.u64(page.number))
        self.touch(page)

    def close(self, page: Page) -> None:
        """Closes an open page."""
        self.touch(page)
        page.is_open = False
        del self._open[open_name(page.queue, page.priority)]
        self._writes.view.delete(open_key(page.queue, page.priority))

    def touch(self, page: Page) -> None:
        """Marks a page for `write_out`."""
        if not page.is_changed:
            page.is_changed = True
            self._changed.append(page)
            self.unwritten_size += page.stored_size
            if self._unchanged.pop(page.number, None) is not None:
                self._unchanged_weight -= _weight_of(page)

    def create_front_key(self, page: Page) -> None:
        """Writes or defers the place key of a changed page's new front."""
        self._without_key[page] = None
        if not self._writes.may_wait:
            self.write_front_keys()

    def delete_front_key(self, page: Page) -> None:
        """Deletes the place key of a changed page's front, which is about to leave the queue."""
        if page.has_front_key:
            page.has_front_key = False
            self._writes.delete(page.prefix + page.place(page.front))

    def write_front_keys(self) -> None:
        """Writes the deferred place keys."""
        for page in self._without_key:
            if page.has_front and not page.has_front_key:
                page.has_front_key = True
                self._writes.create(page.prefix + page.place(page.front), page.ids[page.front])
        self._without_key = {}

    def write_out(self) -> None:
        """Writes the changed pages. Call it only between log entries."""
        self.write_front_keys()
        for page in self._changed:
            page.is_changed = False
            self._write(page)
            # Most pages of a backlog are not needed again for a long time.
            if page.is_at_rest:
                self._forget(page)
            else:
                self._keep(page)
        self._changed = []
        self.unwritten_size = 0
        self._trim()

    def _write(self, page: Page) -> None:
        key = page_key(page.number)
        if not page.kept_count:
            if page.stored_size:
                self._writes.delete(key)
            return
        record = page.encode()
        if page.stored_size:
            self._writes.put(key, record)
        else:
            self._writes.create(key, record)
        page.stored_size = len(record)

    def _keep(self, page: Page) -> None:
        self._unchanged[page.number] = page
        self._unchanged_weight += _weight_of(page)

    def _trim(self) -> None:
        """Drops the oldest unchanged pages, until the rest are within their limit."""
        while self._unchanged_weight > CACHED_ROW_COUNT_MAX:
            page = self._unchanged.pop(next(iter(self._unchanged)))
            self._unchanged_weight -= _weight_of(page)
            self._forget(page)

    def _forget(self, page: Page) -> None:
        del self._pages[page.number]
        if page.is_open:
            del self._open[open_name(page.queue, page.priority)]
        for row, task_id in enumerate(page.ids):
            if page.states[row] != GONE:
                del self.addresses[task_id]


def _weight_of(page: Page) -> int:
    """Returns the memory that a page takes, in rows. Large options and results count extra."""
    return _PAGE_WEIGHT + max(len(page.ids), page.stored_size // 128)
