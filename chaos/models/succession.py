"""Models how leadership moves to the fittest member (rule A7 in `cluster/DESIGN.md`).

The rule: members are ranked by their fitness, from healthy through damaged and full down to behind.
A leader starts a transfer to a member that has reported a higher fitness than its own. It sends
*time out now* once that member replies that it has applied the whole log. Until then, it withdraws
if the member is no longer fitter. A member reports each change at once, on the connection that also
carries its replies. A full disk counts as full until its free space exceeds the reserve by a
margin.

State: three members, each with a disk, and with the last report that it has received from each
other member. A report may be delayed until the sender's next reply. A *hovering* disk is just
above the reserve, and falls below it while its member leads. One member may be slow: it falls
behind whenever the leader accepts commands, but not far enough to report that. An election is one
step. `late_leader.py` covers the indexes of a leader that is behind, and `transfer.py` the held
proposals.

Bound: any disks at the start, and one fault. The fault is any change of a disk, a transfer that
times out, or an election that nobody asked for.

A member that no other member outranks must come to lead, even if all are full. Leadership must come
to rest: it is handed over at most three times until the next fault, or until a further disk falls
below its reserve for the first time.
"""

from collections.abc import Iterator
from enum import Enum, IntEnum, StrEnum
from itertools import combinations_with_replacement, permutations, product
from typing import NamedTuple

from chaos.models.explore import Step

MEMBERS = (0, 1, 2)
SLOW_MEMBER = 2
FAULTS_MAX = 1
HAND_OVERS_MAX = 3


class Variant(StrEnum):
    """The correct rule, and the mistake in each unsafe variant."""

    RULE = "as worded"
    KEEPS_THE_LEAD = "a full leader keeps the lead"
    EQUAL_IS_ENOUGH = "a leader that is not healthy also hands over to a member that is no fitter"
    STORED_IS_ENOUGH = "the target has stored the log, but need not have applied it"
    LATE_REPORTS = "a reply may overtake the report of a change"
    NOT_WITHDRAWN = "a transfer goes on although its target has reported that it is no fitter"
    NO_MARGIN = "a disk has room again as soon as it is above the reserve"


class Fitness(IntEnum):
    """How well a member would lead."""

    BEHIND = 0
    FULL = 1
    DAMAGED = 2
    HEALTHY = 3


class Disk(Enum):
    """The condition of a member's disk."""

    HEALTHY = "healthy"
    DAMAGED = "damaged"
    FULL = "full"
    HOVERING = "just above the reserve"
    WITHIN_MARGIN = "full, but above the reserve while its member does not lead"
    RISEN = "hovering, and has been below the reserve before"


FITNESS_OF = {
    Disk.HEALTHY: Fitness.HEALTHY,
    Disk.DAMAGED: Fitness.DAMAGED,
    Disk.FULL: Fitness.FULL,
    Disk.HOVERING: Fitness.HEALTHY,
    Disk.WITHIN_MARGIN: Fitness.FULL,
    Disk.RISEN: Fitness.HEALTHY,
}
# The conditions that something other than leading can cause.
CAUSED_DISKS = (Disk.HEALTHY, Disk.DAMAGED, Disk.FULL, Disk.HOVERING)


class State(NamedTuple):
    """The members and their leader."""

    disks: tuple[Disk, ...]
    leader: int
    # (receiver, sender, what the receiver believes), for each report that is out of date.
    stale_reports: frozenset[tuple[int, int, Fitness]] = frozenset()
    is_slow_member_behind: bool = False
    # The target of the current transfer, or None.
    target: int | None = None
    # Whether *time out now* is on its way to the target.
    is_sent: bool = False
    # The hand-overs since the last fault, or since a hovering disk first fell below its reserve.
    hand_over_count: int = 0
    fault_count: int = 0

    def is_behind(self, member: int) -> bool:
        """Returns whether the member has entries left to apply."""
        return member == SLOW_MEMBER and self.is_slow_member_behind

    @property
    def leader_fitness(self) -> Fitness:
        """The fitness that the leader finds in itself."""
        if self.is_behind(self.leader):
            return Fitness.BEHIND
        return FITNESS_OF[self.disks[self.leader]]

    def believed(self, receiver: int, sender: int) -> Fitness:
        """Returns the fitness in the last report that `receiver` has from `sender`."""
        for stale_receiver, stale_sender, fitness in self.stale_reports:
            if stale_receiver == receiver and stale_sender == sender:
                return fitness
        return FITNESS_OF[self.disks[sender]]


