"""Finds the tasks that ran again although no fault explains it.

Delivery is at least once, but a healthy cluster has no reason to hand out a task twice. A fault
explains a repeat if it could have cost a lease, and overlaps the time between the earlier claim and
the later run.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from chaos.history import Kill
from chaos.live.gaps import longest_gap

# A fault with a shorter gap in the service cannot have cost a lease.
GAP_SECS_MIN = 1.0


class Repeat(NamedTuple):
    """A further run of a task. Times are seconds of the monotonic clock.

    `claimed_at` is the time of the earlier claim. If nobody saw that claim, it is the earliest time
    at which the claim was possible.
    """

    number: int
    claimed_at: float
    repeated_at: float


class ClaimWatch:
    """Collects the tasks that are claimed again, without keeping a time for every task."""

    def __init__(self) -> None:
        self.repeats: list[Repeat] = []
        # For each group of submits, the number of its first task and the time just before it.
        self._first_numbers: list[int] = []
        self._submit_times: list[float] = []
        # The time of the last claim that was seen, for tasks whose completion was not accepted.
        self._claim_times: dict[int, float] = {}

    def note_submits(self, first_number: int, now: float) -> None:
        """Records that the tasks from this number on are submitted after `now`."""
        self._first_numbers.append(first_number)
        self._submit_times.append(now)

    def note_unfinished(self, number: int, claimed_at: float) -> None:
        """Records the claim of a task whose completion was not accepted."""
        self._claim_times[number] = claimed_at

    def note_repeat(self, number: int, now: float) -> None:
        """Records a further claim. If the earlier one was not seen, the submit stands in for it."""
        submitted_at = self._submit_times[bisect_right(self._first_numbers, number) - 1]
        self.repeats.append(Repeat(number, self._claim_times.pop(number, submitted_at), now))


def disruptive(faults: Iterable[Kill], acks: Sequence[float]) -> list[Kill]:
    """Returns the faults that have changed a clock, or interrupted the service.

    `acks` are the times at which the probe's submits were acknowledged.
    """
    return [
        fault
        for fault in faults
        if fault.clock or longest_gap(acks, fault.at, max(fault.at, fault.over)) >= GAP_SECS_MIN
    ]


def unexplained(repeats: Iterable[Repeat], faults: Sequence[Kill]) -> list[Repeat]:
    """Returns the repeats that no fault overlaps. A fault lasts until all nodes have recovered."""
    return [repeat for repeat in repeats if not any(_overlaps(fault, repeat) for fault in faults)]


def _overlaps(fault: Kill, repeat: Repeat) -> bool:
    ended_at = max(fault.at, fault.over)
    return fault.at <= repeat.repeated_at and ended_at >= repeat.claimed_at


def repeat_violations(load: str, repeats: Iterable[Repeat], faults: Sequence[Kill]) -> list[str]:
    """Returns one message for all unexplained repeats of the named load, or none."""
    found = unexplained(repeats, faults)
    if not found:
        return []
    first = min(found, key=lambda repeat: repeat.repeated_at)
    return [
        f"{load}: {len(found):,} runs were repeated without a fault; the first is of task"
        f" {first.number}, at most {first.repeated_at - first.claimed_at:.1f} s after its claim"
    ]
