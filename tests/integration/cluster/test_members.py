"""Members of real clusters under load: from one to three to five and back, the leader among those
that leave; what is refused; and what becomes of a node that was removed."""

import asyncio
import os
import random
import signal
from contextlib import suppress
from pathlib import Path

import httpx
import pytest

from chaos.history import History
from chaos.live.cluster import LiveCluster
from chaos.live.load import Load
from chaos.live.members import address_of, change, grow, shrink
from chaos.live.readout import read_out
from chaos.live.recorder import Recorder
from chaos.live.verdict import judged
from chaos.ports import free_ports
from taskq import AsyncClient
from taskq.commands import AddMember, GetStats, RemoveMember, TransferLeadership
from taskq.errors import NotFound, OutcomeUnknown, RequestRefused, Unavailable
from taskq.results import MemberRole, MemberView
from tests.waiting import until_async

pytestmark = [pytest.mark.slow, pytest.mark.timeout(100)]


async def roles(cluster: LiveCluster, name: str) -> dict[str, MemberView]:
    """What a node itself says of all."""
    status = await cluster.status(name)
    assert status is not None
    return {view.node_id: view for view in (MemberView(*one) for one in status.members)}


async def test_one_to_three_to_five_and_back_under_load(tmp_path: Path) -> None:
    history = History()
    with LiveCluster(tmp_path, count=1) as cluster:
        cluster.start()
        await cluster.whole()
        load = Load(cluster.urls, Recorder(history), 6, 0.03)
        load.start()
        for name in ("n2", "n3", "n4", "n5"):
            await grow(cluster, name)
        await cluster.whole()
        assert set(await roles(cluster, "n1")) == {"n1", "n2", "n3", "n4", "n5"}

        # Two are gone: of the rest none may leave, but those two may.
        await _gone(cluster, "n4", "n5")
        with pytest.raises(RequestRefused, match="are needed: first restart or remove n4, n5"):
            await shrink(cluster, "n2")
        for name in ("n4", "n5"):
            await shrink(cluster, name)
            del cluster.nodes[name]
        with pytest.raises(NotFound, match="n9 is not a member"):
            await shrink(cluster, "n9")
        await grow(cluster, "n6")
        await cluster.whole()

        leader = await cluster.leader()
        await shrink(cluster, leader)
        removed = cluster.nodes.pop(leader)
        await cluster.whole()
        load.check()
        await load.stop()
        async with AsyncClient(cluster.url) as client:
            ids = {call.args["id"] for call in history.of("submit")}
            history.final = await read_out(client, ids)
        cluster.nodes[leader] = removed
        await _is_quiet(cluster, leader)
    assert judged(history).violations == []
    assert sum(call.ok for call in history.of("complete")) > 50


async def _gone(cluster: LiveCluster, *names: str) -> None:
    """They are killed, and the leader knows it."""
    cluster.kill(*names)
    for _ in range(500):
        seen = await roles(cluster, await cluster.leader())
        if all(seen[one].role == MemberRole.UNREACHABLE for one in names):
            return
        await asyncio.sleep(0.02)
    raise AssertionError(f"{names} are still seen")


async def _is_quiet(cluster: LiveCluster, name: str) -> None:
    """A node that was removed says so, serves nobody, does not stand, and knows it after a restart
    on its own folder."""
    others = [one for one in cluster.nodes if one != name]
    before = await cluster.status(random.choice(others))
    for _ in range(2):
        seen = await roles(cluster, name)
        assert seen[name].role == MemberRole.REMOVED
        assert "was removed" in seen[name].state
        with pytest.raises(Unavailable, match="removed from the cluster"):
            await cluster.ask(name, GetStats())
        await asyncio.sleep(0.5)
        cluster.nodes[name].terminate()
        cluster.nodes[name].spawn()
        await cluster.nodes[name].serving()
    after = await cluster.status(others[0])
    assert before is not None
    assert after is not None
    assert after.term == before.term
    assert set(await roles(cluster, others[0])) == set(others)


@pytest.mark.thorough
async def test_a_node_is_added_only_where_it_is_found(tmp_path: Path) -> None:
    """Whoever types the address may be wrong, by the port for clients, or that of another member,
    while the node runs and has dialled the leader."""
    with LiveCluster(tmp_path, count=1) as cluster:
        cluster.start()
        await cluster.whole()
        cluster.nodes["n2"] = node = cluster.spare("n2")
        node.spawn()
        right = address_of(cluster, "n2")
        for wrong in (f"127.0.0.1:{node.port}", f"localhost:{cluster.raft_ports['n1']}"):
            with pytest.raises(RequestRefused, match=f"reports that its Raft port is at {right}"):
                await change(cluster, AddMember("n2", wrong))
            assert (await roles(cluster, "n1"))["n1"].role == MemberRole.LEADER
        await change(cluster, AddMember("n2", right))
        await cluster.whole()


