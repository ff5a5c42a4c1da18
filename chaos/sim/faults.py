"""Injects the planned faults into a simulation.

A fault selects machines by number, or by their current role, such as "leader". It is skipped if it
would exceed what taskq promises to tolerate. For example, a disk may only be lost while all other
disks are intact. `end` repairs everything.
"""

import random
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from chaos.sim.caller import RATE_MIN
from chaos.sim.hunts import Hunts
from chaos.sim.leveldb import FILE_KINDS
from chaos.sim.lines import CLIENT
from chaos.sim.old_disks import OldDisks
from chaos.sim.plan import Fault
from chaos.sim.tasks import LARGE_SIZE
from chaos.sim.world import World
from cluster.storage.log.flags import NON_VOTING_FLAG, loss_in
from taskq.errors import Refusal

if TYPE_CHECKING:
    from chaos.sim.machine import Machine
    from chaos.sim.operator import Operator

# A fault that waits for a write waits so long at most.
MOMENT_SECS = 1.0
# What all clocks are set by: an hour (a time zone), a year.
WRONG_SECS = (-365 * 86_400.0, -3_600.0, 3_600.0, 365 * 86_400.0)
DAMAGES = (
    *("log-end", "log-middle", "log-cut", "log-gone", "log-table", "state-end", "state-middle"),
    *("state-gone", "state-table", "state-volume", "state-volumes-gone", "witness", "witness-slot"),
)
# A large value takes this long on a narrow wire. The election time-out is one second.
CROSSING_SECS = (0.8, 2.0, 3.5)
# A slow member takes this long to apply one entry.
APPLY_SECS = (0.15, 0.4, 1.0)
# A disk stays below the reserve for this long at least, so that a leader that keeps refusing shows.
LOW_SECS_MIN = 4.0
# Of several low disks, each has room again this much later than the one before.
LOW_STAGGER_SECS = 4.0
# Read errors last for this long at least.
UNREADABLE_SECS_MIN = 1.0
# The share of the reads that fail meanwhile.
READ_FAILURE_CHANCES = (0.2, 1.0, 1.0)
# With durability `interval` they lose what was acknowledged.
_LOSES_UNSYNCED = frozenset({"kill", "power", "failing disk", "full disk"})


