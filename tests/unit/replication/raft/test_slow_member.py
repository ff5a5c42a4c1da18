"""A member that stores entries faster than it applies them (rules A7, A11 and A14)."""

import pytest

from cluster.replication.raft.lag import BEHIND_SECS
from cluster.replication.raft.progress import Stage
from tests.unit.replication.group_rig import Group


def stop_applying(group: Group, node_id: str) -> None:
    """Makes a node leave its entries in the log, while it goes on storing and answering."""
    raft = group[node_id].raft
    raft._SyncObj__applyLogEntries = lambda: False
    # Without this, the driver would schedule round after round, and virtual time would never pass.
    raft.__class__ = type("Stalled", (type(raft),), {"behind": False})


def resume_applying(group: Group, node_id: str) -> None:
    raft = group[node_id].raft
    del raft._SyncObj__applyLogEntries
    raft.__class__ = type(raft).__base__


def let_pass(group: Group, secs: float) -> None:
    group.tick(secs, steps=round(secs / 0.05))


@pytest.fixture
def led(group: Group) -> Group:
    """n1 leads three nodes at rest."""
    group.elect("n1")
    let_pass(group, 0.5)
    return group


def fall_behind(group: Group, *node_ids: str) -> None:
    for node_id in node_ids:
        stop_applying(group, node_id)
    group.submit("n1", range(1, 6))
    let_pass(group, 1.0)


@pytest.mark.parametrize(("slow_id", "ready_id"), [("n2", "n3"), ("n3", "n2")])
def test_a_planned_hand_over_prefers_the_member_that_has_applied_most(
    led: Group, slow_id: str, ready_id: str
) -> None:
    fall_behind(led, slow_id)
    led["n1"].driver.transfer("", lambda refusal: None)
    led.flow()
    assert led.leaders() == [ready_id]
    assert led[ready_id].raft.is_leader


def test_a_leader_that_is_still_applying_hands_over_to_a_ready_member(led: Group) -> None:
    fall_behind(led, "n2")
    led.crash("n1")
    let_pass(led, 0.1)
    assert led.leaders() == ["n2"]
    assert not led["n2"].raft.is_leader
    let_pass(led, 0.8)
    assert led.leaders() == ["n3"]
    led.submit("n3", [6])
    assert 6 in led.accepted()
    term = led["n3"].raft.term
    let_pass(led, 5.0)
    assert led["n3"].raft.term == term


def test_members_that_are_both_applying_do_not_pass_the_lead_back_and_forth(led: Group) -> None:
    fall_behind(led, "n2", "n3")
    led.crash("n1")
    let_pass(led, 0.1)
    term = led["n2"].raft.term
    let_pass(led, 5.0)
    assert led["n2"].raft.term == term
    resume_applying(led, "n3")
    let_pass(led, 1.0)
    assert led["n3"].raft.is_leader


def test_a_leader_that_catches_up_in_a_moment_keeps_the_lead(led: Group) -> None:
    fall_behind(led, "n2")
    led.crash("n1")
    let_pass(led, 0.3)
    resume_applying(led, "n2")
    let_pass(led, 2.0)
    assert led["n2"].raft.is_leader


def test_the_lag_counts_entries_that_are_stored_but_not_applied(led: Group) -> None:
    fall_behind(led, "n2")
    lag = led["n2"].consensus.lag
    assert led["n2"].journal.flushed_index == led["n1"].raft.last_index
    assert not lag.is_behind
    let_pass(led, BEHIND_SECS + 4)
    assert lag.is_behind
    assert lag.behind_ms == pytest.approx((BEHIND_SECS + 5) * 1000, abs=700)
    resume_applying(led, "n2")
    let_pass(led, 0.5)
    assert not lag.is_behind
    assert lag.behind_ms == 0


def test_an_idle_time_before_an_entry_is_no_lag(led: Group) -> None:
    led.submit("n1", [9])
    let_pass(led, 20.0)
    fall_behind(led, "n2")
    assert led["n2"].consensus.lag.behind_ms < 1_500


def test_a_restarted_member_is_behind_until_it_has_applied_what_it_missed(led: Group) -> None:
    led.crash("n2")
    led.submit("n1", range(1, 6))
    lag = led.restart("n2").consensus.lag
    stop_applying(led, "n2")
    assert lag.is_behind
    assert lag.behind_ms is None
    let_pass(led, 1.0)
    assert lag.is_behind
    assert lag.behind_ms < BEHIND_SECS * 1000
    resume_applying(led, "n2")
    let_pass(led, 0.5)
    assert not lag.is_behind


def test_a_slow_member_gets_the_snapshot_that_it_wants(led: Group) -> None:
    fall_behind(led, "n2")
    led["n1"].consensus.leading.offer_snapshot("n2")
    assert led["n1"].lagging == ["n2"]
    led.submit("n1", [6])
    assert 6 in led.accepted()


def test_a_slow_member_gets_no_snapshot_while_the_majority_needs_its_disk(led: Group) -> None:
    fall_behind(led, "n2")
    led.crash("n3")
    leading = led["n1"].consensus.leading
    leading.offer_snapshot("n2")
    assert leading.peers["n2"].stage is Stage.REPLICATE
    led.submit("n1", [6])
    assert 6 in led.accepted()
