"""Decides which URLs and IP addresses a webhook may be sent to, without doing any I/O.

A URL is checked when its task is submitted. It is checked again before each delivery attempt,
because the settings may have changed. IP addresses are checked before each attempt, because DNS
records can change.
"""

from ipaddress import ip_address, ip_network
from typing import NamedTuple
from urllib.parse import quote

from cluster.config.webhooks import Webhooks
from taskq.messages.webhook_url import Address, NotAllowed, Origin, receiver_at, split_url

# The characters that need no escaping in a path or query (RFC 3986). "%" is included, so that
# existing escapes are kept.
_UNESCAPED = "/?:@!$&'()*+,;=[]%"
_GLOBAL_IPV6 = ip_network("2000::/3")
# Networks that some versions of Python wrongly treat as public. They are reserved for protocol
# assignments, tunnels and documentation.
_SPECIAL = tuple(
    map(ip_network, ("192.0.0.0/24", "192.88.99.0/24", "2001::/23", "2002::/16", "3fff::/20"))
)


class Destination(NamedTuple):
    """An allowed URL, split into its origin and its `target` (the escaped path and query)."""

    origin: Origin
    target: str


class Guard:
    """Checks URLs against `webhooks.allowed_hosts`, and addresses against `own_networks`."""

    def __init__(self, settings: Webhooks) -> None:
        self._allowed = [Origin.parse(host) for host in settings.allowed_hosts]
        self._own_networks = [ip_network(network) for network in settings.own_networks]

    def why_not(self, url: str) -> str | None:
        """Returns the reason why a URL is not allowed, or None if it is allowed."""
        try:
            self.destination(url)
        except NotAllowed as error:
            return str(error)
        return None

    def destination(self, url: str) -> Destination:
        """Checks a URL, and returns its parts.

        Raises NotAllowed if webhooks may not be sent there.
        """
        if not self._allowed:
            raise NotAllowed("webhooks are off; set webhooks.allowed_hosts on every node")
        origin, path = split_url(url)
        destination = Destination(origin, "/" + quote(path, _UNESCAPED).removeprefix("/"))
        if not any(allowed.covers(destination.origin) for allowed in self._allowed):
            raise NotAllowed(f"{destination.origin} is not in webhooks.allowed_hosts")
        try:
            address = ip_address(destination.origin.host)
        except ValueError:
            return destination  # a host name, whose addresses are checked after the DNS lookup
        self.check(destination.origin, address)
        return destination

    def check(self, origin: Origin, address: Address) -> None:
        """Raises NotAllowed unless webhooks for `origin` may be sent to this IP address."""
        # This unwraps an IPv4 address inside IPv6. It also raises for addresses that are always
        # forbidden, such as link-local addresses.
        address = receiver_at(origin, address)
        if _is_public(address):
            return
        if not any(address in network for network in self._own_networks):
            raise NotAllowed(f"{origin} has a private address outside webhooks.own_networks")


def _is_public(address: Address) -> bool:
    if address.version == 6 and address not in _GLOBAL_IPV6:
        return False
    return address.is_global and not any(address in network for network in _SPECIAL)
