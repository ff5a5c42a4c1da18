"""Reports how much data a stopped node's folder contains, and whether that data is usable.

If a cluster has lost its majority, an operator uses this to choose the node to recover from. The
folder holds the Raft *log*, and the *state* that results from applying the log.
"""

from dataclasses import dataclass
from pathlib import Path

from cluster.replication.log.journal import STAND_IN
from cluster.replication.members.founding_record import FoundingStage, record_of
from cluster.replication.members.roster import Roster
from cluster.replication.members.voters import decode_record, founders
from cluster.replication.offline.state_check import StateCheck
from cluster.replication.raft.raft import REGULAR
from cluster.storage.folder.identity import Identity
from cluster.storage.folder.unfinished import marked
from cluster.storage.log.flags import NON_VOTING_FLAG, UNCERTAIN_FLAG
from cluster.storage.log.log_records import Entry
from cluster.storage.offline.looking import look
from taskq.machine.records import keys
from taskq.machine.records.entry import decode_entry
from taskq.machine.records.record import unpack


@dataclass(frozen=True)
class Findings:
    """A summary of a data folder."""

    path: Path
    node_id: str
    cluster_id: str
    member: bool  # false if the folder belongs to a single broker
    # The last entry in the log or in the state.
    last_index: int
    last_term: int
    term: int  # the highest term that the node has seen
    # Up to this entry a majority had all entries on disk. Later ones may or may not be committed.
    commit_index: int
    state_index: int  # the last entry that the state includes
    # The newest member list, as {node id: address of the Raft port}.
    members: dict[str, str]
    # The last entry's timestamps: (the cluster's monotonic time, wall-clock time).
    stamps: tuple[int, int]
    # The problems that make the folder unusable, one sentence each.
    trouble: tuple[str, ...]
    # Further findings that the operator should know, one sentence each.
    warnings: tuple[str, ...]

    @property
    def rank(self) -> tuple[int, int]:
        """A sort key. The node with the highest rank has every surviving acknowledged entry."""
        return self.last_term, self.last_index


class _LogTail:
    """Collects member lists and timestamps from the log entries that the state lacks."""

    def __init__(self) -> None:
        self.entries: list[Entry] = []  # the entries that may contain a member list
        self.stamps: tuple[int, int] | None = None
        self._last_regular: bytes | None = None

    def take(self, entry: Entry) -> None:
        index, term, command = entry
        # The first byte is the entry's type. Regular entries have timestamps, and `STAND_IN` is a
        # placeholder without content.
        if command[:1] == REGULAR:
            self._last_regular = command
        elif command != STAND_IN:
            self.entries.append((index, term, command))

    def finish(self) -> None:
        if self._last_regular is not None:
            elapsed, wall, _ = decode_entry(self._last_regular[1:])
            self.stamps = elapsed, wall


def examine(path: Path) -> Findings:
    """Summarizes a stopped node's folder without changing it. Raises the errors of `look`."""
    tail = _LogTail()
    state_check = StateCheck()
    folder = look(path, (keys.MEMBERS, keys.CLOCKS), tail.take, state_check.take)
    tail.finish()
    identity = folder.identity
    log_head = folder.head
    trouble = [problem for problem in (folder.log_damage, folder.state_damage) if problem]
    if not folder.state_damage:
        mistake = state_check.mistake()
        if mistake:
            trouble.append(f"the state in {path} is incomplete: {mistake}")
    operation = marked(path)  # the name of an unfinished operation, such as a restore, or ""
    warnings = [f"{operation} was interrupted"] if operation else []
    if log_head is not None and NON_VOTING_FLAG in log_head.flags:
        warnings.append("it had lost its log and was catching up: much of its data may be missing")
    if log_head is not None and UNCERTAIN_FLAG in log_head.flags:
        warnings.append("the end of its log may be missing")
    # Take the last entry from the state or the log, whichever reaches further. The state ends at
    # `folder.index`. The log ends at `log_head.last`, which is at least 1 if it has any entries.
    last_index = folder.index
    _, last_term = folder.terms
    if log_head is not None and log_head.last >= max(1, folder.index):
        last_index = log_head.last
        last_term = folder.last_term
    if last_index < 2:  # even a new log has entry 1
        trouble.append("it has no data yet")
    clocks_record = folder.records.get(keys.CLOCKS)
    state_stamps = (0, 0)
    if clocks_record is not None:
        elapsed_ms, wall_ms, *_ = unpack(clocks_record)
        state_stamps = (elapsed_ms, wall_ms)
    term = last_term
    commit_index = folder.index
    if log_head:
        term = max(term, log_head.term)
        commit_index = max(commit_index, min(log_head.commit_index, log_head.last))
    return Findings(
        path=path,
        node_id=identity.node_id,
        cluster_id=identity.cluster_id,
        member=bool(identity.founding),
        last_index=last_index,
        last_term=last_term,
        term=term,
        commit_index=commit_index,
        state_index=folder.index,
        members=_members(folder.records.get(keys.MEMBERS), identity, tail),
        stamps=tail.stamps or state_stamps,
        trouble=tuple(trouble),
        warnings=tuple(warnings),
    )


def _members(record: bytes | None, identity: Identity, tail: _LogTail) -> dict[str, str]:
    """Returns the newest member list from the log, the state's `record` or the identity file."""
    if record is not None:
        voters = decode_record(record)
    elif identity.founding and record_of(identity).stage is FoundingStage.FORMED:
        voters = founders(sorted(record_of(identity).disks))
    else:
        voters = founders([identity.node_id])
    roster = Roster(identity.node_id, voters)
    for index, _, command in tail.entries:
        roster.appended(index, command)
    return {node_id: voter.address for node_id, voter in roster.newest.members.items()}
