"""What maps add to the machine, and the check of their records."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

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


def _by_map(_state: State, message: Any, scope: KeyScope) -> Refusal | None:
    if scope.covers(message.map):
        return None
    text = f"the key is limited to {scope.pattern}, which does not include the map {message.map}"
    return refuse(ErrorCode.PERMISSION_DENIED, text)


class _MapTally(Tally):
    """Checks the records of maps. Each sum is what the pairs ask for, less what is there."""

    def __init__(self) -> None:
        self._total = self._counts = self._sizes = self._ends = self._deadlines = 0
        self._large_total = 0

    def take(self, key: bytes, record: bytes) -> None:
        """The next record."""
        if key.startswith(PAIR) and not record:
            self._ends -= hash(key)
        elif key.startswith(PAIR):
            self._take_pair(key, StoredPair(*unpack(record)))
        elif key == HEAD:
            small_size, _, _, *large_fields = unpack(record)
            self._total -= small_size
            self._large_total -= large_fields[0] if large_fields else 0
        elif key.startswith(HEAD):
            count, size = unpack(record)
            self._ends += hash(PAIR + key[1:] + END)
            self._counts -= hash(key[1:]) * count
            self._sizes -= hash(key[1:]) * size
        else:
            self._deadlines -= hash(key + record)

    def _take_pair(self, place: bytes, pair: StoredPair) -> None:
        size = size_of(place, pair.value)
        if pair.is_large:
            self._large_total += size
        else:
            self._total += size
        if name := name_in(place):
            self._counts += hash(name)
            self._sizes += hash(name) * size
        if pair.deadline:
            key = pair.due_family + u64(pair.deadline) + u64(pair.version)
            self._deadlines += hash(key + pack(place, size))

    def mistakes(self) -> Iterator[str]:
        """What does not add up."""
        if self._total or self._large_total or self._counts or self._sizes or self._ends:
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
        **dict.fromkeys((SetKey, AddToKey, DeleteKey, ClearMap, GetKeys, ListKeys), _by_map),
        ListMaps: lambda _state, _message, _scope: None,  # the answer leaves the others out
    },
    memory=Maps,
    awaited={GetKeys: awaited, ListKeys: awaited},
    growing=(SetKey, AddToKey),
    next_due=lambda state: (state.memory(Maps).next_deadline(), NEVER),
    # Half of an entry's work at most: a wave of TTLs must not hold back tasks that are due.
    advance=lambda state, limit: state.memory(Maps).expire(state.elapsed, (limit + 1) // 2),
    settle=lambda state: state.memory(Maps).save(),
    families=(PAIR, HEAD, DUE, DUE_EVICTABLE, DUE_LARGE, DUE_LARGE_EVICTABLE),
    tally=_MapTally,
)
