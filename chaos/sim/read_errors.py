"""Checks that service resumes once the read errors of the disks have passed.

`Machine` checks the rest: that no node exits, and that no intact data is set aside.
"""

from chaos.sim.health import Calm, is_running, raft_of
from chaos.sim.world import World

# A node pauses for up to two seconds before it reopens its folder, and an election follows.
RESUME_SECS_MAX = 8.0


class ResumptionCheck:
    """Reports a violation if a calm cluster does not recover from read errors."""

    def __init__(self, world: World, calm: Calm) -> None:
        self._world = world
        self._calm = calm
        self._survived_count = 0  # how many reads had failed when the cluster was last in order

    def sample(self) -> None:
        """Looks at the cluster."""
        failed_count = self._world.counts["reads failed"]
        if failed_count == self._survived_count or not self._calm.secs:
            return
        problem = self._problem()
        if not problem:
            self._survived_count = failed_count
            self._world.note("resumed after read errors")
        elif self._calm.secs > RESUME_SECS_MAX:
            self._world.violate(
                f"service has not resumed {RESUME_SECS_MAX:g} s after the read errors: {problem}"
            )

    def _problem(self) -> str:
        members = self._calm.members
        for member in members:
            if member.disk.has_damage:
                continue
            if not is_running(member) or not raft_of(member).applies:
                return f"{member.name} does not use its state"
        return "" if any(member.leads for member in members) else "nobody leads"
