"""Adapts the PySyncObj library as the Raft engine, overriding the parts that could lose data.

`Raft` holds the term, the vote and the log, and commits and applies entries. It has no timer,
thread or queue. `driver.py` calls it, and `consensus.py` handles the messages between members.

Each override replaces a whole method of PySyncObj 0.3.17. That version is pinned, and a unit test
checks the sources that this module relies on. Names that start with `_SyncObj__` are PySyncObj's
private attributes. The rules cited here are in `cluster/DESIGN.md`.

An entry starts with a type byte. It holds a batch of commands (`taskq.machine.records.entry`), a
member list (`members/voters.py`), or nothing. The newest member list in the log is always in force
(rule A10). The *state* is the database that results from applying the entries.

A *flag* is a named marker that is stored with the log. A node that is new or has lost its log has
the *non-voting* flag until it has caught up (rule A8). A node that may have lost only the end of
its log has the *uncertain* flag. Each time a flag is set, it gets a random number. A message that
clears the flag must name that number, so a late message cannot clear the flag of a later data loss.
"""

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
from taskq.levels import NAMED_DISKS
from taskq.limits import FRAME_SIZE_MAX, MIB

syncobj.pickle = command_codec  # so that no log entry is ever unpickled (rule A1)

# PySyncObj's numbers for the roles.
FOLLOWER = 0
CANDIDATE = 1
LEADER = 2
# PySyncObj's type bytes for log entries.
REGULAR = b"\0"
NO_OP = b"\1"

# A timeout, in seconds, that keeps PySyncObj's timers from firing. The driver has its own timers.
_NEVER = 1e9
# PySyncObj's batch size. It exceeds the size of every entry, because PySyncObj would truncate an
# entry whose size is near a multiple of the batch size.
_BATCH_SIZE = FRAME_SIZE_MAX + MIB
# One call of `_onTick` applies entries for about this time, and at least one entry. The node then
# sends its answers and reads its sockets, so that clients work while the next entries are applied.
_APPLY_SECS = 0.002
# At most this many entries and bytes are read from the log at once to be applied.
_APPLY_COUNT = 64
_APPLY_SIZE = 4 * MIB

# Called with (result, applied). `applied` is false if another leader's entry replaced the proposal.
Callback = Callable[[Any, bool], None]


def _view(path: str) -> Any:
    """Returns a read-only property for a dotted attribute path. It is faster than a method."""
    return property(attrgetter(path))


def _alias(name: str) -> Any:
    """Returns a property that reads and writes the attribute `name`."""
    return property(attrgetter(name), lambda self, value: setattr(self, name, value))


