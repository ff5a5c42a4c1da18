"""PySyncObj as our Raft engine, with the parts overridden that would lose acknowledged data.

Each override names the rule it restores (`DESIGN.md`, rules A1-A14) and replaces a whole method of
PySyncObj 0.3.17, pinned; a unit test compares the sources of everything touched here. The class is
driven from outside (`driver.py`): it has no timer, no thread and no queue of its own. It knows
term, vote and log, and what is committed and applied. Messages between members are
`consensus.py`'s.

    driver --propose--> log (journal) --flush--> commit --> apply (Applier) --> callback

An entry's command is one type byte (PySyncObj's) and our entry (`taskq.machine.records.entry`), or
a set of members (`voters.py`). The members in force are always those of the newest set in the log
(A10).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from operator import attrgetter
from time import monotonic
from typing import Any

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated, syncobj
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from cluster.replication.links.build import OtherVersionNeeded
from cluster.replication.log.journal import STAND_IN, LogJournal
from cluster.replication.members.roster import Roster
from cluster.replication.members.voters import MEMBERS, Voter, Voters, decode_entry, encode_entry
from cluster.replication.raft import command_codec
from cluster.replication.raft.majority import reached_by
from cluster.storage.log.flags import MEMBER_FLAG, NON_VOTING_FLAG, UNCERTAIN_FLAG
from taskq.limits import FRAME_SIZE_MAX, MIB

syncobj.pickle = command_codec  # A1: nothing unpickles

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2
REGULAR, NO_OP = b"\0", b"\1"

# A5: PySyncObj's own timers never ring; the driver has timers of its own. Seconds.
_NEVER = 1e9
# A1: larger than any entry, because an entry near a multiple of it is sent cut.
_BATCH_SIZE = FRAME_SIZE_MAX + MIB
# A tick applies entries for about this time, and at least one entry. Then answers go out and
# sockets are read, so that clients work while the next entries are applied. Seconds.
_APPLY_SECS = 0.002
_APPLY_COUNT = 64
_APPLY_SIZE = 4 * MIB

# Called with (result of apply, whether it was applied as proposed).
Callback = Callable[[Any, bool], None]


def _view(path: str) -> Any:
    """A property that reads this attribute without running a function in Python."""
    return property(attrgetter(path))


def _alias(name: str) -> Any:
    """A second name for an attribute."""
    return property(attrgetter(name), lambda self, value: setattr(self, name, value))


class Raft(SyncObj):  # type: ignore[misc]  # PySyncObj is not typed
    """Term, vote, role and log of one member, and what is committed and applied.

    `applied_index`: the last entry that the state on disk includes.
    `applied_terms`: the terms of the entry before that one, and of that entry.
    `on_entry(entry)`: applies our part of a regular entry and returns the result.
    `on_voters(voters)`: applies a membership entry.
    `on_applied(index, term, result)`: follows every entry, after the callback of its proposal.
    `roster`: the members in the state. It reads those in the log by itself.
    `in_group`: false for a group of one, which is never given a state by another node.
    `clock()`: seconds.

    Raises LogConflict.
    """

    # Each entry reads these some dozen times, so they are plain attributes. PySyncObj reads and
    # writes them by its own names.
    term: int
    role: int  # FOLLOWER, CANDIDATE or LEADER. A leader may not be ready yet: `is_leader`
    commit_index: int  # the last entry that is known to be committed
    applied_index: int
    _SyncObj__raftCurrentTerm = _alias("term")
    _SyncObj__raftState = _alias("role")
    _SyncObj__raftCommitIndex = _alias("commit_index")
    _SyncObj__raftLastApplied = _alias("applied_index")

    last_index: int = _view("journal.last_index")  # flushed or not
    last_term: int = _view("journal.last_term")
    # Of the newest set of members in the log (A10). A node that is not in it has no vote.
    others: tuple[str, ...] = _view("roster.others")
    majority: int = _view("roster.majority")
    is_member: bool = _view("roster.is_member")

    def __init__(
        self,
        node_id: str,
        journal: LogJournal,
        applied_index: int,
        applied_terms: tuple[int, int],
        on_entry: Callable[[bytes], Any],
        on_applied: Callable[[int, int, Any], None],
        *,
        roster: Roster,
        on_voters: Callable[[Voters], None] = lambda voters: None,
        in_group: bool = True,
        clock: Callable[[], float] = monotonic,
    ) -> None:
        self._on_entry = on_entry
        self._on_voters = on_voters
        self.in_group = in_group
        self._on_applied = on_applied
        self._clock = clock
        self.node_id = node_id
        self.roster = roster
        self.noop_index = 0  # the entry with which this leader's term began
        self.leader = ""  # node id of the leader of the current term, or empty
        self.journal = journal  # before the constructor, which looks at every attribute
        # Indices that other members hold on disk, for `_advance_commit`; `leading.py` sets it.
        self.held_by_others: Callable[[], list[int]] = list
        conf = SyncObjConf(
            autoTick=False,
            appendEntriesUseBatch=True,  # no pipe, no send per command: the driver decides
            appendEntriesBatchSizeBytes=_BATCH_SIZE,
            raftMinTimeout=_NEVER,
            raftMaxTimeout=2 * _NEVER,
            connectionTimeout=3 * _NEVER,
            commandsWaitLeader=False,
            dynamicMembershipChange=False,
        )
        # PySyncObj is told of no other nodes: we count the members and send the messages.
        super().__init__(Node(node_id), [], conf, transportClass=_NoTransport)
        self._adopt(journal, applied_index, applied_terms)
        roster.read(journal, applied_index)

    def _adopt(self, journal: LogJournal, applied_index: int, terms: tuple[int, int]) -> None:
        """A12: the log on disk replaces the one that the constructor made. Entries that the state
        includes count as applied and committed. No dump file is ever read."""
        self._SyncObj__raftLog = journal
        if not self._continues(journal, applied_index, terms[1]):
            # The state has all that the log held; entries above would be numbered twice.
            indices = zip((applied_index - 1, applied_index), terms, strict=True)
            journal.rebase([(STAND_IN, index, term) for index, term in indices], terms[1])
        elif len(journal) == 0:
            journal.add(NO_OP, 1, 0)
        term = max(journal.getCurrentTerm(), journal[-1][2])
        self.term = term
        self._SyncObj__votedForNodeId = journal.getVotedForNodeId()
        self._SyncObj__needLoadDumpFile = False
        # Entry 1 is PySyncObj's own first no-op: applied by definition, in every log.
        self.applied_index = max(applied_index, 1)
        # The commit index on disk is advisory: the log may have been cut behind it.
        commit = min(journal.getRaftCommitIndex(), journal.last_index)
        self.commit_index = max(commit, applied_index, 1)
        journal.setRaftCommitIndex(self.commit_index)

    def _continues(self, journal: LogJournal, index: int, term: int) -> bool:
        """Whether the log continues the state. A node that was given a snapshot may hold another
        entry at that index, in a tail that was never verified: the tail is dropped. A group of one
        is never given a snapshot. There it means that two folders were mixed: LogConflict."""
        try:
            return holds_state(journal, index, term)
        except LogConflict:
            if not self.in_group:
                raise
            return False

    # --- role, term and log -----------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        """A6: leader, and its own no-op is applied, so that it knows everything before it."""
        return self.role == LEADER and self.applied_index >= self.noop_index

    @property
    def vote(self) -> str | None:
        """The node that has this node's vote in the current term."""
        vote: str | None = self._SyncObj__votedForNodeId
        return vote

    def term_at(self, index: int) -> int:
        """The term of an entry; 0 if the log begins after it, because the state includes it."""
        if index == self.journal.last_index:
            return self.last_term
        if index < self.journal.first_index:
            return 0
        return int(self.journal.entries(index, 1)[0][2])

    @property
    def behind(self) -> bool:
        """Whether committed entries on the own disk wait to be applied."""
        return self.applies and self.applied_index < min(
            self.commit_index, self.journal.flushed_index
        )

    # --- the own disk -----------------------------------------------------------------------------

    @property
    def loss(self) -> int:
        """The number of the flag for which this node has no vote; 0 if it votes (A8). The flag that
        it was added with does not count. If the members know this node by another disk, the number
        is that disk's (A10)."""
        if not self.is_member:
            return self.journal.flag
        return self.roster.loss_of(self.node_id, self.flag)

    @property
    def flag(self) -> int:
        """The number that other members are told: the non-voting flag, else the one that the node
        was added with."""
        return self.journal.flag or self.journal.flags.get(MEMBER_FLAG, 0)

    @property
    def uncertain(self) -> bool:
        """Whether its vote counts only if all members vote for the same candidate (L4). The log
        tells which members there are. A node whose log lost a set of members does not know them:
        the newest set is noted outside of the log, too."""
        flags = self.journal.flags
        unsure = bool(self.loss) and UNCERTAIN_FLAG in flags and NON_VOTING_FLAG not in flags
        return unsure and self._holds_noted()

    def _holds_noted(self) -> bool:
        index, term = self.journal.noted
        if index <= self.applied_index:
            return True
        return index <= self.last_index and self.term_at(index) == term

    # --- members (A10) ----------------------------------------------------------------------------

    @property
    def members_settled(self) -> bool:
        """Whether another set of members may be proposed: the newest set is committed and applied,
        and so is an entry of this leader's term."""
        return self.is_leader and self.roster.newest.entry <= self.applied_index

    @property
    def is_leaving(self) -> bool:
        """Whether the newest set removes this node, and is not known to be committed."""
        roster = self.roster
        is_pending = roster.newest.entry > max(self.commit_index, roster.dismissed_index)
        return is_pending and self.node_id in roster.left()

    @property
    def tellable_index(self) -> int:
        """As leader: entries up to this index may be sent to others. L4: no node may act on a set
        of members before this node has it on disk and has noted it."""
        newest = self.roster.newest.entry
        return self.last_index if newest <= self.journal.flushed_index else newest - 1

    # --- A1: one replicated method, whose argument is the entry ----------------------------------

    @replicated  # type: ignore[untyped-decorator]
    def apply(self, entry: bytes) -> Any:
        """Applies an entry. Never called by us to propose: see `propose`."""
        return self._on_entry(entry)

    # --- proposals --------------------------------------------------------------------------------

    def propose(self, entry: bytes, callback: Callback) -> int:
        """Appends an entry of ours to the leader's log and returns its index. It can be committed
        after a flush.

        `callback(result, applied)` is called once, when an entry with this index is applied.
        `applied` is false if another leader's entry took its place.
        """
        self._applyCommand(REGULAR + entry, callback)
        return self.last_index

    def _applyCommand(  # noqa: N802  # PySyncObj's name
        self,
        command: bytes,
        callback: Callback,
        commandType: int | None = None,  # noqa: N803
    ) -> None:
        """A4, A6: appends at once, and only as leader. PySyncObj would queue the command, and
        forward the queue with old time stamps when it steps down. We forward commands before an
        entry is made."""
        assert self.role == LEADER, "only a leader proposes"
        assert commandType is None, "regular commands only"
        index, term = self.journal.last_index + 1, self.term
        self.journal.add(command, index, term)
        self._SyncObj__commandsWaitingCommit[index].append((term, callback))

    def propose_no_op(self) -> int:
        """Appends an entry that changes nothing, as leader, and returns its index."""
        assert self.role == LEADER, "only a leader proposes"
        self.journal.add(NO_OP, self.last_index + 1, self.term)
        return self.last_index

    def propose_members(self, members: Mapping[str, Voter]) -> int:
        """Appends a membership entry, as leader, and returns its index. The set is in force from
        now on."""
        assert self.members_settled, "one change of members at a time"
        self.journal.add(encode_entry(members), self.last_index + 1, self.term)
        return self.last_index

    def forget_proposals(self) -> None:
        """Drops the callbacks of everything that this node proposed."""
        self._SyncObj__commandsWaitingCommit.clear()

    # --- term and role ----------------------------------------------------------------------------

    def adopt_term(self, term: int) -> None:
        """A4 (Raft 5.1): a higher term was seen. It is on disk before any message tells it (A2)."""
        assert term > self.term
        self._SyncObj__setCurrentTerm(term, None)
        self.step_down()

    def step_down(self) -> None:
        """A follower without a leader."""
        self.leader = ""
        self._SyncObj__setState(FOLLOWER)

    def follow(self, leader: str) -> None:
        """That node leads the current term."""
        if self.leader != leader:
            assert self.role != LEADER, f"{leader} and this node lead term {self.term}"
            self.leader = leader
        if self.role != FOLLOWER:
            self._SyncObj__setState(FOLLOWER)

    def give_vote(self, candidate: str) -> None:
        """On disk before the candidate hears of it (A2)."""
        assert self.vote in (None, candidate), f"a second vote in term {self.term}"
        if self.vote is None:
            self._SyncObj__setCurrentTerm(self.term, candidate)

    def campaign(self) -> None:
        """A5: becomes a candidate, outside `doTick`. Term and vote must be flushed before votes are
        requested (A2)."""
        self.leader = ""
        self._SyncObj__setState(CANDIDATE)
        self._SyncObj__setCurrentTerm(self.term + 1, self.node_id)

    def lead(self) -> None:
        """Elected. The no-op is in the journal. Until it is applied, this node proposes nothing,
        answers no reads and runs no monitors (A6)."""
        assert self.role == CANDIDATE
        self._SyncObj__onBecomeLeader()
        self.leader = self.node_id
        self.noop_index = self._SyncObj__noopIDx

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        """A3: `leading.py` sends, in the same round of the driver."""

    def _SyncObj__onMessageReceived(self, node: Node, message: Any) -> None:  # noqa: N802
        """A4: `consensus.py` receives. PySyncObj's transport is not used."""
        raise AssertionError(f"{node} sent PySyncObj a message")

    # --- the tick ---------------------------------------------------------------------------------

    def _onTick(self, timeToWait: float = 0.0) -> None:  # noqa: N802, N803  # PySyncObj's name
        """A2, A5: commits and applies, nothing else. The election timer, the queue, compaction, the
        dump file and the poll of PySyncObj are replaced by the driver or not used."""
        if self.role == LEADER:
            self._advance_commit()
        self._SyncObj__applyLogEntries()

    def _advance_commit(self) -> None:
        """A2 (Raft figure 2, leaders). This node counts only up to its flushed index. An entry of
        an older term is committed only together with a later one of this term. Nothing is committed
        while the newest set of members may not be sent yet (L4)."""
        last = self.last_index
        if self.commit_index >= last or self.tellable_index < last:
            return
        held = self.held_by_others()
        if self.own_disk_counts and self.is_member:
            held.append(self.journal.flushed_index)
        index = int(reached_by(self.majority, held, 0))
        if index > self.commit_index and self.term_at(index) == self.term:
            self.commit_to(index)

    # A8: an uncertain leader counts its own disk only if all members voted for it.
    own_disk_counts = True
    # False if the state is damaged and the other members still need this log. The node then votes
    # and takes entries, and applies none (`keeper.py`).
    applies = True

    def commit_to(self, index: int) -> None:
        """Entries up to `index` are committed. The commit index never goes back."""
        if index > self.commit_index:
            self.commit_index = index
            self.journal.setRaftCommitIndex(index)
            self._SyncObj__leaderCommitIndex = index

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802
        """A1, A2: applies committed entries that are on this node's disk, for a bounded time. An
        exception is a bug and stops the node. PySyncObj would try again for ever."""
        if not self.applies:
            self.journal.forget_applied(self.commit_index)
            return False
        is_due = self.behind
        started = self._clock() if is_due else 0.0  # that clock costs a system call
        waiting = self._SyncObj__commandsWaitingCommit
        while is_due:
            spent = False
            ready = min(self.commit_index, self.journal.flushed_index) - self.applied_index
            first = self.applied_index + 1
            for command, index, term in self.journal.entries(
                first, min(ready, _APPLY_COUNT), _APPLY_SIZE
            ):
                result = self._apply_one(index, command)
                self.applied_index = index
                for proposed_term, callback in waiting.pop(index, ()):
                    callback(result, proposed_term == term)
                self._on_applied(index, term, result)
                spent = self._clock() - started >= _APPLY_SECS
                if spent:
                    break
            is_due = not spent and self.behind
        self.journal.forget_applied(self.applied_index)
        return False

    def _apply_one(self, index: int, command: bytes) -> Any:
        """Applies one entry and returns its result; None for no-ops and sets of members."""
        if command[:1] == MEMBERS:
            self._on_voters(Voters(index, decode_entry(command)))
            return None
        if command[:1] not in (REGULAR, NO_OP):
            raise OtherVersionNeeded(f"entry {index} is of kind {command[:1]!r}; known: 0, 1, 4")
        return self._SyncObj__doApplyCommand(command)


