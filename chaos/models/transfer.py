"""Models the transfer of leadership under load (rule A7 in `cluster/DESIGN.md`).

The rule: the leader holds back all proposals, including its own, and waits until the target has the
whole log. It then sends *time out now* with its term and last index. The target ignores that
message if its log ends elsewhere. Once a new leader is known, the old leader forwards the held
proposals. One timeout covers the whole transfer. If it expires and the old leader still leads, that
node proposes them itself. A leader may start a transfer before it is ready for commands. It then
holds proposals until it is ready, even after the timeout. `late_leader.py` models when it does so.

State: the log lengths and roles of the leader and the target, and a *time out now* that may be
delayed. Each proposal is held, being forwarded, or in the current leader's log. Under load, every
round of the leader adds a proposal, unless proposals are held. The leader begins either ready or
still applying its log, and may become ready at any time.

Bound: two held proposals; the leader's log grows by at most three; two timeouts, and after the
first the transfer is tried once more.

Every proposal must be in the log exactly once. An abandoned transfer must not depose a leader that
has since added entries. If no message is lost, a transfer must be able to complete without a
timeout. A leader that is not ready must not propose.
"""

from collections.abc import Iterator
from enum import StrEnum
from typing import NamedTuple

from chaos.models.explore import Broken, Step

HELD_MAX = 2
GROWTH = 3
TIME_OUTS = 2
OLD, NEW = 0, 1


class Variant(StrEnum):
    """The correct rule, and the mistake in each unsafe variant."""

    RULE = "as worded"
    NOT_ALL_HELD = "some proposals, such as the monitors', continue while the target catches up"
    LAST_INDEX_UNSAID = "*time out now* is obeyed although the target's log ends elsewhere"
    FORWARDS_AT_ONCE = "held proposals are forwarded before a new leader is known"
    PROPOSES_AND_FORWARDS = "at the timeout, held proposals are proposed and stay held"
    DROPPED_AT_TIME_OUT = "at the timeout, held proposals are forgotten"
    PROPOSES_UNREADY = "at the timeout, a leader that is not ready proposes the held proposals"


class State(NamedTuple):
    """`wanted` is what clients proposed, `done` what is in a log; the rest is on its way."""

    leader: int
    # The log of the old leader, and of the target, in entries.
    length: int
    target: int
    # Whether a transfer is under way; the last index said with *time out now*, or None.
    holding: bool
    said: int | None
    wire: int | None
    # The old leader has heard of the new one.
    heard: bool
    held: int
    sent: int
    wanted: int
    done: int
    time_outs: int
    # Whether the old leader has applied its no-op, and thus all earlier entries.
    is_ready: bool = True


