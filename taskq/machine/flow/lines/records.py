"""The stored records of flow control: their keys, a write buffer, and a consistency check.

These keys are used:

    F                             the *head*: the counters of the class `Records`
    F b <name, lane>              a block, which stops tasks from starting
    F c <name>                    a limit
    F w <lane>                    the weight of a lane
    F p <queue, priority>         the state of fair queueing between lanes
    F s <queue, priority, lane>   the working time that a lane has used
    F l <number>                  a line; its ready tasks are stored separately
    F h                           the storage quota for workflows (see below)
    F a <token, task id>          a running task waits for another task
    F r <queue, lane, rate>       the recent starts of a lane's tasks with that `lane_rate`
    F e <line> <task id>          a task with `until_end` occupies capacity
    K <queue> 00 <key>            the holder of a unique key
    K 00 <queue, lane, rate>      the recent starts of an idle rate (see below)
    J <time> <key without K>      the expiry time of a K record

`F h` exists only while workflows exceed their total storage limit. All workflows with the same name
then share one quota of bytes.

A rate becomes *idle* when no task of the lane uses it any more. Its recent starts then move from
the `F r` record to a `K 00` record, which expires.

The F records, except `F e`, are loaded at startup and written at the end of each log entry.
"""

from collections.abc import Callable, Iterator
from typing import Any

from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View, pairs_of
from taskq.machine.store.task import Task

HEAD = b"F"
BLOCK = b"Fb"
LIMIT = b"Fc"
WEIGHT = b"Fw"
BAND = b"Fp"
SHARE = b"Fs"
LINE = b"Fl"
WAIT = b"Fa"
RATE = b"Fr"
HOLDS = b"Fh"
SLOT = b"Fe"
KEY = b"K"
KEY_DUE = b"J"

# The number of records that `load` reads at a time.
_SCAN_COUNT = 2_000


def key_of(prefix: bytes, *names: str | int | bytes) -> bytes:
    """Returns the key for a prefix and names. The names may contain any characters."""
    return prefix + pack(*names)


class Records:
    """Collects the records that change during a log entry, so that each is written only once."""

    def __init__(self, view: View) -> None:
        self.view = view
        head = view.get(HEAD)
        self._head: list[int] = [0, 0, 0] if head is None else unpack(head)
        self.number = self._head[0]  # The last result of `next_number`.
        self.count = self._head[1]  # The number of F, K and J records, excluding the head.
        self.keys_low = self._head[2]  # Where scans of the J records begin (`DueIndex.low`).
        # A submit can *join* an existing task instead of creating one. The submit's id is stored
        # for a while, to recognise a retry. This counts the ids whose storage has been extended.
        self.joined_count = self._head[3] if len(self._head) > 3 else 0
        # For each changed key, the function that encodes its record, or None to delete it.
        self.changed: dict[bytes, Callable[[], bytes] | None] = {}

    def load(self, prefix: bytes) -> Iterator[tuple[list[Any], list[Any]]]:
        """Yields (names in the key, fields of the record) for each record with this prefix."""
        if not self.count:
            return
        for key, record in pairs_of(self.view, prefix, None, _SCAN_COUNT):
            yield unpack(key[len(prefix) :]), unpack(record)

    def next_number(self) -> int:
        """Returns a new unique number for a line, limit or rate."""
        self.number += 1
        return self.number

    def add(self, key: bytes, encode: Callable[[], bytes]) -> None:
        """Marks a new record to be written."""
        self.count += 1
        self.changed[key] = encode

    def remove(self, key: bytes) -> None:
        """Marks an existing record to be deleted."""
        self.count -= 1
        self.changed[key] = None

    def save(self) -> None:
        """Writes the changed records, and then the head if it has changed.

        The keys are sorted so that all nodes write in the same order. The order of `changed` may be
        different on a node that has restarted.
        """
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
    """Checks that the head counts all records, and that each line counts all its tasks."""

    def __init__(self) -> None:
        self._expected_count = 0
        self._found_count = 0
        # Each task adds the hash of its line's key. Each line subtracts that hash once for every
        # task that it counts. The total is 0 if they agree.
        self._line_checksum = 0

    def take(self, key: bytes, record: bytes) -> None:
        """Counts one stored record."""
        if key == HEAD:
            self._expected_count = unpack(record)[1]  # `Records.count`
        else:
            self._found_count += 1
        if key.startswith(LINE):
            task_count = unpack(record)[1]
            self._line_checksum -= hash(key) * task_count

    def take_task(self, task: Task) -> None:
        """Counts one stored task."""
        if task.line:
            self._line_checksum += hash(key_of(LINE, task.line))

    def mistakes(self) -> Iterator[str]:
        """Yields a message for each inconsistency."""
        if self._line_checksum:
            yield "the lines of lanes and limits do not match its tasks"
        if self._expected_count != self._found_count:
            yield (
                f"the state counts {self._expected_count} flow control records,"
                f" but contains {self._found_count}"
            )
