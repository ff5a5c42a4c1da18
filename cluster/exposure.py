"""Decides whom a port serves if it asks for no credentials.

Two rules keep strangers out of such a port:

- *Protected mode* judges the TCP peer. The client, REST and gRPC ports serve only this machine,
  until the operator sets up credentials or chooses the address to listen on.
- `HostNames` judges the `Host` header of an HTTP request. An attacker can point a public name at a
  private address (DNS rebinding). A browser then treats the attacker's page and the node as one
  site, and lets the page read the node's responses.
"""

import socket
from collections.abc import Iterable
from ipaddress import ip_address

PROTECTED_TEXT = (
    "this node has no API keys, so it serves only loopback addresses (protected mode). On every"
    " node, set auth.enabled and auth.api_keys. Or, in a trusted network, set broker.host, for"
    " example to 0.0.0.0"
)
FOREIGN_NAME_TEXT = "this host name is not allowed: add it to api.host_names, or use the IP address"
# Suffixes that no public host name has. They are reserved by RFC 2606, 6761, 6762 and 8375, or are
# customary in private networks.
PRIVATE_ENDINGS = ("localhost", "local", "internal", "home.arpa", "test", "lan", "svc", "invalid")


def is_loopback(socket_address: object) -> bool:
    """Returns whether a socket's address, such as `("::1", 6379, 0, 0)`, is a loopback address.

    That includes `::ffff:127.0.0.1`. An unknown address, such as None, is no loopback address.
    """
    match socket_address:
        case (str(host), *_):
            return _is_address(host) and ip_address(host).is_loopback
    return False


class HostNames:
    """The values of `Host` that a port accepts: `names`, private names and IP addresses."""

    def __init__(self, names: Iterable[str]) -> None:
        self._names = {name.lower() for name in (socket.gethostname(), *names)}

    def __contains__(self, host: str) -> bool:
        name = _without_port(host.lower())
        if "." not in name or name in self._names or _is_address(name):
            return True
        return name.rstrip(".").endswith(tuple(f".{ending}" for ending in PRIVATE_ENDINGS))


def _without_port(host: str) -> str:
    if host.startswith("["):  # an IPv6 address, as in "[::1]:8080"
        return host[1:].partition("]")[0]
    return host.partition(":")[0]


def _is_address(name: str) -> bool:
    try:
        ip_address(name)
    except ValueError:
        return False
    return True
