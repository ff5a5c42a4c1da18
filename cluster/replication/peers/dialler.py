"""Keeps one connection to one peer (A13).

While there is none, it dials in rounds. Each round dials the peer's address. If that is a name, it
also dials the guesses (`whereabouts.py`) and `raft.discovery`, which leads to any node. A dial that
hangs holds no other one up. The first one that finds the peer goes on with the handshake.

A connection that was made by a guess is provisional: the name is still dialled now and then. If
another process answers there, that one is the peer (`copies.py`), and gets the connection.
"""

from __future__ import annotations

import asyncio
import random
import secrets
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import NamedTuple

import structlog

from cluster.replication.peers.dial import dial
from cluster.replication.peers.errors import FrameError
from cluster.replication.peers.handshake import (
    Dialling,
    NotAuthenticated,
    Refused,
    SecretRefused,
    judge,
)
from cluster.replication.peers.introduction import Introduction
from cluster.replication.peers.names import Names, may_move, parse_address
from cluster.replication.peers.sending import SendingLink
from cluster.replication.peers.tally import Tally
from cluster.replication.peers.timings import DENIALS_MIN, Timings
from cluster.replication.peers.trust import Trust
from cluster.replication.peers.whereabouts import Guess, Whereabouts
from taskq.client.network.address import Address
from taskq.client.network.race import STAGGER_SECONDS

log = structlog.get_logger(__name__)

# The second address is dialled in each fourth round, so that the first one is preferred. So is the
# name of a peer that was found by a guess.
SPARE_EACH = 4
# Guesses lead to other nodes, and to machines that are no longer ours. Without news of the peer
# they are dialled in the first 200 rounds (30 s), and then in each 16th.
EAGER_ROUNDS = 200
GUESS_EACH = 16
# How many dials of `raft.discovery` may hang, because they were sent to a node that is gone.
DISCOVERY_COUNT_MAX = 8


class Obstacle(NamedTuple):
    """Why the last dial failed: a kind as in `tally.py`, and words."""

    kind: str
    text: str


@dataclass(frozen=True)
class DialContext:
    """What all diallers of a node use.

    `own()`: introduces the next connection of this node.
    `is_copy(peer)`: whether this process was turned away as a copy.
    `on_met(peer_id, place)`: a node answered a dial that was meant for another one.
    """

    own: Callable[[], Introduction]
    trust: Trust
    timings: Timings
    names: Names
    tally: Tally
    whereabouts: Whereabouts
    discovery: str
    is_copy: Callable[[Introduction], bool]
    on_met: Callable[[str, Guess], None]
    on_ready: Callable[[SendingLink], None]
    on_lost: Callable[[SendingLink], None]


class _Way(Enum):
    GIVEN = auto()  # an address of the configuration or the log
    GUESS = auto()
    DISCOVERY = auto()


@dataclass
class _Dial:
    address: str
    way: _Way
    key_turn: int = 0
    found: bool = False  # the node that answered gave the peer's id


class _NeedlessError(FrameError):
    """The dial found the peer, but is not to become its connection."""


