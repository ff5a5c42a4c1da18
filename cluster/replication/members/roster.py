"""Tracks the cluster's member list as entries are added to the Raft log or removed from it.

The newest list in the log is in force, even before it is committed (rule A10 in
`cluster/DESIGN.md`). Older lists are kept, because truncating the log can bring one back.

At startup, the roster reads the entries that are not applied yet. After that, the log
(`LogJournal`) notifies the roster of every append and truncation.
"""

from collections.abc import Mapping
from typing import Protocol

from cluster.replication.members.voters import MEMBERS, Voter, Voters, decode_entry
from cluster.storage.log.flags import is_kept
from taskq.limits import MIB

_NOBODY = Voter()  # the default for a node that is not in the member list
# The loss of a member that has no flag, but runs on another disk than the member list names.
OTHER_DISK = -1
# How much of the log is read at once, at the start.
READ_COUNT = 256
READ_SIZE = 4 * MIB


class RosterLog(Protocol):
    """The part of `LogJournal` that the roster uses."""

    roster: Roster | None

    @property
    def first_index(self) -> int: ...

    @property
    def last_index(self) -> int: ...

    def entries(
        self, first: int, count: int, size_max: int | None = None
    ) -> list[tuple[bytes, int, int]]: ...


class Roster:
    """Knows the current members and the size of their majority.

    - `base`: the member list in the applied state, or else the list of founding members.
    - `configured`: the addresses in this node's `raft.peers`.
    """

    def __init__(
        self, node_id: str, base: Voters, configured: Mapping[str, str] | None = None
    ) -> None:
        self._node_id = node_id
        self._configured = configured or {}
        # The disk on which each node runs, this one included. A peer tells it when it connects.
        self.disks: dict[str, str] = {}
        # The index of a committed list that, according to a peer, names another disk for this node.
        self._superseded_index = 0
        self._lists = [base]  # all known member lists, oldest first
        # The log index at which this node was removed according to a peer, or 0. This node's own
        # log may not have that entry yet.
        self.dismissed_index = 0
        self.number = 0  # increases with every change, so that callers can detect changes
        self._refresh()

    def _refresh(self) -> None:
        """Recomputes the public attributes from the newest member list."""
        self.number += 1
        self.newest = self._lists[-1]
        members = self.newest.members
        self.others = tuple(sorted(node_id for node_id in members if node_id != self._node_id))
        self.majority = len(members) // 2 + 1
        # `entry` is the list's log index. A list from before a reported removal does not count.
        self.is_member = self._node_id in members and self.newest.entry >= self.dismissed_index

    def at(self, index: int) -> Voters:
        """Returns the member list in force at a log index, or else the oldest known list."""
        for voters in self._lists[::-1]:
            if voters.entry <= index:
                return voters
        return self._lists[0]

    def with_addresses(self) -> dict[str, Voter]:
        """Returns the newest members. Those without a stored address get that of `raft.peers`."""
        return {
            node_id: voter._replace(address=voter.address or self._configured.get(node_id, ""))
            for node_id, voter in self.newest.members.items()
        }

    def was_member(self, node_id: str) -> bool:
        """Returns whether the node is in any known member list."""
        return any(node_id in voters.members for voters in self._lists)

    def names(self, node_id: str, index: int) -> bool:
        """Returns whether any member list with a log index above `index` includes the node."""
        return any(node_id in voters.members for voters in self._lists if voters.entry > index)

    def left(self) -> set[str]:
        """Returns the nodes that are in the previous member list but not in the newest."""
        # The previous list is the one in force just before the newest list's log entry.
        return {*self.at(self.newest.entry - 1).members} - {*self.newest.members}

    def read(self, log: RosterLog, applied_index: int) -> None:
        """Reads the member lists after `applied_index`, and subscribes to the log's changes.

        Raises `ValueError` for an unreadable list.
        """
        next_index = max(applied_index + 1, log.first_index)
        while next_index <= log.last_index:
            for command, index, _ in log.entries(next_index, READ_COUNT, READ_SIZE):
                self.appended(index, command)
                next_index = index + 1
        log.roster = self

    def appended(self, index: int, command: bytes) -> None:
        """Adopts the member list in a new entry, if it has one.

        Raises `ValueError` if the list is unreadable.
        """
        if command[:1] == MEMBERS:
            self._lists.append(Voters(index, decode_entry(command)))
            self._refresh()

    def dismissed(self, index: int) -> None:
        """Records a peer's report that the entry `index` has removed this node.

        The node believes this until its own log has a later list. Giving up a vote is always safe.
        """
        if index > self.dismissed_index:
            self.dismissed_index = index
            self._refresh()

    def superseded(self, index: int) -> None:
        """Records a peer's report that the entry `index` names another disk for this node.

        As with `dismissed`, the node believes this until its own log has that list or a later one.
        """
        self._superseded_index = max(self._superseded_index, index)

    def truncated(self, index: int) -> None:
        """Discards the member lists at `index` and later, because the log was truncated there."""
        # The first list is `base`, which is never discarded.
        kept = [voters for voters in self._lists[1:] if voters.entry < index]
        if len(kept) + 1 < len(self._lists):  # `+ 1` counts `base`
            self._lists[1:] = kept
            self._refresh()

    @property
    def own_disk(self) -> str:
        """The id of this node's disk."""
        return self.disks.get(self._node_id, "")

    def is_on_other_disk(self, node_id: str) -> bool:
        """Returns whether the member list names another disk than the one that the node runs on."""
        if node_id == self._node_id and self._superseded_index > self.newest.entry:
            return True
        named_disk = self.newest.members.get(node_id, _NOBODY).disk
        return bool(named_disk) and named_disk != self.disks.get(node_id)

    def loss_of(self, node_id: str, flag: int) -> int:
        """Returns the number of the loss that restricts a node's vote, or 0 if there is none.

        A *flag* is a random number that a node stores when its log is new or has lost entries (rule
        A8). The argument `flag` is the number that the node reports, or 0 if it has none.

        Every node has a flag when it is added, because its log is new. That flag marks no loss, so
        it does not restrict the vote.
        """
        flag_when_added = self.newest.members.get(node_id, _NOBODY).flag
        if flag and flag != flag_when_added:
            return flag
        # `is_kept` means that the node's version keeps the flag on its disk permanently. If the
        # node reports none, it is not running on the disk with which it was added.
        lacks_its_flag = not flag and is_kept(flag_when_added)
        return OTHER_DISK if lacks_its_flag or self.is_on_other_disk(node_id) else 0
