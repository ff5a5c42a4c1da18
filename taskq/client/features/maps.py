"""Implements `client.maps`, the small replicated key-value maps (see `docs/guides/maps.md`).

Keys are strings, and values are bytes. Each key also has a version, which increases when the key is
written. Every change carries a unique id, so the cluster applies the change only once even if the
client retries the request. These ids have the format of task ids, and come from `new_task_id`.
"""

import asyncio
import builtins
import math
import time
from collections.abc import AsyncIterator, Iterable
from typing import Any

from taskq.client.calls.moment import Duration, field_ms, seconds_of
from taskq.client.core import (
    ClientPart,
    Core,
    blocking,
    iterating,
    on_loop,
    request,
    timeout_seconds,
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
    """One map, for asyncio code. Each change is applied once, even if the client retries it."""

    def __init__(self, client: Core, name: str) -> None:
        super().__init__(client)
        self.name = name

    async def get(
        self, key: str, *, wait: Duration = 0.0, timeout: Duration | None = None
    ) -> bytes | None:
        """Returns the value of a key, or None if the key does not exist.

        - `key`: the key to read.
        - `wait`: how long to wait for a missing key to appear.
        - `timeout`: the time limit for the request, in addition to `wait`.
        """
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
        """Returns a key with its value and version, or None if the key does not exist.

        - `key`: the key to read.
        - `newer_than`: treat the key as missing unless its version is greater than this.
        - `wait`, `timeout`: as in `get`.
        """
        reply = await self._poll(GetKeys(self.name, [key], newer_than), wait, timeout)
        return reply.pairs[0] if reply.pairs else None

    async def get_many(
        self, keys: Iterable[str], *, timeout: Duration | None = None
    ) -> dict[str, bytes]:
        """Returns a dictionary with the values of several keys. Missing keys are left out.

        - `keys`: the keys to read.
        - `timeout`: the time limit for each batch of 100 keys.
        """
        if isinstance(keys, str):
            raise TypeError("keys: must be a list of keys, not a string")
        wanted = list(keys)
        start = 0
        values: dict[str, bytes] = {}
        while start < len(wanted):
            query = GetKeys(self.name, wanted[start : start + KEY_COUNT_MAX])
            reply = await self._client.call(query, timeout)
            values.update((pair.key, pair.value) for pair in reply.pairs)
            start += reply.looked_at  # The node may have answered only the first few keys.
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
        """Stores a value, and returns its version. Returns None if `if_version` did not match.

        - `key`, `value`: the key and its new value.
        - `ttl`: delete the key after this time. By default it never expires.
        - `if_version`: store the value only if the key has this version. 0 means that the key must
          not exist.
        - `evictable`: allow the cluster to delete the key before its `ttl` ends, if the maps are
          full.
        - `timeout`: overrides the client's timeout.
        - `retry_full`: if the maps are full, retry until `timeout` has passed before raising
          QueueFull.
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
        """Stores `value` under a generated key, and returns that key.

        The key sorts after all keys that were appended before. `ttl` and `timeout` are as in `set`.
        """
        command = SetKey(
            map=self.name,
            key=None,
            value=as_bytes(value, "value"),
            ttl_ms=_ttl_ms(ttl),
            change_id=new_task_id(),
        )
        reply = await self._client.call(command, timeout)
        return appended_key(reply.version)  # The generated key is derived from the version.

    async def add(
        self,
        key: str,
        amount: int = 1,
        *,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Adds to a counter, and returns its new value.

        - `key`: the counter's key. A missing key counts as 0.
        - `amount`: the number to add.
        - `ttl`: the lifetime of the key if it is new. An existing key keeps its TTL.
        - `timeout`: overrides the client's timeout.

        Raises RequestRefused (`WRONG_STATE`) if the key's value is not a number.
        """
        command = AddToKey(self.name, key, amount, _ttl_ms(ttl), new_task_id())
        reply = await self._client.call(command, timeout)
        return int(reply.sum)

    async def delete(
        self, key: str, *, if_version: int | None = None, timeout: Duration | None = None
    ) -> bool:
        """Deletes a key, and returns whether it was deleted.

        - `key`: the key to delete.
        - `if_version`: delete the key only if it has this version.
        - `timeout`: overrides the client's timeout.
        """
        command = DeleteKey(self.name, key, if_version, new_task_id())
        reply = await self._client.call(command, timeout)
        return bool(reply.changed)

    async def pairs(
        self,
        *,
        prefix: str = "",
        after: str | None = None,
        wait: Duration = 0.0,
        timeout: Duration | None = None,
    ) -> AsyncIterator[Pair]:
        """Yields keys in sorted order, each with its value and version.

        - `prefix`: only keys that begin with this text.
        - `after`: only keys that sort after this key.
        - `wait`: if no key matches, how long to wait for the first.
        - `timeout`: the time limit for each page.
        """
        while True:
            query = ListKeys(self.name, prefix, after, LIST_LIMIT_MAX)
            page = await self._poll(query, wait, timeout)
            for pair in page.pairs:
                wait = 0.0  # Wait only for the first key.
                yield pair
            after = page.after
            if after is None:
                return

    async def clear(
        self, *, up_to_version: int | None = None, timeout: Duration | None = None
    ) -> int:
        """Deletes all keys, and returns their number.

        - `up_to_version`: keep the keys whose version is greater than this.
        - `timeout`: the time limit for each batch of 1,000 keys.
        """
        if up_to_version is not None:
            # `_clear_old` uses asyncio, so it must run on the client's event loop.
            return await on_loop(
                self._client,
                lambda core: AsyncMap(core, self.name)._clear_old(up_to_version, timeout),
                timeout_seconds(self._client, timeout),
            )
        count = 0
        while True:
            cleared = await self._client.call(ClearMap(self.name, new_task_id()), timeout)
            count += int(cleared.deleted)
            if not cleared.more:
                return count

    async def _clear_old(self, version: int, timeout: Duration | None) -> int:
        """Deletes the keys whose version is at most `version`, and returns their number."""
        count = 0
        after = None
        while True:
            page = await self._client.call(ListKeys(self.name, "", after, LIST_LIMIT_MAX), timeout)
            deletes = [
                self.delete(pair.key, if_version=pair.version, timeout=timeout)
                for pair in page.pairs
                if pair.version <= version
            ]
            count += sum(await asyncio.gather(*deletes))
            after = page.after
            if after is None:
                return count

    async def _poll(
        self, query: GetKeys | ListKeys, wait: Duration, timeout: Duration | None
    ) -> Any:
        """Sends a query that waits for keys, and returns the reply.

        A node limits how long one request may wait, so a longer `wait` takes several requests.
        """
        seconds_left = seconds_of(wait, "wait")
        deadline = time.monotonic() + seconds_left
        while True:
            wait_ms = min(math.ceil(seconds_left * 1000), WAIT_MS_MAX)
            poll = query._replace(wait_ms=wait_ms)
            reply = await request(self._client, poll, timeout, wait=wait_ms / 1000)
            # If `wait_ms` was not capped, this request has covered all of the remaining wait.
            wait_is_over = wait_ms < WAIT_MS_MAX
            # An empty page of a listing may still have a cursor, at which the caller must continue.
            next_cursor = getattr(reply, "after", None)
            if reply.pairs or wait_is_over or next_cursor:
                return reply
            seconds_left = max(0.0, deadline - time.monotonic())


class AsyncMaps(ClientPart):
    """The maps of a cluster, for asyncio code. `maps[name]` returns a map without a request."""

    # Without this, a `for` loop would call `__getitem__` with 0, 1, 2 and so on forever.
    __iter__ = None

    def __getitem__(self, name: str) -> AsyncMap:
        return AsyncMap(self._client, name)

    async def list(self) -> builtins.list[MapView]:
        """Returns all maps sorted by name, each with its number of keys and its size in bytes."""
        return [view async for page in self._client.pages(ListMaps()) for view in page]


class Map:
    """One map. Each change is applied once, even if the client retries it."""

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
    """The maps of a cluster. `maps[name]` returns a map without sending a request.

    For example:

        settings = client.maps["settings"]
        settings.set("theme", b"dark", ttl=3600)
        theme = settings.get("theme")
    """

    __iter__ = None  # see `AsyncMaps`

    def __init__(self, core: AsyncMaps) -> None:
        self.core = core

    def __getitem__(self, name: str) -> Map:
        return Map(self.core[name])

    list = blocking(AsyncMaps.list)


def _ttl_ms(ttl: Duration | None) -> int | None:
    return field_ms(ttl, "ttl", SetKey)