class Dialler:
    """Dials one peer, and dials again whenever the connection is lost.

    `places`: the peer's address, and a second address or an empty string. New values are used from
    the next round on.
    `exact`: the peer must be found at its address; nothing is guessed.
    `dialled`: the address of the present connection.
    """

    def __init__(
        self, peer_id: str, places: tuple[str, str], exact: bool, shared: DialContext
    ) -> None:
        self.places = places
        self.exact = exact
        self.dialled = ""
        self.obstacle: Obstacle | None = None  # None: not dialled yet, or there is a connection
        self._peer_id = peer_id
        self._shared = shared
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        self._stopped = False
        self._dials: dict[tuple[str, int], asyncio.Task[None]] = {}
        self._link: SendingLink | None = None
        self._provisional = False
        self._proving: SendingLink | None = None  # the last link that went on with the handshake
        self._round = 0  # since a connection was made or lost
        self._eager_until = EAGER_ROUNDS
        self._refused_until = 0  # up to this round, the peer's own refusal stays the obstacle
        self._astray_since: float | None = None  # since when a stranger answers at its name
        self._denials = 0  # proofs in a row that the peer did not accept
        self._key_turn = 0  # the secret that the next dial proves

    def start(self) -> None:
        """Dials from now on."""
        self._task = self._loop.create_task(self._run())

    def stop(self) -> list[asyncio.Task[None]]:
        """Stops dialling. Dials under way are cancelled, and a ready connection stays open. Returns
        the tasks that are ending."""
        self._stopped = True
        tasks = [] if self._task is None else [self._task, *self._dials.values()]
        for task in tasks:
            task.cancel()
        return tasks

    def hurry(self) -> None:
        """There is news of the peer."""
        self._eager_until = self._round + EAGER_ROUNDS

    @property
    def may_move(self) -> bool:
        """Whether the peer is known by a name, whose address may change."""
        return any(may_move(one) for one in self.places if one)

    # --- rounds -----------------------------------------------------------------------------------

    async def _run(self) -> None:
        timings = self._shared.timings
        while True:
            if self._link is not None and not self._provisional:
                # The link outlives this task, so that it can send what is queued.
                await asyncio.shield(self._link.lost)
            else:
                self._round += 1
                self._begin_round()
            # Always pause: a peer that accepts and closes at once must not keep the loop busy.
            await asyncio.sleep(random.uniform(timings.redial_secs_min, timings.redial_secs_max))

    def _begin_round(self) -> None:
        (address, spare), number = self.places, self._round
        guesses = number <= self._eager_until or number % GUESS_EACH == 0
        if self._link is not None and not (guesses and number % SPARE_EACH == 0):
            return
        self._begin(_Dial(address, _Way.GIVEN))
        if spare and number % SPARE_EACH == 0:
            self._begin(_Dial(spare, _Way.GIVEN))
        if self._link is None and guesses and self.may_move and not self.exact:
            _, usual_port = parse_address(address)
            for host, port in self._shared.whereabouts.of(self._peer_id):
                self._begin(_Dial(str(Address(host, port or usual_port)), _Way.GUESS))
            if self._shared.discovery:
                slot = random.randrange(DISCOVERY_COUNT_MAX)
                self._begin(_Dial(self._shared.discovery, _Way.DISCOVERY), slot)

    def _begin(self, one: _Dial, slot: int = 0) -> None:
        key = one.address, slot
        if key not in self._dials:
            self._dials[key] = task = self._loop.create_task(self._dial(one))
            task.add_done_callback(lambda _: self._dials.pop(key))

    # --- one dial ---------------------------------------------------------------------------------

    async def _dial(self, one: _Dial) -> None:
        shared = self._shared
        if one.address != self.places[0]:
            await asyncio.sleep(STAGGER_SECONDS)  # the first address wins, if it is right
            if self._link is not None and one.way is not _Way.GIVEN:
                return
        try:
            make = partial(self._make_link, one)
            await dial(one.address, make, shared.names, shared.trust, shared.timings)
        except _NeedlessError:
            pass
        except (OSError, TimeoutError, FrameError) as error:
            # Most guesses are wrong, which is no failure.
            if self._link is None and (one.found or one.way is _Way.GIVEN):
                self._failed(one, error)
        except Exception as error:  # a bug must not end the dials for ever
            log.exception(
                "connecting to a node failed because of a bug and will be retried. Please"
                " report this",
                peer=self._peer_id,
            )
            self._note("bug", one.address, str(error))

    def _make_link(self, one: _Dial) -> SendingLink:
        shared = self._shared
        # If the peer did not accept one of our secrets, the next dial proves the other one.
        keys, one.key_turn = shared.trust.keys, self._key_turn
        key = keys[one.key_turn % len(keys)]
        return SendingLink(
            Dialling(shared.own(), self._peer_id, key, secrets.token_bytes),
            self._peer_id,
            trust=shared.trust,
            timings=shared.timings,
            on_answer=partial(self._answered, one),
            on_ready=partial(self._ready, one),
            on_lost=self._lost,
        )

    def _answered(self, one: _Dial, link: SendingLink, peer: Introduction) -> None:
        """A node gave its ids, which are not proved yet. Raises FrameError to hang up."""
        given = one.way is _Way.GIVEN
        try:
            judge(link.own, peer, wanted=self._peer_id, reached=peer.node_id)
        except Refused:
            if given and not may_move(one.address):
                return  # a mistake of the operator: the handshake goes on, and both sides log it
            if peer.cluster_id == link.own.cluster_id and one.way is not _Way.DISCOVERY:
                self._shared.on_met(peer.node_id, link.far_end)
            raise  # strangers are to be expected here; without our proof they have nothing to log
        one.found = True
        if not given and (self.exact or self._link is not None or self._shared.is_copy(peer)):
            raise _NeedlessError
        if self._link is not None:
            present = self._link.peer
            if present is not None and present.incarnation == peer.incarnation:
                self._provisional, self.dialled = False, one.address
            if not self._provisional:
                raise _NeedlessError
        if self._proving is not None and not self._proving.ready.done():
            raise _NeedlessError  # the peer would keep only the last connection
        self._proving = link

    def _ready(self, one: _Dial, link: SendingLink) -> None:
        replaced, self._link = self._link, link
        if replaced is not None:
            replaced.abort()
            self._shared.on_lost(replaced)
        self._provisional, self.dialled = one.way is not _Way.GIVEN, one.address
        self.obstacle = self._astray_since = None
        self._denials = 0
        self._count_anew()
        self._shared.on_ready(link)

    def _lost(self, link: SendingLink) -> None:
        if link is self._link:
            self._link = None
            self._count_anew()
            if not self._stopped:
                self._note("lost", self.dialled, str(link.failure or "the peer closed it"))
        self._shared.on_lost(link)

    def _count_anew(self) -> None:
        self._round, self._eager_until, self._refused_until = 0, EAGER_ROUNDS, 0

    # --- failures ---------------------------------------------------------------------------------

    def _failed(self, one: _Dial, error: Exception) -> None:
        kind, text = _kind_of(error), str(error) or type(error).__name__
        if isinstance(error, SecretRefused):
            self._denials += 1
            self._key_turn = one.key_turn + 1
            kind = "secret" if self._denials >= DENIALS_MIN else "unreachable"
        if one.way is not _Way.GIVEN:
            self._refused_until = self._round + 2 * GUESS_EACH
        elif not one.found and self._round <= self._refused_until:
            return
        if kind == "certificate":
            self._note("unreachable", one.address, text)
            text = str(getattr(error, "verify_message", "") or getattr(error, "reason", "")).lower()
        if kind == "unreachable" or one.found or not self._may_be_stale(one.address):
            self._note(kind, one.address, text)
        else:
            self._note("unreachable", one.address, f"{text} (the name may have an old address)")
            about_address = kind if kind == "certificate" else "wrong_node"
            self.obstacle = Obstacle(about_address, text)

    def _may_be_stale(self, address: str) -> bool:
        """A stranger answered at `address`. Whether an old answer of the name server explains that,
        so that it is no mistake of the operator yet."""
        now = self._loop.time()
        if self._astray_since is None:
            self._astray_since = now
        return may_move(address) and now - self._astray_since < self._shared.timings.stale_secs

    def _note(self, kind: str, address: str, text: str) -> None:
        self.obstacle = Obstacle(kind, text)
        self._shared.tally.note(kind, self._peer_id, f"{address}: {text}")


def _kind_of(error: Exception) -> str:
    """The kind of a failed dial, as in `tally.py`."""
    if isinstance(error, Refused):
        return error.verdict.name.lower()
    if isinstance(error, FrameError):
        return "secret" if isinstance(error, NotAuthenticated) else "protocol"
    if isinstance(error, ssl.SSLError) and _is_about_certificates(error):
        return "certificate"
    return "unreachable"


def _is_about_certificates(error: ssl.SSLError) -> bool:
    """Whether one side refused the other's certificate. If the peer refused ours, it sent an
    alert."""
    about = ("CERTIFICATE", "UNKNOWN_CA")
    return isinstance(error, ssl.SSLCertVerificationError) or any(
        word in (error.reason or "") for word in about
    )
