"""Maintains the outgoing connection to one peer, and reconnects when it is lost.

While there is no connection, the dialler starts a *round* of concurrent attempts several times a
second. The first attempt that finds the peer completes the handshake.

Each round dials the peer's *main* address, and some rounds also dial a *fallback* address. If
either is a host name, its DNS record may be stale, so the round also dials:

- *guesses*, which are IP addresses at which the peer was seen (see `whereabouts.py`);
- the address in `raft.discovery`, which reaches an arbitrary node.

A connection that is found in these two ways is *provisional*, and the host name is still dialled
occasionally. If a different process with the peer's id answers there, that process gets the
connection (see `copies.py`).

See rule A13 in `cluster/DESIGN.md`.
"""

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

# The fallback address is dialled only in every fourth round, so that the main address is preferred.
# During a provisional connection, the main address is also dialled at most that often.
FALLBACK_EACH = 4
# Guesses may lead to unrelated machines. So they are dialled in every round only for the first 200
# rounds (30 s), and then in every 16th. New information about the peer restarts the count.
EAGER_ROUNDS = 200
GUESS_EACH = 16
# The most concurrent attempts at `raft.discovery`. Some may hang on a node that is gone.
DISCOVERY_COUNT_MAX = 8


class Obstacle(NamedTuple):
    """Why a peer cannot be reached: a failure kind from `tally.py`, and a description."""

    kind: str
    text: str


@dataclass(frozen=True)
class DialContext:
    """The objects and callbacks that all diallers of a node share."""

    own: Callable[[], Introduction]  # returns this node's introduction for a new connection
    trust: Trust
    timings: Timings
    names: Names
    tally: Tally
    whereabouts: Whereabouts
    discovery: str
    is_copy: Callable[[Introduction], bool]  # whether a process is a known duplicate of a node
    on_met: Callable[[str, Guess], None]  # called when an unexpected node answers at an address
    on_ready: Callable[[SendingLink], None]
    on_lost: Callable[[SendingLink], None]


class _Way(Enum):
    """The source of an address."""

    GIVEN = auto()  # an address from the configuration or the member list
    GUESS = auto()
    DISCOVERY = auto()


@dataclass
class _Dial:
    """One connection attempt."""

    address: str
    way: _Way
    key_turn: int = 0  # which of this node's secrets to use; it has two during a rotation
    found: bool = False  # whether the node that answered has claimed the peer's id


class _UnwantedError(FrameError):
    """Ends an attempt that has found the peer, but whose connection is not wanted."""


