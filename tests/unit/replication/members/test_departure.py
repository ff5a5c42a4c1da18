"""A node that was removed with a grace serves for a while, and has no vote (A10)."""

import pytest

from cluster.replication.members.departure import Departure
from taskq.commands import RemoveMember
from tests.unit.replication.group_rig import Group


def told(departure: Departure) -> list[str]:
    events: list[str] = []
    departure.on_closing = lambda: events.append("closing")
    departure.on_refusing = lambda: events.append("refusing")
    return events


def test_it_serves_then_closes_then_refuses_and_again_after_the_next_removal() -> None:
    departure = Departure()
    events = told(departure)
    for start in (0, 100):
        events.clear()
        departure.look(False, "n1", start)
        departure.grant("n1", 15, start)
        for secs, count in ((1, 0), (9, 0), (10, 1), (13, 1), (14, 2), (50, 2)):
            departure.look(True, "n1", start + secs)
            assert events == ["closing", "refusing"][:count]
            assert departure.serves("n1", start + secs) == (count < 2)


def test_without_a_grace_it_refuses_at_once() -> None:
    departure = Departure()
    events = told(departure)
    departure.grant("n1", 0, 0)
    assert not departure.serves("n1", 0)
    departure.look(True, "n1", 0)
    assert events == ["refusing"]


def test_only_the_leader_that_granted_it_keeps_or_ends_it() -> None:
    departure = Departure()
    departure.grant("n1", 15, 0)
    departure.grant("n2", 0, 1)
    assert [departure.serves(one, 2) for one in ("n1", "n2", "")] == [True, False, False]
    departure.grant("n1", 0, 2)
    assert not departure.serves("n1", 2)


@pytest.mark.parametrize("ended_by", ["time", "a removal without a grace"])
def test_the_leader_keeps_it_for_so_long(group: Group, ended_by: str) -> None:
    group.elect("n1")
    leader = group["n1"]
    leader.driver.change_members(RemoveMember("n3", 3_000))
    group.tick(1.5, steps=15)
    assert (group["n3"].raft.is_member, group["n3"].driver.leadership.leader) == (False, "n1")
    if ended_by == "time":
        group.tick(1.5, steps=15)
    else:
        leader.driver.change_members(RemoveMember("n3"))
    group.tick(0.5, steps=5)
    assert list(leader.consensus.leading.peers) == ["n2"]


def test_its_disk_does_not_count(group: Group) -> None:
    group.elect("n1")
    group["n1"].driver.change_members(RemoveMember("n3", 60_000))
    group.tick(0.5, steps=5)
    group.crash("n2")
    group["n1"].submit(1)
    group.flow()
    assert group["n3"].raft.last_index == group["n1"].raft.last_index
    assert 1 not in group.accepted()
