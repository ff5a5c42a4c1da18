"""Where a webhook may go. Pure.

A URL is checked at the submit and again at each attempt, because settings change. Addresses are
checked at each attempt, because names change.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import NamedTuple
from urllib.parse import quote

from cluster.config.webhooks import Webhooks
from taskq.messages.webhook_url import Address, NotAllowed, Origin, receiver_at, split_url

# What may stand in path and query as it is (RFC 3986), and escapes that are there already.
_UNESCAPED = "/?:@!$&'()*+,;=[]%"
_GLOBAL_IPV6 = ip_network("2000::/3")
# Some versions of Python take these for public: protocol assignments, tunnels, documentation.
_SPECIAL = tuple(
    map(ip_network, ("192.0.0.0/24", "192.88.99.0/24", "2001::/23", "2002::/16", "3fff::/20"))
)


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
        origin, path = split_url(url)
        found = Destination(origin, "/" + quote(path, _UNESCAPED).removeprefix("/"))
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
        address = receiver_at(origin, address)
        if not _is_public(address) and not any(address in one for one in self._own):
            raise NotAllowed(f"{origin} has a private address outside webhooks.own_networks")


def _is_public(address: Address) -> bool:
    if address.version == 6 and address not in _GLOBAL_IPV6:
        return False
    return address.is_global and not any(address in one for one in _SPECIAL)
