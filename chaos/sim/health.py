"""Tells the checks of availability which nodes are healthy, and for how long all have been."""

from collections.abc import Callable, Collection, Sequence
from typing import Any

from chaos.sim.faults import Faults
from chaos.sim.lines import CLIENT
from chaos.sim.machine import Machine
from chaos.sim.world import World

# The interval at which the checks of availability look at the cluster.
SAMPLE_SECS = 0.1


def core_of(machine: Machine) -> Any:
    """Returns the machine's open node, or None."""
    return None if machine.process is None else machine.process.core


def raft_of(machine: Machine) -> Any:
    """Returns the `Raft` of a machine whose node is open."""
    return core_of(machine).raft


def is_running(machine: Machine) -> bool:
    """Returns whether the machine's node is open, and is neither stopped nor paused."""
    process = machine.process
    if process is None or process.core is None:
        return False
    return not process.core.driver.stopped and not process.loop.paused


def is_healthy(machine: Machine) -> bool:
    """Returns whether the node runs, may vote and has a working disk.

    It may apply slowly, and its disk may be below the reserve.
    """
    if not is_running(machine) or not machine.disk.works:
        return False
    raft = raft_of(machine)
    return bool(raft.applies and raft.is_member and not raft.loss)


def elected_leader(machines: Sequence[Machine]) -> Machine | None:
    """Returns the running leader with the highest term, whether or not it is ready."""
    leaders = [
        machine
        for machine in machines
        if is_running(machine) and core_of(machine).driver.consensus.leads
    ]
    return max(leaders, key=lambda machine: raft_of(machine).term, default=None)


def healthy_followers(leader: Machine, machines: Sequence[Machine]) -> list[Machine]:
    """Returns the healthy voting members that follow `leader` over intact wires."""
    return [
        machine
        for machine in machines
        if machine.name in raft_of(leader).others
        and is_healthy(machine)
        and raft_of(machine).leader == leader.name
        and _is_connected(leader, machine.name)
    ]


def _is_connected(machine: Machine, other_name: str) -> bool:
    """Returns whether bytes get through in both directions at the usual speed."""
    fabric = machine.fabric
    wires = (fabric.wire(machine.name, other_name), fabric.wire(other_name, machine.name))
    return all(not wire.cut and not wire.rate and wire.slow == 1.0 for wire in wires)


class Calm:
    """Measures for how long no fault has disturbed the members.

    Disks may be below the reserve meanwhile, but the same ones all the time. A node that
    lost no data and merely fails to recover does not end the calm.

    `member_names` returns the committed members.
    """

    def __init__(
        self,
        world: World,
        machines: Sequence[Machine],
        faults: Faults,
        member_names: Callable[[], Collection[str]],
    ) -> None:
        self._world = world
        self._machines = machines
        self._faults = faults
        self._member_names = member_names
        self._situation: object = None
        self.since = 0.0

    @property
    def secs(self) -> float:
        """How long the present calm has lasted."""
        return self._world.now - self.since

    @property
    def members(self) -> list[Machine]:
        """The machines of the committed members."""
        names = self._member_names()
        return [machine for machine in self._machines if machine.name in names]

    def sample(self) -> None:
        """Begins to count anew if there is a fault, or has been one since the last sample."""
        members = self.members
        lives = [(member.name, member.boots, member.disk.is_below_reserve) for member in members]
        situation = (self._faults.injected_count, lives)
        is_disturbed = self._faults.has_impaired_disk or any(map(self._is_disturbed, members))
        if is_disturbed or situation != self._situation:
            self.since = self._world.now
        self._situation = situation

    def _is_disturbed(self, machine: Machine) -> bool:
        if machine.process is None or machine.process.loop.paused:
            return True
        if machine.apply_secs or not machine.disk.works:
            return True
        peer_names = [CLIENT, *self._member_names()]
        return not all(_is_connected(machine, name) for name in peer_names if name != machine.name)
