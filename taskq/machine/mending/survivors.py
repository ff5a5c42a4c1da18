"""Gives every surviving task a head, and finds out which tasks are lost or may be outdated.

If the newest version of a record is lost, an older one may have taken its place. A task can thus
look as if it were waiting, although it has run or was cancelled. Its index record gives it away.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Final, NamedTuple

from taskq.limits import ATTEMPT_HISTORY_MAX
from taskq.machine.mending.records import (
    Casualty,
    Losses,
    StoredState,
    delete_all,
    tasks_outside_pages,
)
from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE, split_ids
from taskq.machine.records.record import pack, pack_raw, unpack
from taskq.machine.store.bundles import Bundle
from taskq.machine.store.counters import Counters
from taskq.machine.store.pages.locators import ADDRESS_SIZE, LOCATOR_SIZE, POINTER
from taskq.machine.store.pages.page import DONE, GONE, QUEUED, Page, is_payload_in_page
from taskq.machine.store.pages.payloads import decode_payloads, payloads_key
from taskq.machine.store.task import COMPLETED, LEASED, READY, Task
from taskq.machine.store.tasks import CONTENT_SIZE_IN_HEAD, has_payload_record
from taskq.results import TaskState

OUTDATED_REASON: Final = (
    "its newest record may have been lost to damage on the disk (taskq repair). Redrive it, unless"
    " it has already run or was cancelled"
)
INTERRUPTED_REASON: Final = (
    "its lease was lost to damage on the disk (taskq repair). Redrive it, unless it has already run"
)
CANCELLING_REASON: Final = "it was being cancelled when its lease was lost (taskq repair)"


class _Mentions(NamedTuple):
    """The tasks that records other than their own refer to."""

    queues: dict[bytes, str]  # all of them, with the name of the queue or ""
    waiting: set[bytes]
    running: dict[bytes, bool]  # whether a cancellation was requested


def gather_survivors(records: StoredState, losses: Losses) -> None:
    """Leaves each surviving task with a head and its own records, and deletes those of others.

    No payload may be missing. Afterwards there are no pages, bundles or leases.
    """
    mentions = _mentions(records)
    _unpack_pages(records, mentions)
    for _, record in records.iterate(keys.BUNDLE):
        for task in Bundle(record).tasks():
            save_head(records, task)
    delete_all(records, keys.PAGE, keys.PAGE_PAYLOADS, keys.OPEN_PAGE, keys.LOCATORS)
    delete_all(records, keys.BUNDLE, keys.CLAIM)
    is_all_there = _matches_counts(records, losses)
    for task in tasks_outside_pages(records):
        mentions.queues.pop(task.id, None)
        if task.state < COMPLETED:
            _judge(task, mentions, losses, is_all_there=is_all_there)
    if not is_all_there:
        for task_id, queue in mentions.queues.items():
            losses.casualties[task_id] = Casualty(task_id, queue, "", "is lost")
    _match_own_records(records, losses)


def load_head(records: StoredState, task_id: bytes) -> Task | None:
    """Returns a task after `gather_survivors`, or None."""
    record = records.get(keys.TASK + task_id)
    return None if record is None else Task.decode(task_id, record)


def save_head(records: StoredState, task: Task) -> None:
    """Writes a task's head."""
    records.put(keys.TASK + task.id, task.encode())


def _mentions(records: StoredState) -> _Mentions:
    """Reads the indexes and the leases, and deletes the pointers to rows."""
    mentions = _Mentions({}, set(), {})
    mentions.queues.update(dict.fromkeys(_ids_without_queue(records), ""))
    for family in (keys.READY, keys.WAITING):
        for key, record in records.iterate(family):
            task_id = record or key[-ID_SIZE:]
            name, _, _ = key[1:].partition(b"\0")
            mentions.queues[task_id], _, _line = name.decode().partition("/")
            mentions.waiting.add(task_id)
    for _, record in records.iterate(keys.CLAIM):
        *_, tokens, ids, exceptions = unpack(record)  # see `Claim.encode`
        cancelled = {token for token, *_, cancel_requested in exceptions if cancel_requested}
        for token, task_id in zip(tokens, split_ids(ids), strict=True):
            mentions.queues.setdefault(task_id, "")
            mentions.running[task_id] = token in cancelled
    return mentions


