"""Where a webhook may go. Pure.

A URL is checked at the submit and again at each attempt, because settings change. Addresses are
checked at each attempt, because names change.
"""

from __future__ import annotations

import re
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import NamedTuple
from urllib.parse import quote

from taskq.webhook_url import Origin

from cluster.config.webhooks import Webhooks

Address = IPv4Address | IPv6Address

_URL = re.compile(r"([^:/?#]+://[^/?#]*)([^#]*)(?:#.*)?")
# What may stand in path and query as it is (RFC 3986), and escapes that are there already.
_UNESCAPED = "/?:@!$&'()*+,;=[]%"
# A NAT64 gateway passes these on to the IPv4 address in their last 32 bits (RFC 6052).
_NAT64 = ip_network("64:ff9b::/96")
_GLOBAL_IPV6 = ip_network("2000::/3")
# Some versions of Python take these for public: protocol assignments, tunnels, documentation.
_SPECIAL = tuple(
    map(ip_network, ("192.0.0.0/24", "192.88.99.0/24", "2001::/23", "2002::/16", "3fff::/20"))
)
# Where clouds serve a machine's own metadata, beside the link-local addresses.
_METADATA = tuple(map(ip_network, ("100.100.100.200", "168.63.129.16", "fd00:ec2::/32")))


class NotAllowed(Exception):
    """A webhook may not go there. The text says why, and has no path or query of the URL."""


class Destination(NamedTuple):
    """A URL that is allowed. `target`: path and query, escaped."""

    origin: Origin
    target: str


class Guard:
    """Checks URLs against `webhooks.allowed_hosts`, and addresses against `own_networks`."""

    def __init__(self, settings: Webhooks) -> None:
        self._allowed = [Origin.parse(one) for one in settings.allowed_hosts]
        self._own = [ip_network(one) for one in settings.own_networks]

    def why_not(self, url: str) -> str | None:
        """Why a submit that names this URL is refused; None if it is allowed."""
        try:
            self.destination(url)
        except NotAllowed as error:
            return str(error)
        return None

    def destination(self, url: str) -> Destination:
        """The parts of a URL. Raises NotAllowed."""
        if not self._allowed:
            raise NotAllowed("webhooks are off; set webhooks.allowed_hosts on every node")
        found = _parse(url)
        if not any(one.covers(found.origin) for one in self._allowed):
            raise NotAllowed(f"{found.origin} is not in webhooks.allowed_hosts")
        try:
            address = ip_address(found.origin.host)
        except ValueError:
            return found  # a name
        self.check(found.origin, address)
        return found

    def check(self, origin: Origin, address: Address) -> None:
        """Raises NotAllowed unless `origin` may be called at this address."""
        address = _behind(address)
        if _is_never_a_receiver(address):
            raise NotAllowed(f"{origin} has an address that is forbidden for webhooks")
        if not _is_public(address) and not any(address in one for one in self._own):
            raise NotAllowed(f"{origin} has a private address outside webhooks.own_networks")


def _parse(url: str) -> Destination:
    found = _URL.fullmatch(url)
    if found is None or not url.isprintable() or "*" in found[1]:
        raise NotAllowed("expected a URL such as https://example.com/done")
    if "@" in found[1]:
        raise NotAllowed("the URL must not contain a user name or password")
    try:
        origin = Origin.parse(found[1])
    except ValueError as error:
        raise NotAllowed(f"invalid URL: {error}") from None
    return Destination(origin, "/" + quote(found[2], _UNESCAPED).removeprefix("/"))


def _behind(address: Address) -> Address:
    """The address that is really reached."""
    if isinstance(address, IPv6Address) and (address.ipv4_mapped or address in _NAT64):
        return IPv4Address(address.packed[-4:])
    return address


def _is_never_a_receiver(address: Address) -> bool:
    special = address.is_link_local or address.is_multicast or address.is_unspecified
    return special or any(address in one for one in _METADATA)


def _is_public(address: Address) -> bool:
    if address.version == 6 and address not in _GLOBAL_IPV6:
        return False
    return address.is_global and not any(address in one for one in _SPECIAL)
