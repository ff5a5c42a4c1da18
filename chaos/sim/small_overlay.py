"""Makes half of the seeds write the state by its size, and lets payloads wait in memory.

With the real limits, the load of a simulation is so small that only their age makes a node write
its changes.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

from chaos.sim import volumes
from chaos.sim.world import World
from cluster.replication.state import applier, overlay

SMALL_OVERLAY_SIZE = 12_000
# The waiting tasks of a seed sometimes fit these budgets, and sometimes do not.
BUDGETS = (8_000, 40_000)


@contextmanager
def small_overlay(world: World) -> Iterator[None]:
    """Sets the limits of unwritten changes for this seed, and counts the writes."""
    chance = world.generator("overlay")
    begin_write = applier.Applier.begin_write

    def counting_begin_write(self: applier.Applier) -> Callable[[], None]:
        if self.budgeted_size:
            world.counts["payloads waited in memory"] += 1
        if self.wants_write:
            world.counts["state written for its size"] += 1
        return begin_write(self)

    with ExitStack() as stack:
        if chance.random() < 0.5:
            payload_size = volumes.LIMITS.value_size_min
            stack.enter_context(patch.object(overlay, "LARGE_PAYLOAD_SIZE", payload_size))
            stack.enter_context(patch.object(applier, "OVERLAY_SIZE_MAX", SMALL_OVERLAY_SIZE))
            stack.enter_context(patch.object(applier, "PAYLOAD_BUDGET", chance.choice(BUDGETS)))
            stack.enter_context(patch.object(applier.Applier, "begin_write", counting_begin_write))
        yield
