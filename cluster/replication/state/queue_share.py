"""Derives the bytes that one queue may hold from the free space of the members' disks.

The state machine only compares a queue with `queue_bytes_threshold`. The leader lowers that figure
as the disks fill, so the largest queues are refused first, and small ones last. A single queue can
take about a third of a disk, and several queues about half.

The result enters the log as a setting, so the formula can change without a feature level.
"""

from collections.abc import Sequence
from typing import NamedTuple

from taskq.limits import KIB, MIB

# The full disks of a minority cannot press the share below this. They must not stop the cluster.
MINORITY_SHARE_MIN = KIB * MIB
SHARE_MIN = 64 * KIB
# However much the others hold, a queue may use the free space divided by this plus the number of
# queues. All queues together therefore cannot take all of it.
_LEAST_SHARE_DIVISOR = 100


class Disks(NamedTuple):
    """What a leader knows about the disks of the cluster's members."""

    free_sizes: Sequence[int]  # the free bytes of each member that has reported them
    member_count: int
    reserve_size: int  # the bytes that must stay free on each disk


def queue_share(disks: Disks, held_size: int, queue_count: int) -> int:
    """Returns the bytes that one queue may hold.

    `held_size` is the size of all waiting and dead tasks. It is subtracted from the free space,
    because a member that receives a snapshot needs room for a second copy.
    """
    shares = [
        max(free - disks.reserve_size - held_size, free // (_LEAST_SHARE_DIVISOR + queue_count))
        for free in sorted(disks.free_sizes, reverse=True)
    ]
    majority_count = disks.member_count // 2 + 1
    of_majority = min(shares[:majority_count])
    return max(min(shares), min(of_majority, MINORITY_SHARE_MIN), SHARE_MIN)
