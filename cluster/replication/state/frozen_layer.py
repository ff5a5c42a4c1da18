"""Holds the buffered state changes that `Overlay` hands over to be written in one batch."""

from collections import ChainMap
from itertools import chain
from typing import Any


class FrozenLayer(ChainMap[bytes, bytes | None]):
    """A combined view of dictionaries with disjoint keys. A value of None marks a deleted key.

    Merging the dictionaries instead would block the event loop for milliseconds.
    """

    def items(self) -> Any:
        """Returns an iterator over all keys and values.

        It is faster than `ChainMap.items`, which searches all dictionaries for each key.
        """
        return chain.from_iterable(part.items() for part in self.maps)
