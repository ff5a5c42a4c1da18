"""The URL of a webhook: how it is read, and which URLs no node calls, whatever its settings are.

Which of the other URLs a node calls depends on its group `webhooks`, and is the gateway's business.
"""

from __future__ import annotations

import re
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import NamedTuple

Address = IPv4Address | IPv6Address

_USUAL_PORTS = {"https": 443, "http": 80}
_PORT_MAX = 65_535
_URL = re.compile(r"([^:/?#]+://[^/?#]*)([^#]*)(?:#.*)?")
_ORIGIN = re.compile(r"(https?)://(?:\[([0-9a-f:.]+)\]|([^:/]+?)\.?)(?::([0-9]{1,5}))?")
_NAME = re.compile(r"\*|(\*\.)?([a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}")
# Resolvers read a name that ends like this as an IPv4 address in one of many spellings.
_ENDS_AS_NUMBER = re.compile(r"(.*\.)?(0x[0-9a-f]*|[0-9]+)")
# A NAT64 gateway passes these on to the IPv4 address in their last 32 bits (RFC 6052).
_NAT64 = ip_network("64:ff9b::/96")
# Where clouds serve a machine's own metadata, beside the link-local addresses.
_METADATA = tuple(map(ip_network, ("100.100.100.200", "168.63.129.16", "fd00:ec2::/32")))


class NotAllowed(Exception):
    """A webhook may not go there. The text says why, and has no path or query of the URL."""


class Origin(NamedTuple):
    """Scheme, host and port in one spelling. `host` may be a pattern: `*`, or `*.example.com`."""

    scheme: str
    host: str
    port: int

    @classmethod
    def parse(cls, written: str) -> Origin:
        """Of `https://host:port`. Raises ValueError."""
        found = _ORIGIN.fullmatch(written.lower())
        if found is None:
            raise ValueError("expected https://HOST or https://HOST:PORT")
        scheme, ipv6, name, port = found.groups()
        number = int(port) if port else _USUAL_PORTS[scheme]
        if not 1 <= number <= _PORT_MAX:
            raise ValueError(f"the port must be from 1 to {_PORT_MAX}")
        return cls(scheme, str(IPv6Address(ipv6)) if ipv6 else _host(name), number)

    @property
    def authority(self) -> str:
        """Host and port as the header Host has them."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port == _USUAL_PORTS[self.scheme] else f"{host}:{self.port}"

    def covers(self, other: Origin) -> bool:
        """Whether this one, as a pattern, allows the other."""
        if (self.scheme, self.port) != (other.scheme, other.port):
            return False
        if self.host.startswith("*"):
            return other.host.endswith(self.host[1:])
        return self.host == other.host

    def __str__(self) -> str:
        return f"{self.scheme}://{self.authority}"


def _host(name: str) -> str:
    if not name.isascii():
        # The two standards for such names disagree on which host some of them mean.
        raise ValueError("write an international host name in Punycode (xn--)")
    if not _NAME.fullmatch(name):
        raise ValueError("the host is not a valid name or address")
    return str(IPv4Address(name)) if _ENDS_AS_NUMBER.fullmatch(name) else name


def why_never_called(url: str) -> str | None:
    """Why every node refuses this URL; None if the settings of a node can allow it."""
    try:
        origin, _ = split_url(url)
        receiver_at(origin, ip_address(origin.host))
    except NotAllowed as error:
        return str(error)
    except ValueError:
        return None  # the host is a name, which is looked up at each attempt
    return None


def split_url(url: str) -> tuple[Origin, str]:
    """The origin of a URL, and its path and query as they are written. Raises NotAllowed."""
    found = _URL.fullmatch(url)
    if found is None or not url.isprintable() or "*" in found[1]:
        raise NotAllowed("expected a URL such as https://example.com/done")
    if "@" in found[1]:
        raise NotAllowed("the URL must not contain a user name or password")
    try:
        return Origin.parse(found[1]), found[2]
    except ValueError as error:
        raise NotAllowed(f"invalid URL: {error}") from None


def receiver_at(origin: Origin, address: Address) -> Address:
    """The address that a call to `address` really reaches. Raises NotAllowed if no receiver of
    webhooks can be there."""
    if isinstance(address, IPv6Address) and (address.ipv4_mapped or address in _NAT64):
        address = IPv4Address(address.packed[-4:])
    is_special = address.is_link_local or address.is_multicast or address.is_unspecified
    if is_special or any(address in one for one in _METADATA):
        raise NotAllowed(f"{origin} has an address that is forbidden for webhooks")
    return address
