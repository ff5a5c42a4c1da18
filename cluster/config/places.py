"""Parses the hosts, addresses, file paths and web origins in a configuration.

The module also defines the pydantic types of such settings. The parsers raise ValueError for
invalid text. `misspelt` creates a ValueError whose explanation is shown to the user.
"""

import ipaddress
import os
import re
from pathlib import Path
from typing import Annotated

from pydantic import BeforeValidator, Field

from cluster.config.numbers import misspelt
from taskq.text.host import flaw_of
from taskq.text.spelling import plain, trimmed

PORT_MAX = 65_535
# The start of a shell variable, such as $HOME or ${HOME}.
_VARIABLE = re.compile(r"\$\{?[A-Za-z_]")


def parse_host(text: str) -> str:
    """Parses a host name or an IP address. Brackets around an IPv6 address are removed."""
    host = plain(text)
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    if ":" in host:
        _check_ipv6(host)
    elif host == "*":
        raise misspelt('use "::" for all addresses')
    elif flaw := flaw_of(host):
        raise misspelt(flaw)
    return host


def _check_ipv6(host: str) -> None:
    try:
        ipaddress.IPv6Address(host)
    except ValueError:
        if re.fullmatch(r"[^:]+:[0-9]+", host):
            raise misspelt("the port is a separate setting") from None
        raise misspelt("not an IPv6 address") from None


def split_address(text: str) -> tuple[str, int]:
    """Splits `HOST:PORT` or `[IPV6]:PORT` into the host and the port."""
    host, colon, port = plain(text).rpartition(":")
    if ":" in host and not host.startswith("["):
        raise misspelt("an IPv6 address must be in brackets: [::1]:6379")
    if not (host and colon and re.fullmatch("[0-9]{1,5}", port)):
        raise ValueError("not an address")
    if not 1 <= int(port) <= PORT_MAX:
        raise ValueError("not a port")
    return parse_host(host), int(port)


def join_address(host: str, port: int) -> str:
    """Returns `HOST:PORT`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _as_host(value: object) -> object:
    return parse_host(value) if isinstance(value, str) else value


def _as_address(value: object) -> object:
    return join_address(*split_address(value)) if isinstance(value, str) else value


def parse_path(text: str) -> Path:
    """Parses a file path, and expands a leading `~` to the home folder.

    A path that seems to contain a shell variable or a comment is refused, unless it exists.
    Otherwise the node would create a folder with a literal name such as `$HOME`.
    """
    path = trimmed(text)
    if not path:
        # Path("") would silently mean the working folder.
        raise ValueError("empty")
    if "\0" in path:
        raise ValueError("not a valid path")
    try:
        os.fsencode(path)
    except UnicodeEncodeError:
        raise misspelt("the locale cannot encode this path: set LC_ALL=C.UTF-8") from None
    if path.startswith("~"):
        expanded = os.path.expanduser(path)
        if expanded == path:
            raise misspelt(
                "cannot expand ~, because the home folder is unknown: write the full path"
            )
        return Path(expanded)
    reason = "" if os.path.lexists(path) else _why_suspicious(path)
    if reason:
        raise misspelt(reason)
    return Path(path)


def _why_suspicious(path: str) -> str:
    """Returns why `path` is probably a mistake, or an empty string if it looks fine."""
    if _VARIABLE.search(path):
        return "variables such as $HOME are not expanded: write the full path"
    if " #" in path:
        return "a comment in an environment file must be on its own line"
    if path.lower() in ("true", "false", "yes", "no", "on", "off"):
        return f"a boolean, not a path; for a file with this name, write ./{path}"
    return ""


def _as_path(value: object) -> object:
    return parse_path(value) if isinstance(value, str) else value


# A host must not contain whitespace, or punctuation that suggests a URL, a list or a template.
Host = Annotated[
    str,
    BeforeValidator(_as_host),
    Field(pattern=r"""^[^\s/\\{}\[\]()<>"'`,;=@!?*|$&#^+~]{1,255}$"""),
]
Address = Annotated[
    str,
    BeforeValidator(_as_address),
    Field(pattern=r"^(\[[0-9A-Fa-f:.]+\]|[^\s/:\[\]]{1,255}):[0-9]{1,5}$"),
]
FilePath = Annotated[Path, BeforeValidator(_as_path)]


def as_list(value: object) -> object:
    """Splits a string at commas. The environment and the command line give lists in that form."""
    if not isinstance(value, str):
        return value
    return [part for part in plain(value).split(",") if part.strip()]


def parse_origin(text: str) -> str:
    """Parses a web origin, and returns it as a browser would send it in the Origin header."""
    origin = plain(text).lower()
    if origin == "*":
        raise misspelt("this would allow every site: list the origins instead")
    scheme, separator, place = origin.partition("://")
    if not separator or scheme not in ("http", "https"):
        raise ValueError("not an origin")
    host = place
    port = ""
    with_port = re.fullmatch(r"(.+):([0-9]{1,5})", place)
    if with_port:
        host, port = with_port.groups()
    if "/" in place:
        raise misspelt("an origin must not have a path or a trailing slash")
    name = parse_host(host)
    if ":" in name:
        name = f"[{name}]"
    # Browsers omit the default port.
    default_port = {"http": "80", "https": "443"}[scheme]
    if port and port != default_port:
        return f"{scheme}://{name}:{port}"
    return f"{scheme}://{name}"


def _as_origin(value: object) -> object:
    return parse_origin(value) if isinstance(value, str) else value


HostNames = Annotated[tuple[Host, ...], BeforeValidator(as_list)]
Origins = Annotated[
    tuple[Annotated[str, BeforeValidator(_as_origin)], ...], BeforeValidator(as_list)
]
