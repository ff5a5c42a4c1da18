"""Where the heads of completed tasks go: into bundles (`bundle.py`), or into records of their own.

    the tasks that an entry completes, by millisecond --several--> b <millisecond>
                                                      --alone----> t <id>

A record costs every node several times as much as a row of a bundle: to make, to keep in memory
until the state is written, in LevelDB, and again when retention removes it. Ids begin with their
millisecond (UUIDv7), so the id of a task names the one bundle that may have it.

There are bundles only if the index is complete (`task_index.py`). Until then, building it and
listing tasks scan the records of heads.
"""

from __future__ import annotations

from typing import Final

from taskq.machine.records import keys
from taskq.machine.records.id_records import MOMENT_SIZE, by_moment
from taskq.machine.records.view import View
from taskq.machine.store.bundle import Bundle
from taskq.machine.store.task import Task, read_heads
from taskq.machine.store.young import YoungTasks

# A question about one task reads its whole bundle. This is room for over a thousand small tasks.
SIZE_MAX: Final = 32_768
# A bundle is written anew whenever it grows. A task that is added causes at most so many bytes.
REWRITE_SIZE_MAX: Final = 512


class Bundles:
    """See the module. `completed`: tasks of the present entry whose heads are not written yet."""

    __slots__ = ("_changed", "_last", "_moment", "_view", "_young", "completed")

    def __init__(self, view: View, young: YoungTasks) -> None:
        self._view = view
        self._young = young
        self.completed: dict[bytes, Task] = {}
        self._changed: dict[bytes, Bundle] = {}  # by millisecond, until `save`
        # The bundle that was looked at last: mostly the next id is of the same millisecond.
        self._moment = b""
        self._last = Bundle(None)

    def _bundle_of(self, task_id: bytes) -> Bundle:
        if not self._moment or not task_id.startswith(self._moment):
            moment = task_id[:MOMENT_SIZE]
            bundle = self._changed.get(moment)
            self._last = Bundle(self._view.get(keys.BUNDLE + moment)) if bundle is None else bundle
            self._moment = moment if len(moment) == MOMENT_SIZE else b""
        return self._last

    def has(self, task_id: bytes) -> bool:
        """Whether the task is in a bundle."""
        return self._bundle_of(task_id).has(task_id)

    def find(self, task_id: bytes) -> Task | None:
        """The task if it is in a bundle. It must not be changed."""
        return self._bundle_of(task_id).find(task_id)

    def read(self, ids: list[bytes]) -> dict[bytes, Task]:
        """The tasks of those ids that have a head, in a bundle or not. At most `HEADS_AT_ONCE`."""
        found = {one: task for one in ids if (task := self.find(one)) is not None}
        found.update(read_heads(self._view, [one for one in ids if one not in found]))
        return found

    def first(self, task_id: bytes) -> Task | None:
        """For retention: the task that ended first of all, if it is in a bundle. It is valid until
        the next call."""
        return self._bundle_of(task_id).first(task_id)

    def drop_first(self) -> None:
        """Removes the task that `first` has just returned."""
        self._last.drop_first()
        self._changed[self._moment] = self._last

    def remove(self, task_id: bytes) -> bool:
        """Removes any task from its bundle. Returns false if it has a head of its own."""
        if task_id in self.completed:
            self.save()
        bundle = self._bundle_of(task_id)
        if not bundle.remove(task_id):
            return False
        self._changed[task_id[:MOMENT_SIZE]] = bundle
        return True

    def save(self) -> None:
        """Writes what an entry has completed or removed."""
        if not self.completed and not self._changed:
            return
        for ids in by_moment(list(self.completed)).values():
            tasks = [self.completed[task_id] for task_id in ids]
            if len(tasks) > 1 and self._add(tasks):
                for task in tasks:
                    self._young.delete_head(task)
            else:
                for task in tasks:
                    self._young.change_head(task)
        self.completed.clear()
        for moment, bundle in self._changed.items():
            self._write(keys.BUNDLE + moment, bundle)
        self._changed.clear()

    def _add(self, tasks: list[Task]) -> bool:
        bundle = self._bundle_of(tasks[0].id)
        if bundle.size > REWRITE_SIZE_MAX * len(tasks) or not bundle.add(tasks, SIZE_MAX):
            return False
        self._changed[tasks[0].id[:MOMENT_SIZE]] = bundle
        return True

    def _write(self, key: bytes, bundle: Bundle) -> None:
        record = bundle.encode()
        if record is None:
            self._view.delete(key)
        elif bundle.size:
            self._view.put(key, record)
        else:
            self._view.create(key, record)
        bundle.size = 0 if record is None else len(record)
