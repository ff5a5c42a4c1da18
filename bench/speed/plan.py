"""Specifies the systems that a run of `bench.speed` compares, and the size of its loads."""

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple


class Plan(NamedTuple):
    """The options that all parts share."""

    # The sources of each version of taskq by its name, ours first.
    trees: Mapping[str, Path]
    has_peers: bool
    rounds: int
    # The length of a turn on a cluster, without its warm-up.
    secs: float
    # The factor for backlogs, retention and the numbers of asks and children.
    scale: float

    def scaled(self, count: int) -> int:
        return max(round(count * self.scale), 1)
