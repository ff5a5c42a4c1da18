"""Defines the messages of maps, the small key-value stores that the cluster keeps.

Maps support expiry (TTL), conditional writes and atomic addition. A map exists for as long as it
has keys. An API key that is limited to a queue pattern may use only the maps whose names match that
pattern.

`@message` registers a request under its wire code, and `@route` adds a REST endpoint
(`taskq/registry.py`). The string in an annotation describes the field in the generated references.
"""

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

# The maximum characters in a key. This is enough to combine two names of 255 characters.
KEY_SIZE_MAX = 600
# The maximum number of keys in one query. A waiting query uses memory for each of its keys.
KEY_COUNT_MAX = 100
# Storing a value costs one extra unit of work (`weight`) per this many bytes, because making space
# for a large value may evict many small values.
_SIZE_PER_WEIGHT = 512

MapName = Annotated[str, NAME, "name of the map"]
Key = Annotated[str, Text(KEY_SIZE_MAX, 1), "a key of the map"]
MaybeKey = Annotated[str | None, Maybe(Text(KEY_SIZE_MAX, 1)), NEXT_PAGE]
ChangeId = Annotated[RepeatId, "a random id; a retry within 600 s only returns the first reply"]
IfVersion = Annotated[
    MaybeCount, "the version that the key must have; 0: the key must not exist; nil: no condition"
]
Signed = Annotated[int, Int(-U63, U63)]


def appended_key(version: int) -> str:
    """Returns the key that the cluster generates for a value that is stored without a key.

    Every change has a version number. Zero padding makes the generated keys sort by version.
    """
    return f"{version:019d}"


class Pair(NamedTuple):
    """A key of a map, with its value and the version of its last change."""

    key: Key
    value: Annotated[Data, "the stored value"]
    version: Annotated[Count, "greater than all earlier versions and lease tokens"]


class KeyChanged(NamedTuple):
    """Whether the key was changed, and its version afterwards."""

    changed: Annotated[Flag, "false if the condition did not hold, or nothing was there to delete"]
    version: Annotated[Count, "0 if the key is missing"]


class Added(NamedTuple):
    """The number after the addition."""

    sum: Annotated[Signed, "the value of the key now"]


class FoundKeys(NamedTuple):
    """The requested keys that exist, in the order of the request."""

    pairs: Annotated[list[Pair], ListOf(Record(Pair), KEY_COUNT_MAX)]
    looked_at: Annotated[Count, "keys examined; if fewer than requested, ask for the rest"]
    version: Annotated[Count, "every later change has a greater version"]
    key_count: Annotated[Count, "keys in the whole map"]


class KeyPage(NamedTuple):
    """A page of keys, ordered by their UTF-8 bytes."""

    pairs: Annotated[list[Pair], ListOf(Record(Pair), limits.LIST_LIMIT_MAX)]
    after: MaybeKey


class MapView(NamedTuple):
    """The name and size of a map."""

    map: MapName
    key_count: Annotated[Count, "keys in the whole map"]
    size: Annotated[Count, "bytes, as they count against the limit"]


class MapPage(NamedTuple):
    """A page of maps, ordered by name."""

    maps: Annotated[list[MapView], ListOf(Record(MapView), limits.LIST_LIMIT_MAX)]
    after: MaybeKey


class Cleared(NamedTuple):
    """How many keys were deleted."""

    deleted: Annotated[Count, "keys that were deleted"]
    more: Annotated[Flag, "true: the map still has keys"]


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
    weight=lambda command: 1 + len(command.value) // _SIZE_PER_WEIGHT,
)
class SetKey(NamedTuple):
    """Stores a value under a key, and replaces the key's TTL.

    If `key` is nil, the value is appended, and its version in 19 digits becomes its key. The
    request is refused with `QUEUE_FULL` if the storage for maps is full.
    """

    map: MapName
    key: Annotated[MaybeKey, "the key; nil: append"]
    value: Annotated[Data, "at most `result_size_max` bytes"]
    ttl_ms: Annotated[MaybeDuration, "cluster time until the key expires; nil: never"] = None
    if_version: IfVersion = None
    evictable: Annotated[Flag, "true: the key may be deleted early if map storage is full"] = False
    change_id: ChangeId = None


@route("POST /v1/maps/{map}/add", "Add to the number under a key")
@message(0x29, Sort.COMMAND, role=Role.PRODUCER, reply=Added, since=2, scope=By.FEATURE, weight=1)
class AddToKey(NamedTuple):
    """Atomically adds to a value that is stored as decimal digits.

    A missing key starts at 0 and gets `ttl_ms`. An existing key keeps its TTL. The request is
    refused with `WRONG_STATE` if the value is not a number, or if the sum would be out of range.
    """

    map: MapName
    key: Key
    amount: Annotated[Signed, "the number to add; may be negative"] = 1
    ttl_ms: Annotated[MaybeDuration, "the TTL if the key is created; nil: it never expires"] = None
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
    """Deletes a batch of a map's keys.

    While the reply has `more` set, send the request again with a new `change_id`.
    """

    map: MapName
    change_id: ChangeId = None


@route("GET /v1/maps/{map}/key", "Read a key; `key` is in the query", Way.ONE_KEY)
@route("GET /v1/maps/{map}/keys/{key:any}", "Read a key, or wait for it", Way.ONE_KEY)
@route("GET /v1/maps/{map}/values", "Read several keys at one moment")
@message(0x2C, Sort.READ, role=Role.PRODUCER, reply=FoundKeys, scope=By.FEATURE, since=2)
class GetKeys(NamedTuple):
    """Reads several keys atomically, waiting up to `wait_ms` until at least one is found."""

    map: MapName
    keys: Annotated[list[str], ListOf(Text(KEY_SIZE_MAX, 1), KEY_COUNT_MAX, 1), "keys of the map"]
    newer_than: Annotated[Count, "only keys of a greater version"] = 0
    wait_ms: Annotated[Wait, "how long to wait until there is such a key"] = 0
    stale: Stale = False


@route("GET /v1/maps/{map}/keys", "List keys with their values")
@message(0x2D, Sort.READ, role=Role.PRODUCER, reply=KeyPage, scope=By.FEATURE, listing=True)
class ListKeys(NamedTuple):
    """Lists keys and values in order, waiting up to `wait_ms` until at least one is found."""

    map: MapName
    prefix: Annotated[str, Text(KEY_SIZE_MAX), "only keys with this prefix"] = ""
    after: Annotated[MaybeKey, "only keys that sort after this key"] = None
    limit: ListLimit = 100
    wait_ms: Annotated[Wait, "how long to wait until there is such a key"] = 0
    stale: Stale = False


@route("GET /v1/maps", "List maps by name")
@message(0x2E, Sort.READ, role=Role.PRODUCER, reply=MapPage, scope=By.FEATURE, listing=True)
class ListMaps(NamedTuple):
    """Lists maps, ordered by name."""

    after: MaybeKey = None
    limit: ListLimit = 100
    stale: Stale = False
