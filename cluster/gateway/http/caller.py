"""Identifies the client of an HTTP request by its API key and its address.

Behind a trusted reverse proxy, the address comes from the proxy's forwarding headers.
"""

import re
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address

from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.types import Scope

from cluster.gateway.upstream.broker import Caller
from cluster.gateway.upstream.keys import KEY_LENGTH_MAX

# An alternative header for the API key, for when a proxy uses `Authorization` itself.
KEY_HEADER = "X-API-Key"
# The keys under which the ASGI scope holds the host and the path prefix that a proxy forwarded.
HOST_NAME = "taskq.host"
PREFIX_NAME = "taskq.prefix"
PROXY_HEADERS = re.compile("forwarded|x-forwarded-.*|x-real-ip")
# Matches a path prefix in which no segment begins with a dot.
_PREFIX = re.compile(r"(/[\w~%@+=:-][\w.~%@+=:-]*)+", re.ASCII)
# Matches "[IPv6]", "[IPv6]:port" or "IPv4:port".
_WITH_PORT = re.compile(r"\[(.+)\](?::([0-9]{1,5}))?|([0-9.]+):([0-9]{1,5})")
# Matches one name=value pair of the header `Forwarded`.
_PARAMETER = re.compile(r'(\w+)="?([^";]*)')
# The longest chain of proxies that is read from a forwarding header.
_HOP_COUNT_MAX = 20


def caller_of(request: Request) -> Caller:
    """Returns the API key and the address of a request's client.

    `Authorization` takes precedence over `X-API-Key`. Credentials that cannot be an API key are
    assumed to be meant for a proxy, and are ignored. The key is checked later, by `Body.admit`.
    """
    host, port = request.client or ("", 0)
    address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    scheme, _, token = request.headers.get("authorization", "").partition(" ")
    bearer = token.strip() if scheme.lower() == "bearer" else ""
    for key in (bearer, request.headers.get(KEY_HEADER, "")):
        if 0 < len(key) <= KEY_LENGTH_MAX:
            return Caller(key, address)
    return Caller(None, address)


class Proxies:
    """Takes a request's client, scheme, host and sub-path from the headers of a reverse proxy.

    The headers count only if the connection comes from one of `networks` (`api.trusted_proxies`).
    A malformed value is ignored.
    """

    def __init__(self, networks: Iterable[IPv4Network | IPv6Network]) -> None:
        self._networks = tuple(networks)

    def apply(self, scope: Scope, headers: Headers) -> None:
        """Updates the ASGI scope from the forwarding headers, if a trusted proxy sent them."""
        if not any(map(PROXY_HEADERS.fullmatch, headers)):
            return
        peer = _address_in(scope["client"][0]) if scope.get("client") else None
        if peer is None:
            return
        peer_address, _ = peer
        if not self._trusts(peer_address):
            return
        # The header `Forwarded` has one element for each proxy (RFC 7239).
        elements = [
            dict(_PARAMETER.findall(element.lower())) for element in _items_of(headers, "forwarded")
        ]

        def forwarded(name: str) -> list[str]:
            items = _items_of(headers, f"x-forwarded-{name}")
            return items or [element[name] for element in elements if name in element]

        # Each proxy appends the address from which it received the request, so walk backwards.
        # The first untrusted address counts as the client, which could have forged earlier entries.
        for hop in reversed(forwarded("for") or _items_of(headers, "x-real-ip")):
            endpoint = _address_in(hop)
            if endpoint is None:
                break
            address, port = endpoint
            scope["client"] = (str(address), port)
            if not self._trusts(address):
                break
        scheme = next(iter(forwarded("proto")), "").lower()
        if scheme in ("http", "https"):
            scope["scheme"] = scheme
        scope[HOST_NAME] = next(iter(forwarded("host")), "").lower()
        prefix = headers.get("x-forwarded-prefix", "").rstrip("/")
        if _PREFIX.fullmatch(prefix):
            scope[PREFIX_NAME] = prefix

    def _trusts(self, address: IPv4Address | IPv6Address) -> bool:
        return any(address in network for network in self._networks)


def prefix_of(request: Request) -> str:
    """Returns the path prefix under which a proxy serves this port, such as "/taskq"."""
    prefix: str = request.scope.get(PREFIX_NAME, "")
    return prefix


def _items_of(headers: Headers, name: str) -> list[str]:
    """Returns the last `_HOP_COUNT_MAX` items of a comma-separated header."""
    items = ",".join(headers.getlist(name)).split(",")[-_HOP_COUNT_MAX:]
    return [item.strip() for item in items if item.strip()]


def _address_in(text: str) -> tuple[IPv4Address | IPv6Address, int] | None:
    """Parses an IP address and its port, or returns None if the text is invalid.

    The port is 0 if the text has none.
    """
    port = 0
    if match := _WITH_PORT.fullmatch(text):
        ipv6_host, ipv6_port, ipv4_host, ipv4_port = match.groups()
        text = ipv6_host or ipv4_host
        port = int(ipv6_port or ipv4_port or 0)
    try:
        address = ip_address(text.partition("%")[0])  # without the IPv6 zone
    except ValueError:
        return None
    mapped_address = getattr(address, "ipv4_mapped", None)  # "::ffff:1.2.3.4" becomes "1.2.3.4"
    return (mapped_address or address), port
