"""Checks a client's API key with the node, before the gateway decodes the client's request.

The node's answer is cached for a second, so a busy client costs one check per second. The check
only decides whether the gateway reads a request. The node checks the key again for each command.
"""

import asyncio
from typing import NamedTuple

from cluster.gateway.upstream.broker import Broker, Caller
from taskq.commands import Ping
from taskq.errors import TaskqError

# How long the node's answer about a key is cached.
VALID_SECS = 1.0
# The longest API key that the node's handshake accepts, in characters.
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
        """Returns the rights of the caller's key.

        Raises PermissionDenied for an invalid key, and passes on other errors of `Broker.call`.
        """
        if not self._auth_enabled:
            return Rights()
        rights = self._valid.get(caller.key)
        if rights is None:
            reply = await self._broker.call(caller, Ping())
            rights = Rights(reply.role, reply.queues)
            # A concurrent check may have cached the key, and scheduled its expiry, meanwhile.
            if caller.key not in self._valid:
                asyncio.get_running_loop().call_later(VALID_SECS, self._valid.pop, caller.key)
            self._valid[caller.key] = rights
        return rights

    async def until_changed(self, caller: Caller, rights: Rights) -> None:
        """Waits until the key no longer has `rights`, so that the caller's stream can be ended.

        A revocation or a change is noticed within two seconds. The wait also ends if the node stops
        answering.
        """
        try:
            while await self.check(caller) == rights:  # noqa: ASYNC110  # polls the node
                await asyncio.sleep(VALID_SECS)
        except TaskqError:
            return
