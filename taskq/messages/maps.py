"""Messages of maps: named sets of keys and values, with TTL, conditions and atomic add.

A map exists while it has keys. A limited API key may use the maps whose names match its pattern.
"""

from __future__ import annotations

from typing import Annotated, NamedTuple

from taskq import limits
from taskq.commands import (
    ListLimit,
    RepeatId,
    Stale,
    Wait,
)
from taskq.fields import (
    Int,
    ListOf,
    Maybe,
    Record,
    Text,
)
from taskq.registry import By, Role, Sort, Way, message, route
from taskq.results import (
    NAME,
    NEXT_PAGE,
    U63,
    Count,
    Data,
    Flag,
    MaybeCount,
    MaybeDuration,
)

# Characters of a key: room for two names of 255, and some more.
KEY_SIZE_MAX = 600
# Keys that one question names. A question that waits is kept in memory under each of them.
KEY_COUNT_MAX = 100

MapName = Annotated[str, NAME, "name of the map"]
Key = Annotated[str, Text(KEY_SIZE_MAX, 1), "a key of the map"]
MaybeKey = Annotated[str | None, Maybe(Text(KEY_SIZE_MAX, 1)), NEXT_PAGE]
ChangeId = Annotated[RepeatId, "random; a repeat within 600 s gets the same answer, and no effect"]
IfVersion = Annotated[MaybeCount, "only if the key has this version; 0: if missing; nil: always"]
Signed = Annotated[int, Int(-U63, U63)]


def appended_key(version: int) -> str:
    """The key of a value that was stored without one. Such keys sort as their versions do."""
    return f"{version:019d}"


class Pair(NamedTuple):
    """A key of a map, its value, and the version that its last change gave it."""

    key: Key
    value: Annotated[Data, "what was stored"]
    version: Annotated[Count, "greater than every version and token before it"]


class KeyChanged(NamedTuple):
    """Whether the key was changed, and its version afterwards."""

    changed: Annotated[Flag, "false if the condition did not hold, or nothing was there to delete"]
    version: Annotated[Count, "0 if the key is missing"]


class Added(NamedTuple):
    """The number after the addition."""

    sum: Annotated[Signed, "the value of the key now"]


class FoundKeys(NamedTuple):
    """The keys that exist, in the order asked for."""

    pairs: Annotated[list[Pair], ListOf(Record(Pair), KEY_COUNT_MAX)]
    looked_at: Annotated[Count, "keys examined; if fewer than requested, ask for the rest"]
    version: Annotated[Count, "every later change has a greater version"]
    key_count: Annotated[Count, "keys in the whole map"]


class KeyPage(NamedTuple):
    """Keys in the order of their UTF-8 bytes."""

    pairs: Annotated[list[Pair], ListOf(Record(Pair), limits.LIST_LIMIT_MAX)]
    after: MaybeKey


class MapView(NamedTuple):
    """A map and what it holds."""

    map: MapName
    key_count: Annotated[Count, "keys in the whole map"]
    size: Annotated[Count, "bytes, as they count against the limit"]


class MapPage(NamedTuple):
    """Maps in the order of their names."""

    maps: Annotated[list[MapView], ListOf(Record(MapView), limits.LIST_LIMIT_MAX)]
    after: MaybeKey


class Cleared(NamedTuple):
    """How many keys were deleted."""

    deleted: Annotated[Count, "keys that were deleted"]
    more: Annotated[Flag, "keys are left"]


@route("POST /v1/maps/{map}/keys", "Append a value", key=None)
@route("PUT /v1/maps/{map}/key", "Store a value; `key` is in the body")
@route("PUT /v1/maps/{map}/keys/{key:any}", "Store a value")
@message(
    0x28,
    Sort.COMMAND,
    role=Role.PRODUCER,
    reply=KeyChanged,
    since=2,
    scope=By.FEATURE,
    weight=lambda command: 1 + len(command.value) // 512,  # a large value evicts many small ones
)
class SetKey(NamedTuple):
    """Stores a value under a key, and replaces the key's TTL. Without a key the value is appended:
    its key is its version in 19 digits. `QUEUE_FULL` if maps hold as many bytes as they may."""

    map: MapName
    key: Annotated[MaybeKey, "the key; nil: append"]
    value: Annotated[Data, "at most `result_size_max` bytes"]
    ttl_ms: Annotated[MaybeDuration, "cluster time until the key expires; nil: never"] = None
    if_version: IfVersion = None
    evictable: Annotated[Flag, "true: it may be deleted early if maps are full"] = False
    change_id: ChangeId = None