class Faults:
    """Carries faults out on machines. `operator` changes the members, where spare machines are
    there. `owes(machine)`: whether the cluster counts on what its disk holds.
    `are_disks_named()`: whether the feature level guards against earlier disks.
    `send_large_value()` makes a client send one."""

    def __init__(
        self,
        world: World,
        machines: Sequence[Machine],
        applied_index: Callable[[], int],
        *,
        lazy: bool = False,
        operator: Operator | None = None,
        owes: Callable[[Machine], bool] = lambda machine: True,
        are_disks_named: Callable[[], bool] = lambda: False,
        send_large_value: Callable[[], None] = lambda: None,
    ) -> None:
        self._send_large_value = send_large_value
        self._lazy = lazy
        self._operator = operator
        self._owes = owes
        self._world = world
        self._machines = list(machines)
        self._applied_index = applied_index
        self._fabric = machines[0].fabric
        # Machines whose disk lost something -> the index they must have again.
        self._impaired: dict[str, int] = {}
        self._over = False
        self._hunts = Hunts(world, machines, self._may_lose)
        self._old_disks = OldDisks(self._hunts, machines, are_disks_named)
        self.injected_count = 0

    @property
    def has_impaired_disk(self) -> bool:
        """Whether a node has lost data, and has not recovered yet."""
        return bool(self._impaired)

    def plan(self, faults: Sequence[Fault]) -> None:
        """They happen when their time comes."""
        for fault in faults:
            self._world.at(fault.at, self._carry_out, fault)
        self._watch()

    def _carry_out(self, fault: Fault) -> None:
        one = self._machine(fault.who)
        if self._lazy and fault.kind in _LOSES_UNSYNCED and not self._may_lose(one):
            return
        act = getattr(self, "_" + fault.kind.replace(" ", "_"))
        done = act(one, fault)
        if done is not False:
            self.injected_count += 1
            self._world.note(f"fault: {fault.kind}", one.name, f"{fault.secs} s {done or ''}")

    def _machine(self, who: int) -> Machine:
        leader = next((one for one in self._machines if one.leads), self._machines[0])
        others = [one for one in self._machines if one is not leader]
        return leader if who == 0 else others[(who - 1) % len(others)]

    def _group(self, one: Machine, count: int) -> list[Machine]:
        rest = [other for other in self._machines if other is not one]
        return [one, *rest][:count]

    def _after(self, secs: float, callback: Callable[..., None], *arguments: Any) -> None:
        self._world.after(secs, callback, *arguments)

    @property
    def _majority(self) -> int:
        return len(self._machines) // 2 + 1

    # --- crashes ----------------------------------------------------------------------------------

    def _kill(self, one: Machine, fault: Fault, count: int = 1) -> None:
        def crash() -> None:
            for place, machine in enumerate(self._group(one, count)):
                machine.kill()
                machine.boot_later(min(fault.secs, 3.0) + 0.02 * place)

        self._at_a_moment(one, fault, crash)

    def _at_a_moment(self, one: Machine, fault: Fault, act: Callable[[], None]) -> None:
        """At once, or in the middle of a write."""
        if fault.number % 3 and not self._lazy:
            one.in_a_write(lambda: None if self._over else act(), MOMENT_SECS)
        else:
            act()

    def _kill_majority(self, one: Machine, fault: Fault) -> None:
        self._kill(one, fault, self._majority)

    def _kill_all(self, one: Machine, fault: Fault) -> None:
        self._kill(one, fault, len(self._machines))

    def _power(self, one: Machine, fault: Fault, count: int = 1) -> None:
        def crash() -> None:
            for place, machine in enumerate(self._group(one, count)):
                machine.cut_power()
                machine.boot_later(min(fault.secs, 3.0) + 0.1 + 0.02 * place)

        self._at_a_moment(one, fault, crash)

    def _power_majority(self, one: Machine, fault: Fault) -> None:
        self._power(one, fault, self._majority)

    def _power_all(self, one: Machine, fault: Fault) -> None:
        self._power(one, fault, len(self._machines))

    def _power_all_without_witness(self, one: Machine, fault: Fault) -> bool | None:
        """All nodes come back uncertain, and by themselves."""
        if self._over or self._impaired or self._has_member_with_first_flag():
            return False
        if any(map(_may_lack_noted_members, self._machines)):
            return False
        for place, machine in enumerate(self._machines):
            machine.cut_power()
            machine.disk.damage("witness")
            machine.boot_later(min(fault.secs, 3.0) + 0.1 + 0.02 * place)
            self._impaired[machine.name] = self._applied_index()
        return None

    def _has_member_with_first_flag(self) -> bool:
        """Returns whether a new member has not cleared the flag with which it was added.

        Without its witness it has no vote, so the cluster would need an operator (rule A8).
        """
        processes = [machine.process for machine in self._machines if machine.process is not None]
        cores = [process.core for process in processes if process.core is not None]
        members = {name for core in cores for name in core.raft.roster.newest.members}
        return any(
            core.raft.node_id in members and NON_VOTING_FLAG in core.log.flags for core in cores
        )

    def _crash_while_opening(self, one: Machine, fault: Fault) -> None:
        one.kill()
        one.disk.steps_left = fault.number % 6
        one.boot_later(0.05)

    def _power_in_a_volume(self, one: Machine, fault: Fault) -> None:
        one.disk.loses_power_in_volume = True

    def _stop(self, one: Machine, fault: Fault) -> bool | None:
        """As planned: whoever leads hands over, and clients are not left hanging."""
        if one.process is None or not one.process.stop():
            return False
        return None

    def _pause(self, one: Machine, fault: Fault) -> bool | None:
        if one.process is None:
            return False
        since = self._world.now
        one.pause()
        # Now and then so long that the log is cut meanwhile.
        secs = 2 * fault.secs if fault.number % 5 == 0 else fault.secs
        self._after(secs, lambda: one.resume(slept=fault.number % 3 == 0, since=since))
        return None

    # --- network ----------------------------------------------------------------------------------

    def _cut(self, pairs: list[tuple[str, str]], secs: float) -> None:
        for source, target in pairs:
            self._fabric.cut(source, target)
        self._after(secs, self._heal, pairs)

    def _heal(self, pairs: list[tuple[str, str]]) -> None:
        self._world.note("partition healed")
        for source, target in pairs:
            self._fabric.heal(source, target)

    def _others(self, one: Machine) -> list[str]:
        return [other.name for other in self._machines if other is not one]

    def _isolate(self, one: Machine, fault: Fault) -> None:
        pairs = [(one.name, other) for other in self._others(one)]
        pairs += [(other, one.name) for other in self._others(one)]
        if fault.number % 2:
            pairs += [(CLIENT, one.name), (one.name, CLIENT)]
        self._cut(pairs, fault.secs)

    def _isolate_one_way(self, one: Machine, fault: Fault) -> None:
        others = self._others(one)
        outwards = [(one.name, other) for other in others]
        inwards = [(other, one.name) for other in others]
        self._cut(outwards if fault.number % 2 else inwards, fault.secs)

    def _one_way(self, one: Machine, fault: Fault) -> None:
        others = self._others(one)
        other = others[fault.number % len(others)]
        self._cut([(one.name, other)], fault.secs)

    def _one_way_to_clients(self, one: Machine, fault: Fault) -> None:
        """The node gets the clients' requests and its answers are held up, or the reverse."""
        pair = (one.name, CLIENT) if fault.number % 2 else (CLIENT, one.name)
        self._cut([pair], fault.secs)

    def _split(self, one: Machine, fault: Fault) -> None:
        ours = [machine.name for machine in self._group(one, self._majority - 1)]
        theirs = [one.name for one in self._machines if one.name not in ours]
        pairs = [(a, b) for a in ours for b in theirs] + [(b, a) for a in ours for b in theirs]
        self._cut(pairs, fault.secs)

    def _slow_wire(self, one: Machine, fault: Fault) -> None:
        others = self._others(one)
        other = others[fault.number % len(others)]
        self._slow_down([(one.name, other)], fault)

    def _slow_machine(self, one: Machine, fault: Fault) -> None:
        pairs = [(one.name, other) for other in self._others(one)]
        self._slow_down(pairs + [(b, a) for a, b in pairs], fault)

    def _slow_down(self, pairs: list[tuple[str, str]], fault: Fault) -> None:
        for source, target in pairs:
            self._fabric.wire(source, target).slow = (10.0, 100.0, 600.0)[fault.number % 3]

        def mend() -> None:
            for source, target in pairs:
                self._fabric.wire(source, target).slow = 1.0

        self._after(fault.secs, mend)

    def _large_value(self, one: Machine, fault: Fault) -> None:
        self._send_large_value()

    def _narrow_wires(self, machine: Machine, fault: Fault) -> str:
        """A large value is sent while the machine's wires to the other nodes carry few bytes."""
        crossing_secs = CROSSING_SECS[fault.number % len(CROSSING_SECS)]
        wires = [self._fabric.wire(machine.name, other) for other in self._others(machine)]
        wires += [self._fabric.wire(other, machine.name) for other in self._others(machine)]
        for wire in wires:
            wire.rate = LARGE_SIZE / crossing_secs

        def widen() -> None:
            for wire in wires:
                wire.rate = 0.0

        # The value may cross twice: to the leader, and from there to the followers.
        self._after(crossing_secs + fault.secs, widen)
        self._send_large_value()
        return f"a large value takes {crossing_secs} s"

    def _break(self, one: Machine, fault: Fault) -> bool | None:
        if one.process is None:
            return False
        links = [link for network in one.process.networks for link in network.links()]
        if not links:
            return False
        links[fault.number % len(links)].break_off()
        return None

    # --- disks ------------------------------------------------------------------------------------

    def _slow_disk(self, one: Machine, fault: Fault) -> None:
        one.disk.slow = (20.0, 100.0, 400.0)[fault.number % 3]
        self._after(fault.secs, lambda: setattr(one.disk, "slow", 1.0))

    def _failing_disk(self, one: Machine, fault: Fault) -> None:
        one.disk.failing = (0.05, 0.3, 1.0)[fault.number % 3]
        self._after(fault.secs, lambda: setattr(one.disk, "failing", 0.0))

    def _full_disk(self, one: Machine, fault: Fault) -> None:
        one.disk.room = (500, 20_000, 120_000)[fault.number % 3]
        self._after(fault.secs, lambda: setattr(one.disk, "room", None))

    def _low_disk(self, machine: Machine, fault: Fault, count: int = 1) -> None:
        """Other programs take the free space below the reserve. Writes still succeed."""
        until = self._world.now + LOW_SECS_MIN + 2 * fault.secs
        for place, member in enumerate(reversed(self._group(machine, count))):
            member.disk.low_until = until + LOW_STAGGER_SECS * place

    def _low_disk_majority(self, machine: Machine, fault: Fault) -> None:
        self._low_disk(machine, fault, self._majority)

    def _low_disk_all(self, machine: Machine, fault: Fault) -> None:
        self._low_disk(machine, fault, len(self._machines))

    def _read_errors(self, machine: Machine, fault: Fault, count: int = 1) -> str:
        """Reads fail for some seconds. In half of the cases, the nodes restart meanwhile."""
        chance = random.Random(fault.number)
        kinds = chance.choice([FILE_KINDS, *((kind,) for kind in FILE_KINDS)])
        failure_chance = chance.choice(READ_FAILURE_CHANCES)
        # With durability `interval`, a crash is a loss of data.
        restarts = chance.random() < 0.5 and not self._lazy
        for member in self._group(machine, count):
            member.disk.fail_reads(kinds, failure_chance, UNREADABLE_SECS_MIN + fault.secs)
            if restarts:
                member.kill()
                member.boot_later(0.05)
        return f"{failure_chance:.0%} of the reads of: {', '.join(kinds)}"

    def _read_errors_all(self, machine: Machine, fault: Fault) -> str:
        return self._read_errors(machine, fault, len(self._machines))

    def _old_disk(self, machine: Machine, fault: Fault) -> bool | None:
        return self._old_disks.exchange(machine, fault.number) and None

    def _wipe(self, one: Machine, fault: Fault) -> bool | None:
        if not self._may_lose(one):
            return False
        one.kill()
        one.disk.wipe()
        one.boot_later(min(fault.secs, 3.0))
        return None

    def _damage(self, one: Machine, fault: Fault) -> bool | str:
        if not self._may_lose(one) or one.process is None:
            return False
        # Killed, not without power: then the witness would be allowed to be older.
        one.kill()
        text = one.disk.damage(DAMAGES[fault.number % len(DAMAGES)])
        one.boot_later(min(fault.secs, 3.0))
        return text

    def _last_block(self, leader: Machine, fault: Fault) -> bool | str:
        """The end of the leader's state is unreadable, and a member with an empty disk needs it."""
        other = self._machine(1 + fault.number)
        if not self._may_lose(other) or leader.process is None:
            return False
        text = leader.disk.damage("state-last")
        other.kill()
        other.disk.wipe()
        other.boot_later(min(fault.secs, 3.0))
        return f"{text}, {other.name} wiped"

    # --- hunts ------------------------------------------------------------------------------------

    def _rivals(self, one: Machine, fault: Fault) -> bool | None:
        return self._hunts.rivals(one, fault.number, damage=False) and None

    def _rivals_damaged(self, one: Machine, fault: Fault) -> bool | None:
        return self._hunts.rivals(one, fault.number, damage=True) and None

    def _usurp(self, one: Machine, fault: Fault) -> bool | None:
        return self._hunts.usurp(one, fault.number) and None

    def _amnesia(self, one: Machine, fault: Fault) -> bool | None:
        return self._hunts.amnesia(one, fault.number) and None

    def _late_answers(self, one: Machine, fault: Fault) -> bool | None:
        return self._hunts.late_answers(one, fault.number) and None

    def _lone_copies(self, one: Machine, fault: Fault) -> bool | None:
        loss = "leader" if fault.number % 2 else "follower"
        return self._hunts.lone_copies(one, fault.number // 2, loss) and None

    def _lone_copies_damaged(self, one: Machine, fault: Fault) -> bool | None:
        return self._hunts.lone_copies(one, fault.number, "damage") and None

    def _forgetful_majority(self, leader: Machine, fault: Fault) -> bool | None:
        return self._old_disks.hunt(leader, fault.number) and None

    def _rush(self, one: Machine, fault: Fault) -> bool | None:
        return self._hunt_members("rush", one, fault)

    def _hunt_members(self, kind: str, one: Machine, fault: Fault) -> bool | None:
        """Only where somebody adds again who was removed."""
        if self._operator is None:
            return False
        return self._hunts.members(kind, one, fault.number) and None

    def _learner(self, one: Machine, fault: Fault) -> bool | None:
        return self._hunt_members("learner", one, fault)

    def _leaving(self, one: Machine, fault: Fault) -> bool | None:
        return self._hunt_members("leaving", one, fault)

    def _departing(self, one: Machine, fault: Fault) -> bool | None:
        return self._hunt_members("departing", one, fault)

    def _founding(self, one: Machine, fault: Fault) -> bool | None:
        return self._hunts.founding(fault.number) and None

    def _may_lose(self, one: Machine) -> bool:
        """Whether all others are whole; the disk counts as impaired from now on."""
        if self._over or set(self._impaired) - {one.name}:
            return False
        if any(len(other.replica.members()) == 2 for other in self._machines if other.leads):
            return False  # two removals have overlapped, and one member is no majority
        self._impaired[one.name] = self._applied_index()
        return True

    def _watch(self) -> None:
        """Notices who has recovered."""
        for one in self._machines:
            wanted = self._impaired.get(one.name)
            process = one.process
            if wanted is None or process is None or process.core is None or not process.serving:
                continue
            core, disk = process.core, one.disk
            if disk.failing or disk.room is not None:
                continue
            rotten = any(files.is_rotten for files in disk.folders.values())
            whole = not loss_in(core.log.flags) and core.raft.applied_index >= wanted and not rotten
            if (whole and self._is_named(one)) or not self._owes(one):
                del self._impaired[one.name]
                self._world.note("recovered", one.name)
        self._after(0.5, self._watch)

    def _is_named(self, machine: Machine) -> bool:
        """Returns whether no open node's member list names another disk for this machine."""
        assert machine.disk.identity is not None
        processes = [other.process for other in self._machines if other.process is not None]
        cores = [process.core for process in processes if process.core is not None]
        voters = [core.raft.roster.newest.members.get(machine.name) for core in cores]
        named_disks = {voter.disk for voter in voters if voter is not None}
        return named_disks <= {"", machine.disk.identity.disk_id}

    # --- members ----------------------------------------------------------------------------------

    def _members(self, one: Machine, fault: Fault) -> bool | str:
        """Somebody joins, leaves, or takes the place of another; whatever else happens."""
        if self._operator is None or self._over:
            return False
        leader = next((other.name for other in self._machines if other.leads), "")
        return self._operator.want(leader, fault.who, fault.number)

    # --- the others -------------------------------------------------------------------------------

    def _transfer(self, one: Machine, fault: Fault) -> bool | None:
        leader = next((other for other in self._machines if other.leads), None)
        if leader is None or leader.process is None:
            return False
        others = self._others(leader)
        leader.process.transfer(others[fault.number % len(others)])
        return None

    def _burden(self, one: Machine, fault: Fault) -> bool | None:
        """Many commands at once: the log is cut soon after."""
        leader = next((other for other in self._machines if other.leads), None)
        if leader is None or leader.process is None:
            return False
        leader.process.burden(60 + fault.number % 90)
        return None

    def _slow_applying(self, machine: Machine, fault: Fault) -> str:
        """Makes the machine slow at applying entries. A restart of its node does not end that."""
        machine.apply_secs = APPLY_SECS[fault.number % len(APPLY_SECS)]
        self._after(fault.secs, setattr, machine, "apply_secs", 0.0)
        return f"an entry takes {machine.apply_secs} s"

    def _clock_jump(self, one: Machine, fault: Fault) -> None:
        secs = (-3600.0, -5.0, 5.0, 3600.0, 86_400.0)[fault.number % 5]
        one.jump_wall(secs)

    def _clocks(self, one: Machine, fault: Fault) -> str | bool | None:
        """All clocks are set alike, for a while; every second time while all nodes are down."""
        secs = WRONG_SECS[fault.number % len(WRONG_SECS)]
        # With durability `interval`, only one node at a time may crash.
        if fault.number // len(WRONG_SECS) % 2 and not self._lazy:
            self._kill(one, fault, len(self._machines))
        self._set_clocks(secs)
        self._after(fault.secs, lambda: None if self._over else self._set_clocks(-secs))
        return f"by {secs:+.0f} s"

    def _set_clocks(self, secs: float) -> None:
        for machine in self._machines:
            machine.jump_wall(secs)

    def _clock_rate(self, one: Machine, fault: Fault) -> None:
        one.run_clock_at(RATE_MIN + (fault.number % 21) / 100)  # at most RATE_MAX

    # --- the end ----------------------------------------------------------------------------------

    def end(self) -> None:
        """Everything is whole again, and everybody is started."""
        self._over = True
        self._fabric.heal_all()
        for one in self._machines:
            one.disk.failing, one.disk.slow, one.disk.room = 0.0, 1.0, None
            one.disk.steps_left = None
            one.disk.low_until = one.disk.unreadable_until = 0.0
            one.disk.loses_power_in_volume = False
            one.apply_secs = 0.0
            one.resume(slept=False, since=self._world.now)
            one.set_wall_right()
            one.boot()


class Told:
    """Hears how a transfer ended."""

    def __init__(self, world: World) -> None:
        self._world = world

    def deliver(self, tag: Any, value: Any) -> None:
        refused = isinstance(value, Refusal)
        self._world.note("transfer refused" if refused else "transferred", str(tag), str(value))


def _may_lack_noted_members(machine: Machine) -> bool:
    """Returns whether a node may have noted a member list that is not in its log on disk.

    Without its witness it has no vote, so the cluster would need an operator (rule A8).
    """
    core = None if machine.process is None else machine.process.core
    if core is None:
        return True
    raft = core.raft
    noted_index, _term = raft.journal.noted
    newest_index: int = max(noted_index, raft.roster.newest.entry)
    synced_index: int = raft.journal.synced_index
    return newest_index > synced_index
