"""Models partly received messages as signs of life (rules A5 and A6 in `cluster/DESIGN.md`).

The rule: while parts of a message arrive from its leader, a follower resets its election timer, and
sends a sign of life. The leader counts that sign, or a partial message, as contact with the
follower. Neither confirms an entry or a read. Partial messages count only for a limited time after
the last complete Raft message, and not after the leader has resigned.

State: a leader and the one follower that it needs for a majority. Each direction between them may
carry one large message, and small messages wait behind it. Time passes in ticks. In each tick the
leader sends a heartbeat, and each direction delivers a part of its large message, everything, or
nothing. A large message is an entry, a forwarded request or a forwarded answer.

Bound: one entry and one read. The election timeout is two ticks, the leader steps down after
three, and parts count for four.

The leader keeps its leadership while bytes arrive in every tick and no message takes too long. An
entry is committed only if the follower has it, and a read only after a later heartbeat was
answered. A leader whose messages or answers never arrive completely loses its leadership, and one
that has resigned delays no election.
"""

from collections.abc import Iterator
from enum import StrEnum
from itertools import product
from typing import NamedTuple

from chaos.models.explore import Step

ELECTION_TICKS = 2
FALLBACK_TICKS = 3
PATIENCE_TICKS = 4

# What a direction delivers in a tick.
PART = "a part"
EVERYTHING = "everything"
NOTHING = "nothing"


class Variant(StrEnum):
    """The correct rule, and the mistake in each unsafe variant."""

    RULE = "as worded"
    FOLLOWER_IGNORES_PARTS = "only whole messages reset the election timer"
    NO_SIGN = "the follower resets its timer, and does not tell the leader"
    LEADER_IGNORES_PARTS = "the leader counts only whole answers"
    SIGN_ACKNOWLEDGES = "a sign of life acknowledges the entry that is arriving"
    SIGN_CONFIRMS_READ = "a sign of life counts as the answer to a heartbeat"
    FOLLOWER_WAITS_FOR_EVER = "the follower counts parts however long the message takes"
    LEADER_WAITS_FOR_EVER = "the leader counts parts however long the message takes"
    RESIGNED_LEADER_COUNTS = "parts count although their sender has resigned"


class Direction(NamedTuple):
    """One connection, and the timers of the node that receives on it."""

    large: str = ""  # the large message that is under way: "entry", "forwarded" or none
    waiting: frozenset[str] = frozenset()  # the small messages behind it
    silence: int = 0  # ticks since the receiver last counted the sender as alive
    incomplete: int = 0  # ticks since the receiver last got a whole Raft message


class State(NamedTuple):
    """Both directions, and what the two nodes know."""

    to_follower: Direction = Direction()
    to_leader: Direction = Direction()
    leads: bool = True
    campaigns: bool = False  # the follower's election timer has run out
    knows_resignation: bool = False
    is_revived: bool = False  # a leader that had resigned has reset the election timer
    is_excused: bool = False  # a fault has happened that may cost the leader its office
    entry: str = "none"  # then "sent", and "stored" when the follower has it
    is_committed: bool = False
    read: str = "none"  # then "waiting", and "proved" when a later heartbeat was answered
    is_read_answered: bool = False


