"""Who sent a request: the API key and the address, and what a reverse proxy says about them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address

from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.types import Scope

from cluster.gateway.upstream.broker import Caller
from cluster.gateway.upstream.keys import KEY_LENGTH_MAX

# For clients whose header Authorization belongs to a proxy.
KEY_HEADER = "X-API-Key"
# Where the ASGI scope has what the proxy said.
HOST_NAME, PREFIX_NAME = "taskq.host", "taskq.prefix"
PROXY_HEADERS = re.compile("forwarded|x-forwarded-.*|x-real-ip")
_PREFIX = re.compile(r"(/[\w~%@+=:-][\w.~%@+=:-]*)+", re.ASCII)
_WITH_PORT = re.compile(r"\[(.+)\](?::([0-9]{1,5}))?|([0-9.]+):([0-9]{1,5})")
_PARAMETER = re.compile(r'(\w+)="?([^";]*)')
_HOP_COUNT_MAX = 20


def caller_of(request: Request) -> Caller:
    """The client of a request. Credentials that cannot be an API key are those of a proxy, and are
    ignored. `Authorization` takes precedence. The key is not checked yet: see
    `Body.admit`."""
    client = request.client
    host, port = ("", 0) if client is None else (client.host, client.port)
    address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    scheme, _, token = request.headers.get("authorization", "").partition(" ")
    bearer = token.strip() if scheme.lower() == "bearer" else ""
    keys = (bearer, request.headers.get(KEY_HEADER, ""))
    return Caller(next((key for key in keys if 0 < len(key) <= KEY_LENGTH_MAX), None), address)


class Proxies:
    """Takes a request's client, scheme, host and sub-path from the headers of a reverse proxy.

    The headers count only if the connection comes from one of `networks` (`api.trusted_proxies`).
    A malformed value is ignored.
    """

    def __init__(self, networks: Iterable[IPv4Network | IPv6Network]) -> None:
        self._networks = tuple(networks)

    def apply(self, scope: Scope, headers: Headers) -> None:
        """Puts into the scope what a trusted proxy says."""
        if not any(map(PROXY_HEADERS.fullmatch, headers)):
            return
        peer = _address_in(scope["client"][0]) if scope.get("client") else None
        if peer is None or not self._trusts(peer[0]):
            return
        # RFC 7239: one element for each proxy.
        elements = [
            dict(_PARAMETER.findall(one.lower())) for one in _items_of(headers, "forwarded")
        ]

        def said(name: str) -> list[str]:
            items = _items_of(headers, f"x-forwarded-{name}")
            return items or [one[name] for one in elements if name in one]

        # Each proxy appends its peer. What stands before the last untrusted one is that one's word.
        for hop in reversed(said("for") or _items_of(headers, "x-real-ip")):
            if (found := _address_in(hop)) is None:
                break
            scope["client"] = (str(found[0]), found[1])
            if not self._trusts(found[0]):
                break
        if (scheme := next(iter(said("proto")), "").lower()) in ("http", "https"):
            scope["scheme"] = scheme
        scope[HOST_NAME] = next(iter(said("host")), "").lower()
        if _PREFIX.fullmatch(prefix := headers.get("x-forwarded-prefix", "").rstrip("/")):
            scope[PREFIX_NAME] = prefix

    def _trusts(self, address: IPv4Address | IPv6Address) -> bool:
        return any(address in network for network in self._networks)


def prefix_of(request: Request) -> str:
    """What stands before this port's paths in the client's URLs, such as "/taskq"."""
    prefix: str = request.scope.get(PREFIX_NAME, "")
    return prefix


def _items_of(headers: Headers, name: str) -> list[str]:
    items = ",".join(headers.getlist(name)).split(",")[-_HOP_COUNT_MAX:]
    return [one.strip() for one in items if one.strip()]


def _address_in(text: str) -> tuple[IPv4Address | IPv6Address, int] | None:
    """The address and the port, which is 0 if the text has none."""
    port = 0
    if found := _WITH_PORT.fullmatch(text):
        text, port = found[1] or found[3], int(found[2] or found[4] or 0)
    try:
        address = ip_address(text.partition("%")[0])
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address, port
