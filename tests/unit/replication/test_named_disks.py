"""Tests that a member counts only on the disk that the member list names (rule A10)."""

from dataclasses import replace

import pytest

from cluster.replication.members.voters import Voter, decode_entry, encode_entry
from cluster.replication.raft.messages import AppendAck, encode
from cluster.storage.log.flags import UNCERTAIN_FLAG, new_flag_id
from taskq.commands import AddMember, RaiseLevel, RemoveMember
from taskq.levels import NAMED_DISKS
from tests.unit.replication.test_older_disks import become, flagged, swap

ORDER = 77  # the tag of a task


def raise_level(group, level=NAMED_DISKS):
    (leader,) = group.leaders()
    group[leader].propose(RaiseLevel(level), f"level {level}")
    group.tick(0.4, steps=2)


def named_disks(group, node_id="n1"):
    members = group[node_id].raft.roster.newest.members
    return {member_id: voter.disk for member_id, voter in members.items()}


def present_disks(group):
    return {node_id: group[node_id].disk.id for node_id in group.ids}


def replace_disk(group, node_id):
    """Gives a member an empty disk, and lets it catch up. Returns its previous disk."""
    previous = swap(group, node_id, flagged(new_flag_id()))
    group.tick(2.0, steps=10)
    assert not group[node_id].raft.loss
    return previous


def assert_older_disk_elects_nobody(group, older_disk):
    """Has a task acknowledged by n1 and n3 alone, and then leaves n2 with the older disk of n3."""
    group.isolate("n2")
    group.submit("n1", [ORDER])
    assert ORDER in group.accepted()
    group.crash("n1")
    swap(group, "n3", older_disk)
    group.rejoin("n2")
    group.tick(10.0, steps=50)
    assert group.leaders() == []
    group.restart("n1")
    group.tick(5.0, steps=50)
    (leader,) = group.leaders()
    assert ORDER in group.stored(leader)
    assert group["n3"].raft.is_superseded


@pytest.fixture
def raised(group):
    """Provides three members at the feature level that names disks. The leader is n1."""
    group.elect("n1")
    raise_level(group)
    return group


def test_the_raise_adopts_the_present_disks_and_stores_no_address(raised):
    assert named_disks(raised, "n3") == present_disks(raised)
    assert {voter.address for voter in raised["n3"].raft.roster.newest.members.values()} == {""}


def test_no_disk_is_named_below_the_level(group):
    group.elect("n1")
    raise_level(group, NAMED_DISKS - 1)
    replace_disk(group, "n3")
    assert group["n1"].raft.roster.newest.entry == 0


def test_a_list_without_disks_is_stored_in_the_format_of_level_6():
    assert encode_entry({"n1": Voter("h:1", 7)}) == b"\x04\x92\x01\x91\x93\xa2n1\xa3h:1\x07"
    members = {"n1": Voter("h:1", 7, "a"), "n2": Voter()}
    assert decode_entry(encode_entry(members)) == members


def test_an_older_disk_elects_nobody(raised):
    assert_older_disk_elects_nobody(raised, replace_disk(raised, "n3"))


def test_a_disk_that_was_replaced_before_the_raise_elects_nobody(group):
    group.elect("n1")
    older_disk = replace_disk(group, "n3")
    raise_level(group)
    assert_older_disk_elects_nobody(group, older_disk)


def test_each_of_several_older_disks_elects_nobody(raised):
    replace_disk(raised, "n3")
    assert_older_disk_elects_nobody(raised, replace_disk(raised, "n3"))


def test_the_older_disk_of_an_added_member_elects_nobody(raised):
    become(raised, RemoveMember("n3"))
    swap(raised, "n3", flagged(new_flag_id()))
    become(raised, AddMember("n3", "n3:1"))
    raised.tick(0.4)
    assert named_disks(raised) == present_disks(raised)
    assert_older_disk_elects_nobody(raised, replace_disk(raised, "n3"))


def test_an_older_disk_does_not_complete_a_unanimous_election(raised):
    older_disk = replace_disk(raised, "n3")
    for node_id in raised.ids:
        raised.crash(node_id)
    raised["n3"].disk = older_disk
    for node_id in raised.ids:
        disk = raised[node_id].disk
        disk.head = replace(disk.head, flags={UNCERTAIN_FLAG: new_flag_id()})
        raised.restart(node_id)
    raised.tick(10.0, steps=50)
    assert raised.leaders() == []


def test_an_older_disk_acknowledges_nothing(raised):
    swap(raised, "n3", replace_disk(raised, "n3"))
    raised.crash("n2")
    raised.submit("n1", [ORDER])
    assert ORDER not in raised.accepted()


def test_the_newer_disk_counts_again_when_it_is_reattached(raised):
    newer_disk = swap(raised, "n3", replace_disk(raised, "n3"))
    swap(raised, "n3", newer_disk)
    raised.crash("n2")
    raised.submit("n1", [ORDER])
    assert ORDER in raised.accepted()


def test_a_new_disk_has_no_vote_until_the_others_have_committed_its_name(raised):
    raised.crash("n3")
    raised["n3"].disk = flagged(new_flag_id())
    raised.restart("n3")
    for _ in range(20):
        raised.loop.now += 0.1
        while named_disks(raised) != present_disks(raised) and raised.step():
            pass
    assert named_disks(raised) == present_disks(raised)
    raised.slow.add("n2")
    raised.tick(1.0, steps=5)
    assert raised["n3"].raft.loss
    raised.slow.clear()
    raised.tick(1.0, steps=5)
    assert not raised["n3"].raft.loss


def test_a_disk_stays_valid_if_its_replacement_never_caught_up(raised):
    raised.crash("n2")
    usual_disk = swap(raised, "n3", flagged(new_flag_id()))
    swap(raised, "n3", usual_disk)
    raised.tick(3.0, steps=15)
    (leader,) = raised.leaders()
    raised.submit(leader, [ORDER])
    assert ORDER in raised.accepted()


def test_a_waiting_message_does_not_count_for_another_disk(raised):
    leader = raised["n1"]
    raised.speak_for("n2", "n3")
    leader.submit(ORDER)
    raised.flow()
    leader.driver.note_disk("n3", "an older disk")
    acknowledgement = AppendAck(leader.raft.term, 0, leader.raft.last_index, 0)
    leader.driver.receive("n3", encode(acknowledgement))
    leader.driver.note_disk("n3", raised["n3"].disk.id)
    raised.flow()
    assert ORDER not in raised.accepted()
    raised.say("n3", "n1", acknowledgement)
    assert ORDER in raised.accepted()
