"""A5, A6: the parts of a large message show that its sender is alive, and nothing more."""

import pytest

from cluster.replication.raft.arrivals import PATIENCE
from cluster.replication.raft.messages import AppendAck, PreVote, Resigned
from tests.unit.replication.group_rig import Group

PART_SECS = 0.25
TO_FOLLOWERS = [("n1", "n2"), ("n1", "n3")]
TO_LEADER = [("n2", "n1"), ("n3", "n1")]


@pytest.fixture
def led(group: Group) -> Group:
    """n1 leads, with an election time-out of one second."""
    group.elect("n1")
    group.tick(0.5, steps=5)
    return group


def trickle(group: Group, links: list[tuple[str, str]], secs: float) -> None:
    """For `secs`, only parts of a message arrive on these links."""
    for sender, receiver in links:
        group.hold(sender, receiver)
    for _ in range(round(secs / PART_SECS)):
        for sender, receiver in links:
            group[receiver].driver.receive_part(sender)
        group.tick(PART_SECS)


def finish(group: Group, links: list[tuple[str, str]]) -> None:
    """The message is complete, and those behind it arrive."""
    for sender, receiver in links:
        group.let_go(sender, receiver)
    group.flow()


def has_campaigned(group: Group, since: int) -> bool:
    return any(isinstance(message, PreVote) for _, _, message in group.told[since:])


@pytest.mark.parametrize("links", [TO_FOLLOWERS, TO_LEADER], ids=["entry", "forwarded request"])
def test_a_slow_message_causes_no_election_and_confirms_nothing(
    led: Group, links: list[tuple[str, str]]
) -> None:
    leader = led["n1"]
    term = leader.raft.term
    told_count = len(led.told)
    reads: list[bool] = []
    trickle(led, links, PART_SECS)
    leader.submit(1)
    leader.driver.read(reads.append)

    trickle(led, links, 5)

    assert not has_campaigned(led, told_count)
    assert [node.driver.leadership.leader for node in led.nodes.values()] == ["n1"] * 3
    assert not leader.answers
    assert not reads
    finish(led, links)
    assert leader.accepted() == {1}
    assert reads == [True]
    assert leader.raft.term == term


def test_a_sign_of_life_is_an_acknowledgement_of_nothing_once_per_heartbeat(led: Group) -> None:
    told_count = len(led.told)
    for _ in range(100):
        led["n2"].driver.receive_part("n1")
    (sign,) = [message for _, _, message in led.told[told_count:]]
    assert isinstance(sign, AppendAck)
    assert sign.match == 0


@pytest.mark.parametrize("links", [TO_FOLLOWERS, TO_LEADER], ids=["entry", "forwarded request"])
def test_a_leader_is_replaced_if_a_message_never_ends(
    led: Group, links: list[tuple[str, str]]
) -> None:
    term = led["n1"].raft.term
    trickle(led, links, PATIENCE - 1)
    assert led.leaders() == ["n1"]
    trickle(led, links, 5)
    (successor,) = led.leaders()
    assert successor != "n1"
    assert led[successor].raft.term > term


def test_each_whole_message_renews_the_patience(led: Group) -> None:
    told_count = len(led.told)
    for _ in range(2):
        trickle(led, TO_FOLLOWERS, PATIENCE * 0.6)
        finish(led, TO_FOLLOWERS)
    assert not has_campaigned(led, told_count)


def test_parts_of_another_follower_do_not_stand_in_for_the_leader(led: Group) -> None:
    led.isolate("n1")
    for _ in range(8):
        led["n2"].driver.receive_part("n3")
        led["n3"].driver.receive_part("n2")
        led.tick(PART_SECS)
    assert led.leaders() in (["n2"], ["n3"])


def test_parts_of_a_leader_that_has_resigned_delay_no_election(led: Group) -> None:
    led.speak_for("n1")
    for follower in ("n2", "n3"):
        led.say("n1", follower, Resigned(led["n1"].raft.term, 0))
    trickle(led, TO_FOLLOWERS, 0.5)
    assert led.leaders() in (["n2"], ["n3"])
