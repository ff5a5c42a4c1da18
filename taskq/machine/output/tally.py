"""Checks the records of output against each other, and against their tasks; see `account.py`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from taskq.machine.output.marks import size_of
from taskq.machine.output.memory import ERASURE, HEAD, MARK, NAME, Head
from taskq.machine.records import keys
from taskq.machine.records.record import unpack
from taskq.machine.store.counters import OutputCounts
from taskq.machine.store.task import Task, phase_of

_HEADS = "the heads of output do not match their tasks"
_BLOCKS = "the blocks of output do not match their heads"
_MARKS = "the steps that have written output do not match their heads"
# The family and the origin.
_PREFIX_SIZE = 9


class OutputTally:
    """Keeps only sums: of what is asked for, less what is there."""

    def __init__(self) -> None:
        self._counts = OutputCounts(None)
        self._sizes = [0, 0, 0]
        self._left: Counter[str] = Counter()

    def take(self, key: bytes, record: bytes) -> None:
        """The next record."""
        if key == keys.OUTPUT_COUNTS:
            self._counts = OutputCounts(record)
        elif key[:1] == HEAD:
            head = Head.decode(record)
            self._sizes[head.phase] += head.size
            self._left[_HEADS] -= hash((key[1:], head.phase))
            self._ask_for_parts(head)
        elif key[:1] == ERASURE:
            self._ask_for_parts(Head.decode(record))
        else:
            self._take_part(key, record)

    def _ask_for_parts(self, head: Head) -> None:
        for ring in (head.output, head.log):
            # Each block leads from one number to the next, so all that lie between cancel out.
            ends = ring.last - ring.tail_count, ring.dropped
            sizes = ring.size - ring.tail_size, ring.overhead - ring.tail_overhead
            self._left[_BLOCKS] += _span(ring.prefix, *ends, *sizes)
        self._left[_MARKS] += hash(head.prefix) * (head.mark_size << 32 | head.mark_count)

    def _take_part(self, key: bytes, record: bytes) -> None:
        prefix, rest = key[:_PREFIX_SIZE], key[_PREFIX_SIZE + 1 :]
        kind, fields = key[_PREFIX_SIZE : _PREFIX_SIZE + 1], unpack(record)
        if kind == NAME:
            self._left[_MARKS] += hash((prefix, rest.decode(), fields[1]))
        elif kind == MARK:
            self._left[_MARKS] -= hash((prefix, fields[0], keys.from_u64(rest)))
            self._left[_MARKS] -= hash(prefix) * (size_of(fields[0]) << 32 | 1)
        else:
            before, (count, size, _, *overhead) = keys.from_u64(rest), fields
            self._left[_BLOCKS] -= _span(prefix + kind, before + count, before, size, *overhead)

    def take_task(self, task: Task) -> None:
        """A task asks for the head of its output."""
        if task.has_output:
            self._left[_HEADS] += hash((task.id, phase_of(task.state)))

    def mistakes(self) -> Iterator[str]:
        """What does not add up."""
        yield from (text for text, left in self._left.items() if left)
        if self._counts.sizes != self._sizes:
            yield f"output takes {self._sizes} bytes, but the state counts {self._counts.sizes}"


def _span(prefix: bytes, last: int, before: int, size: int, overhead: int = 0) -> int:
    return hash((prefix, last)) - hash((prefix, before)) + hash(prefix) * ((overhead << 32) + size)
