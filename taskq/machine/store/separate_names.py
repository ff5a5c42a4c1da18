"""Chooses the task names that the index keeps in two sets instead of four, from feature level 5 on.

A task is normally in four sets of its state (`task_index.py`). Two are for listings that filter by
name. The two *general* sets are for the other listings. A random id needs a record of its own in
each set, which makes up most of the writes for such a task.

Each state therefore has a few *separate* names, whose tasks are left out of its general sets. A
listing without a name merges the general set with the set of each separate name. The number of
these names is limited, because each one costs the listing a scan.

A name changes sides only while none of its tasks is filed under the state. So no task is ever
moved, and a task is always removed from the same sets to which it was added.

- A name becomes separate if its first filed tasks include an id that is not timely, and the state
  has a free place. Timely ids share their records, so they would gain little.
- A name gives up its place when its last task leaves the state's sets.
"""

from collections.abc import Callable
from typing import NamedTuple

from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View

# The maximum number of separate names for each state. Changing it needs a new feature level.
SEPARATE_COUNT_MAX = 16


class StoredSeparateName(NamedTuple):
    """One element of the stored list, which is sorted."""

    state: int
    name: str
    filed_count: int  # the tasks of this name in the sets of this state; at least 1


class SeparateNames:
    """The separate names of each state."""

    __slots__ = ("_counts", "_is_changed", "_view")

    def __init__(self, view: View) -> None:
        self._view = view
        self._counts: dict[int, dict[str, int]] = {}  # the number of filed tasks, by state and name
        self._is_changed = False
        record = view.get(keys.SEPARATE_NAMES)
        if record is not None:
            for fields in unpack(record):
                stored = StoredSeparateName(*fields)
                self._counts.setdefault(stored.state, {})[stored.name] = stored.filed_count

    def has(self, state: int, name: str) -> bool:
        """Returns whether a name is separate in a state."""
        counts = self._counts.get(state)
        return counts is not None and name in counts

    def of_state(self, state: int) -> list[str]:
        """Returns the separate names of a state, in order."""
        return sorted(self._counts.get(state, {}))

    def admit(
        self, state: int, untimely_counts: dict[str, int], is_filed: Callable[[int, str], bool]
    ) -> None:
        """Gives a state's free places to names without filed tasks, the most frequent first.

        - `untimely_counts`: for each name, how many ids that are not timely are about to be filed.
        - `is_filed`: returns whether the sets have a task of a state and name. Each call costs a
          read, so only the most frequent names are considered.
        """
        counts = self._counts.setdefault(state, {})
        ranked = sorted([(-count, name) for name, count in untimely_counts.items()])
        candidates = [name for _, name in ranked if name not in counts]
        for name in candidates[:SEPARATE_COUNT_MAX]:
            if len(counts) >= SEPARATE_COUNT_MAX:
                return
            if not is_filed(state, name):
                counts[name] = 0
                self._is_changed = True

    def count(self, state: int, name: str, change: int) -> None:
        """Adjusts the number of a name's filed tasks, if the name is separate."""
        if self.has(state, name):
            self._counts[state][name] += change
            self._is_changed = True

    def save(self) -> None:
        """Drops the names without filed tasks, and stores the others. Ends each log entry."""
        if not self._is_changed:
            return
        self._is_changed = False
        stored: list[StoredSeparateName] = []
        for state in sorted(self._counts):
            counts = self._counts[state]
            for name in sorted(counts):
                if counts[name]:
                    stored.append(StoredSeparateName(state, name, counts[name]))
                else:
                    del counts[name]
        if stored:
            self._view.put(keys.SEPARATE_NAMES, pack(*stored))
        else:
            self._view.delete(keys.SEPARATE_NAMES)
