"""Suspended workflows by what they wait for, from feature level 4 on.

9 i <id>                  a suspended workflow: queue, name, position, and what it waits for
9 p <wait 16> <position>  the same under a hash of each wait, and of the empty one -> queue
9 c <queue> 00 <hash 16>  queue, name, wait, and how many workflows these have
9                         while older workflows are being added: the last `u` key that was seen
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from hashlib import sha256
from typing import Any, Final

from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.position import position_of
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View, pairs_of
from taskq.machine.store.task import HEADS_AT_ONCE, SUSPENDED, Task
from taskq.text.wait_notes import waits_in

_BY_ID: Final = keys.WAITS + b"i"
_BY_POSITION: Final = keys.WAITS + b"p"
_COUNT: Final = keys.WAITS + b"c"


def _prefix(wait: str) -> bytes:
    return _BY_POSITION + sha256(wait.encode()).digest()[:16]


def _count_key(queue: str, name: str, wait: str) -> bytes:
    return _COUNT + queue.encode() + b"\0" + sha256(pack(name, wait)).digest()[:16]


class WaitIndex:
    """`built_to` is None unless workflows from before the upgrade are still being added."""

    def __init__(self, view: View) -> None:
        self._view = view
        self.built_to = view.get(keys.WAITS)

    def add(self, task: Task, note: str) -> None:
        """A workflow is suspended with this note."""
        position, waits = position_of(task.id, task.submitted_wall), waits_in(note)
        self._view.create(_BY_ID + task.id, pack(task.queue, task.name, position, waits))
        for wait in ("", *waits):
            self._view.create(_prefix(wait) + position, task.queue.encode())
        self._count(task, waits, 1)

    def remove(self, task: Task) -> None:
        """Its suspension has ended."""
        record = self._view.get(_BY_ID + task.id)
        if record is None:
            return  # it was suspended before the upgrade
        _, _, position, waits = unpack(record)
        self._view.delete(_BY_ID + task.id)
        for wait in ("", *waits):
            self._view.delete(_prefix(wait) + position)
        self._count(task, waits, -1)

    def _count(self, task: Task, waits: list[str], change: int) -> None:
        for wait in waits:
            key = _count_key(task.queue, task.name, wait)
            record = self._view.get(key)
            if record is None:
                self._view.create(key, pack(task.queue, task.name, wait, change))
            elif count := unpack(record)[3] + change:
                self._view.put(key, pack(task.queue, task.name, wait, count))
            else:
                self._view.delete(key)

    def build_from(self, key: bytes) -> None:
        """The waiting tasks behind this key have yet to be examined."""
        self.built_to = key
        self._view.put(keys.WAITS, key)

    def build(
        self, limit: int, load: Callable[[bytes], Task | None], note_of: Callable[[Task], str]
    ) -> None:
        """Examines at most `limit` more of them."""
        if self.built_to is None:
            return
        found = self._view.scan(keys.WAITING, self.built_to, limit)
        for key, _ in found:
            task = load(key[-ID_SIZE:])
            if task and task.steps & SUSPENDED and self._view.get(_BY_ID + task.id) is None:
                self.add(task, note_of(task))
        if len(found) == limit:
            self.build_from(found[-1][0])
        else:
            self.built_to = None
            self._view.delete(keys.WAITS)

    def by_id(self, after: bytes, *, newest: bool) -> Iterator[tuple[bytes, str]]:
        """Id and queue of each workflow, from behind an id unless that is empty."""
        forward = pairs_of(self._view, _BY_ID, _BY_ID + after, HEADS_AT_ONCE)
        for key, record in self._backward(_BY_ID, after) if newest else forward:
            yield key[-ID_SIZE:], unpack(record)[0]

    def newest(self, wait: str, before: bytes) -> Iterator[tuple[bytes, str]]:
        """Position and queue of the workflows with a wait, or of all if that is empty."""
        prefix = _prefix(wait)
        for key, queue in self._backward(prefix, before):
            yield key[len(prefix) :], queue.decode()

    def _backward(self, prefix: bytes, before: bytes) -> Iterator[tuple[bytes, bytes]]:
        edge = prefix + before if before else None
        while found := self._view.scan_back(prefix, edge, HEADS_AT_ONCE):
            yield from found
            edge = found[-1][0]

    def count_of(self, queue: str, name: str, wait: str) -> int:
        """How many workflows of a queue and name have this wait."""
        record = self._view.get(_count_key(queue, name, wait))
        return 0 if record is None else int(unpack(record)[3])

    def counts(self, prefix: str, after: bytes, limit: int) -> list[tuple[bytes, list[Any]]]:
        """Cursor and record of the counts of queues. `prefix` is the beginning of their keys."""
        found = self._view.scan(_COUNT + prefix.encode(), _COUNT + after, limit)
        return [(key[len(_COUNT) :], unpack(record)) for key, record in found]


def balance_of(key: bytes, record: bytes) -> int:
    """For `account.py`: what a record asks for, less what it is. The sum of all records is 0."""
    if key.startswith(_BY_ID):
        queue, name, position, waits = unpack(record)
        places = sum(hash(_prefix(wait) + position + queue.encode()) for wait in ("", *waits))
        return places + sum(hash(_count_key(queue, name, wait)) for wait in waits)
    if key.startswith(_COUNT):
        return -hash(key) * int(unpack(record)[3])
    return -hash(key + record) if key.startswith(_BY_POSITION) else 0
