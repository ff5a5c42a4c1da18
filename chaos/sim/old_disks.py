"""Starts a member on an empty disk, and later gives it an earlier disk back.

This happens when a volume is not mounted at one start. Each exchange of disks counts as a loss of
data on that node, so it waits until all other nodes are whole. An earlier disk returns only at a
feature level at which the log names each member's disk (rule A10).
"""

import random
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from chaos.sim.hunts import BURDEN, Hunts
from chaos.sim.rivals import TIMEOUT_SECS

if TYPE_CHECKING:
    from chaos.sim.machine import Machine

# The moments at which an earlier disk returns, relative to the recovery of the present one.
BEFORE, DURING, AFTER = "before", "during", "after"
RETURN_COUNTS = (1, 1, 2, 3)
DOWN_SECS = (0.02, 0.3, 1.5)
# The longest wait for a moment, and then for the other nodes to be whole.
WAIT_SECS = 15.0
# The longest delay between each moment and the return. Catching up takes only a few round trips.
DELAY_SECS_MAX = {BEFORE: 0.05, DURING: 0.02, AFTER: 6.0}


class OldDisks:
    """Exchanges the disks of machines. `are_disks_named` tells whether the feature level does."""

    def __init__(
        self, hunts: Hunts, machines: Sequence[Machine], are_disks_named: Callable[[], bool]
    ) -> None:
        self._hunts = hunts
        self._world = hunts.world
        self._machines = machines
        self._are_disks_named = are_disks_named

    def exchange(self, machine: Machine, number: int) -> bool:
        """Gives the machine an empty disk, and changes back and forth at random moments.

        Returns false if no disk may be lost now.
        """
        if not self._hunts.may_lose(machine):
            return False
        chance = random.Random(number)
        self._restart_on_empty_disk(machine, chance.choice(DOWN_SECS))
        self._plan_return(machine, chance, chance.choice(RETURN_COUNTS))
        return True

    def _plan_return(self, machine: Machine, chance: random.Random, return_count: int) -> None:
        if not return_count:
            return
        moment = chance.choice((BEFORE, DURING, AFTER, AFTER))

        def delay() -> None:
            self._world.after(chance.uniform(0, DELAY_SECS_MAX[moment]), wait_for_the_others)

        def wait_for_the_others() -> None:
            self._hunts.when(lambda: self._may_return(machine), bring_back, WAIT_SECS)

        def bring_back() -> None:
            self._restart_on_earlier_disk(machine, chance)
            self._plan_return(machine, chance, return_count - 1)

        self._hunts.when(lambda: _has_reached(machine, moment), delay, WAIT_SECS)

    def hunt(self, leader: Machine, number: int) -> bool:
        """Lets an old disk meet the members that lack what the new disk has acknowledged.

        A follower catches up on an empty disk. A minority is cut off, while that follower and the
        rest commit entries. The rest goes down, and the follower returns with its old disk. It and
        the minority must elect nobody. Of five nodes, one is cut off from the start, and so has
        never heard of the new disk.
        """
        others = [machine for machine in self._machines if machine is not leader]
        chance = random.Random(number)
        chance.shuffle(others)
        follower = others.pop()
        minority = others[: len(self._machines) // 2]
        holders = [leader, *others[len(minority) :]]
        if not self._are_disks_named() or not self._hunts.may_lose(follower):
            return False
        self._hunts.cut(minority[1:], [follower, *holders], back=True)
        self._restart_on_empty_disk(follower, DOWN_SECS[0])

        def commit_without_minority() -> None:
            self._hunts.cut(minority, [follower, *holders], back=True)
            if leader.process is not None:
                leader.process.burden(BURDEN)
            self._world.after(chance.uniform(0.05, 0.8), strike)

        def strike() -> None:
            if self._may_return(follower):
                self._world.note("old disk meets minority", follower.name)
                for holder in holders:
                    holder.kill()
                    holder.boot_later(5.0)
                self._restart_on_earlier_disk(follower, chance)
            self._hunts.heal(minority, [follower, *holders])

        self._hunts.when(
            lambda: _has_reached(follower, AFTER), commit_without_minority, TIMEOUT_SECS
        )
        self._world.after(2 * TIMEOUT_SECS, self._hunts.mend)
        return True

    def _may_return(self, machine: Machine) -> bool:
        return self._are_disks_named() and self._hunts.may_lose(machine)

    def _restart_on_empty_disk(self, machine: Machine, down_secs: float) -> None:
        machine.kill()
        machine.disk.detach()
        machine.boot_later(down_secs)

    def _restart_on_earlier_disk(self, machine: Machine, chance: random.Random) -> None:
        moment = next(
            (moment for moment in (AFTER, DURING) if _has_reached(machine, moment)), BEFORE
        )
        machine.kill()
        machine.disk.reattach(chance)
        self._world.note(f"old disk back {moment} recovery", machine.name)
        machine.boot_later(chance.choice(DOWN_SECS))


def _has_reached(machine: Machine, moment: str) -> bool:
    """Returns whether the node has started, has begun to catch up, or may vote."""
    process = machine.process
    if process is None or moment == BEFORE:
        return process is not None
    if process.core is None or not process.core.raft.leader:
        return False
    return moment == DURING or not process.core.raft.loss
