"""One dial: from an address to a connection that has passed the handshake."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from functools import partial

from cluster.replication.peers.errors import FrameError
from cluster.replication.peers.names import Names, Place, parse_address
from cluster.replication.peers.sending import SendingLink
from cluster.replication.peers.timings import Timings
from cluster.replication.peers.trust import Trust
from cluster.replication.peers.tuning import tune
from taskq.client.network.race import NoneWon, race


async def dial(
    address: str, make: Callable[[], SendingLink], names: Names, trust: Trust, timings: Timings
) -> None:
    """Returns when a link that `make` made is ready. Raises OSError, TimeoutError, FrameError."""
    host, port = parse_address(address)
    try:
        async with asyncio.timeout(timings.dial_secs):
            places = await names.places(host, port)
    except TimeoutError:
        raise TimeoutError("the name server did not answer") from None
    failure: Exception | None = None if places else OSError(f"{host} has no address")
    while places:
        # A name may have several addresses, of which some refuse or are silent. So all are tried at
        # the same time. Only one gets a handshake: the peer would keep only the last one.
        attempts = [partial(_connect, place, timings) for place in places]
        try:
            place, stream = await race(attempts, lambda late: late[1].close())
        except NoneWon as none:
            # The answer of a node tells more than the silence of another address.
            raise (failure or none.errors[-1]) from None
        try:
            return await _greet(stream, make(), trust, timings)
        except (OSError, TimeoutError, FrameError) as error:
            failure = error
            places = [one for one in places if one != place]
    assert failure is not None
    raise failure


async def _connect(place: Place, timings: Timings) -> tuple[Place, socket.socket]:
    family, address = place
    stream = socket.socket(family, socket.SOCK_STREAM)
    try:
        stream.setblocking(False)
        tune(stream, timings.stall_secs)
        async with asyncio.timeout(timings.dial_secs):
            await asyncio.get_running_loop().sock_connect(stream, address)
    except BaseException as error:
        stream.close()
        if isinstance(error, TimeoutError):
            raise TimeoutError(f"no answer from {address[0]}") from None
        raise
    return place, stream


async def _greet(stream: socket.socket, link: SendingLink, trust: Trust, timings: Timings) -> None:
    context = trust.client_context
    try:
        async with asyncio.timeout(timings.handshake_secs):
            await asyncio.get_running_loop().create_connection(
                lambda: link,
                sock=stream,
                ssl=context,
                # We compare node ids (`Trust.certifies`): they are not host names.
                server_hostname="" if context else None,
            )
            await link.ready
    except BaseException:
        link.abort()
        stream.close()
        raise
