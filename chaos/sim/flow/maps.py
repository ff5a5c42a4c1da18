"""Simulates the clients of a map, and checks their replies.

Each increment must count once, and each version must have only one successor. A read must see all
writes that were acknowledged before it.
"""

import random
from collections import defaultdict

from chaos.sim.caller import Caller
from chaos.sim.world import World
from taskq.messages.maps import AddToKey, GetKeys, Pair, SetKey

MAP = "shared"
# Each addition to a counter has a hexadecimal digit of its own, which shows how often it counted.
DIGIT_COUNT = 15


class MapUsers:
    """What all clients of the map have heard."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._additions = 0
        self._seen: dict[int, int] = defaultdict(int)  # by counter: the digits known to be set
        self._replaced: set[int] = set()  # versions
        self._version = 0  # the newest acknowledged

    async def add(self, caller: Caller, chance: random.Random) -> None:
        """Adds to a counter, and sometimes repeats it."""
        counter, digit = divmod(self._additions, DIGIT_COUNT)
        self._additions += 1
        request = AddToKey(MAP, f"counter-{counter}", 16**digit, change_id=chance.randbytes(16))
        wanted = self._seen[counter] | request.amount
        for _ in range(chance.choice((1, 1, 2))):
            added = await caller.attempt(request)
            if added is None:
                return
            if set(f"{added.sum:x}") - {"0", "1"} or added.sum & wanted != wanted:
                self._world.violate(f"map: {request.key} is {added.sum:x} after {wanted:x}")
            self._seen[counter] |= added.sum

    async def swap(self, caller: Caller, chance: random.Random) -> None:
        """Reads a key, and a little later replaces it if nobody else has."""
        acknowledged = self._version
        found = await caller.attempt(GetKeys(MAP, ["lock"]))
        if found is None:
            return
        version = Pair(*found.pairs[0]).version if found.pairs else 0
        if version < acknowledged:
            self._world.violate(f"map: version {version} was read after {acknowledged}")
        # Keys that come and expire must do so alike on all nodes.
        await caller.attempt(SetKey(MAP, None, b"passing", ttl_ms=1_500))
        for _ in range(chance.choice((1, 2))):  # the second comes too late
            swap = SetKey(MAP, "lock", b"", if_version=version, change_id=chance.randbytes(16))
            swapped = await caller.attempt(swap)
            if swapped is not None and swapped.changed:
                if version in self._replaced:
                    self._world.violate(f"map: version {version} was replaced twice")
                self._replaced.add(version)
                self._version = max(self._version, swapped.version)
