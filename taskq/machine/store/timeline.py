"""Extends the task index so that tasks can be listed by time, from feature level 3 on.

The sets in `task_index.py` are sorted by id. Most ids are *timely*, which means that they begin
with their submission time and so already sort by time.

Each set has a companion set for the tasks whose ids are not timely. The companion stores their
positions (`position.py`). Tasks with similar times share a record there, so updates cause no random
reads.

Tasks from before level 3 are added gradually, in the order of their ids.
"""

from collections.abc import Iterator
from itertools import takewhile
from typing import Any

from taskq.machine.records import id_sets, keys
from taskq.machine.records.id_sets import POSITIONS
from taskq.machine.records.position import timely_end
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View


class Timeline:
    """Reads the index by time, and tracks the progress of building the companion sets."""

    __slots__ = ("_greatest", "_least", "_view", "built_to")

    def __init__(self, view: View) -> None:
        self._view = view
        record = view.get(keys.TIMELINE)
        fields: list[Any] = [b"", b"", b""] if record is None else unpack(record)
        # The build has processed the tasks up to this id. None means that it is complete.
        self.built_to: bytes | None = fields[0]
        # The least and greatest timely ids in the sets, or empty. Scans stay between these bounds,
        # which excludes most ids that are not timely.
        self._least: bytes = fields[1]
        self._greatest: bytes = fields[2]

    def covers(self, task_id: bytes) -> bool:
        """Returns whether the build has reached this id."""
        return self.built_to is None or task_id <= self.built_to

    def save(self, timely: list[bytes]) -> None:
        """Stores the progress, after widening the id range to include the new ids in `timely`."""
        if timely:
            least = min(timely)
            greatest = max(timely)
            if not self._least or least < self._least:
                self._least = least
            self._greatest = max(self._greatest, greatest)
        self._view.put(keys.TIMELINE, pack(self.built_to, self._least, self._greatest))

    def ids_before(self, name: bytes, before: bytes) -> Iterator[bytes]:
        """Iterates over the timely ids of a set, newest first. Some other ids may be included.

        `before` is a position that serves as an exclusive upper bound, or is empty.
        """
        if not self._greatest:
            return iter(())
        end = self._greatest + b"\0"  # an exclusive bound just above the greatest id
        if before:
            end = min(end, timely_end(before))
        found = id_sets.ids_before(self._view, name, end)
        return takewhile(self._least.__le__, found)  # stops at the first id below `_least`

    def positions_before(self, name: bytes, before: bytes) -> Iterator[bytes]:
        """Iterates over the positions in a companion set that precede `before`, newest first."""
        return id_sets.ids_before(self._view, name, before, POSITIONS)
