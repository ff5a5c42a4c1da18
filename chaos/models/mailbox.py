"""Models a workflow that stops receiving signals when idle, and senders that start a new one.

The rule: a run can close its signal only if no signal has arrived since its last read. A signal
goes to the workflow that holds the unique key. If that holder has closed, the signal goes to a
successor, which the same log entry creates. Signals and answers both leave receipts under the
unique key. A restart reopens the signal, and takes back the successor's signals. A workflow that
leaves its loop and completes passes its unread signals to the next workflow. If it dies in its
loop, signals are refused while it is a dead letter.

State: the holder (its unread and read signals, those that its run has seen, whether it has closed),
the successor's signals, the receipts, and how often each signal was handled. A run may be lost at
any moment, and a sender repeats its send until it has fetched its answer.

Bound: three senders, and a workflow that either ends in or after its loop, or always restarts.

Each accepted signal is handled once, and its sender gets the answer.
"""

from collections.abc import Iterator
from enum import StrEnum
from typing import NamedTuple

from chaos.models.explore import Broken, Step

SENDER_COUNT = 3
NONE: frozenset[int] = frozenset()


class Variant(StrEnum):
    """The correct rule, and the mistake in each unsafe variant."""

    RULE = "as worded"
    BLIND_CLOSE = "a run closes the signal although one arrived after its last read"
    NO_SUCCESSOR = "a holder that has closed its signal still receives signals"
    KEYS_OF_TASK = "only the task that received a signal knows its key"
    ANSWER_ONLY_STEP = "an answer is kept only as a step, which a restart drops"
    SUCCESSOR_KEEPS = "a restart does not take back the successor's signals"
    LEAVING_LOSES = "a workflow that leaves its loop keeps its unread signals"
    DEATH_FREES = "a send starts a new workflow alongside one that has died in its loop"


class Holder(NamedTuple):
    """`seen` is what its run has loaded of `unread`; None without a run. `known` are its keys."""

    unread: tuple[int, ...] = ()
    seen: tuple[int, ...] | None = None
    known: frozenset[int] = NONE
    is_closed: bool = False
    is_dead: bool = False


class State(NamedTuple):
    """`kept` are the answers that can be read, and `fetched` those that their senders have."""

    restarts: bool
    holder: Holder | None = None
    successor: tuple[int, ...] = ()
    receipts: frozenset[int] = NONE
    booked: frozenset[int] = NONE
    kept: frozenset[int] = NONE
    fetched: frozenset[int] = NONE


class Model:
    """Senders beside the runs of one unique key."""

    milestones = frozenset(
        {"send", "load", "book", "close", "leave", "end", "restart", "fetch", "lose", "redrive"}
    )

    def __init__(self, variant: Variant, wider: int = 0) -> None:
        self.variant = variant
        self.senders = frozenset(range(SENDER_COUNT + wider))

    def initial(self) -> Iterator[State]:
        """No task has the key."""
        yield from (State(restarts=False), State(restarts=True))

    def broken(self, state: State) -> str | None:
        """All is said by the steps."""
        return None

    def settled(self, state: object) -> bool:
        """Each sender has its answer."""
        return isinstance(state, State) and state.fetched == self.senders

    def steps(self, state: State) -> Iterator[Step[State]]:
        """The senders, and then the holder."""
        for one in sorted(self.senders - state.fetched):
            yield Step("send", f"signal {one}", self._sent(state, one))
            if one in state.kept:
                yield Step("fetch", f"answer {one}", state._replace(fetched=state.fetched | {one}))
        if state.holder is not None:
            yield from self._run(state, state.holder)

    def _sent(self, state: State, one: int) -> State | Broken:
        holder = state.holder or Holder()
        if one in state.receipts or one in holder.known or one in state.successor:
            return state
        if holder.is_dead:
            is_lost = self.variant is Variant.DEATH_FREES
            return Broken(f"signal {one} is booked without those before it") if is_lost else state
        if self.variant is not Variant.KEYS_OF_TASK:
            state = state._replace(receipts=state.receipts | {one})
        if holder.is_closed and self.variant is not Variant.NO_SUCCESSOR:
            return state._replace(successor=(*state.successor, one))
        return state._replace(holder=_given(holder, (one,)))

    def _run(self, state: State, holder: Holder) -> Iterator[Step[State]]:
        if holder.is_dead:
            alive = holder._replace(is_dead=False)
            yield Step("redrive", "the holder", state._replace(holder=alive))
            return
        if holder.seen is None:
            loaded = holder._replace(seen=holder.unread)
            yield Step("load", "the steps", state._replace(holder=loaded))
            return
        waiting = holder._replace(seen=None)
        yield Step("lose", "the run", state._replace(holder=waiting), fault=True)
        if holder.is_closed:
            yield self._restart(state, waiting) if state.restarts else _end(state, holder)
        elif holder.seen:
            dead = waiting._replace(is_dead=True)
            yield Step("die", "in the loop", state._replace(holder=dead), fault=True)
            yield (booking := _book(state, holder, holder.seen))
            if isinstance(booking.state, State) and not state.restarts:
                yield self._leave(booking.state, holder.unread[1:])
        else:
            closes = not holder.unread or self.variant is Variant.BLIND_CLOSE
            after = state._replace(holder=waiting._replace(is_closed=closes))
            yield Step("close", "the signal" if closes else "in vain", after)

    def _leave(self, state: State, unread: tuple[int, ...]) -> Step[State]:
        if self.variant is Variant.LEAVING_LOSES:
            return _end(state, Holder(unread))
        return _end(state._replace(successor=unread), Holder())._replace(deed="leave")

    def _restart(self, state: State, holder: Holder) -> Step[State]:
        holder = holder._replace(is_closed=False)
        if self.variant is not Variant.SUCCESSOR_KEEPS:
            holder, state = _given(holder, state.successor), state._replace(successor=())
        if self.variant is Variant.ANSWER_ONLY_STEP:
            state = state._replace(kept=NONE)
        return Step("restart", "the holder", state._replace(holder=holder))


def _given(holder: Holder, signals: tuple[int, ...]) -> Holder:
    return holder._replace(unread=holder.unread + signals, known=holder.known.union(signals))


def _book(state: State, holder: Holder, seen: tuple[int, ...]) -> Step[State]:
    one = seen[0]
    if one in state.booked:
        return Step("book", f"signal {one}", Broken(f"signal {one} is booked twice"))
    holder = holder._replace(unread=holder.unread[1:], seen=seen[1:])
    after = state._replace(holder=holder, booked=state.booked | {one}, kept=state.kept | {one})
    return Step("book", f"signal {one}", after)


def _end(state: State, holder: Holder) -> Step[State]:
    if holder.unread:
        return Step("end", "the holder", Broken(f"signal {holder.unread[0]} is never read"))
    heir = _given(Holder(), state.successor) if state.successor else None
    return Step("end", "the holder", state._replace(holder=heir, successor=()))
