"""Asks the node whether an API key is valid, before anything that its client sent is decoded.

The node's answer is kept for a second, so a busy client costs one question a second. This decides
only whether a request is read. The node checks the key of each command again.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from cluster.gateway.upstream.broker import Broker, Caller
from taskq.commands import Ping
from taskq.errors import TaskqError

# How long the node's answer about a key is cached. Seconds.
VALID_SECS = 1.0
# The longest API key that `Hello` accepts, in characters.
KEY_LENGTH_MAX = 500


class Rights(NamedTuple):
    """The role of a key and the pattern of its queues. Both are empty if no key is needed."""

    role: str = ""
    queues: str = ""


class KeyCheck:
    """A short-lived cache of the rights of keys. Only keys that the node has accepted are kept."""

    def __init__(self, broker: Broker, *, auth_enabled: bool) -> None:
        self._broker = broker
        self._auth_enabled = auth_enabled
        self._valid: dict[str | None, Rights] = {}

    async def check(self, caller: Caller) -> Rights:
        """The rights of a caller. Raises PermissionDenied, or what else `Broker.call` raises."""
        if not self._auth_enabled:
            return Rights()
        rights = self._valid.get(caller.key)
        if rights is None:
            reply = await self._broker.call(caller, Ping())
            rights = Rights(reply.role, reply.queues)
            if caller.key not in self._valid:
                asyncio.get_running_loop().call_later(VALID_SECS, self._valid.pop, caller.key)
            self._valid[caller.key] = rights
        return rights

    async def until_changed(self, caller: Caller, rights: Rights) -> None:
        """Returns within two seconds after the key was revoked or got other rights, or if the node
        no longer says. For streams, which must end then."""
        try:
            while await self.check(caller) == rights:  # noqa: ASYNC110  # the node is asked
                await asyncio.sleep(VALID_SECS)
        except TaskqError:
            return
