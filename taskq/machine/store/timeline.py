"""The part of the index that puts tasks in the order of time, from feature level 3 on.

The sets of `task_index.py` are in the order of the ids. For timely ids that is the order of time
(`position.py`). Each other task of a set also stands in a twin of that set, by its position. Tasks
of about the same time share a record there, so the twins cause no random reads.

Tasks from before level 3 are added step by step, in the order of their ids.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile
from typing import Any

from taskq.machine.records import id_sets, keys
from taskq.machine.records.id_sets import POSITIONS
from taskq.machine.records.position import timely_end
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View


class Timeline:
    """Reads the twins of the sets, and knows how far they are built.

    `built_to`: tasks up to this id are in the twins; None: all are.
    All timely ids of the sets are between `_least` and `_greatest`. So a walk need not pass random
    or counted ids."""

    __slots__ = ("_greatest", "_least", "_view", "built_to")

    def __init__(self, view: View) -> None:
        self._view = view
        record = view.get(keys.TIMELINE)
        fields: list[Any] = [b"", b"", b""] if record is None else unpack(record)
        self.built_to: bytes | None = fields[0]
        self._least: bytes = fields[1]
        self._greatest: bytes = fields[2]

    def covers(self, task_id: bytes) -> bool:
        """Whether the twins have a task, if the sets have it and its id is not timely."""
        return self.built_to is None or task_id <= self.built_to

    def save(self, timely: list[bytes]) -> None:
        """Writes the record. `timely`: ids that were added to the sets."""
        if timely:
            least, greatest = min(timely), max(timely)
            self._least = min(self._least or least, least)
            self._greatest = max(self._greatest, greatest)
        self._view.put(keys.TIMELINE, pack(self.built_to, self._least, self._greatest))

    def ids_before(self, name: bytes, before: bytes) -> Iterator[bytes]:
        """The timely ids of a set, and maybe some others, the greatest first. They are before a
        position, unless that is empty."""
        if not self._greatest:
            return iter(())
        end = self._greatest + b"\0"
        found = id_sets.ids_before(
            self._view, name, min(end, timely_end(before)) if before else end
        )
        return takewhile(self._least.__le__, found)

    def positions_before(self, name: bytes, before: bytes) -> Iterator[bytes]:
        """The same for the positions of the other tasks of the set."""
        return id_sets.ids_before(self._view, name, before, POSITIONS)