def _ids_without_queue(records: StoredState) -> Iterator[bytes]:
    for key, record in records.iterate(keys.TASK):
        if record[0] == POINTER:
            records.put(key, None)
            yield key[1:]
    for _, record in records.iterate(keys.LOCATORS):
        yield from (locator[ADDRESS_SIZE:] for locator in split_ids(record, LOCATOR_SIZE))
    for _, record in records.iterate(keys.FINISHED):
        yield from split_ids(record)
    for key, _ in records.iterate(keys.DEAD):
        yield key[-ID_SIZE:]


def _unpack_pages(records: StoredState, mentions: _Mentions) -> None:
    for key, record in records.iterate(keys.PAGE):
        page = Page.decode(keys.from_u64(key[1:]), record)
        payloads = decode_payloads(records.get(payloads_key(page.number)) or pack([]))
        # The place key of the front stands for all rows in the queue.
        is_indexed = page.has_front and page.ids[page.front] in mentions.waiting
        for row, row_state in enumerate(page.states):
            # A task that also has a head has left its page, so the head is newer.
            if row_state == GONE or load_head(records, page.ids[row]) is not None:
                continue
            task = page.task(row)
            if row_state != DONE and is_payload_in_page(task):
                _store_payload(records, task, payloads[row])
            if row_state == QUEUED and is_indexed:
                mentions.waiting.add(task.id)
            save_head(records, task)


def _store_payload(records: StoredState, task: Task, payload: bytes) -> None:
    if len(payload) > CONTENT_SIZE_IN_HEAD:
        records.put(keys.PAYLOAD + task.id, pack_raw(payload))
    else:
        task.content = payload


def _matches_counts(records: StoredState, losses: Losses) -> bool:
    """Returns whether each state has as many tasks as the stored counters say."""
    record = records.get(keys.COUNTERS)
    counted = Counters(record).states
    counted[READY] += counted[LEASED]  # the head of a running task says READY
    counted[LEASED] = 0
    found = Counter(task.state for task in tasks_outside_pages(records))
    differences = [
        f"{found[state]} of {counted[state]} {state.name.lower()}"
        for state in TaskState
        if found[state] != counted[state]
    ]
    if record is None:
        losses.notes.append("the counts of tasks, so more tasks may be lost than are listed")
    elif differences:
        losses.notes.append(f"records of tasks; found were {', '.join(differences)}")
    return record is not None and not differences


def _judge(task: Task, mentions: _Mentions, losses: Losses, *, is_all_there: bool) -> None:
    """Notes an unfinished task as doubtful, unless it may safely run."""
    is_waiting = task.id in mentions.waiting
    if mentions.running.get(task.id):
        losses.doubtful[task.id] = CANCELLING_REASON
    elif not (is_waiting or task.id in mentions.running or is_all_there):
        losses.doubtful[task.id] = OUTDATED_REASON
    elif task.runs_at_most_once and task.state == READY and not is_waiting:
        losses.doubtful[task.id] = INTERRUPTED_REASON


def _match_own_records(records: StoredState, losses: Losses) -> None:
    """Makes the heads agree with the records of results, payloads and attempts."""
    history_sizes: Counter[bytes] = Counter()
    for task in tasks_outside_pages(records):
        has_result_record = task.result_size > CONTENT_SIZE_IN_HEAD
        if has_result_record and records.get(keys.RESULT + task.id) is None:
            # If the task stayed, it would look as if it had returned nothing.
            records.put(keys.TASK + task.id, None)
            losses.add(task, "had completed; it is lost with its result")
    for family in (keys.RESULT, keys.PAYLOAD, keys.ATTEMPT):
        for key, record in records.iterate(family):
            owner = load_head(records, key[1 : 1 + ID_SIZE])
            if owner is None or not _belongs_to(owner, key):
                records.put(key, None)
            elif family == keys.ATTEMPT:
                history_sizes[owner.id] += len(record)
    for task in tasks_outside_pages(records):
        if task.history_size != history_sizes[task.id]:
            task.history_size = history_sizes[task.id]
            save_head(records, task)


def _belongs_to(task: Task, key: bytes) -> bool:
    if key.startswith(keys.RESULT):
        return task.result_size > CONTENT_SIZE_IN_HEAD
    if key.startswith(keys.PAYLOAD):
        return has_payload_record(task)
    number = int.from_bytes(key[1 + ID_SIZE :])
    return task.attempt - ATTEMPT_HISTORY_MAX <= number <= task.attempt
