"""Builds the identity and log entries that make a node the only member of a new cluster.

They are used to restore a backup, and to recover from the loss of a majority. The identity has a
new cluster id, so that nodes of the old cluster cannot join.

Two entries are appended in a new term. The first lists this node as the only member. The second
moves the counter for fencing tokens far ahead. Such a token identifies one claim of a task. Lost
entries may have issued tokens that must not be reused.
"""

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
    """Returns an identity with a new cluster id.

    `member` is true for a cluster's only member, and false for a standalone broker.
    """
    fresh = new_identity(node_id)
    return as_only_member(fresh) if member else fresh


def entries_alone(
    node_id: str, address: str, last: tuple[int, int], stamps: tuple[int, int]
) -> list[Entry]:
    """Returns the two entries to append to the log.

    - `last`: the (index, term) of the log's last entry.
    - `stamps`: the latest (cluster time, wall time) in the existing data.
    """
    index, term = last
    tokens = encode_entry(*stamps, [SkipTokens(SKIPPED_TOKEN_COUNT)])
    return [
        (index + 1, term + 1, encode_members({node_id: Voter(address)})),
        (index + 2, term + 1, REGULAR + tokens),  # `REGULAR` is the type byte of ordinary entries
    ]


def stand_ins(index: int, terms: tuple[int, int]) -> list[Entry]:
    """Returns placeholders for a state's last two entries, with which a new log can begin.

    `index` is the state's last index, and `terms` are the terms of the two entries (rule A12 in
    `cluster/DESIGN.md`).
    """
    previous_term, last_term = terms
    return [(index - 1, previous_term, STAND_IN), (index, last_term, STAND_IN)]
