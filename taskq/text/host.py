"""Finds IPv4 addresses that the system would read as another address than was meant."""

from __future__ import annotations

import re


def flaw_of(host: str) -> str:
    """What is wrong with an IPv4 address. Empty if it is right, and for names and IPv6.

    The system reads 010.0.0.1 as 8.0.0.1, and 7 as 0.0.0.7 (inet_aton(3)). Other short forms, such
    as 127.1, are allowed."""
    if not re.fullmatch(r"[0-9.]+", host):
        return ""
    parts = host.split(".")
    if any(len(part) > 1 and part.startswith("0") for part in parts):
        return "a part of the address begins with 0"
    return "only a number" if len(parts) == 1 and host != "0" else ""
