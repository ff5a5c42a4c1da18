"""Makes a node the only member of a new cluster: a new identity, and two entries at the end of its
log.

The cluster id is new, so that nodes of the old cluster cannot join. The two entries have a term
that no leader had. The first names this node as the only member (A10). The second makes the tokens
jump far ahead, because lost entries may have given out tokens.
"""

from __future__ import annotations

from cluster.replication.log.journal import STAND_IN
from cluster.replication.members.founding_record import as_only_member
from cluster.replication.members.voters import Voter
from cluster.replication.members.voters import encode_entry as encode_members
from cluster.replication.raft.raft import REGULAR
from cluster.storage.folder.identity import Identity, new_identity
from cluster.storage.log.log_records import Entry
from taskq.commands import SkipTokens
from taskq.limits import SKIPPED_TOKEN_COUNT
from taskq.machine.records.entry import encode_entry


def identity_alone(node_id: str, *, member: bool) -> Identity:
    """The identity of a node in a new cluster: its only `member` (`raft.enabled: true`), or a
    single broker."""
    fresh = new_identity(node_id)
    return as_only_member(fresh) if member else fresh


def entries_alone(
    node_id: str, address: str, last: tuple[int, int], stamps: tuple[int, int]
) -> list[Entry]:
    """The two entries after entry `last`, which is (index, term). `stamps`: cluster time and wall
    time of the entries before them."""
    index, term = last
    tokens = encode_entry(*stamps, [SkipTokens(SKIPPED_TOKEN_COUNT)])
    return [
        (index + 1, term + 1, encode_members({node_id: Voter(address)})),
        (index + 2, term + 1, REGULAR + tokens),
    ]


def stand_ins(index: int, terms: tuple[int, int]) -> list[Entry]:
    """Replaces the last two entries that a state includes, if its log is missing (A12)."""
    return [(index - 1, terms[0], STAND_IN), (index, terms[1], STAND_IN)]
