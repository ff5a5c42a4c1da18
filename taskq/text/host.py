"""Detects IPv4 addresses that the operating system would interpret in a surprising way."""

import re


def flaw_of(host: str) -> str:
    """Returns a description of an IPv4 address's problem, or an empty string if it has none.

    The system reads 010.0.0.1 as 8.0.0.1, and 7 as 0.0.0.7 (see inet_aton(3)). Other short forms,
    such as 127.1, are allowed. Host names and IPv6 addresses are not checked.
    """
    if not re.fullmatch(r"[0-9.]+", host):
        return ""
    parts = host.split(".")
    if any(len(part) > 1 and part.startswith("0") for part in parts):
        return "a part of the address begins with 0"
    # "0" is allowed, as the usual abbreviation of 0.0.0.0.
    if len(parts) == 1 and host != "0":
        return "only a number"
    return ""
