"""Indexes tasks by their tags, from their submission until their removal.

`split_tag` divides a tag into a label and a value. Each tag of a task has two records:

    G <value> <queue> 00 <label> <position>  ->  empty    for searches in one queue
    G <value> 00 <label> <position>          ->  queue    for searches in all queues

The value comes first, so that it can be searched without its label. The position is the task's sort
key in time, and ends in its id (`records/position.py`). Updating the index needs no reads.
"""

from collections.abc import Iterator
from typing import Final

from taskq.machine.records import keys
from taskq.machine.records.position import POSITION_SIZE, position_of
from taskq.machine.records.view import View
from taskq.machine.store.task import Task
from taskq.messages.terms import read_tags
from taskq.text.tag import short_value, split_tag

# The first and the largest scan size. Scans start small, because most tags have few tasks.
_FIRST_COUNT: Final = 8
_COUNT_MAX: Final = 512
# The size of the length prefix that `_sized` writes.
_LENGTH_SIZE: Final = 2


def _sized(text: str) -> bytes:
    """Encodes a text with a length prefix. A tag may contain any byte, so no separator is safe."""
    data = text.encode()
    return len(data).to_bytes(_LENGTH_SIZE, "big") + data


def _value_prefix(value: str, queue: str) -> bytes:
    return keys.TAGGED + _sized(short_value(value)) + queue.encode() + b"\0"


def _prefix(tag: str, queue: str) -> bytes:
    label, value = split_tag(tag)
    return _value_prefix(value, queue) + _sized(label)


def tag_records(task: Task) -> list[tuple[bytes, bytes]]:
    """Returns the index records of a task as (key, value) pairs."""
    if task.terms is None or not task.terms.tags:
        return []
    position = position_of(task.id, task.submitted_wall)
    queue = task.queue
    records: list[tuple[bytes, bytes]] = []
    for tag in read_tags(task.terms.tags):
        records.append((_prefix(tag, "") + position, queue.encode()))
        records.append((_prefix(tag, queue) + position, b""))
    return records


def add_tags(view: View, task: Task) -> None:
    """Adds a task to the index."""
    for key, value in tag_records(task):
        view.create(key, value)


def remove_tags(view: View, task: Task) -> None:
    """Removes a task from the index."""
    for key, _ in tag_records(task):
        view.delete(key)


def tags_with(view: View, value: str, queue: str | None, count: int) -> list[str]:
    """Returns up to `count` distinct tags with this value. A `queue` of None means all queues."""
    prefix = _value_prefix(value, queue or "")
    after = b""
    tags: list[str] = []
    while len(tags) < count:
        found = view.scan(prefix, after or None, 1)
        if not found:
            break
        key, _ = found[0]
        tag_prefix = key[:-POSITION_SIZE]
        label = tag_prefix[len(prefix) + _LENGTH_SIZE :].decode()
        tags.append(label + value)
        after = tag_prefix + b"\xff" * POSITION_SIZE  # skip the other tasks with this tag
    return tags


def tagged(view: View, tag: str, queue: str | None, before: bytes) -> Iterator[tuple[bytes, str]]:
    """Yields (position, queue) of the tasks with a tag, newest first.

    If `queue` is None, all queues are searched. `before` is the last position of the previous page,
    or empty for the first page.
    """
    prefix = _prefix(tag, queue or "")
    cursor = prefix + before if before else None
    count = _FIRST_COUNT
    while True:
        found = view.scan_back(prefix, cursor, count)
        for key, value in found:
            yield key[-POSITION_SIZE:], queue or value.decode()
        if len(found) < count:
            return
        cursor = found[-1][0]
        count = min(2 * count, _COUNT_MAX)
