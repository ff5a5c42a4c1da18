"""Defines how a repair accesses a stored state, and how it reports what is lost."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from taskq.machine.records import keys
from taskq.machine.store.bundles import Bundle
from taskq.machine.store.pages.locators import POINTER
from taskq.machine.store.task import Task


class StoredState(Protocol):
    """A stored state that no machine is using."""

    def get(self, key: bytes) -> bytes | None:
        """Returns the value of a key, or None."""

    def iterate(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yields the pairs with a prefix in ascending order, as they were when it began."""

    def put(self, key: bytes, value: bytes | None) -> None:
        """Sets the value of a key. None deletes the key."""


class Casualty(NamedTuple):
    """A task that is affected by damage."""

    task_id: bytes
    queue: str  # empty if it is unknown, like `name`
    name: str
    fate: str  # what has become of the task, in words


@dataclass
class Losses:
    """What mending has found."""

    casualties: dict[bytes, Casualty] = field(default_factory=dict)  # by task id
    notes: list[str] = field(default_factory=list)  # the losses that concern no single task
    # The tasks that an operator must look at before they run, with their reasons as dead letters.
    doubtful: dict[bytes, str] = field(default_factory=dict)

    def add(self, task: Task, fate: str) -> None:
        """Reports a task. This replaces an earlier report of the same task."""
        self.casualties[task.id] = Casualty(task.id, task.queue, task.name, fate)


def delete_all(records: StoredState, *prefixes: bytes) -> None:
    """Deletes the keys that have one of these prefixes."""
    for prefix in prefixes:
        for key, _ in records.iterate(prefix):
            records.put(key, None)


def tasks_outside_pages(records: StoredState) -> Iterator[Task]:
    """Yields the tasks that have a head, or are in a bundle."""
    for key, record in records.iterate(keys.TASK):
        if record[0] != POINTER:
            yield Task.decode(key[1:], record)
    for _, record in records.iterate(keys.BUNDLE):
        yield from Bundle(record).tasks()
