"""How a write to full maps makes room at feature level 2."""

from __future__ import annotations

from taskq.limits import ADVANCE_LIMIT
from taskq.machine.live.state import State
from taskq.machine.maps.memory import Maps


def make_room(state: State, _place: bytes, size: int) -> bool:
    """Evicts pairs one by one until `size` bytes fit. If they never do, it returns False, and what
    it has evicted stays evicted."""
    maps, size_max = state.memory(Maps), state.settings.retention_size_max
    evicted = 0
    while maps.size + size > size_max:
        if size > size_max or evicted == ADVANCE_LIMIT or not maps.evict():
            return False
        evicted += 1
    return True
