"""The count of one chord: a map with a key for each member that has ended.

    added                  members that joined later (`add_to_chord`)
    closer                 the member that sends the body
    part <index> <id>      state and result of a member
    size                   members, and the seed of the ids of the body's messages

A member that runs twice has one key, so it counts once. If the closer dies, its next run is the
closer again, and sends the body under the same ids: the body is neither lost nor doubled.
"""

from __future__ import annotations

from typing import NamedTuple

from taskq.client.identifier import new_task_id
from taskq.contrib.celery.location import Location
from taskq.messages.maps import GetKeys

_PART = "part "
_SEED_SIZE = 16


class Complete(NamedTuple):
    """All members have ended. `parts` are in the header's order."""

    parts: list[bytes]
    seed: bytes


class Chord:
    """See the module. `ttl`: of each key. `seconds`: the deadline of each request."""

    def __init__(self, location: Location, group: str, ttl: float | None, seconds: float) -> None:
        self._client = location.client
        self._map = location.map(f"chord.{group}")
        self._ttl = ttl
        self._seconds = seconds

    async def set_size(self, size: int) -> None:
        """Celery tells it before it sends the last member."""
        known = await self._map.get("size", timeout=self._seconds)
        seed = new_task_id() if known is None else known[:_SEED_SIZE]
        await self._set("size", seed + b"%d" % size)

    async def add_member(self) -> None:
        """One more member has to end."""
        await self._map.add("added", ttl=self._ttl, timeout=self._seconds)

    async def end_member(self, index: int | None, task_id: str, part: bytes) -> Complete | None:
        """Counts a member. Returns the whole if this member is to send the body."""
        member = f"{_PART}{'last' if index is None else format(index, '010')} {task_id}"
        await self._set(member, part, if_version=0)
        question = GetKeys(self._map.name, ["size", "added", "closer"])
        found = await self._client.send(question, self._seconds)
        known = {pair.key: pair.value for pair in found.pairs}
        if "size" not in known:
            return None
        size = int(known["size"][_SEED_SIZE:]) + int(known.get("added", 0))
        if found.key_count - len(known) < size:
            return None
        await self._set("closer", member.encode(), if_version=0)
        values = {pair.key: pair.value async for pair in self._map.pairs(timeout=self._seconds)}
        parts = [value for key, value in values.items() if key.startswith(_PART)]
        if values.get("closer") != member.encode():
            return None
        if len(parts) < size:  # another closer was faster, and has cleared the map
            await self._map.delete("closer", timeout=self._seconds)
            return None
        return Complete(parts, known["size"][:_SEED_SIZE])

    async def forget(self) -> None:
        """The body was sent, or has failed."""
        await self._map.clear(timeout=self._seconds)

    async def _set(self, key: str, value: bytes, if_version: int | None = None) -> None:
        await self._map.set(
            key, value, ttl=self._ttl, if_version=if_version, timeout=self._seconds, retry_full=True
        )