class Dialler:
    """Dials one peer, and dials again whenever the connection is lost.

    - `places`: the peer's (main address, fallback address). The fallback may be empty. Changes to
      this attribute take effect in the next round.
    - `exact`: if true, guesses and discovery are not used.
    """

    def __init__(
        self, peer_id: str, places: tuple[str, str], exact: bool, shared: DialContext
    ) -> None:
        self.places = places
        self.exact = exact
        self.dialled = ""  # the address of the current connection
        self.obstacle: Obstacle | None = None  # the last failure, or None while connected
        self._peer_id = peer_id
        self._shared = shared
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        self._stopped = False
        # The running attempts by (address, slot). Only discovery uses more than one slot.
        self._dials: dict[tuple[str, int], asyncio.Task[None]] = {}
        self._link: SendingLink | None = None
        self._provisional = False
        # The last link that was allowed to authenticate.
        self._authenticating: SendingLink | None = None
        self._round = 0  # rounds since the connection was last opened or lost
        self._eager_until = EAGER_ROUNDS  # guesses are dialled in every round up to this one
        # A failed handshake with the peer at a guessed address says more than a failure to find the
        # peer at its main address. So `obstacle` keeps the handshake's error until this round.
        self._keep_obstacle_until = 0
        # When a wrong node first answered at the peer's address.
        self._wrong_node_since: float | None = None
        self._denials = 0  # how many times in a row the peer has rejected our secret
        self._key_turn = 0  # selects the secret for the next attempt

    def start(self) -> None:
        """Starts dialling in the background."""
        self._task = self._loop.create_task(self._run())

    def stop(self) -> list[asyncio.Task[None]]:
        """Cancels all attempts, and returns their tasks. An established connection stays open."""
        self._stopped = True
        tasks = [] if self._task is None else [self._task, *self._dials.values()]
        for task in tasks:
            task.cancel()
        return tasks

    def hurry(self) -> None:
        """Resumes dialling guesses in every round, because there is new information on the peer."""
        self._eager_until = self._round + EAGER_ROUNDS

    @property
    def may_move(self) -> bool:
        """Whether the peer is known by a name, whose address may change."""
        return any(may_move(address) for address in self.places if address)

    # --- rounds -----------------------------------------------------------------------------------

    async def _run(self) -> None:
        timings = self._shared.timings
        while True:
            if self._link is not None and not self._provisional:
                # Wait until the connection is lost. Cancelling this task must not cancel the link's
                # `lost` future, hence the shield.
                await asyncio.shield(self._link.lost)
            else:
                self._round += 1
                self._begin_round()
            # Always pause: a peer that accepts and closes immediately must not keep the loop busy.
            await asyncio.sleep(random.uniform(timings.redial_secs_min, timings.redial_secs_max))

    def _begin_round(self) -> None:
        """Starts an attempt for each address that is due in this round."""
        address, fallback = self.places
        is_guess_round = self._round <= self._eager_until or self._round % GUESS_EACH == 0
        is_fallback_round = self._round % FALLBACK_EACH == 0
        # A provisional connection is rechecked only occasionally.
        is_recheck_round = is_guess_round and is_fallback_round
        if self._link is not None and not is_recheck_round:
            return
        self._begin(_Dial(address, _Way.GIVEN))
        if fallback and is_fallback_round:
            self._begin(_Dial(fallback, _Way.GIVEN))
        if self._link is None and is_guess_round and self.may_move and not self.exact:
            _, usual_port = parse_address(address)
            for host, port in self._shared.whereabouts.of(self._peer_id):
                self._begin(_Dial(str(Address(host, port or usual_port)), _Way.GUESS))
            if self._shared.discovery:
                # Each slot holds one attempt, so this bounds the number of concurrent attempts.
                slot = random.randrange(DISCOVERY_COUNT_MAX)
                self._begin(_Dial(self._shared.discovery, _Way.DISCOVERY), slot)

    def _begin(self, attempt: _Dial, slot: int = 0) -> None:
        """Starts an attempt, unless one with the same address and slot is still running."""
        key = attempt.address, slot
        if key not in self._dials:
            task = self._loop.create_task(self._dial(attempt))
            self._dials[key] = task
            task.add_done_callback(lambda _: self._dials.pop(key))

    # --- one dial ---------------------------------------------------------------------------------

    async def _dial(self, attempt: _Dial) -> None:
        shared = self._shared
        if attempt.address != self.places[0]:
            await asyncio.sleep(STAGGER_SECONDS)  # give the main address a head start
            if self._link is not None and attempt.way is not _Way.GIVEN:
                return
        try:
            make_link = partial(self._make_link, attempt)
            await dial(attempt.address, make_link, shared.names, shared.trust, shared.timings)
        except _UnwantedError:
            pass
        except (OSError, TimeoutError, FrameError) as error:
            # Most guesses are wrong, so they count as failures only if they have reached the peer.
            if self._link is None and (attempt.found or attempt.way is _Way.GIVEN):
                self._failed(attempt, error)
        except Exception as error:  # a bug must not stop the retries
            log.exception(
                "connecting to a node failed because of a bug and will be retried. Please"
                " report this",
                peer=self._peer_id,
            )
            self._note("bug", attempt.address, str(error))

    def _make_link(self, attempt: _Dial) -> SendingLink:
        shared = self._shared
        # If the peer has rejected one of our secrets, `_key_turn` selects the next one.
        keys = shared.trust.keys
        attempt.key_turn = self._key_turn
        key = keys[attempt.key_turn % len(keys)]
        return SendingLink(
            Dialling(shared.own(), self._peer_id, key, secrets.token_bytes),
            self._peer_id,
            trust=shared.trust,
            timings=shared.timings,
            on_answer=partial(self._answered, attempt),
            on_ready=partial(self._ready, attempt),
            on_lost=self._lost,
        )

    def _answered(self, attempt: _Dial, link: SendingLink, peer: Introduction) -> None:
        """Decides whether to authenticate to the node that has answered with the ids in `peer`.

        Those ids are not verified yet. Raises `FrameError` to close the connection.
        """
        is_configured = attempt.way is _Way.GIVEN
        try:
            judge(link.own, peer, wanted=self._peer_id, reached=peer.node_id)
        except Refused:
            if is_configured and not may_move(attempt.address):
                return  # a configuration error: finish the handshake, so that both sides log it
            if peer.cluster_id == link.own.cluster_id and attempt.way is not _Way.DISCOVERY:
                # Another node of this cluster has answered. Remember its address as a guess.
                self._shared.on_met(peer.node_id, link.far_end)
            # Wrong nodes are normal at guesses and stale host names. Closing before authentication
            # keeps those nodes from logging a refusal.
            raise
        attempt.found = True
        if not is_configured:
            if self.exact:
                raise _UnwantedError  # guesses and discovery are disabled
            if self._link is not None:
                raise _UnwantedError  # the peer is already connected
            if self._shared.is_copy(peer):
                raise _UnwantedError  # a known duplicate of the peer has answered
        if self._link is not None:
            connected_peer = self._link.peer
            if connected_peer is not None and connected_peer.incarnation == peer.incarnation:
                # The same process answers at the configured address, so the existing connection is
                # no longer provisional.
                self._provisional = False
                self.dialled = attempt.address
            if not self._provisional:
                raise _UnwantedError
        if self._authenticating is not None and not self._authenticating.ready.done():
            # Another attempt is authenticating, and the peer keeps only one connection.
            raise _UnwantedError
        self._authenticating = link

    def _ready(self, attempt: _Dial, link: SendingLink) -> None:
        """Makes an authenticated link the current connection, and closes the previous one."""
        replaced = self._link
        self._link = link
        if replaced is not None:
            replaced.abort()
            self._shared.on_lost(replaced)
        self._provisional = attempt.way is not _Way.GIVEN
        self.dialled = attempt.address
        self.obstacle = None
        self._wrong_node_since = None
        self._denials = 0
        self._reset_rounds()
        self._shared.on_ready(link)

    def _lost(self, link: SendingLink) -> None:
        if link is self._link:
            self._link = None
            self._reset_rounds()
            if not self._stopped:
                self._note("lost", self.dialled, str(link.failure or "the peer closed it"))
        self._shared.on_lost(link)

    def _reset_rounds(self) -> None:
        self._round = 0
        self._eager_until = EAGER_ROUNDS
        self._keep_obstacle_until = 0

    # --- failures ---------------------------------------------------------------------------------

    def _failed(self, attempt: _Dial, error: Exception) -> None:
        """Classifies a failed attempt, counts it, and records it as the current obstacle."""
        kind = _kind_of(error)
        text = str(error) or type(error).__name__
        if isinstance(error, SecretRefused):
            self._denials += 1
            self._key_turn = attempt.key_turn + 1
            # A single rejection may only mean that the peer has exited, or uses our other secret.
            kind = "secret" if self._denials >= DENIALS_MIN else "unreachable"
        if attempt.way is not _Way.GIVEN:
            # The peer itself has answered, because `_dial` ignores all other failed guesses. The
            # next guess may be `GUESS_EACH` rounds away, so keep this error for twice that long.
            self._keep_obstacle_until = self._round + 2 * GUESS_EACH
        elif not attempt.found and self._round <= self._keep_obstacle_until:
            return  # keep the error from the guess
        if kind == "certificate":
            # This failure is recorded twice: here as "unreachable" with the full error text, and
            # below with only the short reason from the TLS library.
            self._note("unreachable", attempt.address, text)
            text = str(getattr(error, "verify_message", "") or getattr(error, "reason", "")).lower()
        may_be_wrong_node = kind != "unreachable" and not attempt.found
        if may_be_wrong_node and self._may_be_stale(attempt.address):
            # A stale DNS record may have led to a wrong node. Count that only as unreachable, but
            # keep the specific cause in `obstacle`.
            self._note("unreachable", attempt.address, f"{text} (the name may have an old address)")
            obstacle_kind = kind if kind == "certificate" else "wrong_node"
            self.obstacle = Obstacle(obstacle_kind, text)
        else:
            self._note(kind, attempt.address, text)

    def _may_be_stale(self, address: str) -> bool:
        """Returns whether a stale DNS record may explain why a wrong node answered at `address`.

        If the problem lasts longer than `stale_secs`, it is treated as a configuration error.
        """
        now = self._loop.time()
        if self._wrong_node_since is None:
            self._wrong_node_since = now
        return may_move(address) and now - self._wrong_node_since < self._shared.timings.stale_secs

    def _note(self, kind: str, address: str, text: str) -> None:
        """Records a failure as the current obstacle, and counts it."""
        self.obstacle = Obstacle(kind, text)
        self._shared.tally.note(kind, self._peer_id, f"{address}: {text}")


def _kind_of(error: Exception) -> str:
    """Returns the kind of a failed dial, as in `tally.py`."""
    if isinstance(error, Refused):
        return error.verdict.name.lower()
    if isinstance(error, FrameError):
        return "secret" if isinstance(error, NotAuthenticated) else "protocol"
    if isinstance(error, ssl.SSLError) and _is_about_certificates(error):
        return "certificate"
    return "unreachable"


def _is_about_certificates(error: ssl.SSLError) -> bool:
    """Returns whether either side has refused the other's certificate."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return True
    # If the peer has refused our certificate, the reason is the name of its TLS alert.
    reason = error.reason or ""
    return "CERTIFICATE" in reason or "UNKNOWN_CA" in reason
