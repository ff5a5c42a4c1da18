"""`client.maps`: small replicated maps of text keys and byte values (`docs/maps.md`)."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator, Iterable
from typing import Any

from taskq.client.calls.moment import Duration, field_ms, seconds_of
from taskq.client.core import (
    ClientPart,
    Core,
    blocking,
    deadline_of,
    iterating,
    on_loop,
    request,
)
from taskq.client.identifier import new_task_id
from taskq.client.submission import as_bytes
from taskq.limits import LIST_LIMIT_MAX, WAIT_MS_MAX
from taskq.messages.maps import (
    KEY_COUNT_MAX,
    AddToKey,
    ClearMap,
    DeleteKey,
    GetKeys,
    ListKeys,
    ListMaps,
    MapView,
    Pair,
    SetKey,
    appended_key,
)


class AsyncMap(ClientPart):
    """One map, for asyncio code. Each change happens once, even if the client has to repeat it."""

    def __init__(self, client: Core, name: str) -> None:
        super().__init__(client)
        self.name = name

    async def get(
        self, key: str, *, wait: Duration = 0.0, timeout: Duration | None = None
    ) -> bytes | None:
        """The value of a key, or None. If the key is missing, waits up to `wait` for it."""
        pair = await self.pair(key, wait=wait, timeout=timeout)
        return None if pair is None else pair.value

    async def pair(
        self,
        key: str,
        *,
        newer_than: int = 0,
        wait: Duration = 0.0,
        timeout: Duration | None = None,
    ) -> Pair | None:
        """A key with its value and version. None if it is missing, or if its version is not above
        `newer_than`; waits up to `wait` for that to change."""
        found = await self._ask(GetKeys(self.name, [key], newer_than), wait, timeout)
        return found.pairs[0] if found.pairs else None

    async def get_many(
        self, keys: Iterable[str], *, timeout: Duration | None = None
    ) -> dict[str, bytes]:
        """The values of those keys that exist. `timeout` is for each hundred keys."""
        if isinstance(keys, str):
            raise TypeError("keys: must be a list of keys, not a string")
        wanted, start = list(keys), 0
        values: dict[str, bytes] = {}
        while start < len(wanted):
            question = GetKeys(self.name, wanted[start : start + KEY_COUNT_MAX])
            found = await self._client.call(question, timeout)
            values.update((pair.key, pair.value) for pair in found.pairs)
            start += found.looked_at
        return values

    async def set(
        self,
        key: str,
        value: bytes,
        *,
        ttl: Duration | None = None,
        if_version: int | None = None,
        evictable: bool = False,
        timeout: Duration | None = None,
        retry_full: bool = False,
    ) -> int | None:
        """Stores a value and returns its version, or None if the condition did not hold.

        - `ttl`: the key is deleted after this time. Without it the key stays.
        - `if_version`: only if the key has this version; 0: only if it is missing.
        - `evictable`: if maps are full, the key may be deleted before its `ttl` ends.
        - `retry_full`: wait for room within `timeout` instead of raising QueueFull.
        """
        if not isinstance(key, str):
            raise TypeError(f"key: must be a string, not {type(key).__name__}")
        command = SetKey(
            map=self.name,
            key=key,
            value=as_bytes(value, "value"),
            ttl_ms=_ttl_ms(ttl),
            if_version=if_version,
            evictable=evictable,
            change_id=new_task_id(),
        )
        reply = await request(self._client, command, timeout, retry_full=retry_full)
        return int(reply.version) if reply.changed else None

    async def append(
        self, value: bytes, *, ttl: Duration | None = None, timeout: Duration | None = None
    ) -> str:
        """Stores a value under a new key, which sorts after all that were appended before.
        Returns the key."""
        command = SetKey(
            self.name, None, as_bytes(value, "value"), _ttl_ms(ttl), change_id=new_task_id()
        )
        return appended_key((await self._client.call(command, timeout)).version)

    async def add(
        self,
        key: str,
        amount: int = 1,
        *,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Adds to a counter and returns the sum. A missing key counts as 0 and gets `ttl`; a key
        that exists keeps its TTL. Raises RequestRefused (`WRONG_STATE`) if it holds no number."""
        command = AddToKey(self.name, key, amount, _ttl_ms(ttl), new_task_id())
        return int((await self._client.call(command, timeout)).sum)

    async def delete(
        self, key: str, *, if_version: int | None = None, timeout: Duration | None = None
    ) -> bool:
        """Deletes a key, with `if_version` only if it has that version. Returns whether it did."""
        command = DeleteKey(self.name, key, if_version, new_task_id())
        return bool((await self._client.call(command, timeout)).changed)

    async def pairs(
        self,
        *,
        prefix: str = "",
        after: str | None = None,
        wait: Duration = 0.0,
        timeout: Duration | None = None,
    ) -> AsyncIterator[Pair]:
        """The keys that begin with `prefix` and are greater than `after`, in order, with values
        and versions. If there is none, waits up to `wait` for one. `timeout` is for each page."""
        while True:
            question = ListKeys(self.name, prefix, after, LIST_LIMIT_MAX)
            page = await self._ask(question, wait, timeout)
            for pair in page.pairs:
                wait = 0.0
                yield pair
            if (after := page.after) is None:
                return

    async def clear(
        self, *, up_to_version: int | None = None, timeout: Duration | None = None
    ) -> int:
        """Deletes all keys and returns how many there were. With `up_to_version`, keys of a greater
        version stay. `timeout` is for each thousand."""
        if up_to_version is not None:
            return await on_loop(
                self._client,
                lambda own: AsyncMap(own, self.name)._clear_old(up_to_version, timeout),
                deadline_of(self._client, timeout),
            )
        count = 0
        while True:
            cleared = await self._client.call(ClearMap(self.name, new_task_id()), timeout)
            count += int(cleared.deleted)
            if not cleared.more:
                return count

    async def _clear_old(self, version: int, timeout: Duration | None) -> int:
        count, after = 0, None
        while True:
            page = await self._client.call(ListKeys(self.name, "", after, LIST_LIMIT_MAX), timeout)
            deletes = [
                self.delete(pair.key, if_version=pair.version, timeout=timeout)
                for pair in page.pairs
                if pair.version <= version
            ]
            count += sum(await asyncio.gather(*deletes))
            if (after := page.after) is None:
                return count

    async def _ask(
        self, question: GetKeys | ListKeys, wait: Duration, timeout: Duration | None
    ) -> Any:
        """Asks as often as a wait needs that is longer than a node allows."""
        rest = seconds_of(wait, "wait")
        deadline = time.monotonic() + rest
        while True:
            wait_ms = min(math.ceil(rest * 1000), WAIT_MS_MAX)
            waiting = question._replace(wait_ms=wait_ms)
            reply = await request(self._client, waiting, timeout, wait=wait_ms / 1000)
            if reply.pairs or wait_ms < WAIT_MS_MAX or getattr(reply, "after", None):
                return reply
            rest = max(0.0, deadline - time.monotonic())


