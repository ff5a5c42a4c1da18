"""Registers maps, the cluster's key-value stores, with the state machine.

This module also checks the stored records of maps for consistency. `memory.py` describes the
records, and `live/feature.py` documents the fields of `Feature`.
"""

from collections.abc import Iterator

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.feature import Feature, Tally
from taskq.machine.live.scope import KeyScope
from taskq.machine.live.state import State
from taskq.machine.maps.changes import add_to_key, clear_map, delete_key, once, set_key
from taskq.machine.maps.memory import (
    DUE,
    DUE_EVICTABLE,
    DUE_LARGE,
    DUE_LARGE_EVICTABLE,
    END,
    HEAD,
    PAIR,
    Maps,
    StoredPair,
    name_in,
    size_of,
)
from taskq.machine.maps.questions import awaited, get_keys, list_keys, list_maps
from taskq.machine.records.due import NEVER
from taskq.machine.records.keys import u64
from taskq.machine.records.record import pack, unpack
from taskq.messages.maps import AddToKey, ClearMap, DeleteKey, GetKeys, ListKeys, ListMaps, SetKey

_MapRequest = SetKey | AddToKey | DeleteKey | ClearMap | GetKeys | ListKeys


def _check_scope(_state: State, message: _MapRequest, scope: KeyScope) -> Refusal | None:
    """Returns a refusal unless the map's name matches the pattern of a limited API key."""
    if scope.covers(message.map):
        return None
    text = f"the key is limited to {scope.pattern}, which does not include the map {message.map}"
    return refuse(ErrorCode.PERMISSION_DENIED, text)


class _MapTally(Tally):
    """Checks that the counters and indexes of maps agree with the stored key-value pairs.

    Each attribute is a balance. One kind of record adds to it, and the corresponding records
    subtract the same amount. All balances end at 0 if the state is consistent. Amounts are weighted
    with hashes, so that errors in different maps do not cancel out.
    """

    def __init__(self) -> None:
        self._small_total = 0  # The sizes of the small pairs, against their stored total.
        self._large_total = 0  # The sizes of the large pairs, against their stored total.
        self._counts = 0  # The pairs of each map, against the map's stored count.
        self._sizes = 0  # The sizes of each map's pairs, against the map's stored size.
        self._ends = 0  # The maps, against their end markers.
        self._deadlines = 0  # The pairs with a TTL, against the indexes of deadlines.

    def take(self, key: bytes, record: bytes) -> None:
        """Adds one stored record to the balances."""
        # An empty record is the marker that follows the last pair of a map.
        if key.startswith(PAIR) and not record:
            self._ends -= hash(key)
        elif key.startswith(PAIR):
            self._take_pair(key, StoredPair(*unpack(record)))
        elif key == HEAD:
            # This record has the totals of all maps. Large pairs are counted separately, and their
            # fields are missing until a large pair has been stored.
            small_size, _, _, *large_fields = unpack(record)
            self._small_total -= small_size
            if large_fields:
                large_size = large_fields[0]
                self._large_total -= large_size
        elif key.startswith(HEAD):
            # This record has the count and size of one map.
            name = key.removeprefix(HEAD)
            count, size = unpack(record)
            self._ends += hash(PAIR + name + END)
            self._counts -= hash(name) * count
            self._sizes -= hash(name) * size
        else:
            # All other records are entries in the indexes of deadlines.
            self._deadlines -= hash(key + record)

    def _take_pair(self, place: bytes, pair: StoredPair) -> None:
        """Adds a pair to the balances. `place` is the pair's storage key."""
        size = size_of(place, pair.value)
        if pair.is_large:
            self._large_total += size
        else:
            self._small_total += size
        name = name_in(place)
        # Stored replies to commands are also pairs. They belong to no map, so the name is empty.
        if name:
            self._counts += hash(name)
            self._sizes += hash(name) * size
        if pair.deadline:
            key = pair.due_family + u64(pair.deadline) + u64(pair.version)
            self._deadlines += hash(key + pack(place, size))

    def mistakes(self) -> Iterator[str]:
        """Yields a message for each inconsistency."""
        if self._small_total or self._large_total or self._counts or self._sizes or self._ends:
            yield "the keys of maps do not match their counts"
        if self._deadlines:
            yield "the TTL deadlines in maps do not match their keys"


MAPS = Feature(
    handlers={
        SetKey: once(set_key),
        AddToKey: once(add_to_key),
        DeleteKey: once(delete_key),
        ClearMap: once(clear_map),
    },
    questions={GetKeys: get_keys, ListKeys: list_keys, ListMaps: list_maps},
    scope_rules={
        **dict.fromkeys((SetKey, AddToKey, DeleteKey, ClearMap, GetKeys, ListKeys), _check_scope),
        ListMaps: lambda _state, _message, _scope: None,  # The handler filters the list.
    },
    memory=Maps,
    awaited={GetKeys: awaited, ListKeys: awaited},
    growing=(SetKey, AddToKey),
    # The result is (cluster time, wall time). Maps have no deadlines in wall time.
    next_due=lambda state: (state.memory(Maps).next_deadline(), NEVER),
    # Use at most half of the allowed work, rounded up, so that expiries cannot delay due tasks.
    advance=lambda state, limit: state.memory(Maps).expire(state.elapsed, (limit + 1) // 2),
    settle=lambda state: state.memory(Maps).save(),
    families=(PAIR, HEAD, DUE, DUE_EVICTABLE, DUE_LARGE, DUE_LARGE_EVICTABLE),
    tally=_MapTally,
)
