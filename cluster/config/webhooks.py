"""The group `webhooks`: which hosts may be told that a task has ended, and what signs it."""

from __future__ import annotations

import base64
import ipaddress
import re
from typing import Annotated, Any, NamedTuple

from pydantic import AfterValidator, BeforeValidator, SecretStr

from cluster.config.fields import Number, Whole, count, span, text
from cluster.config.groups import Group, Networks
from cluster.config.numbers import misspelt
from cluster.config.places import PORT_MAX, as_list, join_address
from taskq.text.spelling import plain

USUAL_PORTS = {"https": 443, "http": 80}
# Libraries for Standard Webhooks write a key as this prefix and base64.
KEY_PREFIX = "whsec_"
SECRET_SIZE_MIN = 16
A_SECRET = (
    f"at least {SECRET_SIZE_MIN} characters, or {KEY_PREFIX} followed by at least that many bytes"
    " in base64"
)

_ORIGIN = re.compile(r"(https?)://(?:\[([0-9a-f:.]+)\]|([^:/]+?)\.?)(?::([0-9]{1,5}))?")
_NAME = re.compile(r"\*|(\*\.)?([a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}")
# Resolvers read a name that ends like this as an IPv4 address in one of many spellings.
_ENDS_AS_NUMBER = re.compile(r"(.*\.)?(0x[0-9a-f]*|[0-9]+)")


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
        number = int(port) if port else USUAL_PORTS[scheme]
        if not 1 <= number <= PORT_MAX:
            raise ValueError(f"the port must be from 1 to {PORT_MAX}")
        return cls(scheme, str(ipaddress.IPv6Address(ipv6)) if ipv6 else _host(name), number)

    @property
    def authority(self) -> str:
        """Host and port as the header Host has them."""
        return join_address(self.host, self.port).removesuffix(f":{USUAL_PORTS[self.scheme]}")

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
    return str(ipaddress.IPv4Address(name)) if _ENDS_AS_NUMBER.fullmatch(name) else name


def _as_origin(value: Any) -> Any:
    if not isinstance(value, str):
        return value
    written = plain(value).removesuffix("/")
    try:
        return str(Origin.parse(written if "://" in written else f"https://{written}"))
    except ValueError as error:
        raise misspelt(str(error)) from None


def key_of(secret: SecretStr) -> bytes:
    """The key for HMAC that a secret stands for. Raises ValueError."""
    written = secret.get_secret_value()
    if not written.startswith(KEY_PREFIX):
        return written.encode()
    digits = written.removeprefix(KEY_PREFIX).strip().rstrip("=")
    return base64.b64decode(digits + "=" * (-len(digits) % 4), validate=True)


def _long_enough(secret: SecretStr) -> SecretStr:
    if len(key_of(secret)) < SECRET_SIZE_MIN:
        raise ValueError("too short")
    return secret


Secret = Annotated[SecretStr, AfterValidator(_long_enough)]
Hosts = Annotated[tuple[Annotated[str, BeforeValidator(_as_origin)], ...], BeforeValidator(as_list)]


class Webhooks(Group):
    """HTTP requests that notify other programs when a task finishes."""

    allowed_hosts: Hosts = text(
        (),
        "Hosts that a task's notify option may refer to. If the list is empty, webhooks are"
        " disabled.",
        "a list such as hooks.example.com, *.example.com:8443 or http://example.com; the default"
        " is HTTPS on port 443",
    )
    secret: Secret | None = text(
        None, "Secret that signs each request. Receivers use it to verify the signature.", A_SECRET
    )
    previous_secret: Secret | None = text(
        None, "A second secret that adds a second signature during a rotation.", A_SECRET
    )
    own_networks: Networks = text(
        (),
        "Private networks that webhooks may call. All other non-public addresses are refused.",
        "a list of networks or addresses, such as 10.20.0.0/24",
    )
    timeout_secs: Number = span(
        10,
        "Time-out for one delivery attempt, from the DNS lookup to the response.",
        0.1,
        300,
        "seconds",
    )
    concurrency: Whole = count(
        128,
        "Maximum number of concurrent webhook requests from this node, to all receivers.",
        1,
        1000,
    )