class AsyncMaps(ClientPart):
    """The maps of a cluster, for asyncio code. `maps[name]` is one of them; that sends nothing."""

    __iter__ = None  # otherwise Python would ask for the maps 0, 1, 2 ... without end

    def __getitem__(self, name: str) -> AsyncMap:
        return AsyncMap(self._client, name)

    async def list(self) -> list[MapView]:
        """All maps by name, each with the count and the bytes of its keys."""
        return [view async for page in self._client.pages(ListMaps()) for view in page]


class Map:
    """One map. Each change happens once, even if the client has to repeat it."""

    def __init__(self, core: AsyncMap) -> None:
        self.core = core
        self.name = core.name

    get = blocking(AsyncMap.get)
    pair = blocking(AsyncMap.pair)
    get_many = blocking(AsyncMap.get_many)
    set = blocking(AsyncMap.set)
    append = blocking(AsyncMap.append)
    add = blocking(AsyncMap.add)
    delete = blocking(AsyncMap.delete)
    pairs = iterating(AsyncMap.pairs)
    clear = blocking(AsyncMap.clear)


class Maps:
    """The maps of a cluster. `maps[name]` is one of them; that sends nothing."""

    __iter__ = None  # see `AsyncMaps`

    def __init__(self, core: AsyncMaps) -> None:
        self.core = core

    def __getitem__(self, name: str) -> Map:
        return Map(self.core[name])

    list = blocking(AsyncMaps.list)


def _ttl_ms(ttl: Duration | None) -> int | None:
    return field_ms(ttl, "ttl", SetKey)
