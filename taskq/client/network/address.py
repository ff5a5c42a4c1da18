"""Parses the URL of a cluster, such as `taskq://KEY@host1:6379,host2:6379`.

The scheme `taskqs://` selects TLS. Such a URL may end with the paths of certificate files, as in
`?ca_file=ca.pem&cert_file=a.pem&key_file=a.key`.

`KEY` is an optional API key. It never appears in an error message or a `repr`.
"""

from dataclasses import dataclass, field
from urllib.parse import unquote

from taskq.client.network.credential import KEY_LENGTH_MAX
from taskq.client.network.tls import NO_FILES, TlsFiles
from taskq.text.host import flaw_of
from taskq.text.spelling import plain, trimmed

PORT_DEFAULT = 6379
URL_DEFAULT = "taskq://127.0.0.1:6379"
URL_VARIABLE = "TASKQ_URL"
# This variable overrides the URL in an app's code. Tests and `taskq dev` set it, so that they never
# connect to the app's real cluster.
APP_URL_VARIABLE = "TASKQ_APP_URL"

# Maps each scheme to whether it uses TLS.
_SCHEMES = {"taskq": False, "taskqs": True}


@dataclass(frozen=True)
class Address:
    """The host and port at which a node accepts clients."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True)
class ClusterUrl:
    """A parsed URL. The addresses are in the same order as in the URL."""

    addresses: tuple[Address, ...]
    key: str | None = field(default=None, repr=False)
    tls: bool = False
    files: TlsFiles = NO_FILES


def parse_url(url: str) -> ClusterUrl:
    """Parses a cluster's URL. Raises ValueError if it is invalid.

    The API key is the text before the last `@`, and may be percent-encoded.
    """
    scheme, separator, rest = trimmed(url).partition("://")
    if not separator or scheme.lower() not in _SCHEMES:
        raise ValueError("url: must start with taskq:// or taskqs://")
    credential, at_sign, hosts = rest.rpartition("@")
    if at_sign and not credential:
        raise ValueError("url: the key before '@' is empty")
    if "://" in credential:
        raise ValueError("url: specify the key once, before the first host")
    # If a file name in the query contains "@", the split above has mistaken the query for the key.
    if any(f"?{name}=" in credential or f"&{name}=" in credential for name in TlsFiles._fields):
        raise ValueError("url: write an '@' in a file name as %40")
    hosts, _, query = hosts.partition("?")
    tls = _SCHEMES[scheme.lower()]
    files = _parse_files(query)
    if any(files) and not tls:
        raise ValueError("url: certificate files require taskqs:// instead of taskq://")
    hosts = plain(hosts).removesuffix("/")
    addresses = []
    for number, part in enumerate(hosts.split(","), start=1):
        host_and_port = part.strip().removeprefix(f"{scheme}://")  # The scheme may be repeated.
        addresses.append(_parse_part(host_and_port, f"url: host {number}"))
    # Trim the key, because it may have been read from a file together with its newline.
    key = trimmed(unquote(credential)) if at_sign else None
    if key is not None and len(key) > KEY_LENGTH_MAX:
        raise ValueError(f"url: the key before '@' must have at most {KEY_LENGTH_MAX} characters")
    return ClusterUrl(tuple(addresses), key, tls, files)


def _parse_files(query: str) -> TlsFiles:
    if not query:
        return NO_FILES
    paths: dict[str, str] = {}
    for part in query.split("&"):
        name, _, path = part.partition("=")
        if name not in TlsFiles._fields or not path or name in paths:
            allowed = ", ".join(f"{name}=FILE" for name in TlsFiles._fields)
            raise ValueError(f"url: after '?' only {allowed} are allowed, each once, joined by '&'")
        paths[name] = unquote(path)
    return TlsFiles(**paths)


def parse_address(text: str) -> Address:
    """Parses `host`, `host:port`, `[IPv6]` or `[IPv6]:port`. Raises ValueError if it is invalid."""
    return _parse_part(text, "address")


def _parse_part(text: str, label: str) -> Address:
    """Parses one address. Error messages begin with `label`."""
    if any(character in text for character in "/?#"):
        raise ValueError(f"{label}: nothing may follow the hosts (after a key, put '@')")
    if text.startswith("["):
        host, bracket, tail = text[1:].partition("]")
        has_valid_tail = tail == "" or tail.startswith(":")
        if not bracket or not has_valid_tail:
            raise ValueError(f"{label}: write an IPv6 address as [::1]:6379, not {text!r}")
        port_text = tail[1:] if tail else None
    elif text.count(":") > 1:
        raise ValueError(f"{label}: an IPv6 address needs brackets: [{text}]")
    else:
        host, colon, tail = text.partition(":")
        port_text = tail if colon else None
    if not host:
        raise ValueError(f"{label}: the host name is empty")
    if any(character.isspace() for character in host):
        raise ValueError(f"{label}: the host name is not one word")
    flaw = flaw_of(host)
    if flaw:
        raise ValueError(f"{label}: {flaw}")
    return Address(host, _parse_port(port_text, label))


def _parse_port(text: str | None, label: str) -> int:
    if text is None:
        return PORT_DEFAULT
    is_short_number = text.isascii() and text.isdigit() and len(text) <= 5
    if not (is_short_number and 0 < int(text) <= 65_535):
        raise ValueError(f"{label}: port {text[:20]!r} is not a number from 1 to 65535")
    return int(text)
