"""Adds, finds, completes, evicts and removes the rows of pages."""

from collections.abc import Callable
from typing import Final

from taskq.limits import KIB
from taskq.machine.records import keys
from taskq.machine.store.late_writes import LateWrites
from taskq.machine.store.pages.cache import PageCache
from taskq.machine.store.pages.locators import Locators, address_in
from taskq.machine.store.pages.page import (
    GONE,
    PAYLOAD_SIZE_MAX,
    QUEUED,
    ROW_BITS,
    ROW_MASK,
    TAKEN,
    Page,
)
from taskq.machine.store.pages.payloads import PagePayloads
from taskq.machine.store.task import NO_TTL, RECORD_SIZE, Task

# The limits below decide which records a log entry writes, so changing one needs a feature level.

# A new task gets a row only if this many tasks are ready in the cluster. With fewer, it usually
# ends before any of its records is written (`young.py`).
CLUSTER_READY_MIN = 8_192
# Its queue must hold at least one in this many of those tasks, so at most this many queues fill
# pages at a time. With more, a node would rewrite a whole page for nearly every new row.
PAGED_QUEUE_COUNT_MAX = 256
# A task with a larger `head_size` gets no row.
HEAD_SIZE_MAX: Final = 2_048

# A page takes no more rows at this number of rows, at this `content_size`, or after this time.
ROWS_PER_PAGE_MAX = 64
CONTENT_SIZE_MAX: Final[int] = 64 * KIB
OPEN_MS_MAX: Final = 4_000
# An open page is rewritten with each write of the state. A page that has been open for this long
# therefore has a lower limit on its `content_size`.
SLOW_OPEN_MS: Final = 500
SLOW_CONTENT_SIZE_MAX: Final[int] = 8 * KIB

# The approximate memory that a new row takes, apart from its options, payload and result.
_ROW_SIZE: Final = 256

# Tells a queue that one of its tasks has got a place key: (queue, place, task id).
OnPlace = Callable[[str, bytes, bytes], None]


def wants_row(task: Task, queue_ready_count: int, cluster_ready_count: int) -> bool:
    """Returns whether a new, ready task joins a backlog, and has only what a row can store."""
    return (
        cluster_ready_count >= CLUSTER_READY_MIN
        and queue_ready_count * PAGED_QUEUE_COUNT_MAX >= cluster_ready_count
        and task.terms is None
        and task.ttl_left == NO_TTL
        and not task.steps
        and not task.parent
        and task.head_size <= HEAD_SIZE_MAX
    )


def _takes_rows(page: Page, wall: int) -> bool:
    """Returns whether an open page has room for a task that is submitted at this time."""
    open_ms = wall - page.first_wall  # negative if the clocks were set back
    size_max = CONTENT_SIZE_MAX if open_ms < SLOW_OPEN_MS else SLOW_CONTENT_SIZE_MAX
    return (
        len(page.ids) < ROWS_PER_PAGE_MAX
        and page.content_size < size_max
        and 0 <= open_ms <= OPEN_MS_MAX
    )


