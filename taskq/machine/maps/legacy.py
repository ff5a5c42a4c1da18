"""Evicts keys from full maps by the older rule of feature level 2.

A cluster follows this rule until an upgrade raises its feature level. The current rule, in
`changes.py`, evicts nothing if the write is going to be refused.
"""

from taskq.limits import ADVANCE_LIMIT
from taskq.machine.live.state import State
from taskq.machine.maps.memory import Maps


def make_room(state: State, _place: bytes, size: int) -> bool:
    """Evicts keys one by one until `size` more bytes fit, and returns whether that succeeded.

    The evicted keys are not restored after a failure.
    """
    maps = state.memory(Maps)
    size_max = state.settings.retention_size_max
    evicted = 0
    while maps.size + size > size_max:
        if size > size_max or evicted == ADVANCE_LIMIT or not maps.evict():
            return False
        evicted += 1
    return True