class Model:
    """Large messages in both directions, on links of any speed."""

    milestones = frozenset({"propose", "read", "forward", "answer", "resign", "tick"})

    def __init__(self, variant: Variant, wider: int = 0) -> None:
        self.variant = variant
        self.patience = PATIENCE_TICKS + wider

    def initial(self) -> Iterator[State]:
        """The leader is in office, and nothing is under way."""
        yield State()

    def broken(self, state: State) -> str | None:
        """See the last paragraph of the module's docstring."""
        is_in_office = state.leads and not state.campaigns
        if not is_in_office and not state.is_excused:
            return "the leader lost its office although bytes arrived all the time"
        if state.is_committed and state.entry != "stored":
            return "an entry was committed that only the leader has"
        if state.is_read_answered and state.read != "proved":
            return "a read was answered before the follower answered a later heartbeat"
        if state.is_revived:
            return "a leader that has resigned delays the election"
        if not state.campaigns and state.to_follower.incomplete > self.patience + ELECTION_TICKS:
            return "the follower waits for ever for a leader whose messages never arrive"
        if is_in_office and state.to_leader.incomplete > self.patience + FALLBACK_TICKS:
            return "a leader that gets no answers stays in office for ever"
        return None

    def steps(self, state: State) -> Iterator[Step[State]]:
        """Nodes begin to send, and time passes, until the follower campaigns."""
        if state.campaigns:
            return
        down = state.to_follower
        up = state.to_leader
        if state.leads and state.entry == "none" and not down.large:
            sending = state._replace(to_follower=down._replace(large="entry"), entry="sent")
            yield Step("propose", "a large entry", sending)
        if not down.large:
            answering = state._replace(to_follower=down._replace(large="forwarded"))
            yield Step("answer", "a forwarded request with a large value", answering)
        if not up.large:
            forwarding = state._replace(to_leader=up._replace(large="forwarded"))
            yield Step("forward", "a large request", forwarding)
        if state.leads and state.read == "none":
            yield Step("read", "at the leader", state._replace(read="waiting"))
        if state.leads:
            yield Step("resign", "", _resign(state)._replace(is_excused=True))
            if not down.large:
                # The resignation arrives at once, before any large answer that follows it.
                told = state._replace(leads=False, knows_resignation=True, is_excused=True)
                yield Step("resign", "and the follower knows it", told)
        for downwards, upwards in product(_deliveries(down), _deliveries(up)):
            detail = f"{downwards} reaches the follower, {upwards} the leader"
            yield Step("tick", detail, self._tick(state, downwards, upwards))

    def _tick(self, state: State, downwards: str, upwards: str) -> State:
        if state.leads:
            heartbeat = "later heartbeat" if state.read == "waiting" else "heartbeat"
            state = state._replace(to_follower=_send(state.to_follower, heartbeat))
        state = self._follower_receives(state, downwards)
        if state.leads:
            state = self._leader_receives(state, upwards)
        slowest = max(state.to_follower.incomplete, state.to_leader.incomplete)
        if NOTHING in (downwards, upwards) or slowest > self.patience:
            state = state._replace(is_excused=True)
        if state.to_follower.silence >= ELECTION_TICKS:
            state = state._replace(campaigns=True)
        if state.leads and state.to_leader.silence >= FALLBACK_TICKS:
            state = _resign(state)
        return state

    def _follower_receives(self, state: State, delivery: str) -> State:
        down = state.to_follower
        up = state.to_leader
        if delivery == EVERYTHING:
            if down.large == "entry":
                state = state._replace(entry="stored")
                up = _send(up, "acknowledgement")
            if "heartbeat" in down.waiting:
                up = _send(up, "answer")
            if "later heartbeat" in down.waiting:
                up = _send(up, "later answer")
            if "resigned" in down.waiting:
                state = state._replace(knows_resignation=True)
            down = Direction() if down.waiting else _wait(down)._replace(large="")
            return state._replace(to_follower=down, to_leader=up)
        down = _wait(down)
        if delivery == PART and self._follower_counts(state, down):
            down = down._replace(silence=0)
            state = state._replace(is_revived=state.knows_resignation)
            if self.variant is not Variant.NO_SIGN:
                up = _send(up, "sign")
        return state._replace(to_follower=down, to_leader=up)

    def _follower_counts(self, state: State, down: Direction) -> bool:
        if self.variant is Variant.FOLLOWER_IGNORES_PARTS:
            return False
        if state.knows_resignation and self.variant is not Variant.RESIGNED_LEADER_COUNTS:
            return False
        return down.incomplete <= self.patience or self.variant is Variant.FOLLOWER_WAITS_FOR_EVER

    def _leader_receives(self, state: State, delivery: str) -> State:
        up = state.to_leader
        if delivery != EVERYTHING:
            up = _wait(up)
            if delivery == PART and self._leader_counts(up):
                up = up._replace(silence=0)
            return state._replace(to_leader=up)
        if not up.waiting:
            return state._replace(to_leader=_wait(up)._replace(large=""))
        has_sign = "sign" in up.waiting
        if "acknowledgement" in up.waiting:
            state = state._replace(is_committed=True)
        if has_sign and state.entry == "sent" and self.variant is Variant.SIGN_ACKNOWLEDGES:
            state = state._replace(is_committed=True)
        if "later answer" in up.waiting:
            state = state._replace(read="proved", is_read_answered=True)
        if has_sign and state.read == "waiting" and self.variant is Variant.SIGN_CONFIRMS_READ:
            state = state._replace(is_read_answered=True)
        return state._replace(to_leader=Direction())

    def _leader_counts(self, up: Direction) -> bool:
        if self.variant is Variant.LEADER_IGNORES_PARTS:
            return False
        return up.incomplete <= self.patience or self.variant is Variant.LEADER_WAITS_FOR_EVER


def _deliveries(direction: Direction) -> tuple[str, ...]:
    return (PART, EVERYTHING, NOTHING) if direction.large else (EVERYTHING, NOTHING)


def _send(direction: Direction, message: str) -> Direction:
    return direction._replace(waiting=direction.waiting | {message})


def _wait(direction: Direction) -> Direction:
    """One tick passes without a whole Raft message."""
    return direction._replace(silence=direction.silence + 1, incomplete=direction.incomplete + 1)


def _resign(state: State) -> State:
    """The leader steps down. It tells the follower, and no longer cares what arrives."""
    to_follower = _send(state.to_follower, "resigned")
    return state._replace(leads=False, to_follower=to_follower, to_leader=Direction())
