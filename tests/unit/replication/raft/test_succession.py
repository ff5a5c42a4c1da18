"""Leadership moves to the fittest member, and comes to rest there (rule A7)."""

from collections.abc import Iterator

import pytest

from cluster.replication.raft.fitness import Fitness
from taskq.errors import ErrorCode, Refusal
from tests.unit.replication.group_rig import Group, refusals
from tests.unit.replication.raft.test_slow_member import (
    fall_behind,
    let_pass,
    resume_applying,
    stop_applying,
)


@pytest.fixture
def led(group: Group) -> Group:
    """n1 leads three nodes at rest."""
    group.elect("n1")
    let_pass(group, 1.0)
    return group


@pytest.fixture
def five() -> Iterator[Group]:
    """n1 leads five nodes at rest."""
    group = Group(5)
    group.elect("n1")
    let_pass(group, 1.0)
    yield group
    group.close()


def become(group: Group, fitness: Fitness, *node_ids: str) -> None:
    """Changes the fitness of nodes, which report it to all others."""
    for node_id in node_ids:
        group[node_id].fitness = fitness
        for node in group.nodes.values():
            node.reported[node_id] = fitness
    for node_id in node_ids:
        group[node_id].driver.reconsider_leading()


def ask_for_transfer(group: Group, target: str) -> Refusal | None:
    outcomes: list[Refusal | None] = []
    group["n1"].driver.transfer(target, outcomes.append)
    let_pass(group, 0.3)
    [outcome] = outcomes
    return outcome


def assert_rests_with(group: Group, leader: str) -> None:
    assert group.leaders() == [leader]
    assert group[leader].raft.is_leader
    term = group[leader].raft.term
    let_pass(group, 2.0)
    assert group[leader].raft.term == term


@pytest.mark.parametrize("own", [Fitness.FULL, Fitness.DAMAGED])
@pytest.mark.parametrize(("full_id", "healthy_id"), [("n2", "n3"), ("n3", "n2")])
def test_an_unfit_leader_hands_over_to_the_fittest_member(
    led: Group, own: Fitness, full_id: str, healthy_id: str
) -> None:
    become(led, Fitness.FULL, full_id)
    become(led, own, "n1")
    let_pass(led, 0.2)
    assert_rests_with(led, healthy_id)


def test_a_full_leader_prefers_a_damaged_member_that_accepts_work(led: Group) -> None:
    become(led, Fitness.DAMAGED, "n2")
    become(led, Fitness.FULL, "n1", "n3")
    let_pass(led, 0.2)
    assert_rests_with(led, "n2")


@pytest.mark.parametrize("fitness", [Fitness.FULL, Fitness.DAMAGED])
def test_among_equals_the_leader_stays_and_serves(led: Group, fitness: Fitness) -> None:
    become(led, fitness, "n1", "n2", "n3")
    led.submit("n1", [1])
    assert 1 in led.accepted()
    assert_rests_with(led, "n1")


def test_a_member_that_gets_room_again_takes_over(five: Group) -> None:
    become(five, Fitness.FULL, *five.ids)
    assert_rests_with(five, "n1")
    become(five, Fitness.HEALTHY, "n4")
    let_pass(five, 0.5)
    assert_rests_with(five, "n4")


def test_a_full_member_that_wins_an_election_hands_over_before_it_serves(led: Group) -> None:
    become(led, Fitness.FULL, "n2")
    led.crash("n1")
    let_pass(led, 0.05)
    assert led["n2"].raft.is_leader
    assert led["n2"].consensus.succession.is_first_attempt
    let_pass(led, 0.2)
    assert_rests_with(led, "n3")


def test_a_command_just_before_the_hand_over_is_left_for_the_successor(led: Group) -> None:
    become(led, Fitness.FULL, "n1")
    assert led["n1"].consensus.succession.is_first_attempt
    led.submit("n1", [1])
    let_pass(led, 0.2)
    refusal = refusals(led["n1"])[1]
    assert refusal.code == ErrorCode.NO_LEADER
    assert not refusal.unknown


