"""Checks the records of pages against each other, as a part of `Account`."""

from typing import Final

from taskq.machine.records import keys
from taskq.machine.records.id_records import split_ids
from taskq.machine.store.pages.locators import (
    ADDRESS_SIZE,
    LOCATOR_SIZE,
    POINTER,
    key_of_span,
    locator_of,
    pointer_to,
)
from taskq.machine.store.pages.page import GONE, PAYLOAD_SIZE_MAX, QUEUED, Page, open_key
from taskq.machine.store.pages.payloads import decode_payloads, payloads_key
from taskq.machine.store.task import Task

# The families whose records belong to pages, with their names in error messages.
OWNED_BY_PAGES: Final = {
    keys.LOCATORS: "addresses of rows",
    keys.OPEN_PAGE: "open pages",
    keys.PAGE_PAYLOADS: "payloads of pages",
}


def is_page_record(key: bytes, record: bytes) -> bool:
    """Returns whether `take_page_record` must process a record."""
    family = key[:1]
    if family == keys.TASK:
        return record[0] == POINTER
    return family == keys.PAGE or family in OWNED_BY_PAGES


def take_page_record(key: bytes, record: bytes, balances: dict[bytes, int]) -> list[Task]:
    """Updates the balances of `Account` for one record. Returns the tasks that it contains."""
    family = key[:1]
    if family == keys.PAGE:
        return _take_page(Page.decode(keys.from_u64(key[1:]), record), balances)
    if family == keys.TASK:
        balances[keys.LOCATORS] -= hash(key + record)
    elif family == keys.LOCATORS:
        assert len(record) % LOCATOR_SIZE == 0, "a truncated locator"
        for locator in split_ids(record, LOCATOR_SIZE):
            assert key == key_of_span(locator[ADDRESS_SIZE:]), "a locator in another span"
            balances[family] -= hash(locator)
    elif family == keys.OPEN_PAGE:
        balances[family] -= hash(key + record)
    else:
        sizes = [len(payload) for payload in decode_payloads(record)]
        balances[family] -= hash((key, *sizes))
    return []


def _take_page(page: Page, balances: dict[bytes, int]) -> list[Task]:
    """Adds the records that a page needs to the balances, and returns its tasks."""
    tasks: list[Task] = []
    sizes: list[int] = []
    for row, task_id in enumerate(page.ids):
        size = page.payload_sizes[row]
        if page.states[row] == GONE:
            sizes.append(0)
            continue
        sizes.append(size if size <= PAYLOAD_SIZE_MAX else 0)
        tasks.append(page.task(row))
        if page.has_locators[row]:
            balances[keys.LOCATORS] += hash(locator_of(page.address(row), task_id))
        else:
            balances[keys.LOCATORS] += hash(keys.TASK + task_id + pointer_to(page.address(row)))
        if page.states[row] == QUEUED and row != page.front:
            # `Account` expects a place key for each ready task, but only the front has one.
            balances[keys.READY] -= hash(page.prefix + page.place(row) + task_id)
    if page.is_open:
        open_record = open_key(page.queue, page.priority) + keys.u64(page.number)
        balances[keys.OPEN_PAGE] += hash(open_record)
    if page.unfinished_count:
        balances[keys.PAGE_PAYLOADS] += hash((payloads_key(page.number), *sizes))
    return tasks
