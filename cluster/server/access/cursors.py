"""Sealed cursors for the listings of keys that are limited to some queues.

A page ends after a fixed number of records, whichever queues they belong to. So its cursor can be
the id of a task that the key may not see. A sealed cursor cannot be read or forged. It only serves
to ask for the next page.

The key of the seal is made of the hashes of all API keys, which every node has in its
configuration. So each node opens the cursors of the others. A client knows only its own API key.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterable
from hashlib import sha256
from typing import Any

from taskq import commands
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.scope import KeyScope
from taskq.machine.machine import Machine
from taskq.messages.search import CountTasks, ListWaits, SearchTasks

# Listings whose cursors may be of other queues. Those of other listings are names or ids that the
# client has just been shown.
SEALED = frozenset(
    {commands.ListTasks, commands.ListDead, commands.ListFailures, SearchTasks, CountTasks}
) | {ListWaits}
_MARK_SIZE = 16
_DIGEST_SIZE = 32


class Cursors:
    """Seals and opens cursors. `hashes` are those of all API keys, in any order."""

    def __init__(self, hashes: Iterable[str]) -> None:
        self.renew(hashes)

    def renew(self, hashes: Iterable[str]) -> None:
        """The API keys were replaced. Cursors that were given out before are invalid now."""
        self._key = sha256("\n".join(sorted(hashes)).encode()).digest()

    def ask(self, machine: Machine, question: Any, limit: KeyScope) -> Any:
        """As `Machine.ask`. Refused: INVALID_REQUEST."""
        if type(question) not in SEALED:
            return machine.ask(question, limit)
        if question.after is not None:
            place = self.open(question.after)
            if place is None:
                text = "`after` is not a valid cursor. If the API keys changed, start again"
                return refuse(ErrorCode.INVALID_REQUEST, text)
            question = question._replace(after=place)
        page = machine.ask(question, limit)
        if isinstance(page, Refusal):
            return page
        return page if page.after is None else page._replace(after=self.seal(page.after))

    def seal(self, place: bytes) -> bytes:
        """The cursor for a place. The same place gives the same cursor."""
        mark = self._digest(b"mark", place)[:_MARK_SIZE]
        return mark + self._hidden(mark, place)

    def open(self, cursor: bytes) -> bytes | None:
        """The place that a cursor is for, or None if the cursor is invalid."""
        mark = cursor[:_MARK_SIZE]
        place = self._hidden(mark, cursor[_MARK_SIZE:])
        return (
            place if hmac.compare_digest(mark, self._digest(b"mark", place)[:_MARK_SIZE]) else None
        )

    def _hidden(self, mark: bytes, data: bytes) -> bytes:
        """Hides data. The same call with hidden data shows it again."""
        mask = self._digest(b"mask", mark)
        while len(mask) < len(data):
            mask += self._digest(b"more", mask[-_DIGEST_SIZE:])
        return bytes(one ^ other for one, other in zip(data, mask, strict=False))

    def _digest(self, use: bytes, data: bytes) -> bytes:
        return hmac.digest(self._key, use + data, "sha256")