@pytest.mark.parametrize("fitness", [Fitness.BEHIND, Fitness.OUT_OF_SERVICE])
def test_a_full_leader_stays_if_the_member_with_room_could_not_serve(
    led: Group, fitness: Fitness
) -> None:
    led["n1"].reported["n3"] = fitness
    become(led, Fitness.FULL, "n1", "n2")
    assert not led["n1"].consensus.transfer.holding
    assert_rests_with(led, "n1")


def test_a_full_leader_waits_for_the_member_with_room_to_return(led: Group) -> None:
    led.crash("n3")
    become(led, Fitness.FULL, "n1", "n2")
    assert not led["n1"].consensus.transfer.holding
    assert_rests_with(led, "n1")
    led.restart("n3")
    let_pass(led, 1.0)
    assert_rests_with(led, "n3")


def test_a_slow_member_takes_over_only_once_it_has_applied_the_log(led: Group) -> None:
    fall_behind(led, "n3")
    become(led, Fitness.FULL, "n1", "n2")
    term = led["n1"].raft.term
    held_count = 0
    for _ in range(100):
        let_pass(led, 0.1)
        held_count += led["n1"].consensus.transfer.holding
    assert led["n1"].raft.term == term
    assert held_count <= 35, "the pauses between the attempts must grow"
    assert not led["n1"].consensus.succession.is_first_attempt
    resume_applying(led, "n3")
    let_pass(led, 6.0)
    assert_rests_with(led, "n3")


def test_after_a_member_fails_to_take_over_the_next_one_is_tried(led: Group) -> None:
    led.isolate("n3")
    become(led, Fitness.FULL, "n1")
    assert led["n1"].consensus.transfer.offered_to == "n3"
    let_pass(led, 1.3)
    assert_rests_with(led, "n2")


def test_an_offer_is_withdrawn_if_its_target_has_filled_up_too(led: Group) -> None:
    fall_behind(led, "n2", "n3")
    become(led, Fitness.FULL, "n1")
    assert led["n1"].consensus.transfer.holding
    become(led, Fitness.FULL, "n2", "n3")
    resume_applying(led, "n2")
    resume_applying(led, "n3")
    led.submit("n1", [6])
    assert 6 in led.accepted()
    assert_rests_with(led, "n1")


def test_a_leader_that_is_still_applying_prefers_a_full_member_to_none(led: Group) -> None:
    become(led, Fitness.FULL, "n3")
    fall_behind(led, "n2")
    led.crash("n1")
    let_pass(led, 1.0)
    assert_rests_with(led, "n3")
    resume_applying(led, "n2")
    let_pass(led, 1.0)
    assert_rests_with(led, "n2")


@pytest.mark.parametrize(("full_id", "healthy_id"), [("n2", "n3"), ("n3", "n2")])
def test_a_planned_hand_over_avoids_a_full_member(
    led: Group, full_id: str, healthy_id: str
) -> None:
    become(led, Fitness.FULL, full_id)
    term = led["n1"].raft.term
    assert ask_for_transfer(led, "") is None
    assert led[healthy_id].raft.term == term + 1
    assert_rests_with(led, healthy_id)


def test_a_planned_hand_over_takes_a_full_member_if_there_is_no_other(led: Group) -> None:
    become(led, Fitness.FULL, "n2", "n3")
    outcomes: list[Refusal | None] = []
    led["n1"].driver.transfer("", outcomes.append)
    led.flow()
    assert outcomes == [None]


def test_a_planned_hand_over_joins_an_offer(led: Group) -> None:
    stop_applying(led, "n3")
    led.submit("n1", [1])
    become(led, Fitness.FULL, "n1", "n2")
    assert ask_for_transfer(led, "") is None
    assert led.leaders() == ["n3"]


@pytest.mark.parametrize("fitness", sorted(set(Fitness) - {Fitness.HEALTHY}))
def test_a_named_target_is_refused_if_another_member_is_fitter(
    led: Group, fitness: Fitness
) -> None:
    led["n1"].reported["n2"] = fitness
    refusal = ask_for_transfer(led, "n2")
    assert refusal is not None
    assert refusal.code == ErrorCode.WRONG_STATE
    assert led.leaders() == ["n1"]


def test_a_full_target_is_accepted_if_all_are_full(led: Group) -> None:
    become(led, Fitness.FULL, "n1", "n2", "n3")
    assert ask_for_transfer(led, "n2") is None
    assert_rests_with(led, "n2")