class Rows:
    """The tasks that are stored in pages.

    The attribute `Task.row` of such a task holds its address. Each lookup builds a new `Task`.
    """

    __slots__ = ("_cache", "_locators", "_on_place", "_payloads", "_writes", "are_used")

    def __init__(self, writes: LateWrites, on_place: OnPlace) -> None:
        self._writes = writes
        self._on_place = on_place
        self._cache = PageCache(writes)
        self._locators = Locators(writes.view)
        self._payloads = PagePayloads(writes)
        # If this is false, there are no pages. That saves lookups in a cluster without a backlog.
        self.are_used = bool(writes.view.scan(keys.PAGE, None, 1))

    # --- reading ----------------------------------------------------------------------------------

    def is_cached(self, task_id: bytes) -> bool:
        """Returns whether the task has a row in memory."""
        return self.are_used and task_id in self._cache.addresses

    def cached(self, task_id: bytes) -> Task | None:
        """Returns the task if it has a row in memory, as all rows of the current entry do."""
        if not self.are_used:
            return None
        address = self._cache.addresses.get(task_id)
        return None if address is None else self._task_at(address)

    def located(self, task_id: bytes) -> Task | None:
        """Returns the task if it has a stored locator. Try `cached` first."""
        if not self.are_used:
            return None
        return self._task_at(self._locators.located(task_id))

    def pointed_to(self, pointer: bytes) -> Task | None:
        """Returns the task to which a pointer refers."""
        return self._task_at(address_in(pointer))

    def find(self, task_id: bytes) -> Task | None:
        """Returns the task if it has a row."""
        if not self.are_used:
            return None
        task = self.cached(task_id) or self.located(task_id)
        return task or self._task_at(self._locators.pointed_to(task_id))

    def _task_at(self, address: int) -> Task | None:
        page = self._page_with(address)
        return None if page is None else page.task(address & ROW_MASK)

    def _page_with(self, address: int) -> Page | None:
        """Returns the page of a row, or None if the address is 0 or the row is GONE."""
        if not address:
            return None
        page = self._cache.find(address >> ROW_BITS)
        if page is None or page.states[address & ROW_MASK] == GONE:
            return None
        return page

    def payload_of(self, task: Task) -> bytes:
        """Returns the payload of a task for which `is_payload_in_page` is true."""
        return self._payloads.get(task.row >> ROW_BITS, task.row & ROW_MASK)

    def behind(self, task_id: bytes) -> list[tuple[bytes, bytes]]:
        """Returns (place, id) of the ready rows behind a front, or nothing for any other task."""
        front = self.find(task_id)
        page = None if front is None else self._page_with(front.row)
        if page is None:
            return []
        rows = range(page.front + 1, len(page.ids))
        return [(page.place(row), page.ids[row]) for row in rows if page.states[row] == QUEUED]

    # --- changing ---------------------------------------------------------------------------------

    def _to_change(self, task: Task) -> Page:
        page = self._page_with(task.row)
        assert page is not None, "a task without its row"
        self._cache.touch(page)
        return page

    def add(self, task: Task) -> bool:
        """Gives a new task a row, and returns whether it is a front. Call `add_payload` next."""
        page = self._open_page_for(task)
        row = len(page.ids)
        task.row = page.address(row)
        page.append(task, self._locators.add(task.id, task.row))
        self._cache.addresses[task.id] = task.row
        self._cache.unwritten_size += _ROW_SIZE + task.head_size - RECORD_SIZE
        if page.front != row:
            return False
        self._cache.create_front_key(page)
        return True

    def add_payload(self, task: Task, payload: bytes) -> None:
        """Stores the payload of the newest row, unless it needs a record of its own."""
        in_page = payload if len(payload) <= PAYLOAD_SIZE_MAX else b""
        self._payloads.append(task.row >> ROW_BITS, in_page)

    def _open_page_for(self, task: Task) -> Page:
        page = self._cache.find_open(task.queue, task.priority)
        if page is not None:
            if _takes_rows(page, task.submitted_wall):
                self._cache.touch(page)
                return page
            self._cache.close(page)
            self._payloads.close(page.number)
        _, sequence = keys.from_place(task.place)
        page = Page(sequence, task.queue, task.priority, task.submitted_wall)
        self._cache.open(page)
        self._payloads.create(page.number)
        self.are_used = True
        return page

    def leave_queue(self, task: Task) -> bool:
        """Takes a row out of its queue. Returns False if it has left the queue before."""
        page = self._to_change(task)
        row = task.row & ROW_MASK
        if page.states[row] != QUEUED:
            return False
        page.states[row] = TAKEN
        if row == page.front:
            self._cache.delete_front_key(page)
            page.front = page.next_queued(row + 1)
            if page.has_front:
                self._cache.create_front_key(page)
                self._on_place(page.queue, page.place(page.front), page.ids[page.front])
        return True

    def complete(self, task: Task) -> None:
        """Stores the outcome of a row's first run."""
        page = self._to_change(task)
        page.complete(task.row & ROW_MASK, task)
        self._cache.unwritten_size += len(task.content)
        if not page.unfinished_count:
            self._finish(page)

    def _finish(self, page: Page) -> None:
        """Handles a page whose last row has just ended."""
        if page.is_open:
            self._cache.close(page)
        self._payloads.delete(page.number)
        # The page may never be written, so add it to the checksum that nodes compare.
        self._writes.compare(page.encode())

    def evict(self, task: Task) -> Task:
        """Removes a row that has not ended. Returns the task as it was submitted, without payload.

        If the row is still in its queue, the task gets a place key of its own.
        """
        page = self._to_change(task)
        submitted = page.task(task.row & ROW_MASK)
        submitted.row = 0
        if self.leave_queue(task):
            self._writes.create(page.prefix + submitted.place, task.id)
            self._on_place(page.queue, submitted.place, task.id)
        self.remove(task)
        task.row = 0
        return submitted

    def remove(self, task: Task) -> bool:
        """Removes a row that has left its queue, and its data. Returns True if it had a locator."""
        page = self._to_change(task)
        row = task.row & ROW_MASK
        had_unfinished = page.unfinished_count > 0
        page.drop(row)
        del self._cache.addresses[task.id]
        has_locator = page.has_locators[row]
        self._locators.remove(task.id, task.row, has_locator)
        if not page.unfinished_count:
            if had_unfinished:
                self._finish(page)
        elif 0 < page.payload_sizes[row] <= PAYLOAD_SIZE_MAX:
            self._payloads.erase(page.number, row)
        return has_locator

    # --- writing ----------------------------------------------------------------------------------

    @property
    def unwritten_size(self) -> int:
        """The approximate memory of the changes that `write_out` would write."""
        return self._cache.unwritten_size + self._payloads.unwritten_size

    def save(self) -> None:
        """Writes the changes of the current log entry that cannot be deferred."""
        if self.are_used:
            self._locators.save()
            if not self._writes.may_wait:
                self.write_out()

    def write_places(self) -> None:
        """Writes the deferred place keys of fronts."""
        self._cache.write_front_keys()

    def write_out(self) -> None:
        """Writes all deferred records. Call it only between log entries."""
        self._cache.write_out()
        self._payloads.write_out()