class Model:
    """Three members whose disks fill, drain and break."""

    milestones = frozenset(
        {"begin", "begin on a stale report", "withdraw", "send", "take over", "report"}
        | {"fall below", "fall behind", "catch up", "change", "time out", "elect"}
    )

    def __init__(self, variant: Variant, wider: int = 0) -> None:
        self.variant = variant
        self.faults_max = FAULTS_MAX + wider

    def initial(self) -> Iterator[State]:
        """Yields every choice of disks and leader. The members that are not slow are alike."""
        pairs = combinations_with_replacement(CAUSED_DISKS, 2)
        for pair, slow_disk, leader in product(pairs, CAUSED_DISKS, MEMBERS):
            yield State((*pair, slow_disk), leader)

    def broken(self, state: State) -> str | None:
        """Reports leadership that keeps moving."""
        if state.hand_over_count > HAND_OVERS_MAX:
            return "leadership circles, although no further fault has happened"
        return None

    def settled(self, state: object) -> bool:
        """Returns whether the leader serves, and will stay as fit as any other member."""
        assert isinstance(state, State)
        if state.target is not None or state.disks[state.leader] is Disk.HOVERING:
            return False
        return state.leader_fitness == max(FITNESS_OF[disk] for disk in state.disks)

    def steps(self, state: State) -> Iterator[Step[State]]:
        """Yields everything that the members, the leader and the faults may do next."""
        yield from self._member_steps(state)
        if state.target is None:
            yield from self._begin(state)
        else:
            yield from self._transfer(state, state.target)
        if state.fault_count < self.faults_max:
            counted = state._replace(fault_count=state.fault_count + 1, hand_over_count=0)
            yield from self._faults(counted)

    def _member_steps(self, state: State) -> Iterator[Step[State]]:
        """Yields the steps in which reports arrive, and in which load affects the members."""
        # Only a leader reads reports, so the other members may as well receive them later.
        for sender in MEMBERS:
            informed = _informed(state, sender)
            if informed != state:
                yield Step("report", f"from {sender}", informed)
        for member, disk in enumerate(state.disks):
            if disk in (Disk.HOVERING, Disk.RISEN) and member == state.leader:
                fallen = _with_disk(state, member, Disk.WITHIN_MARGIN)
                if disk is Disk.HOVERING:
                    fallen = fallen._replace(hand_over_count=0)
                yield Step("fall below", f"{member}", fallen)
            has_recovered = disk is Disk.WITHIN_MARGIN and member != state.leader
            if has_recovered and self.variant is Variant.NO_MARGIN:
                yield Step("rise above", f"{member}", _with_disk(state, member, Disk.RISEN))
        if state.is_slow_member_behind:
            yield Step("catch up", "", state._replace(is_slow_member_behind=False))
        elif state.target is None and state.leader != SLOW_MEMBER:
            yield Step("fall behind", "", state._replace(is_slow_member_behind=True))

    def _begin(self, state: State) -> Iterator[Step[State]]:
        """Yields a transfer to each member that seems fitter than the leader."""
        if self.variant is Variant.KEEPS_THE_LEAD and state.leader_fitness is Fitness.FULL:
            return
        for member in MEMBERS:
            if member != state.leader and self._seems_fitter(state, member):
                is_stale = state.believed(state.leader, member) != FITNESS_OF[state.disks[member]]
                deed = "begin on a stale report" if is_stale else "begin"
                yield Step(deed, f"to {member}", state._replace(target=member))

    def _seems_fitter(self, state: State, member: int) -> bool:
        own = state.leader_fitness
        believed = state.believed(state.leader, member)
        if self.variant is Variant.EQUAL_IS_ENOUGH and own is not Fitness.HEALTHY:
            return believed >= own
        return believed > own

    def _transfer(self, state: State, target: int) -> Iterator[Step[State]]:
        """Yields the steps in which *time out now* is sent and obeyed."""
        if state.is_sent:
            counted = state._replace(hand_over_count=state.hand_over_count + 1)
            yield Step("take over", f"by {target}", _led_by(counted, target))
        elif not state.is_behind(target) or self.variant is Variant.STORED_IS_ENOUGH:
            # The target's reply arrives after its earlier reports.
            replied = state if self.variant is Variant.LATE_REPORTS else _informed(state, target)
            if self._seems_fitter(replied, target) or self.variant is Variant.NOT_WITHDRAWN:
                yield Step("send", "time out now", replied._replace(is_sent=True))
            else:
                yield Step("withdraw", f"from {target}", replied._replace(target=None))

    def _faults(self, state: State) -> Iterator[Step[State]]:
        """Yields each possible fault. `state` has already counted it."""
        if state.target is not None:
            yield Step("time out", "", _led_by(state, state.leader), fault=True)
        for member in MEMBERS:
            if member != state.leader:
                yield Step("elect", f"{member}", _led_by(state, member), fault=True)
            for disk in CAUSED_DISKS:
                if disk is not state.disks[member]:
                    changed = _with_disk(state, member, disk)
                    yield Step("change", f"{member} to {disk.value}", changed, fault=True)


def _led_by(state: State, leader: int) -> State:
    """Returns the state in which `leader` leads, and no transfer is in progress."""
    return state._replace(leader=leader, target=None, is_sent=False)


def _informed(state: State, sender: int) -> State:
    """Returns the state after the leader has received all reports of `sender`."""
    received = (state.leader, sender, state.believed(state.leader, sender))
    return state._replace(stale_reports=state.stale_reports - {received})


def _with_disk(state: State, member: int, disk: Disk) -> State:
    """Returns the state after a member's disk has changed, of which nobody else knows yet."""
    disks = (*state.disks[:member], disk, *state.disks[member + 1 :])
    beliefs = [
        (receiver, sender, state.believed(receiver, sender))
        for receiver, sender in permutations(MEMBERS, 2)
    ]
    stale_reports = frozenset(
        (receiver, sender, fitness)
        for receiver, sender, fitness in beliefs
        if fitness != FITNESS_OF[disks[sender]]
    )
    return state._replace(disks=disks, stale_reports=stale_reports)