async def test_a_member_that_was_added_moves(tmp_path: Path) -> None:
    """The log says where it was; raft.peers of all, where it is."""
    with LiveCluster(tmp_path, count=1) as cluster:
        cluster.start()
        await cluster.whole()
        await grow(cluster, "n2")
        await cluster.whole()
        cluster.kill("n1", "n2")
        (cluster.raft_ports["n2"],) = free_ports(1)
        peers = [f"{name}={address_of(cluster, name)}" for name in ("n1", "n2")]
        for name, node in cluster.nodes.items():
            node.settings |= {
                "raft.peers": ",".join(peers),
                "raft.port": cluster.raft_ports[name],
            }
        cluster.start()
        await cluster.whole()


async def test_a_member_that_reaches_nobody_is_not_counted(tmp_path: Path) -> None:
    with LiveCluster(tmp_path) as cluster:
        cluster.start()
        await cluster.whole()
        node = cluster.nodes["n3"]
        cluster.kill("n3")
        nobody = [
            f"{name}=127.0.0.1:{port}"
            for name, port in zip(("n1", "n2"), free_ports(2), strict=True)
        ]
        node.settings["raft.peers"] = ",".join([f"n3={address_of(cluster, 'n3')}", *nobody])
        node.spawn()
        async with asyncio.timeout(20):
            view = None
            while view is None or "cannot reach" not in view.state:
                await asyncio.sleep(0.1)
                view = (await roles(cluster, "n1"))["n3"]
        assert view.role == MemberRole.UNREACHABLE


async def test_the_first_node_comes_back_with_an_empty_disk(tmp_path: Path) -> None:
    """Its raft.peers names itself alone, as when it founded the cluster."""
    with LiveCluster(tmp_path, count=1) as cluster:
        cluster.start()
        for name in ("n2", "n3"):
            await cluster.whole()
            await grow(cluster, name)
        await cluster.whole()
        assert "n2" not in cluster.nodes["n1"].settings["raft.peers"]
        cluster.kill("n1")
        cluster.wipe("n1")
        cluster.start(["n1"])
        await cluster.whole()
        assert set(await roles(cluster, "n1")) == {"n1", "n2", "n3"}


async def test_no_request_fails_at_a_node_that_is_removed_with_a_grace(tmp_path: Path) -> None:
    """Before that: a member whose stop is announced cannot be spared."""
    with LiveCluster(tmp_path) as cluster:
        cluster.nodes["n3"] = node = cluster.make(
            "n3", {"api.enable_rest": True, "api.rest_port": 0}
        )
        cluster.start()
        await cluster.whole()
        await cluster.ask("n1", TransferLeadership("n1"))
        monitoring = f"http://{cluster.nodes['n1'].addresses()['monitoring']}"
        async with httpx.AsyncClient(trust_env=False, timeout=20) as web:

            async def shown(page: str, words: str) -> None:
                async def has_words() -> bool:
                    return words in (await web.get(page)).text

                await until_async(has_words, f"{page} says {words}", within_secs=30)

            async def submit() -> int:
                """The local port of the connection."""
                url = f"http://{node.addresses()['rest']}/v1/queues/q/tasks"
                async with web.stream("POST", url, json={"name": "greet"}) as answer:
                    port = answer.extensions["network_stream"].get_extra_info("client_addr")[1]
                    assert answer.status_code == 201, await answer.aread()
                    await answer.aread()
                    return port

            await shown(f"{monitoring}/sparez", "ok")
            os.kill(node.addresses()["pid"], signal.SIGURG)
            await shown(f"{monitoring}/sparez", "n3: is about to stop")
            first = await submit()
            await change(cluster, RemoveMember("n3", 8_000))
            await shown(f"http://{node.addresses()['monitoring']}/readyz", "was removed")
            assert await submit() == first
            await cluster.ask("n3", GetStats())
            await shown(f"http://{node.addresses()['monitoring']}/metrics", "tq_gateway_up 0")
            await change(cluster, RemoveMember("n3"))
            with pytest.raises(Unavailable, match="removed from the cluster"):
                await _asked_for_ever(cluster, "n3")


async def _asked_for_ever(cluster: LiveCluster, name: str) -> None:
    while True:
        with suppress(OutcomeUnknown):
            await cluster.ask(name, GetStats())
        await asyncio.sleep(0.05)
