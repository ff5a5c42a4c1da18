"""A waiting request that its client withdraws ends wherever it is, and takes no task."""

import pytest

from taskq.commands import QueryStatus, Withdraw
from taskq.messages.maps import GetKeys
from taskq.results import Done
from tests.unit.server.group import Group
from tests.unit.server.rig import Rig, claim, submit, task_id

WAITS = {
    "claim": claim(),
    "status": QueryStatus(task_id(9), wait_ms=9_000),
    "key": GetKeys("m", ["k"], wait_ms=9_000),
}


@pytest.mark.parametrize("node", ["n1", "n2"])
@pytest.mark.parametrize("kind", WAITS)
def test_it_ends_at_the_leader_and_the_others_go_on(node: str, kind: str) -> None:
    group = Group()
    group.elect("n1")
    group.settle()
    peer, waiting = group[node].peer(), group["n1"].server.waiting
    peer.send(submit(9, "other"))
    group.settle()
    gone, stays = peer.send(WAITS[kind], claim(worker=b"s" * 16))
    group.settle()
    assert waiting.claims.count + waiting.queries.count == 2
    assert peer.ask(Withdraw(gone)) == Done()
    group.settle()
    refusal = peer.answer(gone)
    assert refusal.code == "DEADLINE_EXCEEDED"
    # The leader's answer to a forwarded claim may have been on its way.
    assert refusal.unknown == ((node, kind) == ("n2", "claim"))
    assert waiting.claims.count + waiting.queries.count == 1
    peer.send(submit(1))
    group.settle()
    assert len(peer.answer(stays).tasks) == 1
    assert peer.session.account.in_flight == 0


def test_a_query_that_is_not_parked_yet_never_is() -> None:
    rig = Rig()
    peer = rig.peer()
    (last,) = peer.send(submit(9))
    gone, _ = peer.send(WAITS["status"], Withdraw(last + 1))
    assert peer.answer(gone).code == "DEADLINE_EXCEEDED"
    assert rig.server.waiting.queries.count == 0


def test_a_claim_in_the_log_is_answered_with_its_tasks() -> None:
    rig = Rig()
    peer = rig.peer()
    peer.ask(submit(1))
    rig.replica.held = True
    (claimed,) = peer.send(claim())
    peer.ask(Withdraw(claimed))
    rig.replica.release()
    assert len(peer.answer(claimed).tasks) == 1


def test_other_connections_and_later_requests_are_left_alone() -> None:
    rig = Rig()
    peer, other = rig.peer(), rig.peer()
    (theirs,) = other.send(claim())
    (first,) = peer.send(Withdraw(theirs))
    peer.send(Withdraw(first + 2))
    rig.loop.advance(0.01)
    (later,) = peer.send(claim(worker=b"s" * 16))
    assert later == first + 2
    peer.ask(Withdraw(10**9))
    assert rig.server.waiting.claims.count == 2
