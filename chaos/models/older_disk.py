"""Models a member whose older disk comes back (rule A10 in `cluster/DESIGN.md`).

The rule: the member set names each member's disk, and every node counts a member only on the disk
that its own log names last. A new disk has a non-voting flag. The leader appends an entry that
names the disk, and the flag is cleared once the other members have committed that entry. A member
whose log names another disk sets its data aside, and continues as a new disk.

State: three nodes (term, log, leader, commit index, disk, flag), the disk of node 2 that is not
attached, and the committed entries. An entry has a term, and may name a disk of node 2. An election
is one step, in which a minimal majority votes. At first, the detached disk is empty.

Bound: terms up to 3, logs of four entries. The two disks are exchanged three times.

A committed entry must never be replaced.
"""

from collections.abc import Iterator
from enum import StrEnum
from typing import NamedTuple

from chaos.models.explore import Broken, Step

TERM_MAX = 3
LOG_MAX = 4
EXCHANGES = 3
NODES = range(3)
MEMBER = 2  # the node whose disk is exchanged
FIRST_DISK = 1
SECOND_DISK = 2


class Variant(StrEnum):
    """The correct rule, and the mistake in each unsafe variant."""

    RULE = "as worded"
    INHERITS = "a new disk that has caught up takes over the name of the lost one"
    COUNTS_AT_ONCE = "a new disk counts as soon as an entry names it"
    UNCOMMITTED_CLEARS = "the flag is cleared before the entry that names the disk is committed"
    ITS_OWN_WORD = "only the member itself compares its disk with its log"


class Entry(NamedTuple):
    """`disk` is the disk of node 2 that the entry names, or 0."""

    term: int
    disk: int = 0


type Log = tuple[Entry, ...]


class Node(NamedTuple):
    """A node, with the contents of its disk."""

    term: int = 0
    log: Log = ()
    leads: bool = False
    commit: int = 0
    disk: int = 0
    is_flagged: bool = False


class State(NamedTuple):
    """`detached` is the disk of node 2 that is not in use."""

    nodes: tuple[Node, ...]
    detached: Node
    committed: Log
    exchanges_left: int


