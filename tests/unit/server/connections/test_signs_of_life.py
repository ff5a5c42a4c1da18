"""A node shows that it is alive to the clients whose pings it cannot see."""

from cluster.server.connections.sweep import LIFE_SECS
from taskq.client.network.liveness import SILENT_SECONDS
from tests.unit.server.rig import Peer, Rig, claim, submit


def sign_count_after(rig: Rig, peer: Peer, seconds: float) -> int:
    rig.loop.advance(seconds)
    peer.read()
    return len(peer.news)


def test_an_upload_gets_signs_only_while_it_advances():
    rig = Rig()
    peer = rig.peer()
    _, frame = peer.connection.request(submit(1, payload=bytes(10_000)))
    peer.receive(frame[:100])
    assert sign_count_after(rig, peer, 10 * LIFE_SECS) == 1
    peer.receive(frame[100:200])
    assert sign_count_after(rig, peer, 10 * LIFE_SECS) == 2


def test_a_client_that_the_node_does_not_read_gets_signs():
    rig = Rig(request_count_max=1)
    peer = rig.peer()
    peer.send(claim(1), claim(2))
    assert peer.pipe.paused
    assert sign_count_after(rig, peer, SILENT_SECONDS) >= 2


def test_a_client_whose_ping_would_be_answered_gets_no_signs():
    rig = Rig()
    peer = rig.peer()
    peer.send(claim(1))
    assert sign_count_after(rig, peer, 10 * LIFE_SECS) == 0
