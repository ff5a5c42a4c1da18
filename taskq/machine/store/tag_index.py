"""Tasks by their tags: `G <value> <queue> <label> <position>`, from the submit to the removal.

A tag of a task has two keys. One names the task's queue, so that a search in some queues never
meets the tasks of others. The other names none, and has the queue as its value. Both are written
and deleted without a read. The value comes first, so that it can be found without its label.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from taskq.machine.records import keys
from taskq.machine.records.position import POSITION_SIZE, position_of
from taskq.machine.records.view import View
from taskq.machine.store.task import Task
from taskq.messages.terms import read_tags
from taskq.text.tag import short_value, split_tag

# Keys read at once: few at first, because most tags have few tasks.
_FIRST_COUNT: Final = 8
_COUNT_MAX: Final = 512


def _sized(text: str) -> bytes:
    """A tag may contain any byte, so each part has its length before it."""
    data = text.encode()
    return len(data).to_bytes(2, "big") + data


def _value_prefix(value: str, queue: str) -> bytes:
    return keys.TAGGED + _sized(short_value(value)) + queue.encode() + b"\0"


def _prefix(tag: str, queue: str) -> bytes:
    label, value = split_tag(tag)
    return _value_prefix(value, queue) + _sized(label)


def tag_records(task: Task) -> list[tuple[bytes, bytes]]:
    """The keys and values that a task has in the index."""
    if task.terms is None or not task.terms.tags:
        return []
    position, queue = position_of(task.id, task.submitted_wall), task.queue
    records: list[tuple[bytes, bytes]] = []
    for tag in read_tags(task.terms.tags):
        records.append((_prefix(tag, "") + position, queue.encode()))
        records.append((_prefix(tag, queue) + position, b""))
    return records


def add_tags(view: View, task: Task) -> None:
    """Enters a task under its tags."""
    for key, value in tag_records(task):
        view.create(key, value)


def remove_tags(view: View, task: Task) -> None:
    """Deletes what `add_tags` has written."""
    for key, _ in tag_records(task):
        view.delete(key)


def tags_with(view: View, value: str, queue: str | None, count: int) -> list[str]:
    """At most `count` tags with this value, in one queue or in all. One key is read for each."""
    prefix, after = _value_prefix(value, queue or ""), b""
    tags: list[str] = []
    while len(tags) < count and (found := view.scan(prefix, after or None, 1)):
        start = found[0][0][:-POSITION_SIZE]
        tags.append(start[len(prefix) + 2 :].decode() + value)
        after = start + b"\xff" * POSITION_SIZE
    return tags


def tagged(view: View, tag: str, queue: str | None, before: bytes) -> Iterator[tuple[bytes, str]]:
    """Position and queue of the tasks with a tag, in one queue or in all. The newest is first, and
    all are before a position, unless that is empty."""
    prefix = _prefix(tag, queue or "")
    edge, count = prefix + before if before else None, _FIRST_COUNT
    while True:
        found = view.scan_back(prefix, edge, count)
        for key, value in found:
            yield key[-POSITION_SIZE:], queue or value.decode()
        if len(found) < count:
            return
        edge, count = found[-1][0], min(2 * count, _COUNT_MAX)
