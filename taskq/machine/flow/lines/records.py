"""The records of flow control. Those of family F are read at a start, and written once per entry.

F                              head: numbers given out, how many records there are
F b <name, lane>               block              F c <name>    limit      F w <lane>  weight
F p <queue, priority>          band               F s <queue, priority, lane>          share
F l <number>                   line; its ready tasks are `r <queue>/<number> 00 <place>`
F h                            `steps_max_bytes` is passed: the share of each name of workflows
F a <token, task id>           a run waits for a task
F r <queue, lane, rate>        the recent starts of a lane's tasks with that `lane_rate`
F e <line> <task id>           a task with `until_end` has a slot; not read at a start
K <queue> 00 <key>             who has a unique key
K 00 <queue, lane, rate>       as `F r`, while the lane has no such task
J <due 8> <rest of a K>        when a completed task gives its key up, or those starts are forgotten
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View, pairs_of
from taskq.machine.store.task import Task

HEAD = b"F"
BLOCK, LIMIT, WEIGHT, BAND, SHARE, LINE = b"Fb", b"Fc", b"Fw", b"Fp", b"Fs", b"Fl"
WAIT, RATE, HOLDS, SLOT = b"Fa", b"Fr", b"Fh", b"Fe"
KEY, KEY_DUE = b"K", b"J"

_SCAN_COUNT = 2_000


def key_of(prefix: bytes, *names: str | int | bytes) -> bytes:
    """The key of a record of family F. Names may have any characters."""
    return prefix + pack(*names)


class Records:
    """Notes what has changed during an entry."""

    def __init__(self, view: View) -> None:
        self.view = view
        head = view.get(HEAD)
        self._head: list[int] = [0, 0, 0] if head is None else unpack(head)
        self.number = self._head[0]  # the last that a line, limit or rate got
        self.count = self._head[1]  # records of all three families, without the head
        self.keys_low = self._head[2]  # `low` of the deadlines in family J
        # Ids of submits that joined a task, and are known for longer than the repeat window.
        self.joined_count = self._head[3] if len(self._head) > 3 else 0
        # Key -> what makes its record; None: it is to be deleted.
        self.changed: dict[bytes, Callable[[], bytes] | None] = {}

    def load(self, prefix: bytes) -> Iterator[tuple[list[Any], list[Any]]]:
        """Of each record with this prefix the names in its key, and its fields."""
        for key, record in pairs_of(self.view, prefix, None, _SCAN_COUNT) if self.count else ():
            yield unpack(key[len(prefix) :]), unpack(record)

    def next_number(self) -> int:
        """A number that no line, limit or rate ever had."""
        self.number += 1
        return self.number

    def add(self, key: bytes, encode: Callable[[], bytes]) -> None:
        """A record that is not there yet."""
        self.count += 1
        self.changed[key] = encode

    def remove(self, key: bytes) -> None:
        """A record that is there goes."""
        self.count -= 1
        self.changed[key] = None

    def save(self) -> None:
        """Writes in the order of the keys: the order of changes may differ after a restart."""
        if self.changed:
            for key in sorted(self.changed):
                encode = self.changed[key]
                if encode is None:
                    self.view.delete(key)
                else:
                    self.view.put(key, encode())
            self.changed.clear()
        head = [self.number, self.count, self.keys_low]
        if self.joined_count:
            head.append(self.joined_count)
        if head != self._head:
            self._head = head
            self.view.put(HEAD, pack(*head))


class FlowTally:
    """Counts the records against the head, and the lines against their tasks."""

    def __init__(self) -> None:
        self._counted = 0
        self._found = 0
        self._lines_left = 0  # what tasks ask for, less what is there

    def take(self, key: bytes, record: bytes) -> None:
        """The next record."""
        if key == HEAD:
            self._counted = unpack(record)[1]
        else:
            self._found += 1
        if key.startswith(LINE):
            self._lines_left -= hash(key) * unpack(record)[1]

    def take_task(self, task: Task) -> None:
        """A task asks for its line."""
        if task.line:
            self._lines_left += hash(key_of(LINE, task.line))

    def mistakes(self) -> Iterator[str]:
        """What does not add up."""
        if self._lines_left:
            yield "the lines of lanes and limits do not match its tasks"
        if self._counted != self._found:
            counted, found = self._counted, self._found
            yield f"the state counts {counted} flow control records, but contains {found}"
