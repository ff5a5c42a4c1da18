"""The changes that one write takes to the disk."""

from __future__ import annotations

from collections import ChainMap
from itertools import chain
from typing import Any


class FrozenLayer(ChainMap[bytes, bytes | None]):
    """Dictionaries that have no key in common, as one. Merging them would stop the loop for
    milliseconds."""

    def items(self) -> Any:
        """The pairs, once. `ChainMap` would search all dictionaries for each key."""
        return chain.from_iterable(part.items() for part in self.maps)
