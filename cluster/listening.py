"""Opens listening sockets on every address of a host, all with the same port number.

The host `::` stands for all IPv6 and IPv4 addresses of the machine. IPv4 gets a separate socket, so
that IPv4 clients appear with their plain addresses instead of mapped IPv6 addresses. On a system
without IPv6, only the IPv4 socket is opened.
"""

import asyncio
import errno
import socket
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

# An address family and a socket address, as `getaddrinfo` returns them.
Place = tuple[int, tuple[Any, ...]]
EVERY_IPV6 = "::"
EVERY_IPV4 = "0.0.0.0"
# The resolver may return these addresses even on a machine without IPv6. `_listen` skips them if
# the machine does not have them.
_OWN_IPV6 = (EVERY_IPV6, "::1")
# How many ports to try if the caller asks for any free port. A port that is free on the first
# address may be in use on another address.
TRIES = 20


class ListeningPort:
    """The servers that listen on one port, one server for each address of a host."""

    def __init__(self, servers: list[asyncio.Server], port: int) -> None:
        self._servers = servers
        self.port = port

    def close(self) -> None:
        """Accepts no more connections."""
        for server in self._servers:
            server.close()


async def open_port(
    protocol_factory: Callable[[], asyncio.Protocol], host: str, port: int, backlog: int
) -> ListeningPort:
    """Serves connections without TLS on every address of `host`. Raises OSError."""
    loop = asyncio.get_running_loop()
    sockets = listen(await places_of(host, port), port, backlog)
    servers = [
        await loop.create_server(protocol_factory, sock=sock, backlog=backlog) for sock in sockets
    ]
    _host, bound_port, *_ = sockets[0].getsockname()
    return ListeningPort(servers, bound_port)


def has_ipv6_alone(proc: Path = Path("/proc/net")) -> bool:
    """Returns whether other machines can reach this machine only over IPv6. See proc_net(5)."""
    try:
        # The first line of the routing table is a header.
        ipv4_routes = (proc / "route").read_text("ascii").splitlines()[1:]
        addresses = [line.split() for line in (proc / "if_inet6").read_text("ascii").splitlines()]
    except OSError:  # no Linux, or no IPv6
        return False
    # The scope "00" marks a global address, as opposed to a link-local or loopback address.
    return not ipv4_routes and any(scope == "00" for *_, scope, _flags, _device in addresses)


async def places_of(host: str, port: int) -> list[Place]:
    """Resolves `host`, a name of this machine, to its distinct addresses. Raises OSError."""
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(
        host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    return list(dict.fromkeys((family, address) for family, _, _, _, address in found))


def listen(places: Iterable[Place], port: int, backlog: int) -> list[socket.socket]:
    """Opens a listening socket for each address in `places`. Port 0 selects any free port.

    If this raises OSError, no socket is left open.
    """
    places = list(places)
    families = {family for family, _ in places}
    if socket.AF_INET not in families and any(address[0] == EVERY_IPV6 for _, address in places):
        places.append((socket.AF_INET, (EVERY_IPV4, port)))
    for _ in range(TRIES - 1):
        try:
            return _listen(places, port, backlog)
        except OSError as error:
            can_try_another_port = port == 0 and error.errno == errno.EADDRINUSE
            if not can_try_another_port:
                raise
    # This is the last try, so any error is raised.
    return _listen(places, port, backlog)


def _listen(places: list[Place], port: int, backlog: int) -> list[socket.socket]:
    """Makes one attempt to bind all addresses. Later sockets use the port of the first."""
    listeners: list[socket.socket] = []
    ipv6_error: OSError | None = None
    try:
        for family, address in places:
            host, _, *ipv6_fields = address
            place = (host, port, *ipv6_fields)
            try:
                listener = socket.create_server(place, family=family, backlog=backlog)
            except OSError as error:
                lacks_ipv6 = host in _OWN_IPV6 and _is_missing(error)
                if not lacks_ipv6:
                    raise
                ipv6_error = error
                continue
            listeners.append(listener)
            listener.setblocking(False)
            port = listener.getsockname()[1]
        if ipv6_error is not None and not listeners:
            raise ipv6_error
    except OSError:
        for listener in listeners:
            listener.close()
        raise
    return listeners


def _is_missing(error: OSError) -> bool:
    """Returns whether `error` means that the system lacks the address or its family."""
    return error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