class LogConflict(Exception):
    """The log and the state hold different entries at one index; see the message."""


def holds_state(journal: LogJournal, index: int, term: int) -> bool:
    """A12: whether the log continues a state at this index, whose last entry has this term.

    False if the log ends before that index. That happens after a repair, or if a snapshot was
    installed and the node stopped before the log was rebased. A log that begins right after the
    state continues it, too; a repair may leave one. Raises LogConflict if the log holds another
    entry at that index.
    """
    if index <= 1:
        return True
    if not len(journal) or journal.last_index < index:
        return False
    if index < journal.first_index:
        return True
    held: int = journal.entries(index, 1)[0][2]
    if held != term:
        text = f"entry {index} has term {held} in the log and {term} in the state"
        raise LogConflict(f"{text}; check that both come from the same data folder")
    return True


class _NoTransport(Transport):  # type: ignore[misc]  # PySyncObj is not typed
    """The transport that PySyncObj demands. Connections are in `peers`, and every method of
    PySyncObj that would send is overridden, so a message here is a bug."""

    ready = True

    def tryGetReady(self) -> None:  # noqa: N802  # PySyncObj's name
        """Nothing to bind."""

    def waitReady(self) -> None:  # noqa: N802
        """Nothing to wait for."""

    def addNode(self, node: Node) -> None:  # noqa: N802
        raise AssertionError(f"PySyncObj adds {node}")

    dropNode = addNode  # noqa: N815

    def send(self, node: Node, message: Any) -> bool:
        raise AssertionError(f"PySyncObj sends {message} to {node}")

    def destroy(self) -> None:
        """Nothing to close."""


assert FAIL_REASON.SUCCESS == 0  # the package is the one that we pinned
