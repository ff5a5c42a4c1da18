"""How much data a stopped member has. If most members are lost, a person chooses one to go on."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from cluster.replication.log.journal import STAND_IN
from cluster.replication.members.founding_record import FoundingStage, record_of
from cluster.replication.members.roster import Roster
from cluster.replication.members.voters import decode_record, founders
from cluster.replication.raft.raft import REGULAR
from cluster.storage.folder.identity import Identity
from cluster.storage.folder.unfinished import marked
from cluster.storage.log.flags import NON_VOTING_FLAG, UNCERTAIN_FLAG
from cluster.storage.log.log_records import Entry
from cluster.storage.offline.looking import look
from taskq.machine.account import Account
from taskq.machine.records import keys
from taskq.machine.records.entry import decode_entry
from taskq.machine.records.record import unpack


@dataclass(frozen=True)
class Findings:
    """The content of a folder."""

    path: Path
    node_id: str
    cluster_id: str
    member: bool  # false: of a single broker
    # The last entry in the log or in the state.
    last_index: int
    last_term: int
    term: int
    # Up to this entry a majority had all entries on disk. Later ones may or may not be committed.
    commit_index: int
    state_index: int
    # The newest set: node id -> address of the Raft port.
    members: dict[str, str]
    # Cluster time and wall time of the last entry.
    stamps: tuple[int, int]
    # Why the node cannot go on with this folder as it is, one sentence each.
    trouble: tuple[str, ...]
    warnings: tuple[str, ...]

    @property
    def rank(self) -> tuple[int, int]:
        """The node with the highest rank has every acknowledged entry that is left on any node."""
        return self.last_term, self.last_index


class _Tail:
    """Collects the values of the log above the state, entry by entry."""

    def __init__(self) -> None:
        self.entries: list[Entry] = []  # entries that name members
        self.stamps: tuple[int, int] | None = None
        self._last_regular: bytes | None = None

    def take(self, entry: Entry) -> None:
        index, term, command = entry
        if command[:1] == REGULAR:
            self._last_regular = command
        elif command != STAND_IN:
            self.entries.append((index, term, command))

    def finish(self) -> None:
        if self._last_regular is not None:
            elapsed, wall, _ = decode_entry(self._last_regular[1:])
            self.stamps = elapsed, wall


class _Whole:
    """Checks the state's records against its own counts."""

    def __init__(self) -> None:
        self._account = Account()
        self._unreadable = ""

    def take(self, key: bytes, value: bytes) -> None:
        if self._unreadable:
            return
        try:
            self._account.take(key, value)
        except (ValueError, LookupError, TypeError, AssertionError) as error:
            self._unreadable = f"a record cannot be read: {error}"

    def mistake(self) -> str:
        """What is wrong; empty if the state is complete."""
        return self._unreadable or next(self._account.mistakes(), "")


def examine(path: Path) -> Findings:
    """Reads a stopped node's folder, and changes nothing. Raises like `storage.looking.look`."""
    tail, whole = _Tail(), _Whole()
    found = look(path, (keys.MEMBERS, keys.CLOCKS), tail.take, whole.take)
    tail.finish()
    identity, head = found.identity, found.head
    trouble = [problem for problem in (found.log_damage, found.state_damage) if problem]
    if not found.state_damage and (missing := whole.mistake()):
        trouble.append(f"the state in {path} is incomplete: {missing}")
    act = marked(path)
    warnings = [f"{act} was interrupted"] if act else []
    if head is not None and NON_VOTING_FLAG in head.flags:
        warnings.append("it had lost its log and was catching up: much of its data may be missing")
    if head is not None and UNCERTAIN_FLAG in head.flags:
        warnings.append("the end of its log may be missing")
    last_index, last_term = found.index, found.terms[1]
    if head is not None and head.last >= max(1, found.index):
        last_index, last_term = head.last, found.last_term
    if last_index < 2:
        trouble.append("it has no data yet")
    record = found.records.get(keys.CLOCKS)
    stored: tuple[int, int] = (0, 0) if record is None else tuple(unpack(record)[:2])
    return Findings(
        path=path,
        node_id=identity.node_id,
        cluster_id=identity.cluster_id,
        member=bool(identity.founding),
        last_index=last_index,
        last_term=last_term,
        term=max(last_term, head.term if head else 0),
        commit_index=max(found.index, min(head.commit_index, head.last) if head else 0),
        state_index=found.index,
        members=_members(found.records.get(keys.MEMBERS), identity, tail),
        stamps=tail.stamps or stored,
        trouble=tuple(trouble),
        warnings=tuple(warnings),
    )


def _members(record: bytes | None, identity: Identity, tail: _Tail) -> dict[str, str]:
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
