"""The leader writes its limits, and keeps the bytes of a queue in step with the members' disks."""

from dataclasses import replace

import pytest

from cluster.config import Config
from cluster.config_translation import settings_of
from cluster.replication.state.leader_settings import LeaderSettings
from cluster.replication.state.queue_share import SHARE_MIN, Disks, queue_share
from taskq import commands, levels
from taskq.limits import MIB
from taskq.machine.machine import Machine
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView
from taskq.machine.settings import UNLIMITED

GIB = 1024 * MIB


class Leader:
    """A single broker with the default configuration, except for `configured`."""

    def __init__(self, level=levels.QUEUE_SHARES, **configured):
        self.machine = Machine(MemoryView())
        self.free_size = 100 * GIB
        self.proposals = []
        self.written_count = 0
        settings = replace(settings_of(Config()), **configured)
        self.settings = LeaderSettings(settings, self._disks, self._propose)
        self.raise_level(level)

    def _disks(self):
        return Disks([self.free_size], member_count=1, reserve_size=0)

    def _propose(self, command, sink, tag):
        self.proposals.append((command, sink, tag))

    def apply(self, command):
        entry = encode_entry(0, 0, [command], levels.LEVEL_MAX)
        return self.machine.apply(entry).results[0]

    def commit(self):
        for command, sink, tag in self.proposals:
            sink.deliver(tag, self.apply(command))
            self.written_count += 1
        self.proposals.clear()

    def raise_level(self, level):
        self.apply(commands.RaiseLevel(level))
        self.settings.replace(self.machine, lambda: None)
        self.commit()

    def look(self, free_size):
        """Lets the leader see this much free space, and returns the resulting threshold."""
        self.free_size = free_size
        self.settings.follow_disks(self.machine)
        self.commit()
        return self.machine.settings.queue_bytes_threshold


def test_level_6_has_the_fixed_sizes_of_its_release_until_the_level_is_raised():
    leader = Leader(level=6)
    assert leader.look(50 * GIB) == GIB
    assert leader.machine.settings.dead_size_max == GIB

    leader.raise_level(7)

    assert leader.machine.settings.queue_bytes_threshold == 50 * GIB
    assert leader.machine.settings.dead_size_max == UNLIMITED


@pytest.mark.parametrize("level", [6, 7])
def test_configured_sizes_apply_at_both_levels(level):
    leader = Leader(level, queue_bytes_threshold=5 * GIB, dead_size_max=0)

    assert leader.machine.settings.queue_bytes_threshold == 5 * GIB
    assert leader.machine.settings.dead_size_max == 0


def test_a_configured_threshold_is_only_a_ceiling():
    leader = Leader(queue_bytes_threshold=5 * GIB)

    assert leader.look(2 * GIB) == 2 * GIB
    assert leader.look(80 * GIB) == 5 * GIB


def test_a_slightly_lower_ceiling_of_a_new_leader_applies():
    leader = Leader(queue_bytes_threshold=99 * GIB)
    leader.apply(commands.Configure({"queue_bytes_threshold": 100 * GIB}))

    assert leader.look(98 * GIB) == 98 * GIB


def test_a_disk_that_fills_in_a_thousand_steps_causes_few_entries():
    leader = Leader()

    for free_size in range(100 * GIB, 0, -100 * MIB):
        assert free_size <= leader.look(free_size) <= free_size * 8 / 7

    assert leader.written_count < 50


def test_nothing_is_proposed_while_an_earlier_proposal_is_unanswered():
    leader = Leader()
    leader.free_size = GIB

    leader.settings.follow_disks(leader.machine)
    leader.settings.follow_disks(leader.machine)

    assert len(leader.proposals) == 1


def test_waiting_and_dead_tasks_lower_the_threshold():
    leader = Leader()
    for number in range(4):
        leader.apply(commands.SubmitTask(bytes([number]) * 16, "q", payload=bytes(MIB)))
    claim = commands.ClaimTask(b"w" * 16, 1, 1, ["q"], 1)
    (run,) = leader.machine.reply(leader.apply(claim)).tasks
    leader.apply(commands.TaskResult(run.task_id, run.token, ok=False, retry=False))

    assert leader.look(10 * MIB) == pytest.approx(6 * MIB, rel=0.001)


@pytest.mark.parametrize(
    ("free_gib", "member_count", "share_gib"),
    [
        ([90, 40, 60], 3, 40),  # the fullest member decides
        ([90, 0, 60], 3, 1),  # a minority does not stop the cluster
        ([90, 0, 0.5], 3, 0.5),  # the majority includes the member with half a GiB
        ([90, 90, 90, 0, 0], 5, 1),
        ([90, 90, 0.5], 5, 0.5),  # two members have never reported
    ],
)
def test_the_share_follows_the_fullest_member(free_gib, member_count, share_gib):
    disks = Disks([int(free * GIB) for free in free_gib], member_count, reserve_size=0)

    assert queue_share(disks, held_size=0, queue_count=1) == share_gib * GIB


def test_a_full_disk_leaves_the_least_share():
    assert queue_share(Disks([0], 1, MIB), held_size=GIB, queue_count=1) == SHARE_MIN


@pytest.mark.parametrize(("queue_count", "fraction_max"), [(1, 0.34), (10, 0.6)])
def test_queues_that_fill_one_after_another_leave_the_reserve_and_room_for_others(
    queue_count, fraction_max
):
    disk_size = 30 * GIB
    reserve_size = 10 * GIB
    held_size = 0

    def share():
        disks = Disks([disk_size - held_size], 1, reserve_size)
        return queue_share(disks, held_size, queue_count)

    for _ in range(queue_count):
        queue_size = 0
        while queue_size + 10 * MIB <= share():
            queue_size += 10 * MIB
            held_size += 10 * MIB

    assert 0.33 < held_size / (disk_size - reserve_size) < fraction_max
    assert share() > 100 * MIB
