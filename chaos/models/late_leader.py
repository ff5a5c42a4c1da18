"""Models how a leader that is still applying its log hands over (rule A7 in `cluster/DESIGN.md`).

The rule: a leader that has not applied the entries before its no-op starts a transfer. The target
is a member that reports having applied that no-op. Such a leader has accepted no commands, so it
sends *time out now* without waiting to apply its log. If it becomes ready meanwhile, it accepts no
commands until the transfer has ended. A transfer that times out may be started again.

State: three members, each with the end of its log and its applied index. All logs are prefixes of
the leader's log, because `append.py` covers conflicts. The leader has the index of its no-op, the
applied index that each member has reported, and at most one transfer. An election is one step. The
model has no clock, so the leader may start a transfer at any time. `transfer.py` covers the held
proposals, and a *time out now* that arrives after its transfer has timed out.

Bound: a backlog of one entry, one command, and one fault. The fault is a timeout, a restart that
takes a member back to the start of the backlog, or an election that nobody asked for. One or two
members are slow, and the first leader is one of them.

A leader must come to serve even if the slow members never apply their backlog. Leadership must be
handed over at most once, and once more for each fault. A leader that hands over must have answered
every command that it has accepted.
"""

from collections.abc import Iterator
from enum import StrEnum
from typing import NamedTuple

from chaos.models.explore import Broken, Step

MEMBERS = (0, 1, 2)
BACKLOG = 1  # the entries that are committed before the first election
FAULTS_MAX = 1
NOTHING_REPORTED = (0,) * len(MEMBERS)


class Variant(StrEnum):
    """The correct rule, and the mistake in each unsafe variant."""

    RULE = "as worded"
    KEEPS_THE_LEAD = "a leader that is still applying keeps the lead"
    WAITS_TO_APPLY = "the leader applies its whole log before it sends *time out now*"
    NOT_REPEATED = "a transfer that has timed out is not started again"
    STORED_IS_ENOUGH = "the target has stored the no-op, but need not have applied it"
    OWN_NO_OP_COUNTS = "a leader also hands over if only its own no-op is left to apply"
    ACCEPTS_MEANWHILE = "a leader that becomes ready accepts commands during the transfer"


class State(NamedTuple):
    """The members and their leader. Each tuple of indexes has one item for each member."""

    slow_members: frozenset[int]
    last_indexes: tuple[int, ...]
    applied_indexes: tuple[int, ...]
    leader: int
    noop_index: int
    commit_index: int
    # The applied indexes that the members have reported to this leader.
    reported_indexes: tuple[int, ...] = NOTHING_REPORTED
    # The target of the current transfer, or None.
    target: int | None = None
    # The last index in a *time out now* that is on its way to the target, or None.
    sent_index: int | None = None
    # Whether a transfer of this leader has timed out.
    has_timed_out: bool = False
    # The index of the only command, or 0 until a leader has accepted it.
    command_index: int = 0
    hand_over_count: int = 0
    fault_count: int = 0

    @property
    def is_ready(self) -> bool:
        """Whether the leader has applied its no-op."""
        return self.applied_indexes[self.leader] >= self.noop_index

    @property
    def last_index(self) -> int:
        """The end of the leader's log."""
        return self.last_indexes[self.leader]


