"""Parses webhook URLs, and rejects those that are forbidden under every configuration.

The node's gateway process delivers webhooks. It checks the URLs that pass here against the node's
`webhooks` settings.
"""

import re
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import NamedTuple

Address = IPv4Address | IPv6Address

_DEFAULT_PORTS = {"https": 443, "http": 80}
_PORT_MAX = 65_535
# Captures the origin, and then the path with the query. A fragment is ignored.
_URL = re.compile(r"([^:/?#]+://[^/?#]*)([^#]*)(?:#.*)?")
# Captures the scheme, an IPv6 address or another host, and the port.
_ORIGIN = re.compile(r"(https?)://(?:\[([0-9a-f:.]+)\]|([^:/]+?)\.?)(?::([0-9]{1,5}))?")
# Matches a host name, which may be or begin with a wildcard.
_NAME = re.compile(r"\*|(\*\.)?([a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}")
# Resolvers interpret a name whose last label is a number as an IPv4 address.
_ENDS_AS_NUMBER = re.compile(r"(.*\.)?(0x[0-9a-f]*|[0-9]+)")
# A NAT64 gateway forwards these addresses to the IPv4 address in their last 32 bits (RFC 6052).
_NAT64 = ip_network("64:ff9b::/96")
# Cloud metadata services can reveal credentials, so webhooks must not reach them. Most have
# link-local addresses, which are forbidden anyway. These are the remaining addresses.
_METADATA = tuple(map(ip_network, ("100.100.100.200", "168.63.129.16", "fd00:ec2::/32")))


class NotAllowed(Exception):
    """Raised for a forbidden webhook URL. The message never includes the URL's path or query."""


class Origin(NamedTuple):
    """A normalized scheme, host and port. `host` may be a pattern: `*` or `*.example.com`."""

    scheme: str
    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> Origin:
        """Parses a text such as `https://host:port`. Raises ValueError if it is invalid."""
        match = _ORIGIN.fullmatch(text.lower())
        if match is None:
            raise ValueError("expected https://HOST or https://HOST:PORT")
        scheme, ipv6, name, port = match.groups()
        port_number = int(port) if port else _DEFAULT_PORTS[scheme]
        if not 1 <= port_number <= _PORT_MAX:
            raise ValueError(f"the port must be from 1 to {_PORT_MAX}")
        host = str(IPv6Address(ipv6)) if ipv6 else _host(name)
        return cls(scheme, host, port_number)

    @property
    def authority(self) -> str:
        """Returns the host and port in the format of the HTTP `Host` header."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port == _DEFAULT_PORTS[self.scheme] else f"{host}:{self.port}"

    def covers(self, other: Origin) -> bool:
        """Returns whether `other` matches this origin, which may contain a wildcard."""
        if (self.scheme, self.port) != (other.scheme, other.port):
            return False
        if self.host.startswith("*"):
            return other.host.endswith(self.host[1:])
        return self.host == other.host

    def __str__(self) -> str:
        return f"{self.scheme}://{self.authority}"


def _host(name: str) -> str:
    """Validates and returns a host name or an IPv4 address. Raises ValueError if it is invalid."""
    if not name.isascii():
        # The two IDNA standards map some international names to different hosts.
        raise ValueError("write an international host name in Punycode (xn--)")
    if not _NAME.fullmatch(name):
        raise ValueError("the host is not a valid name or address")
    return str(IPv4Address(name)) if _ENDS_AS_NUMBER.fullmatch(name) else name


def why_never_called(url: str) -> str | None:
    """Returns why a URL is always forbidden, or None if a node's settings can allow it."""
    try:
        origin, _ = split_url(url)
        address = ip_address(origin.host)
        receiver_at(origin, address)  # Raises NotAllowed if the address is forbidden.
    except NotAllowed as error:
        return str(error)
    except ValueError:
        return None  # `ip_address` failed, so the host is a name. It is checked at each delivery.
    return None


def split_url(url: str) -> tuple[Origin, str]:
    """Returns a URL's origin, and its unmodified path and query. Raises NotAllowed if invalid."""
    match = _URL.fullmatch(url)
    if match is None or not url.isprintable() or "*" in match[1]:
        raise NotAllowed("expected a URL such as https://example.com/done")
    origin, path_and_query = match.groups()
    if "@" in origin:
        raise NotAllowed("the URL must not contain a user name or password")
    try:
        return Origin.parse(origin), path_and_query
    except ValueError as error:
        raise NotAllowed(f"invalid URL: {error}") from None


def receiver_at(origin: Origin, address: Address) -> Address:
    """Returns the address that a request really reaches, unwrapping IPv4 addresses inside IPv6.

    Raises NotAllowed if that address is forbidden for webhooks.
    """
    if isinstance(address, IPv6Address) and (address.ipv4_mapped or address in _NAT64):
        address = IPv4Address(address.packed[-4:])
    is_special = address.is_link_local or address.is_multicast or address.is_unspecified
    if is_special or any(address in network for network in _METADATA):
        raise NotAllowed(f"{origin} has an address that is forbidden for webhooks")
    return address
