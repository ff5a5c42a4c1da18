"""Checks that a leader that is still applying its log does not stop the cluster.

The cluster is *stalled* while all of these conditions hold:

- The elected leader has yet to apply entries from before its term.
- That leader and the healthy members that it is connected to are a majority.
- One of those members could serve. It applies at full speed, and no node has applied more.

The check adds up the stalled time until a leader serves. A new election does not reset the sum, so
members that only pass the lead among themselves fail the check too.
"""

from collections.abc import Callable, Sequence

from chaos.sim.health import SAMPLE_SECS, elected_leader, healthy_followers, is_healthy, raft_of
from chaos.sim.machine import Machine
from chaos.sim.world import World

# The election timeout is one second. A leader waits for half of that before it hands over. Each
# transfer to a member that has just failed takes one more timeout.
STALLED_SECS_MAX = 4.0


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

    def sample(self) -> None:
        """Looks at the cluster. Call this every `SAMPLE_SECS`."""
        leader = elected_leader(self._machines)
        if leader is None:
            return
        raft = raft_of(leader)
        followers = healthy_followers(leader, self._machines)
        has_majority = is_healthy(leader) and len(followers) + 1 >= raft.majority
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

    def _could_serve(self, machine: Machine) -> bool:
        """Returns whether a healthy member would be ready as soon as it was elected."""
        is_up_to_date: bool = raft_of(machine).applied_index >= self._applied_index()
        return is_up_to_date and not machine.apply_secs