class Model:
    """Three members, of which the slow ones may take forever to apply the backlog."""

    milestones = frozenset(
        {"begin", "send", "take over", "accept", "time out", "restart", "elect"}
        | {"become ready during the transfer"}
    )

    def __init__(self, variant: Variant, wider: int = 0) -> None:
        self.variant = variant
        self.faults_max = FAULTS_MAX + wider

    def initial(self) -> Iterator[State]:
        """Yields the states in which the slow member 0 has just been elected."""
        for slow_members in (frozenset({0}), frozenset({0, 1})):
            yield State(
                slow_members,
                last_indexes=(BACKLOG + 1, BACKLOG, BACKLOG),
                applied_indexes=tuple(
                    0 if member in slow_members else BACKLOG for member in MEMBERS
                ),
                leader=0,
                noop_index=BACKLOG + 1,
                commit_index=BACKLOG,
            )

    def broken(self, state: State) -> str | None:
        """Reports a hand-over that neither the first election nor a fault explains."""
        if state.hand_over_count > 1 + state.fault_count:
            return "leadership is handed on again, although no further fault has happened"
        return None

    def settled(self, state: object) -> bool:
        """Returns whether the leader accepts commands."""
        assert isinstance(state, State)
        return state.is_ready and state.target is None

    def steps(self, state: State) -> Iterator[Step[State]]:
        """Yields everything that the members, the leader and the faults may do next."""
        for member in MEMBERS:
            yield from self._member_steps(state, member)
        yield from self._accept(state)
        if state.target is None:
            yield from self._begin(state)
        else:
            yield from self._transfer(state, state.target)
        if state.fault_count < self.faults_max:
            yield from self._faults(state._replace(fault_count=state.fault_count + 1))

    def _member_steps(self, state: State, member: int) -> Iterator[Step[State]]:
        """Yields the steps in which a member stores, applies and reports entries."""
        if state.last_indexes[member] < state.last_index:
            # The leader and one other member are a majority, so the entries are now committed.
            stored = state._replace(
                last_indexes=_with_item(state.last_indexes, member, state.last_index),
                commit_index=state.last_index,
            )
            yield Step("store", f"up to {state.last_index} on {member}", stored)
        applied_index = state.applied_indexes[member]
        if applied_index < min(state.commit_index, state.last_indexes[member]):
            indexes = _with_item(state.applied_indexes, member, applied_index + 1)
            applied = state._replace(applied_indexes=indexes)
            deed = "apply"
            if state.target is not None and applied.is_ready and not state.is_ready:
                deed = "become ready during the transfer"
            # Progress must not depend on a slow member's backlog, so that step counts as a fault.
            is_slow = member in state.slow_members and applied_index < BACKLOG
            yield Step(deed, f"{applied_index + 1} on {member}", applied, fault=is_slow)
        # Only the report of the no-op matters to the leader.
        is_news = state.reported_indexes[member] < state.noop_index <= applied_index
        if is_news and member != state.leader:
            indexes = _with_item(state.reported_indexes, member, state.noop_index)
            reported = state._replace(reported_indexes=indexes)
            yield Step("report", f"{state.noop_index} from {member}", reported)

    def _accept(self, state: State) -> Iterator[Step[State]]:
        """Yields the step in which a ready leader appends the command."""
        is_holding = state.target is not None and self.variant is not Variant.ACCEPTS_MEANWHILE
        if state.is_ready and not is_holding and not state.command_index:
            index = state.last_index + 1
            last_indexes = _with_item(state.last_indexes, state.leader, index)
            accepted = state._replace(last_indexes=last_indexes, command_index=index)
            yield Step("accept", f"a command as entry {index}", accepted)

    def _begin(self, state: State) -> Iterator[Step[State]]:
        """Yields the transfers that a leader may start because it is still applying."""
        if self.variant is Variant.KEEPS_THE_LEAD:
            return
        if self.variant is Variant.NOT_REPEATED and state.has_timed_out:
            return
        needed_index = state.noop_index - 1
        if self.variant is Variant.OWN_NO_OP_COUNTS:
            needed_index = state.noop_index
        if state.applied_indexes[state.leader] >= needed_index:
            return
        progress = state.reported_indexes
        if self.variant is Variant.STORED_IS_ENOUGH:
            progress = state.last_indexes
        for member in MEMBERS:
            if member != state.leader and progress[member] >= state.noop_index:
                yield Step("begin", f"a transfer to {member}", state._replace(target=member))

    def _transfer(self, state: State, target: int) -> Iterator[Step[State]]:
        """Yields the steps in which *time out now* is sent and obeyed."""
        if state.sent_index is None:
            must_wait = state.is_ready or self.variant is Variant.WAITS_TO_APPLY
            if must_wait and state.applied_indexes[state.leader] < state.last_index:
                return
            if state.last_indexes[target] == state.last_index:
                yield Step("send", "time out now", state._replace(sent_index=state.last_index))
        elif state.sent_index != state.last_indexes[target]:
            yield Step("ignore", "time out now", state._replace(sent_index=None))
        elif state.command_index > max(state.noop_index, state.applied_indexes[state.leader]):
            sentence = "the leader is deposed before it has answered a command"
            yield Step("take over", f"by {target}", Broken(sentence))
        else:
            counted = state._replace(hand_over_count=state.hand_over_count + 1)
            yield Step("take over", f"by {target}", _elected(counted, target))

    def _faults(self, state: State) -> Iterator[Step[State]]:
        """Yields each possible fault. `state` has already counted it."""
        if state.target is not None:
            timed_out = state._replace(target=None, sent_index=None, has_timed_out=True)
            yield Step("time out", "", timed_out, fault=True)
        for member in MEMBERS:
            if member == state.leader:
                continue
            indexes = _with_item(state.applied_indexes, member, 0)
            yield Step("restart", f"{member}", state._replace(applied_indexes=indexes), fault=True)
            if state.last_indexes[member] == state.last_index:
                yield Step("elect", f"{member}", _elected(state, member), fault=True)


def _elected(state: State, leader: int) -> State:
    """Returns the state after `leader` has won an election and appended its no-op."""
    noop_index = state.last_indexes[leader] + 1
    return state._replace(
        leader=leader,
        noop_index=noop_index,
        last_indexes=_with_item(state.last_indexes, leader, noop_index),
        reported_indexes=NOTHING_REPORTED,
        target=None,
        sent_index=None,
        has_timed_out=False,
    )


def _with_item(indexes: tuple[int, ...], member: int, index: int) -> tuple[int, ...]:
    """Returns a copy of `indexes` in which `member` has `index`."""
    return (*indexes[:member], index, *indexes[member + 1 :])