@route("POST /v1/maps/{map}/add", "Add to the number under a key")
@message(0x29, Sort.COMMAND, role=Role.PRODUCER, reply=Added, since=2, scope=By.FEATURE, weight=1)
class AddToKey(NamedTuple):
    """Adds to the number that a key holds in decimal digits. A missing key counts as 0 and gets
    `ttl_ms`; a key that exists keeps its TTL. `WRONG_STATE` if the value is no number, or if the
    sum would be out of range."""

    map: MapName
    key: Key
    amount: Annotated[Signed, "what is added; may be negative"] = 1
    ttl_ms: Annotated[MaybeDuration, "for a key that is missing; nil: it stays"] = None
    change_id: ChangeId = None


@route("DELETE /v1/maps/{map}/key", "Delete a key; `key` is in the query")
@route("DELETE /v1/maps/{map}/keys/{key:any}", "Delete a key")
@message(
    0x2A, Sort.COMMAND, role=Role.PRODUCER, reply=KeyChanged, since=2, scope=By.FEATURE, weight=1
)
class DeleteKey(NamedTuple):
    """Deletes a key, if it exists."""

    map: MapName
    key: Key
    if_version: IfVersion = None
    change_id: ChangeId = None


@route("DELETE /v1/maps/{map}", "Delete the keys of a map")
@message(
    0x2B,
    Sort.COMMAND,
    role=Role.PRODUCER,
    reply=Cleared,
    since=2,
    scope=By.FEATURE,
    weight=limits.ADVANCE_LIMIT,
)
class ClearMap(NamedTuple):
    """Deletes the keys of a map. Bounded: while the answer says `more`, send it again with a new
    `change_id`."""

    map: MapName
    change_id: ChangeId = None


@route("GET /v1/maps/{map}/key", "Read a key; `key` is in the query", Way.ONE_KEY)
@route("GET /v1/maps/{map}/keys/{key:any}", "Read a key, or wait for it", Way.ONE_KEY)
@route("GET /v1/maps/{map}/values", "Read several keys at one moment")
@message(0x2C, Sort.READ, role=Role.PRODUCER, reply=FoundKeys, scope=By.FEATURE, since=2)
class GetKeys(NamedTuple):
    """The values of keys, all at one moment. With `wait_ms` the answer waits until it has one."""

    map: MapName
    keys: Annotated[list[str], ListOf(Text(KEY_SIZE_MAX, 1), KEY_COUNT_MAX, 1), "keys of the map"]
    newer_than: Annotated[Count, "only keys of a greater version"] = 0
    wait_ms: Annotated[Wait, "how long to wait until there is such a key"] = 0
    stale: Stale = False


@route("GET /v1/maps/{map}/keys", "List keys with their values")
@message(0x2D, Sort.READ, role=Role.PRODUCER, reply=KeyPage, scope=By.FEATURE, listing=True)
class ListKeys(NamedTuple):
    """Keys of a map with their values, in order. With `wait_ms` the answer waits until it has
    one."""

    map: MapName
    prefix: Annotated[str, Text(KEY_SIZE_MAX), "only keys that begin with it"] = ""
    after: Annotated[MaybeKey, "only greater keys"] = None
    limit: ListLimit = 100
    wait_ms: Annotated[Wait, "how long to wait until there is such a key"] = 0
    stale: Stale = False


@route("GET /v1/maps", "List maps by name")
@message(0x2E, Sort.READ, role=Role.PRODUCER, reply=MapPage, scope=By.FEATURE, listing=True)
class ListMaps(NamedTuple):
    """Maps in the order of their names."""

    after: MaybeKey = None
    limit: ListLimit = 100
    stale: Stale = False
