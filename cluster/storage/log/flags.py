"""The log's flags about the node's vote, and their ids, which distinguish one loss from the next
(rule A8).

A flag is cleared by its id. So an answer to an earlier loss never clears a later one. Ids are 1 to
2**63 - 1. Logs that were marked before there were ids have 1. The id that a node was added with is
*kept*: it distinguishes the node's disk from other disks that had its name (A10).
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping

NON_VOTING_FLAG = "non_voting"  # the log was lost: the node has no vote until it has caught up
# No readable witness: acknowledged batches may be missing. So the node's vote counts only if all
# members vote for the same candidate.
UNCERTAIN_FLAG = "uncertain"
# Not a loss: the id of the flag that this disk was added with. The other members know it by that.
MEMBER_FLAG = "member"
ID_MAX = 2**63 - 1  # the largest signed 64-bit number, as on the wire

# The end of a kept id. Nodes that were added with an older kind of id did not keep it.
_KEPT = 0x6B657074
_KEPT_SIZE = 1 << 32


def new_flag_id(randbelow: Callable[[int], int] = secrets.randbelow) -> int:
    """A random id for a flag, of the kept kind."""
    return (randbelow(ID_MAX // _KEPT_SIZE) + 1) * _KEPT_SIZE + _KEPT


def is_kept(flag_id: int) -> bool:
    """Whether a node that was added with this id still has it."""
    return flag_id % _KEPT_SIZE == _KEPT


def loss_in(flags: Mapping[str, int]) -> int:
    """The id of the flag about the vote; 0 if there is none."""
    return flags.get(NON_VOTING_FLAG, 0) or flags.get(UNCERTAIN_FLAG, 0)
