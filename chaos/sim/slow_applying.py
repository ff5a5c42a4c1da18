"""Makes a node slow at applying entries, as if it had little processor time.

On a slow machine, each entry with commands takes `Machine.apply_secs` of virtual time. The node
spends that time in short slices, and runs its event loop between them. It therefore still stores
entries and answers heartbeats promptly. A no-op or a member list takes no time.
"""

import asyncio
import itertools
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from chaos.sim.world import World
from cluster.replication.raft.raft import REGULAR, Raft

# The time for which one slice of work occupies the event loop.
SLICE_SECS = 0.005
APPLY_METHOD = "_SyncObj__applyLogEntries"


@contextmanager
def slow_applying(world: World) -> Iterator[None]:
    """Patches `Raft`, so that each node applies entries at the speed of its machine."""
    apply_entries = getattr(Raft, APPLY_METHOD)
    # For each node: the index of the entry that it works on, and when that work began.
    work_by_node: dict[str, tuple[int, float]] = {}

    def apply_at_machine_speed(raft: Raft) -> Any:
        loop: Any = asyncio.get_running_loop()
        apply_secs = loop.process.apply_secs
        if not apply_secs or not raft.behind:
            return apply_entries(raft)
        index = raft.applied_index + 1
        work_index, began_at = work_by_node.get(raft.node_id, (0, 0.0))
        if work_index != index:
            began_at = world.now
            work_by_node[raft.node_id] = (index, began_at)
        if world.now < began_at + apply_secs and _has_commands(raft, index):
            loop.occupy(SLICE_SECS)
            return False
        world.counts["entries applied slowly"] += 1
        # This clock gains a second at each reading, so the time is up after the first entry.
        with patch.object(raft, "_clock", itertools.count().__next__):
            return apply_entries(raft)

    with patch.object(Raft, APPLY_METHOD, apply_at_machine_speed):
        yield


def _has_commands(raft: Raft, index: int) -> bool:
    """Returns whether the entry at `index` is a batch of commands."""
    entry, _index, _term = raft.journal.entries(index, 1)[0]
    return entry[:1] == REGULAR
