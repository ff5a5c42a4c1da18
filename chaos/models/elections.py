"""Models leader election with pre-votes (rules A4 and A5 in `cluster/DESIGN.md`).

The rule: a node becomes a candidate only after a majority has granted its pre-vote. A peer denies
pre-votes while it is in contact with a leader. A node adopts any higher term that it receives,
except the term that a pre-vote proposes. Votes from lower terms are dropped, and each peer's vote
counts once. A request from a lower term is answered with the higher term. If two nodes ask at once,
the one with the lower name briefly denies the other. A node that grants a pre-vote stops asking for
its own.

State: each node has a term, a vote, a role and a set of supporters. All logs are equal, because
other models cover them. Messages can be delayed forever and duplicated. Each direction of a link
can be cut separately. A node is in contact with the leader until it is cut off.

Bound: terms up to 3, two messages on the wire, one delivered twice. The search starts from each of
these states. Three nodes are idle in term 2. One of them is down. The link between nodes 0 and 1 is
cut in either direction. Three of five nodes are running, and nodes 0 and 2 have no link. Node 0
leads node 1, while node 2 returns from a partition. Two candidates compete for term 3, while a vote
of term 2 is in transit. Two of five nodes compete for term 3.

No term may have two leaders. A leader that stays in contact with a majority must remain leader. If
there is no leader, electing one must be possible.
"""

from collections.abc import Iterator
from enum import StrEnum
from typing import NamedTuple

from chaos.models.explore import Broken, Step

TERM_MAX = 3
WIRE_MAX = 2
REPEATS = 1


class Variant(StrEnum):
    """The correct rule, and the mistake in each unsafe variant."""

    RULE = "as worded"
    VOTES_COUNT_TWICE = "a vote that arrives twice counts twice"
    OLDER_VOTES_COUNT = "a vote of a lower term counts"
    VOTES_TWICE = "a node votes for several candidates in one term"
    NO_PRE_VOTE = "a node campaigns without a pre-vote"
    PRE_VOTE_IN_HEARING = "a peer grants a pre-vote while in contact with a live leader"
    PRE_VOTE_TERM_ADOPTED = "the term that a pre-vote proposes is adopted"
    DENIED_FOR_EVER = "the lower name denies the other for as long as it asks, with success or not"


class Letter(NamedTuple):
    """`kind` is ask, would (the answers to a pre-vote), request, vote or deny; to `to` in `term`.

    `proposed` is the term that a pre-vote asks about, else 0.
    """

    kind: str
    sender: int
    to: int
    term: int
    proposed: int


class Node(NamedTuple):
    """`role` is F, P (asking, and denying higher names), W (asking for longer than that), C, L, or
    D (down); `yes` are those who said so, itself too."""

    term: int
    vote: int | None
    role: str
    yes: tuple[int, ...]
    hears: bool


class State(NamedTuple):
    """The nodes, the wire, who led each term, what may still be repeated, and from whom to whom
    nothing arrives."""

    nodes: tuple[Node, ...]
    wire: frozenset[Letter]
    leaders: tuple[int | None, ...]
    repeats: int
    cut: frozenset[tuple[int, int]] = frozenset()


