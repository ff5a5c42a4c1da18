"""A peer's address as text. Its name is looked up again at every dial (A13)."""

from __future__ import annotations

from taskq.client.network import names
from taskq.client.network.names import Names, Place, Resolver, look_up

__all__ = ["Names", "Place", "Resolver", "look_up", "may_move", "parse_address"]


def parse_address(address: str) -> tuple[str, int]:
    """Host and port of `HOST:PORT` or `[IPV6]:PORT`. Raises ValueError."""
    host, _, port = address.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        host = ""
    if not (host and port.isascii() and port.isdigit() and 0 < int(port) < 1 << 16):
        raise ValueError(f"{address!r} is not HOST:PORT")
    return host, int(port)


def may_move(address: str) -> bool:
    """Whether the address has a name that may lead to another machine tomorrow."""
    return names.may_move(parse_address(address)[0])
