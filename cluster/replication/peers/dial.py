"""Opens one connection to another node: resolves its address, connects, and authenticates."""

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
    """Connects to `address`, and returns once the handshake has succeeded.

    `make` creates the protocol object for each handshake attempt. Raises `OSError`, `TimeoutError`
    or `FrameError` if no attempt succeeds.
    """
    host, port = parse_address(address)
    try:
        async with asyncio.timeout(timings.dial_secs):
            endpoints = await names.places(host, port)
    except TimeoutError:
        raise TimeoutError("the name server did not answer") from None
    failure: Exception | None = None
    if not endpoints:
        failure = OSError(f"{host} has no address")
    while endpoints:
        # A name may have several IP addresses, and some may not respond, so try them concurrently.
        # Only the winner gets a handshake, because the peer keeps only one connection.
        attempts = [partial(_connect, endpoint, timings) for endpoint in endpoints]
        try:
            endpoint, stream = await race(attempts, _close_unused)
        except NoneWon as all_failed:
            # An earlier handshake error is more informative than a failure to connect.
            raise (failure or all_failed.errors[-1]) from None
        try:
            return await _shake_hands(stream, make(), trust, timings)
        except (OSError, TimeoutError, FrameError) as error:
            failure = error
            endpoints = [other for other in endpoints if other != endpoint]
    assert failure is not None
    raise failure


def _close_unused(connection: tuple[Place, socket.socket]) -> None:
    _, stream = connection
    stream.close()


async def _connect(endpoint: Place, timings: Timings) -> tuple[Place, socket.socket]:
    family, address = endpoint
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
    return endpoint, stream


async def _shake_hands(
    stream: socket.socket, link: SendingLink, trust: Trust, timings: Timings
) -> None:
    """Attaches `link` to the socket, and waits for its handshake. Closes both on an error."""
    context = trust.client_context
    try:
        async with asyncio.timeout(timings.handshake_secs):
            await asyncio.get_running_loop().create_connection(
                lambda: link,
                sock=stream,
                ssl=context,
                # Skip the host name check. `Trust.certifies` checks the node id instead.
                server_hostname="" if context else None,
            )
            await link.ready
    except BaseException:
        link.abort()
        stream.close()
        raise
