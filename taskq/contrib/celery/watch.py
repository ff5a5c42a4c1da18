"""Waits for changes of many keys of a map.

One question waits for a hundred keys. The others are looked at now and then, so that a failure far
behind in a large group is seen before those in front have ended.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from itertools import islice

from taskq.contrib.celery.location import Location
from taskq.messages.maps import KEY_COUNT_MAX, GetKeys, Pair

SWEEP_SECONDS = 1.0
# Looks at all keys take a tenth of the time at most.
_SWEEP_FACTOR = 10


class Watch:
    """`keys`: key -> the version up to which its changes are known. The caller removes those that
    it no longer waits for."""

    def __init__(self, location: Location, name: str, keys: Iterable[str]) -> None:
        self.keys = dict.fromkeys(keys, 0)
        self._location = location
        self._name = name
        self._sweep_at = 0.0

    def changes(self, wait: float, seconds: float) -> list[Pair]:
        """Keys that changed since the last call; waits up to `wait` for one. Without a wait it
        looks at all. `seconds`: the deadline of each request after that."""
        began = time.monotonic()
        sweeps = not wait or (len(self.keys) > KEY_COUNT_MAX and began >= self._sweep_at)
        keys = list(self.keys if sweeps else islice(self.keys, KEY_COUNT_MAX))
        changed: list[Pair] = []
        known: dict[str, int] = {}
        while some := keys[len(known) : len(known) + KEY_COUNT_MAX]:
            if sweeps or known:
                wait = 0
            oldest = min(self.keys[key] for key in some)
            question = GetKeys(self._name, some, oldest, int(wait * 1000))
            found = self._location.call(question, seconds, wait=wait)
            changed += (pair for pair in found.pairs if pair.version > self.keys[pair.key])
            known.update(dict.fromkeys(some[: found.looked_at], found.version))
        self.keys.update(known)  # only now: after an error the same changes are found again
        if sweeps:
            self._sweep_at = began + max(SWEEP_SECONDS, _SWEEP_FACTOR * (time.monotonic() - began))
        return changed
