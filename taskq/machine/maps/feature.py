"""What maps add to the machine."""

from __future__ import annotations

from typing import Any

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.feature import Feature, Limit
from taskq.machine.live.state import State
from taskq.machine.maps.changes import add_to_key, clear_map, delete_key, once, set_key
from taskq.machine.maps.memory import DUE, DUE_EVICTABLE, HEAD, PAIR, Maps
from taskq.machine.maps.questions import awaited, get_keys, list_keys, list_maps
from taskq.machine.maps.tally import MapTally
from taskq.machine.records.due import NEVER
from taskq.messages.maps import AddToKey, ClearMap, DeleteKey, GetKeys, ListKeys, ListMaps, SetKey


def _by_map(_state: State, message: Any, limit: Limit) -> Refusal | None:
    if limit.covers(message.map):
        return None
    text = f"the key is limited to {limit.pattern}, which does not include the map {message.map}"
    return refuse(ErrorCode.PERMISSION_DENIED, text)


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
        ListMaps: lambda _state, _message, _limit: None,  # the answer leaves the others out
    },
    memory=Maps,
    awaited={GetKeys: awaited, ListKeys: awaited},
    growing=(SetKey, AddToKey),
    listings=(ListKeys, ListMaps),
    next_due=lambda state: (state.memory(Maps).next_deadline(), NEVER),
    # Half of an entry's work at most: a wave of TTLs must not hold back tasks that are due.
    advance=lambda state, limit: state.memory(Maps).expire(state.elapsed, (limit + 1) // 2),
    settle=lambda state: state.memory(Maps).save(),
    families=(PAIR, HEAD, DUE, DUE_EVICTABLE),
    tally=MapTally,
)
