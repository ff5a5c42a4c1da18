"""Gives some seeds a small bound on the log that nodes keep for a member that is behind.

The real bound is far larger than the log of a simulation (rule A11 in `cluster/DESIGN.md`). With
the small one, a slow member exceeds it within seconds. This module also counts what follows.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

from chaos.sim.world import World
from cluster.replication.core import Core
from cluster.replication.log import checkpoint, size_samples
from cluster.replication.raft.progress import Progress, Stage
from cluster.replication.snapshots.messages import Why

SMALL_BOUND_CHANCE = 0.5
SMALL_BOUND_SIZE = 4_000
# A node measures its log by samples, which are otherwise further apart than a whole simulated log.
SAMPLE_SIZE = 500


def has_small_bound(world: World) -> bool:
    """Returns whether the nodes of this seed have the small bound."""
    return world.generator("log bound").random() < SMALL_BOUND_CHANCE


@contextmanager
def small_log_bound(world: World) -> Iterator[None]:
    """Sets the bound of this seed, and counts the events that depend on it."""
    with ExitStack() as stack:
        if has_small_bound(world):
            world.counts["small log bound"] += 1
            stack.enter_context(patch.object(checkpoint, "KEPT_SIZE_MIN", SMALL_BOUND_SIZE))
            stack.enter_context(patch.object(checkpoint, "KEPT_STATE_FACTOR", 0))
            stack.enter_context(patch.object(size_samples, "MARK_SIZE", SAMPLE_SIZE))
        _count_overruns(stack, world)
        _count_requested_snapshots(stack, world)
        yield


def _count_overruns(stack: ExitStack, world: World) -> None:
    """Counts the checkpoints at which the bound, and not a member, decides what is kept."""
    needed_index = Core._needed_index

    def counting_needed_index(core: Core) -> int | None:
        index = needed_index(core)
        is_dropping = index is not None and index > core.raft.journal.first_index + 1
        if is_dropping and index == core._first_index_within_bound():
            world.counts["log bound passed"] += 1
        return index

    stack.enter_context(patch.object(Core, "_needed_index", counting_needed_index))


def _count_requested_snapshots(stack: ExitStack, world: World) -> None:
    """Counts the requests that a leader grants, and the snapshots that are then installed.

    The patches go on `Core`, because the classes of a compiled build cannot be changed.
    """
    on_snapshot_wanted = Core._on_snapshot_wanted
    on_snapshot_failed = Core._on_snapshot_failed
    resume_entries = Core._resume_entries
    # For each member that is receiving a requested snapshot: its leader's view of it.
    receivers: dict[str, Progress] = {}

    def counting_wanted(core: Core, peer_id: str) -> None:
        peer = _progress_of(core, peer_id)
        stage_before = None if peer is None else peer.stage
        on_snapshot_wanted(core, peer_id)
        if peer is not None and peer.stage is not stage_before and peer.stage is Stage.SNAPSHOT:
            receivers[peer_id] = peer
            world.note("snapshot requested", peer_id)

    def counting_failed(core: Core, peer_id: str, why: Why, applied: int) -> None:
        receivers.pop(peer_id, None)
        on_snapshot_failed(core, peer_id, why, applied)

    def counting_resumed(core: Core, peer_id: str, index: int) -> None:
        peer = receivers.pop(peer_id, None)
        if peer is not None and peer is _progress_of(core, peer_id):
            world.note("requested snapshot installed", peer_id, f"{index}, stored {peer.match}")
            if peer.match > index:
                world.counts["snapshot below acknowledged entries"] += 1
        resume_entries(core, peer_id, index)

    stack.enter_context(patch.object(Core, "_on_snapshot_wanted", counting_wanted))
    stack.enter_context(patch.object(Core, "_on_snapshot_failed", counting_failed))
    stack.enter_context(patch.object(Core, "_resume_entries", counting_resumed))


def _progress_of(core: Core, peer_id: str) -> Progress | None:
    """Returns a leader's view of a peer, or None if `core` does not lead that peer."""
    leading = core.consensus.leading
    return None if leading is None else leading.peers.get(peer_id)