class Model:
    """Pre-votes and votes over a network that delays and repeats."""

    milestones = frozenset({"ask", "say yes", "say no", "deny", "stand", "vote", "lead", "repeat"})

    def __init__(self, variant: Variant, wider: int = 0) -> None:
        self.variant = variant
        self.wire_max = WIRE_MAX + wider

    def initial(self) -> Iterator[State]:
        """See the bound."""
        none: tuple[int | None, ...] = (None,) * (TERM_MAX + 1)
        idle = Node(TERM_MAX - 1, None, "F", (), False)
        down = idle._replace(role="D")
        yield State((idle, idle, idle), frozenset(), none, 0)
        yield State((idle, idle, down), frozenset(), none, 0)
        for pair in ((0, 1), (1, 0)):
            yield State((idle, idle, idle), frozenset(), none, 0, frozenset({pair}))
        apart = frozenset({(0, 2), (2, 0)})
        yield State((idle, idle, idle, down, down), frozenset(), none, 0, apart)
        leader = Node(1, 0, "L", (0, 1), True)
        hearing = Node(1, 0, "F", (), True)
        away = Node(1, None, "F", (), False)
        yield State((leader, hearing, away), frozenset(), (None, 0, *none[2:]), 0)
        first, second = (Node(TERM_MAX, i, "C", (i,), False) for i in (0, 1))
        late = Letter("vote", 2, 0, TERM_MAX - 1, 0)
        yield State((first, second, idle._replace(vote=0)), frozenset({late}), none, REPEATS)
        voter = idle._replace(term=TERM_MAX)
        yield State((first, second, voter, voter, voter), frozenset(), none, REPEATS)

    def broken(self, state: State) -> str | None:
        """A leader that is heard by a majority is not deposed."""
        heard = sum(node.hears for node in state.nodes)
        if heard > len(state.nodes) // 2 and state.nodes[0].role != "L":
            return "the leader was deposed although a majority heard it all the time"
        return None

    def settled(self, state: object) -> bool:
        """Somebody leads, or the terms of this bound are used up."""
        assert isinstance(state, State)
        return any(node.role == "L" or node.term == TERM_MAX for node in state.nodes)

    def steps(self, state: State) -> Iterator[Step[State]]:
        """Nodes ask and stand; the wire delivers or loses."""
        for i, node in enumerate(state.nodes):
            if not node.hears and node.role not in "LD":
                yield from self._ask(state, i)
        for letter in sorted(state.wire):
            taken = state._replace(wire=state.wire - {letter})
            yield Step("lose", f"{letter.kind} to {letter.to}", taken)
            yield self._deliver(taken, letter)
            if state.repeats:
                again = state._replace(repeats=state.repeats - 1)
                _, detail, after, _ = self._deliver(again, letter)
                yield Step("repeat", detail, after)

    def _ask(self, state: State, i: int) -> Iterator[Step[State]]:
        node = state.nodes[i]
        if node.role == "F" and node.term < TERM_MAX:
            if self.variant is Variant.NO_PRE_VOTE:
                yield self._stand(state, i)
            else:
                yield Step("ask", f"by {i}", _with(state, i, node._replace(role="P", yes=(i,))))
        elif node.role != "F":
            yield from self._send(state, i)
            may_wait = self.variant is not Variant.DENIED_FOR_EVER
            if node.role == "P" and may_wait:
                yield Step("wait", f"of {i}", _with(state, i, node._replace(role="W")))
            # Whoever heard too little gives up, and asks anew where the bound lets it.
            if node.term < TERM_MAX and (node.role != "P" or may_wait):
                given_up = node._replace(role="F", yes=())
                yield Step("time out", f"of {i}", _with(state, i, given_up))

    def _send(self, state: State, i: int) -> Iterator[Step[State]]:
        node = state.nodes[i]
        kind, proposed = ("ask", node.term + 1) if node.role in "PW" else ("request", 0)
        for j, other in enumerate(state.nodes):
            letter = Letter(kind, i, j, node.term, proposed)
            full = len(state.wire) >= self.wire_max or other.role == "D" or (i, j) in state.cut
            if j != i and j not in node.yes and not full and letter not in state.wire:
                sent = state._replace(wire=state.wire | {letter})
                yield Step("send", f"{kind} {i} to {j} in term {node.term}", sent)

    def _stand(self, state: State, i: int) -> Step[State]:
        node = state.nodes[i]
        standing = node._replace(term=node.term + 1, vote=i, role="C", yes=(i,))
        return Step("stand", f"of {i} in term {standing.term}", _with(state, i, standing))

    def _deliver(self, state: State, letter: Letter) -> Step[State]:
        """Term first, then what the message says."""
        i, node = letter.to, state.nodes[letter.to]
        term = letter.term
        if letter.kind == "ask" and self.variant is Variant.PRE_VOTE_TERM_ADOPTED:
            term = letter.proposed
        if term > node.term:
            node = node._replace(term=term, vote=None, role="F", yes=())
            state = _with(state, i, node)
        if letter.kind in ("ask", "request"):
            return self._asked(state, letter)
        counts = letter.term == node.term or self.variant is Variant.OLDER_VOTES_COUNT
        wanted = {"would": "PW", "vote": "C"}.get(letter.kind, "")
        if node.role not in wanted or not counts:
            return Step("drop", f"{letter.kind} of {letter.sender} at {i}", state)
        twice = letter.sender in node.yes and self.variant is not Variant.VOTES_COUNT_TWICE
        yes = node.yes if twice else tuple(sorted((*node.yes, letter.sender)))
        state = _with(state, i, node._replace(yes=yes))
        if len(yes) <= len(state.nodes) // 2:
            return Step("count", f"{letter.kind} of {letter.sender} at {i}", state)
        return self._lead(state, i) if node.role == "C" else self._stand(state, i)

    def _lead(self, state: State, i: int) -> Step[State]:
        node = state.nodes[i]
        detail = f"of {i} in term {node.term}"
        if state.leaders[node.term] not in (None, i):
            return Step("lead", detail, Broken(f"term {node.term} has two leaders"))
        leaders = (*state.leaders[: node.term], i, *state.leaders[node.term + 1 :])
        led = _with(state, i, node._replace(role="L"))
        return Step("lead", detail, led._replace(leaders=leaders))

    def _asked(self, state: State, letter: Letter) -> Step[State]:
        """A pre-vote or a request for a vote, at node `to`."""
        i, asker, node = letter.to, letter.sender, state.nodes[letter.to]
        detail = f"to {letter.kind} of {asker} at {i}"
        if letter.term < node.term:
            return Step("say no", detail, self._reply(state, "deny", letter))
        if letter.kind == "ask":
            in_hearing = self.variant is Variant.PRE_VOTE_IN_HEARING
            no = (node.role == "L" or node.hears) and not in_hearing
            if node.role == "P" and i < asker:
                return Step("deny", detail, self._reply(state, "deny", letter))
            if no:
                return Step("say no", detail, self._reply(state, "deny", letter))
            if node.role in "PW":
                state = _with(state, i, node._replace(role="F", yes=()))
            return Step("say yes", detail, self._reply(state, "would", letter))
        free = node.vote in (None, asker) or self.variant is Variant.VOTES_TWICE
        if not free or node.role == "L":
            return Step("say no", detail, self._reply(state, "deny", letter))
        voted = _with(state, i, node._replace(vote=asker, role="F", yes=()))
        return Step("vote", f"of {i} for {asker}", self._reply(voted, "vote", letter))

    @staticmethod
    def _reply(state: State, kind: str, letter: Letter) -> State:
        term = state.nodes[letter.to].term
        reply = Letter(kind, letter.to, letter.sender, term, 0)
        if (letter.to, letter.sender) in state.cut:
            return state
        return state._replace(wire=state.wire | {reply})


def _with(state: State, i: int, node: Node) -> State:
    return state._replace(nodes=(*state.nodes[:i], node, *state.nodes[i + 1 :]))
