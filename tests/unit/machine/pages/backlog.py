"""Drives a state machine with pages, and checks its replicas and records after every entry."""

import itertools

from taskq import commands, levels
from taskq.machine.machine import Machine
from taskq.machine.records import keys
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView
from taskq.machine.store.pages.page import Page
from tests.unit.machine.held_back import HeldBack
from tests.unit.machine.whole import check_whole

WORKER = b"w" * 16
FIRST_WALL_MS = 1_800_000_000_000


class Backlog:
    def __init__(self, level=levels.PAGES):
        self.view = MemoryView()
        self.machine = Machine(self.view)
        self.replicas = HeldBack()
        self.level = level
        self.elapsed_ms = 0
        self._numbers = itertools.count(1)
        self.apply(commands.RaiseLevel(level), commands.Configure({"max_batch_claim": 1_000}))

    def next_entry(self, batch, after_ms=1):
        self.elapsed_ms += after_ms
        return encode_entry(self.elapsed_ms, FIRST_WALL_MS + self.elapsed_ms, batch, self.level)

    def apply(self, *batch, after_ms=1):
        """Applies one entry, and returns its replies."""
        entry = self.next_entry(batch, after_ms)
        replies = [self.machine.reply(result) for result in self.machine.apply(entry).results]
        self.replicas.follow(entry, replies, self.view.values)
        check_whole(self.view)
        return replies

    def new_id(self):
        """Returns a UUIDv7 of the current time."""
        wall_ms = FIRST_WALL_MS + self.elapsed_ms
        return wall_ms.to_bytes(6) + b"\x70" + next(self._numbers).to_bytes(9)

    def submit(self, count, queue="q", after_ms=1, **options):
        """Submits equal tasks in one entry, and returns their ids."""
        tasks = [commands.SubmitTask(self.new_id(), queue, **options) for _ in range(count)]
        self.apply(commands.SubmitTasks(tasks), after_ms=after_ms)
        return [task.id for task in tasks]

    def claim(self, count, queue="q"):
        """Claims up to `count` tasks, and returns them."""
        number = next(self._numbers)
        (claimed,) = self.apply(commands.ClaimTask(WORKER, number, number, [queue], count))
        return claimed.tasks

    def complete(self, tasks, result=None):
        outcomes = [commands.TaskResult(task.task_id, task.token, True, result) for task in tasks]
        self.apply(commands.TaskResults(outcomes))

    def records(self, family):
        return dict(self.view.scan(family, None, len(self.view.values)))

    def pages(self):
        records = self.records(keys.PAGE).items()
        return [Page.decode(keys.from_u64(key[1:]), record) for key, record in records]

    def row_counts(self):
        """Returns the number of tasks in each page."""
        return [page.kept_count for page in self.pages()]

    def stores(self, text):
        """Returns whether any record contains these bytes."""
        return any(text in record for record in self.view.values.values())
