"""Sockets that listen on every address of a host, all on one port.

`::` means every address of the machine, also those of IPv4. IPv4 gets a socket of its own, so that
clients are seen under their own addresses. On a system without IPv6 it is the only socket.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

# (family, socket address)
Place = tuple[int, tuple[Any, ...]]
EVERY_IPV6, EVERY_IPV4 = "::", "0.0.0.0"
# The system may give these names to the machine although it has no IPv6. Then they are skipped.
_OWN_IPV6 = (EVERY_IPV6, "::1")
# If any port will do: a port that is free on one address may be taken on the next. So often another
# port is tried.
TRIES = 20


class ListeningPort:
    """Servers on every address of a host. `port` is the one that they share."""

    def __init__(self, servers: list[asyncio.Server], port: int) -> None:
        self._servers = servers
        self.port = port

    def close(self) -> None:
        """Accepts no more connections."""
        for server in self._servers:
            server.close()


async def open_port(
    make: Callable[[], asyncio.Protocol], host: str, port: int, backlog: int
) -> ListeningPort:
    """Serves connections without TLS on every address of `host`. Raises OSError."""
    loop = asyncio.get_running_loop()
    sockets = listen(await places_of(host, port), port, backlog)
    servers = [await loop.create_server(make, sock=one, backlog=backlog) for one in sockets]
    return ListeningPort(servers, sockets[0].getsockname()[1])


def has_ipv6_alone(proc: Path = Path("/proc/net")) -> bool:
    """Whether other machines can reach this one by IPv6 only (proc_net(5))."""
    try:
        routes = (proc / "route").read_text("ascii").splitlines()[1:]
        addresses = [line.split() for line in (proc / "if_inet6").read_text("ascii").splitlines()]
    except OSError:  # no Linux, or no IPv6
        return False
    # Scope 0: the address is valid beyond its own link.
    return not routes and any(scope == "00" for *_, scope, _, _ in addresses)


async def places_of(host: str, port: int) -> list[Place]:
    """Every address of `host`, which is a name of this machine. Raises OSError."""
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(
        host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    return list(dict.fromkeys((family, address) for family, _, _, _, address in found))


def listen(places: Iterable[Place], port: int, backlog: int) -> list[socket.socket]:
    """One socket for each place, all on one port. If `port` is 0, any free port.

    Raises OSError. Then no socket is left open."""
    places = list(places)
    families = {family for family, _ in places}
    if socket.AF_INET not in families and any(address[0] == EVERY_IPV6 for _, address in places):
        places.append((socket.AF_INET, (EVERY_IPV4, port)))
    for _ in range(TRIES - 1):
        try:
            return _listen(places, port, backlog)
        except OSError as error:
            if port or error.errno != errno.EADDRINUSE:
                raise
    return _listen(places, port, backlog)


def _listen(places: list[Place], port: int, backlog: int) -> list[socket.socket]:
    listeners: list[socket.socket] = []
    missing: OSError | None = None
    try:
        for family, address in places:
            place = (address[0], port, *address[2:])
            try:
                listener = socket.create_server(place, family=family, backlog=backlog)
            except OSError as error:
                if address[0] not in _OWN_IPV6 or not _is_missing(error):
                    raise
                missing = error
                continue
            listeners.append(listener)
            listener.setblocking(False)
            port = listener.getsockname()[1]
        if missing is not None and not listeners:
            raise missing
    except OSError:
        for listener in listeners:
            listener.close()
        raise
    return listeners


def _is_missing(error: OSError) -> bool:
    """Whether the system does not have the address, or its family."""
    return error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
