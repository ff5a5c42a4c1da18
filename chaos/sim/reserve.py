"""Checks what a cluster does while disks are below their reserve (rules L6 and A7).

- If a healthy, connected majority includes a member with room, submits are soon accepted.
- The lead does not circle.
- If no member has room, one of them leads, and the queues drain.
"""

from collections.abc import Callable, Mapping, Sequence

from chaos.sim.health import (
    SAMPLE_SECS,
    Calm,
    elected_leader,
    healthy_followers,
    is_healthy,
    raft_of,
)
from chaos.sim.machine import Machine
from chaos.sim.world import World

REFUSED_SECS_MAX = 3.0
# After a fault, the members have this long to look at their disks and to settle on a leader.
SETTLE_SECS = 5.0
# A hunt or the operator may still ask for a transfer after that.
LATE_LEADERS_MAX = 2
LEADERLESS_SECS_MAX = 3.0
# Workers pause, stall and drop tasks on purpose, so ending a task can take them seconds.
UNDRAINED_SECS_MAX = 10.0
UNFINISHED_STATES = ("scheduled", "ready", "retrying", "leased")


class ReserveCheck:
    """Reports a violation of the rules above. Call `sample` every `SAMPLE_SECS`.

    `task_counts` returns the number of tasks in each state. It is None for a workload that may hold
    ready tasks back.
    """

    def __init__(
        self,
        world: World,
        machines: Sequence[Machine],
        calm: Calm,
        task_counts: Callable[[], Mapping[str, int]] | None,
    ) -> None:
        self._world = world
        self._machines = machines
        self._calm = calm
        self._task_counts = task_counts
        self._refused_secs = 0.0
        self._settled_term_count = 0  # how many terms had been led when the members had settled
        self._led_at = 0.0
        self._drained_at = 0.0
        self._unfinished_count = 0

    def sample(self) -> None:
        """Looks at the cluster."""
        self._check_refusals()
        members = self._calm.members
        full_count = sum(member.disk.is_below_reserve for member in members)
        is_settled = full_count > 0 and self._calm.secs >= SETTLE_SECS
        if is_settled:
            self._check_circling()
        else:
            self._settled_term_count = self._world.counts["terms led"]
        are_all_full = full_count == len(members)
        if not (is_settled and are_all_full):
            self._led_at = self._drained_at = self._world.now
        if are_all_full:
            self._world.counts["all below the reserve"] += 1
            self._check_leader(members)
            self._check_draining()
        else:
            self._unfinished_count = 0

    def _check_refusals(self) -> None:
        """Adds up the time in which leaders refuse. A new election does not reset the sum."""
        leader = elected_leader(self._machines)
        if leader is None:
            return
        followers = healthy_followers(leader, self._machines)
        has_majority = is_healthy(leader) and len(followers) + 1 >= raft_of(leader).majority
        successors = [follower.name for follower in followers if _could_accept(follower)]
        is_refusing = leader.replica.growth_refused() is not None
        if not is_refusing or not has_majority or not successors or _is_slow(leader):
            self._refused_secs = 0.0
            return
        if not self._refused_secs:
            self._world.counts["leader below the reserve"] += 1
        self._refused_secs += SAMPLE_SECS
        if self._refused_secs > REFUSED_SECS_MAX:
            self._world.violate(
                f"submits were refused for {REFUSED_SECS_MAX:g} s: {leader.name} leads below its"
                f" reserve, and {successors[0]} has room"
            )

    def _check_circling(self) -> None:
        leader_count = self._world.counts["terms led"] - self._settled_term_count
        if leader_count > LATE_LEADERS_MAX:
            self._world.violate(
                f"the lead circles: {leader_count} new leaders, with no fault but low disks for"
                f" {self._calm.secs:.0f} s"
            )

    def _check_leader(self, members: list[Machine]) -> None:
        if any(member.leads for member in members):
            self._led_at = self._world.now
        elif self._world.now - self._led_at > LEADERLESS_SECS_MAX:
            self._world.violate(
                f"nobody has led for {LEADERLESS_SECS_MAX:g} s: all disks are below the reserve"
            )

    def _check_draining(self) -> None:
        if self._task_counts is None:
            return
        counts = self._task_counts()
        unfinished_count = sum(counts[state] for state in UNFINISHED_STATES)
        has_task_ended = unfinished_count < self._unfinished_count
        self._unfinished_count = unfinished_count
        self._world.counts["drained below the reserve"] += has_task_ended
        if has_task_ended or not counts["ready"]:
            self._drained_at = self._world.now
        elif self._world.now - self._drained_at > UNDRAINED_SECS_MAX:
            self._world.violate(
                f"the queues do not drain: all disks are below the reserve, and none of"
                f" {unfinished_count} tasks has ended for {UNDRAINED_SECS_MAX:g} s"
            )


def _is_slow(machine: Machine) -> bool:
    return bool(machine.apply_secs)


def _could_accept(machine: Machine) -> bool:
    """Returns whether a healthy follower has room, and would serve as soon as it was elected."""
    return not (machine.disk.is_below_reserve or machine.disk.has_damage or _is_slow(machine))
