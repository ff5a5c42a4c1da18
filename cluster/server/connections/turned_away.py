"""Logs clients that were refused: the first one, then at most one line a minute, with the number of
the others. So clients cannot fill a disk by trying again and again."""

from __future__ import annotations

import asyncio
from typing import Any

import structlog

log = structlog.get_logger(__name__)

QUIET_SECS = 60.0
WITHOUT_KEY = "a client was refused: it sent no valid API key"
FOREIGN = "a client was refused: it does not use the taskq protocol"
WITH_TLS = "a client was refused: it uses TLS, and this port does not"


def address_of(name: Any) -> str:
    """The address of a peer, as its transport names it."""
    if not isinstance(name, tuple):
        return str(name or "")
    host, port = name[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class TurnedAwayLog:
    """See the module. `text`: the reason that all its clients have in common."""

    def __init__(self, loop: asyncio.AbstractEventLoop, text: str = WITHOUT_KEY) -> None:
        self._loop = loop
        self._text = text
        self._quiet_until = 0.0
        self._unsaid = 0

    def note(self, address: str, why: str) -> None:
        """A client at `address` was refused."""
        now = self._loop.time()
        if now < self._quiet_until:
            self._unsaid += 1
            return
        self._quiet_until = now + QUIET_SECS
        more = {"others_since": self._unsaid} if self._unsaid else {}
        log.warning(self._text, address=address, why=why, **more)
        self._unsaid = 0
