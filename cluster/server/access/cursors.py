"""Encrypts pagination cursors for clients whose API key is limited to some queues.

A page of a listing ends after a fixed number of records were examined, including records of queues
that the client may not see. The page's cursor can therefore be the id of a hidden task. So the
cursor is *sealed*: it is encrypted and signed, and the client can neither read nor forge it.

The encryption key is derived from the hashes of all API keys. Every node has these in its
configuration, so any node can open a cursor. A client cannot derive the encryption key without
knowing all API keys.
"""

import hmac
from collections.abc import Iterable
from hashlib import sha256
from typing import Any

from taskq import commands
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.scope import KeyScope
from taskq.machine.machine import Machine
from taskq.messages.search import CountTasks, ListWaits, SearchTasks

# The listings whose cursors may point into other queues. In all other listings, the cursor is a
# name or id that the client has just received.
SEALED = frozenset(
    {
        commands.ListTasks,
        commands.ListDead,
        commands.ListFailures,
        SearchTasks,
        CountTasks,
        ListWaits,
    }
)
_SIGNATURE_SIZE = 16
_DIGEST_SIZE = 32


class Cursors:
    """Seals and opens cursors. `hashes` are the hashes of all API keys, in any order."""

    def __init__(self, hashes: Iterable[str]) -> None:
        self.renew(hashes)

    def renew(self, hashes: Iterable[str]) -> None:
        """Derives the encryption key. If the API keys have changed, older cursors are invalid."""
        self._key = sha256("\n".join(sorted(hashes)).encode()).digest()

    def ask(self, machine: Machine, query: Any, scope: KeyScope) -> Any:
        """Answers a query like `Machine.ask`, but accepts and returns sealed cursors.

        `scope` holds the queues that the client may see. An invalid cursor is refused with
        INVALID_REQUEST.
        """
        if type(query) not in SEALED:
            return machine.ask(query, scope)
        if query.after is not None:
            position = self.open(query.after)
            if position is None:
                text = "`after` is not a valid cursor. If the API keys changed, start again"
                return refuse(ErrorCode.INVALID_REQUEST, text)
            query = query._replace(after=position)
        page = machine.ask(query, scope)
        if isinstance(page, Refusal) or page.after is None:
            return page
        return page._replace(after=self.seal(page.after))

    def seal(self, position: bytes) -> bytes:
        """Returns the cursor for a position in a listing. Equal positions give equal cursors."""
        signature = self._sign(position)
        return signature + self._apply_mask(signature, position)

    def open(self, cursor: bytes) -> bytes | None:
        """Returns the position that a cursor contains, or None if the cursor is invalid."""
        signature = cursor[:_SIGNATURE_SIZE]
        position = self._apply_mask(signature, cursor[_SIGNATURE_SIZE:])
        if hmac.compare_digest(signature, self._sign(position)):
            return position
        return None

    def _sign(self, position: bytes) -> bytes:
        return self._digest(b"mark", position)[:_SIGNATURE_SIZE]

    def _apply_mask(self, signature: bytes, data: bytes) -> bytes:
        """Encrypts or decrypts `data`, by XOR with a mask that is derived from the signature."""
        mask = self._digest(b"mask", signature)
        while len(mask) < len(data):
            mask += self._digest(b"more", mask[-_DIGEST_SIZE:])
        return bytes(byte ^ mask_byte for byte, mask_byte in zip(data, mask, strict=False))

    def _digest(self, purpose: bytes, data: bytes) -> bytes:
        return hmac.digest(self._key, purpose + data, "sha256")
