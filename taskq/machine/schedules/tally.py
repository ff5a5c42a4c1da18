"""Whether the records of schedules are all there; see `account.py`."""

from __future__ import annotations

from collections.abc import Iterator

from taskq.machine.live.feature import Tally
from taskq.machine.records.record import unpack
from taskq.machine.schedules.memory import APP, COUNTS, TEMPLATE, Schedule


class ScheduleTally(Tally):
    """A `Tally`."""

    def __init__(self) -> None:
        self._told = [0, 0]  # schedules, apps
        self._found = [0, 0]
        self._templates_left = 0  # what schedules ask for, less what is there

    def take(self, key: bytes, record: bytes) -> None:
        """The next record."""
        if key == COUNTS:
            self._told = unpack(record)[:2]
        elif key.startswith(APP):
            self._found[1] += 1
        elif key.startswith(TEMPLATE):
            self._templates_left -= hash(key[1:]) * len(record)
        else:
            self._found[0] += 1
            self._templates_left += hash(key[1:]) * Schedule.decode(record).size

    def mistakes(self) -> Iterator[str]:
        """What does not add up."""
        if self._told != self._found:
            yield f"the state counts {self._told} schedules and apps, but contains {self._found}"
        if self._templates_left:
            yield "the tasks to submit do not match its schedules"
