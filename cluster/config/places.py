"""Hosts, addresses and files as people write them."""

from __future__ import annotations

import ipaddress
import os
import re
from pathlib import Path
from typing import Annotated, Any

from pydantic import BeforeValidator, Field

from cluster.config.numbers import misspelt
from taskq.text.host import flaw_of
from taskq.text.spelling import plain, trimmed

PORT_MAX = 65_535
_VARIABLE = re.compile(r"\$\{?[A-Za-z_]")


def parse_host(text: str) -> str:
    """A name or an address; of an IPv6 address in brackets what is in them. Raises Misspelt."""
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
    """Host and port of `HOST:PORT` or `[IPV6]:PORT`. Raises Misspelt, and ValueError for else."""
    host, colon, port = plain(text).rpartition(":")
    if ":" in host and not host.startswith("["):
        raise misspelt("an IPv6 address must be in brackets: [::1]:6379")
    if not (host and colon and re.fullmatch("[0-9]{1,5}", port)):
        raise ValueError("not an address")
    if not 1 <= int(port) <= PORT_MAX:
        raise ValueError("not a port")
    return parse_host(host), int(port)


def join_address(host: str, port: int) -> str:
    """As `split_address` takes it."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _as_host(value: Any) -> Any:
    return parse_host(value) if isinstance(value, str) else value


def _as_address(value: Any) -> Any:
    return join_address(*split_address(value)) if isinstance(value, str) else value


def parse_path(text: str) -> Path:
    """A path, with the user's home for `~`. Raises Misspelt, and ValueError for an empty one.

    Only a shell fills in variables and cuts comments off: without one they would end up in the name
    of a new folder. If there is one of that name, it is taken."""
    path = trimmed(text)
    if not path:
        # Path("") is the working folder: an empty text must not become that silently.
        raise ValueError("empty")
    if "\0" in path:
        raise ValueError("not a valid path")
    try:
        os.fsencode(path)
    except UnicodeEncodeError:
        raise misspelt("the locale cannot encode this path: set LC_ALL=C.UTF-8") from None
    if path.startswith("~"):
        home = os.path.expanduser(path)
        if home == path:
            raise misspelt(
                "cannot expand ~, because the home folder is unknown: write the full path"
            )
        return Path(home)
    reason = "" if os.path.lexists(path) else _doubt(path)
    if reason:
        raise misspelt(reason)
    return Path(path)


def _doubt(path: str) -> str:
    """Why the path is hardly what was meant; empty for nothing."""
    if _VARIABLE.search(path):
        return "variables such as $HOME are not expanded: write the full path"
    if " #" in path:
        return "a comment in an environment file must be on its own line"
    if path.lower() in ("true", "false", "yes", "no", "on", "off"):
        return f"a boolean, not a path; for a file with this name, write ./{path}"
    return ""


def _as_path(value: Any) -> Any:
    return parse_path(value) if isinstance(value, str) else value


# Patterns are those of Rust's regex crate, where `$` is the very end, never before a line feed.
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


def as_list(value: Any) -> Any:
    """From the environment or the command line a list is one text with commas."""
    if not isinstance(value, str):
        return value
    return [part for part in plain(value).split(",") if part.strip()]


def parse_origin(text: str) -> str:
    """What a browser sends as the origin of a page: scheme, host and port. Raises Misspelt, and
    ValueError for else."""
    origin = plain(text).lower()
    if origin == "*":
        raise misspelt("this would allow every site: list the origins instead")
    scheme, separator, place = origin.partition("://")
    if not separator or scheme not in ("http", "https"):
        raise ValueError("not an origin")
    host, port = place, ""
    if found := re.fullmatch(r"(.+):([0-9]{1,5})", place):
        host, port = found[1], found[2]
    if "/" in place:
        raise misspelt("an origin must not have a path or a trailing slash")
    name = parse_host(host)
    # Browsers leave the usual port out.
    usual = {"http": "80", "https": "443"}[scheme]
    shown = f"[{name}]" if ":" in name else name
    return f"{scheme}://{shown}" + (f":{port}" if port and port != usual else "")


def _as_origin(value: Any) -> Any:
    return parse_origin(value) if isinstance(value, str) else value


HostNames = Annotated[tuple[Host, ...], BeforeValidator(as_list)]
Origins = Annotated[
    tuple[Annotated[str, BeforeValidator(_as_origin)], ...], BeforeValidator(as_list)
]
