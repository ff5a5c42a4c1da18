"""Parses the addresses of other nodes, and re-exports the client's DNS resolver."""

from taskq.client.network import names
from taskq.client.network.names import Names, Place, Resolver, look_up

__all__ = ["Names", "Place", "Resolver", "look_up", "may_move", "parse_address"]


def parse_address(address: str) -> tuple[str, int]:
    """Splits `HOST:PORT` or `[IPV6]:PORT` into host and port. Raises `ValueError` if invalid."""
    host, _, port = address.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        host = ""  # an IPv6 address needs brackets; the empty host fails the check below
    is_number = port.isascii() and port.isdigit()
    if not (host and is_number and 0 < int(port) <= 65_535):
        raise ValueError(f"{address!r} is not HOST:PORT")
    return host, int(port)


def may_move(address: str) -> bool:
    """Returns whether the address has a host name that may later resolve to another machine."""
    host, _ = parse_address(address)
    return names.may_move(host)
