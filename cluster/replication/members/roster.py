"""The sets of members that a node knows: the one in its state, and later ones in its log (A10).
Pure.

The newest set is in force, committed or not. At the start all log entries above the state are read.
From then on the journal tells every appended entry and every truncation. So the newest set is
always that of the present log.
"""

from __future__ import annotations

from typing import Protocol

from cluster.replication.members.voters import MEMBERS, Voter, Voters, decode_entry
from cluster.storage.log.flags import is_kept
from taskq.limits import MIB

_NOBODY = Voter()
# How much of the log is read at once, at the start.
READ_COUNT, READ_SIZE = 256, 4 * MIB


class RosterLog(Protocol):
    """What is asked of the journal."""

    roster: Roster | None

    @property
    def first_index(self) -> int: ...

    @property
    def last_index(self) -> int: ...

    def entries(
        self, first: int, count: int, size_max: int | None = None
    ) -> list[tuple[bytes, int, int]]: ...


class Roster:
    """Says who the members are, and what a majority of them is, as the log grows or is cut.

    `base`: the set in the state, or the founding set.

    `newest`: the set in force. `number` grows when it changes. `others` and `majority` belong to
    it, and `is_member` tells whether this node is in it.
    """

    def __init__(self, node_id: str, base: Voters) -> None:
        self._node_id = node_id
        self._sets = [base]
        # A committed entry whose set excludes this node. This node's log may lack the entry.
        self.dismissed_index = 0
        self.number = 0
        self._take()

    def _take(self) -> None:
        self.number += 1
        self.newest = self._sets[-1]
        members = self.newest.members
        self.others = tuple(sorted(one for one in members if one != self._node_id))
        self.majority = len(members) // 2 + 1
        self.is_member = self._node_id in members and self.newest.entry >= self.dismissed_index

    def at(self, index: int) -> Voters:
        """The set as of an entry that this process has applied."""
        for one in self._sets[::-1]:
            if one.entry <= index:
                return one
        return self._sets[0]

    def was_member(self, node_id: str) -> bool:
        """Whether it is or was in any set that this process knows of."""
        return any(node_id in one.members for one in self._sets)

    def names(self, node_id: str, index: int) -> bool:
        """Whether it is in a set that an entry after `index` made."""
        return any(node_id in one.members for one in self._sets if one.entry > index)

    def left(self) -> set[str]:
        """Nodes that the newest set removed, as far as this process knows."""
        return {*self.at(self.newest.entry - 1).members} - {*self.newest.members}

    def read(self, log: RosterLog, applied_index: int) -> None:
        """At the start: reads the sets in the log above the state. Afterwards the log tells every
        change. Raises like `appended`."""
        at = max(applied_index + 1, log.first_index)
        while at <= log.last_index:
            for command, index, _ in log.entries(at, READ_COUNT, READ_SIZE):
                self.appended(index, command)
                at = index + 1
        log.roster = self

    def appended(self, index: int, command: bytes) -> None:
        """An entry was appended to the log. Raises ValueError for a membership entry that this
        version cannot read."""
        if command[:1] == MEMBERS:
            self._sets.append(Voters(index, decode_entry(command)))
            self._take()

    def dismissed(self, index: int) -> None:
        """A member of a later set says that entry `index` removed this node. The node believes it
        until its own log has a later set. Giving up its vote is always safe."""
        if index > self.dismissed_index:
            self.dismissed_index = index
            self._take()

    def truncated(self, index: int) -> None:
        """The entries from `index` on are gone."""
        kept = [one for one in self._sets[1:] if one.entry < index]
        if len(kept) + 1 < len(self._sets):
            self._sets[1:] = kept
            self._take()

    def loss_of(self, node_id: str, flag: int) -> int:
        """The number of the loss that a node's flag tells; 0 if there is none. The flag that the
        node was added with is no loss. A node that was added with a kept flag and now has none runs
        with another disk: that is a loss, too."""
        known = self.newest.members.get(node_id, _NOBODY).flag
        if flag == known:
            return 0
        return flag or (known if is_kept(known) else 0)
