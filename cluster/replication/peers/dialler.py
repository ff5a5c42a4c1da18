"""Keeps one connection to one peer: dials, waits until it is lost, pauses, and dials again."""

from __future__ import annotations

import asyncio
import random
import secrets
import socket
import ssl
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import structlog

from cluster.replication.peers.errors import FrameError
from cluster.replication.peers.handshake import (
    Dialling,
    NotAuthenticated,
    Refused,
    SecretRefused,
)
from cluster.replication.peers.introduction import Introduction
from cluster.replication.peers.names import Names, Place, parse_address
from cluster.replication.peers.sending import SendingLink
from cluster.replication.peers.tally import Tally
from cluster.replication.peers.timings import DENIALS_MIN, Timings
from cluster.replication.peers.trust import Trust
from cluster.replication.peers.tuning import tune
from taskq.client.network.race import NoneWon, race

log = structlog.get_logger(__name__)

# Each fourth dial goes to the second address, if there is one. So the first is dialled nearly as
# often as without it.
SPARE_EACH = 4


class Obstacle(NamedTuple):
    """Why the last dial failed: a kind as in `tally.py`, and words."""

    kind: str
    text: str


class Dialler:
    """Dials one peer, one dial at a time.

    `places`: the peer's address, and a second address or an empty string. New values are used from
    the next dial on.
    `dialled`: the address of the last dial, and so of the present connection.
    `own()`: introduces the next connection of this node.
    """

    def __init__(
        self,
        peer_id: str,
        places: tuple[str, str],
        own: Callable[[], Introduction],
        trust: Trust,
        timings: Timings,
        names: Names,
        tally: Tally,
        on_ready: Callable[[SendingLink], None],
        on_lost: Callable[[SendingLink], None],
    ) -> None:
        self.places = places
        self.dialled = ""
        self.obstacle: Obstacle | None = None  # None: not dialled yet, or the last dial succeeded
        self._in_vain = 0  # failed dials since the last connection
        self._denials = 0  # proofs in a row that the peer did not accept
        self._key_turn = 0  # the secret that the next dial proves
        self._peer_id = peer_id
        self._own = own
        self._trust = trust
        self._timings = timings
        self._names = names
        self._tally = tally
        self._on_ready = on_ready
        self._on_lost = on_lost
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Dials from now on."""
        self._task = self._loop.create_task(self._run())

    def stop(self) -> asyncio.Task[None] | None:
        """Stops dialling. A dial under way is cancelled, and a ready connection stays open. Returns
        the task that is ending."""
        if self._task is not None:
            self._task.cancel()
        return self._task

    async def _run(self) -> None:
        timings = self._timings
        while True:
            try:
                link = await self._dial()
            except Refused as refused:
                self._note(refused.verdict.name.lower(), refused)
            except SecretRefused as error:
                self._denials += 1
                self._key_turn += 1
                self._note("secret" if self._denials >= DENIALS_MIN else "unreachable", error)
            except FrameError as error:
                self._note("secret" if isinstance(error, NotAuthenticated) else "protocol", error)
            except ssl.SSLError as error:
                self._note("unreachable", error)
                if _is_about_certificates(error):
                    why = str(getattr(error, "verify_message", "") or error.reason).lower()
                    self._tally.note("certificate", self._peer_id, f"{self.dialled}: {why}")
                    self.obstacle = Obstacle("certificate", why)
            except (OSError, TimeoutError) as error:
                self._note("unreachable", error)
            except Exception as error:  # a bug must not end the dials for ever
                log.exception(
                    "connecting to a node failed because of a bug and will be retried. Please"
                    " report this",
                    peer=self._peer_id,
                )
                self._note("bug", error)
            else:
                # The link outlives this task, so that it can send what is queued.
                await asyncio.shield(link.lost)
                self._note("lost", link.failure or ConnectionError("the peer closed it"))
            # Always pause: a peer that accepts and closes at once must not keep the loop busy.
            await asyncio.sleep(random.uniform(timings.redial_secs_min, timings.redial_secs_max))

    def _note(self, kind: str, error: Exception) -> None:
        text = str(error) or type(error).__name__
        self.obstacle = Obstacle(kind, text)
        self._tally.note(kind, self._peer_id, f"{self.dialled}: {text}")

    async def _dial(self) -> SendingLink:
        """A ready connection. Raises OSError, TimeoutError, FrameError."""
        self._in_vain += 1
        address, spare = self.places
        if spare and self._in_vain % SPARE_EACH == 0:
            self.dialled = spare
            async with asyncio.timeout(self._timings.dial_secs):
                link = await self._dial_at(spare)
        else:
            self.dialled = address
            link = await self._dial_at(address)
        self._in_vain = self._denials = 0
        self.obstacle = None
        return link

    async def _dial_at(self, address: str) -> SendingLink:
        host, port = parse_address(address)
        async with asyncio.timeout(self._timings.dial_secs):
            places = await self._names.places(host, port)
        failure: Exception | None = None if places else OSError(f"{host} has no address")
        while places:
            # A name may have several addresses, of which some refuse or are silent. So all are
            # tried at the same time. Only one gets a handshake: the peer would keep only the last
            # one.
            attempts = [partial(self._connect, place) for place in places]
            try:
                place, stream = await race(attempts, lambda late: late[1].close())
            except NoneWon as none:
                # The answer of a node tells more than the silence of another address.
                raise (failure or none.errors[-1]) from None
            try:
                return await self._greet(stream)
            except (OSError, TimeoutError, FrameError) as error:
                failure = error
                places = [one for one in places if one != place]
        assert failure is not None
        raise failure

    async def _connect(self, place: Place) -> tuple[Place, socket.socket]:
        family, address = place
        stream = socket.socket(family, socket.SOCK_STREAM)
        try:
            stream.setblocking(False)
            tune(stream, self._timings.stall_secs)
            async with asyncio.timeout(self._timings.dial_secs):
                await self._loop.sock_connect(stream, address)
        except BaseException:
            stream.close()
            raise
        return place, stream

    async def _greet(self, stream: socket.socket) -> SendingLink:
        context = self._trust.client_context
        # If the peer did not accept one of our secrets, the next dial proves the other one.
        keys = self._trust.keys
        key = keys[self._key_turn % len(keys)]
        dialling = Dialling(self._own(), self._peer_id, key, secrets.token_bytes)
        link = SendingLink(
            dialling,
            self._peer_id,
            trust=self._trust,
            timings=self._timings,
            on_ready=self._on_ready,
            on_lost=self._on_lost,
        )
        try:
            async with asyncio.timeout(self._timings.handshake_secs):
                await self._loop.create_connection(
                    lambda: link,
                    sock=stream,
                    ssl=context,
                    # We compare node ids (`trust.certifies`): they are not host names.
                    server_hostname="" if context else None,
                )
                await link.ready
        except BaseException:
            link.abort()
            stream.close()
            raise
        return link


def _is_about_certificates(error: ssl.SSLError) -> bool:
    """Whether one side refused the other's certificate. If the peer refused ours, it sent an
    alert."""
    about = ("CERTIFICATE", "UNKNOWN_CA")
    return isinstance(error, ssl.SSLCertVerificationError) or any(
        word in (error.reason or "") for word in about
    )