class Model:
    """Elections, replication, and a member that changes between two disks."""

    milestones = frozenset({"elect", "commit", "exchange", "name", "clear", "set aside"})

    def __init__(self, variant: Variant, wider: int = 0) -> None:
        self.variant = variant
        self.log_max = LOG_MAX + wider

    def initial(self) -> Iterator[State]:
        """Node 0 leads, and the first entry has adopted the first disk."""
        log = (Entry(1, FIRST_DISK),)
        follower = Node(term=1, log=log)
        leader = follower._replace(leads=True, commit=1)
        member = follower._replace(disk=FIRST_DISK)
        empty = Node(disk=SECOND_DISK, is_flagged=True)
        yield State((leader, follower, member), empty, log, EXCHANGES)

    def broken(self, state: State) -> str | None:
        """The steps report every violation."""
        return None

    def steps(self, state: State) -> Iterator[Step[State]]:
        """Yields the steps of each node, and then those of the disks."""
        for i in NODES:
            yield from self._elect(state, i)
            if state.nodes[i].leads:
                yield from self._append(state, i)
                yield from self._commit(state, i)
                yield from self._replicate(state, i)
                yield from self._clear(state, i)
        yield from self._exchange(state)
        yield from self._set_aside(state)

    def _counts(self, state: State, i: int, j: int) -> bool:
        """Whether node i counts the votes and acknowledgements of node j."""
        if j != MEMBER:
            return True
        member = state.nodes[MEMBER]
        if self.variant is Variant.INHERITS:
            return not member.is_flagged
        judge = member if self.variant is Variant.ITS_OWN_WORD else state.nodes[i]
        is_named = _named_disk(judge.log) == member.disk
        return is_named and (self.variant is Variant.COUNTS_AT_ONCE or not member.is_flagged)

    # --- the disks --------------------------------------------------------------------------------

    def _exchange(self, state: State) -> Iterator[Step[State]]:
        if state.exchanges_left:
            after = _with(state, MEMBER, state.detached)._replace(
                detached=state.nodes[MEMBER]._replace(leads=False, commit=0),
                exchanges_left=state.exchanges_left - 1,
            )
            yield Step("exchange", f"to disk {state.detached.disk}", after, fault=True)

    def _set_aside(self, state: State) -> Iterator[Step[State]]:
        member = state.nodes[MEMBER]
        if self.variant is Variant.INHERITS:
            return
        if not member.is_flagged and _named_disk(member.log) != member.disk:
            new_disk = max(member.disk, state.detached.disk) + 1
            empty = Node(disk=new_disk, is_flagged=True)
            yield Step("set aside", f"disk {member.disk}", _with(state, MEMBER, empty))

    def _clear(self, state: State, i: int) -> Iterator[Step[State]]:
        leader = state.nodes[i]
        member = state.nodes[MEMBER]
        has_whole_log = member.term == leader.term and member.log == leader.log
        is_committed = leader.commit == len(leader.log)
        may_clear = is_committed or self.variant is Variant.UNCOMMITTED_CLEARS
        is_named = _named_disk(leader.log) == member.disk
        if member.is_flagged and has_whole_log and may_clear and is_named:
            after = _with(state, MEMBER, member._replace(is_flagged=False))
            yield Step("clear", f"flag of disk {member.disk} by {i}", after)

    # --- Raft -------------------------------------------------------------------------------------

    def _elect(self, state: State, i: int) -> Iterator[Step[State]]:
        candidate = state.nodes[i]
        if candidate.leads or len(candidate.log) >= self.log_max or not self._counts(state, i, i):
            return
        for j in NODES:
            voter = state.nodes[j]
            term = max(candidate.term, voter.term) + 1
            would_vote = j != i and _last(voter.log) <= _last(candidate.log)
            if would_vote and term <= TERM_MAX and self._counts(state, i, j):
                log = (*candidate.log, Entry(term))
                after = _with(state, i, candidate._replace(term=term, leads=True, log=log))
                after = _with(after, j, voter._replace(term=term, leads=False, commit=0))
                yield Step("elect", f"{i} by {j} in term {term}", after)

    def _append(self, state: State, i: int) -> Iterator[Step[State]]:
        leader = state.nodes[i]
        member = state.nodes[MEMBER]
        if len(leader.log) >= self.log_max or leader.commit < len(leader.log):
            return
        longer = leader._replace(log=(*leader.log, Entry(leader.term)))
        yield Step("append", f"at {i}", _with(state, i, longer))
        is_heard = member.term == leader.term
        if member.is_flagged and is_heard and _named_disk(leader.log) != member.disk:
            naming = leader._replace(log=(*leader.log, Entry(leader.term, member.disk)))
            yield Step("name", f"disk {member.disk} at {i}", _with(state, i, naming))

    def _commit(self, state: State, i: int) -> Iterator[Step[State]]:
        leader = state.nodes[i]
        is_held_by_another = any(
            j != i
            and state.nodes[j].log == leader.log
            and state.nodes[j].term == leader.term
            and self._counts(state, i, j)
            for j in NODES
        )
        if leader.commit == len(leader.log) or not is_held_by_another:
            return
        detail = f"of {len(leader.log)} by {i}"
        common_length = min(len(leader.log), len(state.committed))
        if leader.log[:common_length] != state.committed[:common_length]:
            yield Step("commit", detail, Broken("an entry that was acknowledged is replaced"))
            return
        after = _with(state, i, leader._replace(commit=len(leader.log)))
        committed = max(leader.log, state.committed, key=len)
        yield Step("commit", detail, after._replace(committed=committed))

    def _replicate(self, state: State, i: int) -> Iterator[Step[State]]:
        """Another node receives the leader's whole log, or deposes it with a higher term."""
        leader = state.nodes[i]
        for j in NODES:
            node = state.nodes[j]
            if node.term > leader.term:
                deposed = leader._replace(term=node.term, leads=False, commit=0)
                yield Step("depose", f"{i} by {j}", _with(state, i, deposed))
            elif j != i and (node.term, node.log) != (leader.term, leader.log):
                follower = node._replace(term=leader.term, log=leader.log, leads=False, commit=0)
                yield Step("replicate", f"{i} to {j}", _with(state, j, follower))


def _named_disk(log: Log) -> int:
    """Returns the disk of node 2 that the log names last, or 0 for an empty log."""
    return next((entry.disk for entry in reversed(log) if entry.disk), 0)


def _last(log: Log) -> tuple[int, int]:
    """Returns what decides whose log is newer. An empty log is the oldest."""
    return (log[-1].term if log else 0), len(log)


def _with(state: State, i: int, node: Node) -> State:
    return state._replace(nodes=(*state.nodes[:i], node, *state.nodes[i + 1 :]))