class Model:
    """One leader, one target, a load that does not stop, and a limit on time."""

    milestones = frozenset(
        {"hold", "say", "take over", "hear", "forward", "time out", "propose", "become ready"}
    )

    def __init__(self, variant: Variant, wider: int = 0) -> None:
        self.variant = variant
        self.growth = GROWTH + wider
        self.held_max = HELD_MAX + wider

    def initial(self) -> Iterator[State]:
        """The target is one entry behind."""
        ready = State(OLD, 1, 0, False, None, None, False, 0, 0, 0, 0, TIME_OUTS)
        yield ready
        yield ready._replace(is_ready=False)

    def broken(self, state: State) -> str | None:
        """Nothing is carried out that was not wanted once more."""
        if state.done > state.wanted:
            return f"{state.wanted} was proposed, {state.done} is in the log"
        if state.done + state.held + state.sent < state.wanted:
            return "a proposal is nowhere: neither in a log nor held nor on its way"
        if state.leader == OLD and state.done and not state.is_ready:
            return "a leader has proposed a command before it applied its log"
        return None

    def settled(self, state: object) -> bool:
        """Led by the target with nothing left; or given up; or only the time-out is left."""
        assert isinstance(state, State)
        if state.leader == NEW:
            return state.done == state.wanted and not state.held
        lost = state.said is not None and state.wire is None
        return lost or state.time_outs == 0

    def steps(self, state: State) -> Iterator[Step[State]]:
        """A round of the leader; what the target does; the time-out."""
        if state.leader == OLD:
            yield from self._round(state)
            yield from self._transfer(state)
            yield from self._become_ready(state)
        yield from self._target(state)
        yield from self._after(state)
        if state.wire is not None:
            yield Step("lose", "time out now", state._replace(wire=None), fault=True)

    def _round(self, state: State) -> Iterator[Step[State]]:
        """Under load, a round in which the target gets what the leader had before it."""
        is_holding = state.holding and self.variant is not Variant.NOT_ALL_HELD
        if is_holding or not state.is_ready:
            if state.held < self.held_max and state.wanted < self.held_max:
                kept = state._replace(held=state.held + 1, wanted=state.wanted + 1)
                yield Step("hold", "a proposal", kept)
            if state.target < state.length:
                yield Step("catch up", "", state._replace(target=state.length))
            return
        # The load never stops: beyond the bound, the lag of one entry is all that is kept of it.
        longer = min(state.length + 1, self.growth)
        grown = state._replace(length=longer, target=longer - 1)
        yield Step("propose", "an entry, and the one before it arrives", grown)

    def _become_ready(self, state: State) -> Iterator[Step[State]]:
        """Yields the step in which the leader applies its no-op.

        Outside a transfer, the leader then proposes what it has held.
        """
        if state.is_ready:
            return
        ready = state._replace(is_ready=True)
        if not state.holding:
            length = state.length + state.held
            ready = ready._replace(held=0, done=state.done + state.held, length=length)
        # Applying may take any time. No transfer may depend on it, so it counts as a fault.
        yield Step("become ready", "", ready, fault=True)

    def _transfer(self, state: State) -> Iterator[Step[State]]:
        if not state.holding and state.time_outs:
            yield Step("begin", "the transfer", state._replace(holding=True, said=None))
        if state.holding and state.said is None and state.target == state.length:
            said = state._replace(said=state.length, wire=state.length)
            if self.variant is Variant.FORWARDS_AT_ONCE:
                # A node that does not lead yet takes no proposal.
                said = said._replace(held=0)
            yield Step("say", f"time out now at {state.length}", said)
        if state.holding and state.time_outs:
            held = state.held if self.variant is Variant.PROPOSES_AND_FORWARDS else 0
            done = state.done + state.held
            if self.variant is Variant.DROPPED_AT_TIME_OUT:
                done = state.done
            if not state.is_ready and self.variant is not Variant.PROPOSES_UNREADY:
                held = state.held
                done = state.done
            length = state.length + (done - state.done)
            after = state._replace(holding=False, held=held, done=done, length=length)
            # No transfer may depend on it, so for liveness it is a fault.
            ended = after._replace(time_outs=state.time_outs - 1)
            yield Step("time out", "", ended, fault=True)

    def _target(self, state: State) -> Iterator[Step[State]]:
        """The target hears *time out now*, late perhaps, and is elected."""
        if state.wire is None or state.leader == NEW:
            return
        taken = state._replace(wire=None)
        if state.wire != state.target and self.variant is not Variant.LAST_INDEX_UNSAID:
            yield Step("ignore", "time out now: the log ends elsewhere", taken)
            return
        if state.wire != state.target:
            sentence = "a transfer that was given up deposes the leader, entries later"
            yield Step("take over", "", Broken(sentence))
            return
        if state.target == state.length:
            yield Step("take over", "", taken._replace(leader=NEW))

    def _after(self, state: State) -> Iterator[Step[State]]:
        """The old leader hears of the new one and forwards what it held."""
        if state.leader != NEW:
            return
        if not state.heard:
            yield Step("hear", "of the new leader", state._replace(heard=True))
        if state.heard and state.held:
            sent = state._replace(held=state.held - 1, sent=state.sent + 1)
            yield Step("forward", "a proposal", sent)
        if state.sent:
            done = state._replace(sent=state.sent - 1, done=state.done + 1)
            yield Step("carry out", "a proposal", done)
