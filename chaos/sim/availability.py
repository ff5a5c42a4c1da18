"""Checks that a leader that is still applying its log does not stop the cluster.

The cluster is *stalled* while all of these conditions hold:

- The elected leader has yet to apply entries from before its term.
- That leader and the healthy members that it is connected to are a majority.
- One of those members could serve. It applies at full speed, and no node has applied more.

The check adds up the stalled time until a leader serves. A new election does not reset the sum, so
members that only pass the lead among themselves fail the check too.
"""

from collections.abc import Callable, Sequence
from typing import Any

from chaos.sim.machine import Machine
from chaos.sim.world import World

# The election timeout is one second. A leader waits for half of that before it hands over. Each
# transfer to a member that has just failed takes one more timeout.
STALLED_SECS_MAX = 4.0
SAMPLE_SECS = 0.1


class AvailabilityCheck:
    """Samples the cluster, and reports a violation if it is stalled for too long.

    `applied_index` returns the highest index that any node has applied.
    """

    def __init__(
        self, world: World, machines: Sequence[Machine], applied_index: Callable[[], int]
    ) -> None:
        self._world = world
        self._machines = machines
        self._applied_index = applied_index
        self._stalled_secs = 0.0

    def start(self) -> None:
        """Schedules the first sample."""
        self._world.after(SAMPLE_SECS, self._sample)

    def _sample(self) -> None:
        self._world.after(SAMPLE_SECS, self._sample)
        leader = self._elected_leader()
        if leader is None:
            return
        raft = _raft_of(leader)
        followers = self._healthy_followers(leader)
        has_majority = _is_healthy(leader) and len(followers) + 1 >= raft.majority
        if raft.is_leader or not has_majority:
            self._stalled_secs = 0.0
            return
        unapplied_count = raft.noop_index - 1 - raft.applied_index
        ready_names = [follower.name for follower in followers if self._could_serve(follower)]
        if unapplied_count <= 0 or not ready_names:
            return
        if not self._stalled_secs:
            self._world.counts["leader still applying"] += 1
        self._stalled_secs += SAMPLE_SECS
        if self._stalled_secs > STALLED_SECS_MAX:
            self._world.violate(
                f"no leader has served for {STALLED_SECS_MAX:g} s: {leader.name} is still applying"
                f" {unapplied_count} entries, and {ready_names[0]} could serve"
            )

    def _elected_leader(self) -> Machine | None:
        """Returns the running leader with the highest term, whether or not it is ready."""
        leaders = [
            machine
            for machine in self._machines
            if _is_running(machine) and _core_of(machine).driver.consensus.leads
        ]
        return max(leaders, key=lambda machine: _raft_of(machine).term, default=None)

    def _healthy_followers(self, leader: Machine) -> list[Machine]:
        """Returns the healthy voting members that follow `leader` over intact wires."""
        return [
            machine
            for machine in self._machines
            if machine.name in _raft_of(leader).others
            and _is_healthy(machine)
            and _raft_of(machine).leader == leader.name
            and _is_wire_intact(leader, machine)
            and _is_wire_intact(machine, leader)
        ]

    def _could_serve(self, machine: Machine) -> bool:
        """Returns whether a healthy member would be ready as soon as it was elected."""
        is_up_to_date: bool = _raft_of(machine).applied_index >= self._applied_index()
        return is_up_to_date and not machine.apply_secs


def _core_of(machine: Machine) -> Any:
    """Returns the machine's open node, or None."""
    return None if machine.process is None else machine.process.core


def _raft_of(machine: Machine) -> Any:
    """Returns the `Raft` of a machine whose node is open."""
    return _core_of(machine).raft


def _is_running(machine: Machine) -> bool:
    """Returns whether the machine's node is open, and is neither stopped nor paused."""
    process = machine.process
    if process is None or process.core is None:
        return False
    return not process.core.driver.stopped and not process.loop.paused


def _is_healthy(machine: Machine) -> bool:
    """Returns whether the node runs, may vote and has an intact disk. It may apply slowly."""
    if not _is_running(machine):
        return False
    disk = machine.disk
    if disk.failing or disk.slow > 1.0 or disk.room is not None:
        return False
    raft = _raft_of(machine)
    return bool(raft.applies and raft.is_member and not raft.loss)


def _is_wire_intact(source: Machine, target: Machine) -> bool:
    """Returns whether bytes get from `source` to `target` at the usual speed."""
    wire = source.fabric.wire(source.name, target.name)
    return not wire.cut and not wire.rate and wire.slow == 1.0
