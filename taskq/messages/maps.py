"""Messages of maps: named sets of keys and values, with TTL, conditions and atomic add.

A map exists while it has keys. A limited API key may use the maps whose names match its pattern.
"""

from __future__ import annotations

from typing import Annotated, NamedTuple

from taskq import limits
from taskq.fields import Bytes, Int, ListOf, Maybe, Record, Text
from taskq.registry import Role, Sort, message
from taskq.results import U63, Count, Data, Flag, MaybeCount, QueueName

# Characters of a key: room for two names of 255, and some more.
KEY_SIZE_MAX = 600
# Keys that one question names. A question that waits is kept in memory under each of them.
KEY_COUNT_MAX = 100

Key = Annotated[str, Text(KEY_SIZE_MAX, 1)]
MaybeKey = Annotated[str | None, Maybe(Text(KEY_SIZE_MAX, 1))]
ChangeId = Annotated[bytes | None, Maybe(Bytes(16, 16))]
Number = Annotated[int, Int(-U63, U63)]
Ttl = Annotated[int | None, Maybe(Int(1, limits.DURATION_MS_MAX))]
Wait = Annotated[int, Int(0, limits.WAIT_MS_MAX)]
PageLimit = Annotated[int, Int(1, limits.LIST_LIMIT_MAX)]


def appended_key(version: int) -> str:
    """The key of a value that was stored without one. Such keys sort as their versions do."""
    return f"{version:019d}"


class Pair(NamedTuple):
    """A key of a map, its value, and the version that its last change gave it."""

    key: Key
    value: Data
    version: Count


class KeyChanged(NamedTuple):
    """Whether the key was changed, and its version afterwards."""

    changed: Flag
    version: Count


class Added(NamedTuple):
    """The number after the addition."""

    sum: Number


class FoundKeys(NamedTuple):
    """The keys that exist, in the order asked for."""

    pairs: Annotated[list[Pair], ListOf(Record(Pair), KEY_COUNT_MAX)]
    looked_at: Count
    version: Count
    key_count: Count


class KeyPage(NamedTuple):
    """Keys in the order of their UTF-8 bytes."""

    pairs: Annotated[list[Pair], ListOf(Record(Pair), limits.LIST_LIMIT_MAX)]
    after: MaybeKey


class MapView(NamedTuple):
    """A map and what it holds."""

    map: QueueName
    key_count: Count
    size: Count


class MapPage(NamedTuple):
    """Maps in the order of their names."""

    maps: Annotated[list[MapView], ListOf(Record(MapView), limits.LIST_LIMIT_MAX)]
    after: MaybeKey


class Cleared(NamedTuple):
    """How many keys were deleted."""

    deleted: Count
    more: Flag


@message(0x28, Sort.COMMAND, role=Role.PRODUCER, reply=KeyChanged, since=2)
class SetKey(NamedTuple):
    """Stores a value under a key, and replaces the key's TTL. Without a key the value is appended:
    its key is its version in 19 digits. `QUEUE_FULL` if maps hold as many bytes as they may."""

    map: QueueName
    key: MaybeKey
    value: Data
    ttl_ms: Ttl = None
    if_version: MaybeCount = None
    evictable: Flag = False
    change_id: ChangeId = None


@message(0x29, Sort.COMMAND, role=Role.PRODUCER, reply=Added, since=2)
class AddToKey(NamedTuple):
    """Adds to the number that a key holds in decimal digits. A missing key counts as 0 and gets
    `ttl_ms`; a key that exists keeps its TTL. `WRONG_STATE` if the value is no number, or if the
    sum would be out of range."""

    map: QueueName
    key: Key
    amount: Number = 1
    ttl_ms: Ttl = None
    change_id: ChangeId = None


@message(0x2A, Sort.COMMAND, role=Role.PRODUCER, reply=KeyChanged, since=2)
class DeleteKey(NamedTuple):
    """Deletes a key, if it exists."""

    map: QueueName
    key: Key
    if_version: MaybeCount = None
    change_id: ChangeId = None


@message(0x2B, Sort.COMMAND, role=Role.PRODUCER, reply=Cleared, since=2)
class ClearMap(NamedTuple):
    """Deletes the keys of a map. Bounded: while the answer says `more`, send it again with a new
    `change_id`."""

    map: QueueName
    change_id: ChangeId = None


@message(0x2C, Sort.READ, role=Role.PRODUCER, reply=FoundKeys)
class GetKeys(NamedTuple):
    """The values of keys, all at one moment. With `wait_ms` the answer waits until it has one."""

    map: QueueName
    keys: Annotated[list[str], ListOf(Text(KEY_SIZE_MAX, 1), KEY_COUNT_MAX, 1)]
    newer_than: Count = 0
    wait_ms: Wait = 0
    stale: Flag = False


@message(0x2D, Sort.READ, role=Role.PRODUCER, reply=KeyPage)
class ListKeys(NamedTuple):
    """Keys of a map with their values, in order. With `wait_ms` the answer waits until it has
    one."""

    map: QueueName
    prefix: Annotated[str, Text(KEY_SIZE_MAX)] = ""
    after: MaybeKey = None
    limit: PageLimit = 100
    wait_ms: Wait = 0
    stale: Flag = False


@message(0x2E, Sort.READ, role=Role.PRODUCER, reply=MapPage)
class ListMaps(NamedTuple):
    """Maps in the order of their names."""

    after: MaybeKey = None
    limit: PageLimit = 100
    stale: Flag = False


_KEY = "a key of the map"
_WAIT = "how long the answer may wait for a key"
MEANINGS: dict[str, str] = {
    "map": "the name of a map",
    "change_id": "random; a repeat within 600 s is answered alike and changes nothing",
    "if_version": "only if the key has this version; 0: only if it is missing; nil: always",
    "key_count": "keys in the whole map",
    "SetKey.key": "nil: append",
    "SetKey.value": "at most `result_size_max` bytes",
    "SetKey.ttl_ms": "the key is deleted after this much cluster time; nil: never",
    "SetKey.evictable": "if maps are full, the key may be deleted before its TTL ends",
    "AddToKey.key": _KEY,
    "AddToKey.amount": "what is added; may be negative",
    "AddToKey.ttl_ms": "for a key that is missing; nil: it stays",
    "DeleteKey.key": _KEY,
    "GetKeys.keys": "keys of the map",
    "GetKeys.newer_than": "only keys of a greater version",
    "GetKeys.wait_ms": _WAIT,
    "ListKeys.prefix": "only keys that begin with it",
    "ListKeys.after": "only greater keys",
    "ListKeys.wait_ms": _WAIT,
    "Pair.key": _KEY,
    "Pair.value": "what was stored",
    "Pair.version": "greater than every version and token before it",
    "KeyChanged.changed": "false if the condition did not hold, or nothing was there to delete",
    "KeyChanged.version": "0 if the key is missing",
    "Added.sum": "the value of the key now",
    "FoundKeys.pairs": "keys with their values",
    "FoundKeys.looked_at": "keys that were looked at; if the answer was full, ask for the rest",
    "FoundKeys.version": "every later change has a greater version",
    "KeyPage.pairs": "keys with their values",
    "MapView.size": "bytes, as they count against the limit",
    "MapPage.maps": "the maps of this page",
    "Cleared.deleted": "keys that were deleted",
    "Cleared.more": "keys are left",
}