class Raft(SyncObj):  # type: ignore[misc]  # PySyncObj is not typed
    """Holds one member's term, vote, role and log, and commits and applies entries.

    - `applied_index`: the last entry that the state on disk includes.
    - `applied_terms`: the terms of the entries `applied_index - 1` and `applied_index`.
    - `on_entry`: applies a batch of commands, and returns the result.
    - `on_applied`: called with (index, term, result) for every entry, after its proposal's
      callback.
    - `roster`: the member list from the state. Newer lists are read from the log.
    - `on_voters`: applies a member list.
    - `in_group`: false for a single broker.
    - `level`: returns the feature level of the applied state.
    - `clock`: returns a monotonic time in seconds.

    Raises `LogConflict` if a single broker's log and state do not belong together.
    """

    # These are read dozens of times per entry, so they are plain attributes. PySyncObj reaches them
    # through the aliases below.
    term: int
    role: int  # FOLLOWER, CANDIDATE or LEADER; see also `is_leader`
    commit_index: int  # the last entry that is known to be committed
    applied_index: int
    _SyncObj__raftCurrentTerm = _alias("term")
    _SyncObj__raftState = _alias("role")
    _SyncObj__raftCommitIndex = _alias("commit_index")
    _SyncObj__raftLastApplied = _alias("applied_index")

    last_index: int = _view("journal.last_index")  # includes entries that are not on disk yet
    last_term: int = _view("journal.last_term")
    # These three describe the newest member list in the log.
    others: tuple[str, ...] = _view("roster.others")
    majority: int = _view("roster.majority")
    is_member: bool = _view("roster.is_member")

    # Whether this leader counts towards a majority. An uncertain leader counts only if all members
    # voted for it (rule A8).
    own_disk_counts = True
    # False if the state is damaged and the other members still need this log. The node then votes
    # and stores entries, but applies none (see `keeper.py`).
    applies = True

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
        level: Callable[[], int],
        clock: Callable[[], float] = monotonic,
    ) -> None:
        self._on_entry = on_entry
        self._on_voters = on_voters
        self.in_group = in_group
        self._level = level
        self._on_applied = on_applied
        self._clock = clock
        self.node_id = node_id
        self.roster = roster
        self.noop_index = 0  # the entry with which this leader's term began
        self.leader = ""  # node id of the leader of the current term, or empty
        self.journal = journal  # must be set now, because `SyncObj.__init__` reads every property
        # Returns the last index that each other voting member has on disk. `Leading` sets it.
        self.held_by_others: Callable[[], list[int]] = list  # until then, `list()` returns []
        conf = SyncObjConf(
            autoTick=False,
            appendEntriesUseBatch=True,  # keeps PySyncObj from sending after each command
            appendEntriesBatchSizeBytes=_BATCH_SIZE,
            # PySyncObj requires these three timeouts to be in ascending order.
            raftMinTimeout=_NEVER,
            raftMaxTimeout=2 * _NEVER,
            connectionTimeout=3 * _NEVER,
            commandsWaitLeader=False,
            dynamicMembershipChange=False,
        )
        # PySyncObj gets an empty list of peers, because taskq tracks and contacts them itself.
        super().__init__(Node(node_id), [], conf, transportClass=_NoTransport)
        self._adopt(journal, applied_index, applied_terms)
        roster.read(journal, applied_index)

    def _adopt(self, journal: LogJournal, applied_index: int, terms: tuple[int, int]) -> None:
        """Replaces PySyncObj's empty log with the log on disk (rule A12).

        Entries that the state includes count as committed and applied. PySyncObj's dump file is
        never read.
        """
        self._SyncObj__raftLog = journal
        _, applied_term = terms
        if not self._continues(journal, applied_index, applied_term):
            # Restart the log at the state's index, so that no index is used twice. Two empty
            # placeholders stand in for the state's last entries.
            last_two_entries = zip((applied_index - 1, applied_index), terms, strict=True)
            placeholders = [(STAND_IN, index, term) for index, term in last_two_entries]
            journal.rebase(placeholders, applied_term)
        elif len(journal) == 0:
            journal.add(NO_OP, index=1, term=0)
        _, _, last_term = journal[-1]
        term = max(journal.getCurrentTerm(), last_term)
        self.term = term
        self._SyncObj__votedForNodeId = journal.getVotedForNodeId()
        self._SyncObj__needLoadDumpFile = False
        # Every log starts with the same no-op at index 1, which always counts as applied.
        self.applied_index = max(applied_index, 1)
        # The stored commit index may lie beyond the end of a log that was cut short.
        commit = min(journal.getRaftCommitIndex(), journal.last_index)
        self.commit_index = max(commit, applied_index, 1)
        journal.setRaftCommitIndex(self.commit_index)

    def _continues(self, journal: LogJournal, index: int, term: int) -> bool:
        """Returns whether the log continues a state whose last entry has this index and term.

        After a snapshot, a member's old log may have a conflicting entry there, and can be dropped.
        A single broker never receives snapshots, so a conflict means that two data folders were
        mixed. In that case, this method raises `LogConflict`.
        """
        try:
            return holds_state(journal, index, term)
        except LogConflict:
            if not self.in_group:
                raise
            return False

    # --- role, term and log -----------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        """Whether this node leads and is ready for commands.

        It is ready once it has applied the no-op that starts its term, and thus all earlier entries
        (rule A6).
        """
        return self.role == LEADER and self.applied_index >= self.noop_index

    @property
    def vote(self) -> str | None:
        """The node that has this node's vote in the current term."""
        vote: str | None = self._SyncObj__votedForNodeId
        return vote

    def term_at(self, index: int) -> int:
        """Returns the term of an entry, or 0 if the entry lies before the start of the log."""
        if index == self.journal.last_index:
            return self.last_term
        if index < self.journal.first_index:
            return 0
        _, _, term = self.journal.entries(index, 1)[0]
        return term

    @property
    def behind(self) -> bool:
        """Whether this node's disk has committed entries that are waiting to be applied."""
        return self.applies and self.applied_index < min(
            self.commit_index, self.journal.flushed_index
        )

    # --- flags ------------------------------------------------------------------------------------

    # `journal.flags` maps the name of each stored flag to its number. `journal.flag` is the number
    # of the non-voting flag, or else of the uncertain flag, or 0 if neither is set.

    @property
    def loss(self) -> int:
        """The number of the loss that restricts this node's vote, or 0 if it may vote normally.

        See `Roster.loss_of`.
        """
        if not self.is_member:
            return self.journal.flag
        return self.roster.loss_of(self.node_id, self.flag)

    @property
    def flag(self) -> int:
        """The flag number that this node sends to its peers, from which they compute its `loss`.

        If `journal.flag` is 0, this is the number with which the node was added to the cluster, if
        any. That number is stored under the name `MEMBER_FLAG`.
        """
        return self.journal.flag or self.journal.flags.get(MEMBER_FLAG, 0)

    @property
    def uncertain(self) -> bool:
        """Whether this node's vote counts only in a unanimous election (rule L4).

        To recognize a unanimous election, the node must know all members. So if the log has lost
        its newest member list, the result is false, and the node has no vote at all.
        """
        flags = self.journal.flags
        # The vote is restricted, and the uncertain flag is set without the non-voting flag.
        unsure = bool(self.loss) and UNCERTAIN_FLAG in flags and NON_VOTING_FLAG not in flags
        return unsure and self._has_newest_members() and not self.is_superseded

    @property
    def is_superseded(self) -> bool:
        """Whether this node runs on a disk that a newer one has replaced (rule A10).

        A new disk is not in the member list either, but it has the non-voting flag.
        """
        is_new = NON_VOTING_FLAG in self.journal.flags
        return not is_new and self.roster.is_on_other_disk(self.node_id)

    def _has_newest_members(self) -> bool:
        """Returns whether this node still has the newest member list that it ever stored.

        `journal.noted` is the (index, term) of the entry with that list. The pair is stored outside
        the log, in the file `node.json`.
        """
        index, term = self.journal.noted
        if index <= self.applied_index:
            return True
        return index <= self.last_index and self.term_at(index) == term

    # --- members ----------------------------------------------------------------------------------

    @property
    def members_settled(self) -> bool:
        """Whether a membership change may be proposed.

        The leader must be ready, and must have applied the previous change.
        """
        return self.is_leader and self.roster.newest.entry <= self.applied_index

    def must_name(self, node_id: str, disk: str) -> bool:
        """Returns whether the node is a member whose disk the member list has yet to name."""
        voter = self.roster.newest.members.get(node_id)
        if voter is None or not disk or disk == voter.disk:
            return False
        return bool(voter.disk) or self._level() >= NAMED_DISKS

    @property
    def is_leaving(self) -> bool:
        """Whether the log has an entry that removes this node but is not known to be committed."""
        roster = self.roster
        # `newest.entry` is the log index of the newest member list. `dismissed_index` is the index
        # of a committed removal of this node that a peer has reported, or 0. That report can
        # arrive before this node's own `commit_index` reaches the removal.
        is_pending = roster.newest.entry > max(self.commit_index, roster.dismissed_index)
        return is_pending and self.node_id in roster.left()

    @property
    def sendable_index(self) -> int:
        """The last index that this leader may send to other nodes.

        A new member list and all later entries are withheld until the list is on this node's disk
        (rule L4).
        """
        newest = self.roster.newest.entry
        return self.last_index if newest <= self.journal.flushed_index else newest - 1

    # --- the only replicated method ---------------------------------------------------------------

    @replicated  # type: ignore[untyped-decorator]
    def apply(self, entry: bytes) -> Any:
        """Applies a committed entry. Only PySyncObj calls this; use `propose` to add entries."""
        return self._on_entry(entry)

    # --- proposals --------------------------------------------------------------------------------

    def propose(self, entry: bytes, callback: Callback) -> int:
        """Appends a batch of commands to the leader's log, and returns the entry's index.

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
        """Appends a command to the leader's log immediately.

        PySyncObj's version would queue the command. If this node then stepped down, the command
        would go to the next leader with outdated timestamps. taskq instead forwards clients'
        requests before they get timestamps (rule A6).
        """
        assert self.role == LEADER, "only a leader proposes"
        assert commandType is None, "regular commands only"
        index = self.journal.last_index + 1
        term = self.term
        self.journal.add(command, index, term)
        self._SyncObj__commandsWaitingCommit[index].append((term, callback))

    def propose_no_op(self) -> int:
        """Appends an entry that changes nothing, as leader, and returns its index."""
        assert self.role == LEADER, "only a leader proposes"
        self.journal.add(NO_OP, self.last_index + 1, self.term)
        return self.last_index

    def propose_members(self, members: Mapping[str, Voter]) -> int:
        """Appends a new member list to the leader's log, and returns the entry's index.

        The list takes effect immediately, before it is committed.
        """
        assert self.members_settled, "one change of members at a time"
        self.journal.add(encode_entry(members), self.last_index + 1, self.term)
        return self.last_index

    def forget_proposals(self) -> None:
        """Drops the callbacks of everything that this node proposed."""
        self._SyncObj__commandsWaitingCommit.clear()

    # --- term and role ----------------------------------------------------------------------------

    def adopt_term(self, term: int) -> None:
        """Becomes a follower in a higher term that another node has reported (Raft paper, 5.1)."""
        assert term > self.term
        self._SyncObj__setCurrentTerm(term, None)
        self.step_down()

    def step_down(self) -> None:
        """Becomes a follower that knows no leader."""
        self.leader = ""
        self._SyncObj__setState(FOLLOWER)

    def follow(self, leader: str) -> None:
        """Becomes a follower of `leader` in the current term."""
        if self.leader != leader:
            assert self.role != LEADER, f"{leader} and this node lead term {self.term}"
            self.leader = leader
        if self.role != FOLLOWER:
            self._SyncObj__setState(FOLLOWER)

    def give_vote(self, candidate: str) -> None:
        """Records a vote for `candidate`. The vote must be on disk before it is sent (rule A2)."""
        assert self.vote in (None, candidate), f"a second vote in term {self.term}"
        if self.vote is None:
            self._SyncObj__setCurrentTerm(self.term, candidate)

    def campaign(self) -> None:
        """Becomes a candidate in the next term, and votes for itself.

        The term and the vote must be on disk before any votes are requested (rule A2).
        """
        self.leader = ""
        self._SyncObj__setState(CANDIDATE)
        self._SyncObj__setCurrentTerm(self.term + 1, self.node_id)

    def lead(self) -> None:
        """Becomes the leader, and appends the no-op entry that starts its term.

        Until that entry is applied, the node proposes no commands and answers no reads (rule A6).
        """
        assert self.role == CANDIDATE
        self._SyncObj__onBecomeLeader()
        self.leader = self.node_id
        self.noop_index = self._SyncObj__noopIDx

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        """Does nothing, because `leading.py` sends the entries."""

    def _SyncObj__onMessageReceived(self, node: Node, message: object) -> None:  # noqa: N802
        """Raises `AssertionError`, because all messages must go to `consensus.py`."""
        raise AssertionError(f"{node} sent PySyncObj a message")

    # --- the tick ---------------------------------------------------------------------------------

    def _onTick(self, timeToWait: float = 0.0) -> None:  # noqa: N802, N803  # PySyncObj's name
        """Commits and applies entries.

        PySyncObj's version also runs its election timer, command queue, compaction and socket poll.
        None of those is used here.
        """
        if self.role == LEADER:
            self._advance_commit()
        self._SyncObj__applyLogEntries()

    def _advance_commit(self) -> None:
        """Commits the entries that a majority has on disk (Raft paper, figure 2).

        This node counts only up to its flushed index (rule A2). An entry of an older term is
        committed only together with an entry of this term. Nothing is committed while a new member
        list is withheld (see `sendable_index`).
        """
        last = self.last_index
        if self.commit_index >= last or self.sendable_index < last:
            return
        stored_indexes = self.held_by_others()
        if self.own_disk_counts and self.is_member:
            stored_indexes.append(self.journal.flushed_index)
        index = int(reached_by(self.majority, stored_indexes, 0))
        if index > self.commit_index and self.term_at(index) == self.term:
            self.commit_to(index)

    def commit_to(self, index: int) -> None:
        """Raises the commit index to `index`. It is never lowered."""
        if index > self.commit_index:
            self.commit_index = index
            self.journal.setRaftCommitIndex(index)
            self._SyncObj__leaderCommitIndex = index

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802
        """Applies the committed entries that are on this node's disk, for a limited time.

        An exception stops the node, whereas PySyncObj would retry forever (rule A1). The result is
        always False, which in PySyncObj means that no entries need to be sent.
        """
        if not self.applies:
            self.journal.forget_applied(self.commit_index)  # only trims the log's memory cache
            return False
        is_due = self.behind
        started = self._clock() if is_due else 0.0  # avoid a system call if there is no work
        waiting = self._SyncObj__commandsWaitingCommit
        while is_due:
            is_time_up = False
            ready_count = min(self.commit_index, self.journal.flushed_index) - self.applied_index
            first = self.applied_index + 1
            for command, index, term in self.journal.entries(
                first, min(ready_count, _APPLY_COUNT), _APPLY_SIZE
            ):
                result = self._apply_one(index, command)
                self.applied_index = index
                for proposed_term, callback in waiting.pop(index, ()):
                    callback(result, proposed_term == term)
                self._on_applied(index, term, result)
                is_time_up = self._clock() - started >= _APPLY_SECS
                if is_time_up:
                    break
            is_due = not is_time_up and self.behind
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
    """Raised if the log and the state disagree about the entry at one index."""


def holds_state(journal: LogJournal, index: int, term: int) -> bool:
    """Returns whether the log continues a state whose last entry has this index and term.

    The result is true if the log contains that entry, or starts after that entry. The result is
    false if the log ends earlier, which happens after a repair or a snapshot.

    Raises `LogConflict` if the log has a different entry at that index.
    """
    if index <= 1:
        return True  # the state is empty, so every log continues it
    if not len(journal) or journal.last_index < index:
        return False
    if index < journal.first_index:
        return True
    _, _, log_term = journal.entries(index, 1)[0]
    if log_term != term:
        text = f"entry {index} has term {log_term} in the log and {term} in the state"
        raise LogConflict(f"{text}; check that both come from the same data folder")
    return True


class _NoTransport(Transport):  # type: ignore[misc]  # PySyncObj is not typed
    """A dummy for the transport that PySyncObj requires.

    The real connections are in `peers/`. Every method of PySyncObj that would send is overridden,
    so sending through this class is a bug.
    """

    ready = True

    def tryGetReady(self) -> None:  # noqa: N802  # PySyncObj's name
        """Does nothing, because there is no socket to bind."""

    def waitReady(self) -> None:  # noqa: N802
        """Returns immediately."""

    def addNode(self, node: Node) -> None:  # noqa: N802
        raise AssertionError(f"PySyncObj adds {node}")

    dropNode = addNode  # noqa: N815

    def send(self, node: Node, message: object) -> bool:
        raise AssertionError(f"PySyncObj sends {message} to {node}")

    def destroy(self) -> None:
        """Does nothing, because there is no socket to close."""


assert FAIL_REASON.SUCCESS == 0  # a sanity check of the installed PySyncObj
