"""Defines the flags in a Raft log that restrict a node's vote after it may have lost data.

A flag's value is a random id, which is new for each loss. To clear a flag, a message must name that
id. A delayed message about an earlier loss therefore cannot clear the flag of a later loss (rule A8
in `cluster/DESIGN.md`). Flags that were written before ids existed have the value 1.

A node that joins a cluster also starts with a flag, and keeps that flag's id permanently. The id
distinguishes the node's disk from earlier disks with the same node name (rule A10).
"""

import secrets
from collections.abc import Callable, Mapping

# The log was lost. The node may not vote until it has caught up.
NON_VOTING_FLAG = "non_voting"
# Acknowledged entries may be missing from the end of the log. The node's vote counts only if all
# members vote for the same candidate.
UNCERTAIN_FLAG = "uncertain"
# Stores the id with which the node joined the cluster. This flag does not restrict the vote.
MEMBER_FLAG = "member"
ID_MAX = 2**63 - 1  # messages carry ids as signed 64-bit numbers

# The low 32 bits of every new id spell "kept" in ASCII. This shows that the node runs a version of
# taskq that keeps the id in `MEMBER_FLAG` after joining. Older versions forgot the id.
_KEPT = 0x6B657074
_KEPT_SIZE = 1 << 32  # the modulus that separates those low bits from the random high bits


def new_flag_id(randbelow: Callable[[int], int] = secrets.randbelow) -> int:
    """Returns a random id from 1 to `ID_MAX`, for which `is_kept` is true."""
    high_bits = randbelow(ID_MAX // _KEPT_SIZE) + 1  # never 0
    return high_bits * _KEPT_SIZE + _KEPT


def is_kept(flag_id: int) -> bool:
    """Returns whether the id was made by a version that keeps it in `MEMBER_FLAG`."""
    return flag_id % _KEPT_SIZE == _KEPT


def loss_in(flags: Mapping[str, int]) -> int:
    """Returns the id of the flag that restricts the node's vote, or 0 if there is none."""
    return flags.get(NON_VOTING_FLAG, 0) or flags.get(UNCERTAIN_FLAG, 0)


def with_uncertain_end(flags: Mapping[str, int]) -> dict[str, int]:
    """Returns the flags for a log that may have lost acknowledged entries at its end.

    An existing flag gets a new id, which makes the leader check the end of this log again.
    """
    new_flags = {**flags, UNCERTAIN_FLAG: new_flag_id()}
    if NON_VOTING_FLAG in new_flags:
        new_flags[NON_VOTING_FLAG] = new_flag_id()
    return new_flags
