"""What `taskq cluster status` and the logs say while something is wrong, on real processes.

The rule: all who can be asked are asked, the cause is named once, and nobody is sent to what loses
data while anything else may help.
"""

import asyncio
import contextlib
import json
import shutil
import time
from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.live.cluster import LiveCluster
from chaos.live.node import LiveNode
from chaos.ports import free_port
from taskq import Client, TaskqError
from taskq.cli.main import cli
from tests.integration.tls.cluster import running
from tests.integration.tls.files import Files
from tests.nodes import bring_up
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(100)]

ALL_SERVE = "All 3 nodes are healthy; one may fail."
TWO_SERVE = "2 of 3 nodes are healthy; the cluster stops if one more fails."


def status(url: str) -> str:
    """What `taskq cluster status` prints."""
    shown = CliRunner().invoke(cli, ["cluster", "status", "--url", url], env={"COLUMNS": "250"})
    return shown.output


def conditions(url: str, field: str = "condition") -> dict[str, str]:
    """Node id -> what is wrong with it, as a code; or another field."""
    shown = CliRunner().invoke(cli, ["cluster", "status", "--url", url, "--json"])
    return {one["node_id"]: one[field] for one in json.loads(shown.stdout)["members"]}


def warnings(node: LiveNode, since: int, text: str) -> list[str]:
    """Of the lines of its log after the first `since`: the loud ones with that text."""
    lines = [json.dumps(one) for one in node.log_lines()[since:] if one.get("level") != "info"]
    return [line for line in lines if text in line]


def leader_and_others(cluster: LiveCluster) -> tuple[str, list[str]]:
    leader = asyncio.run(cluster.leader())
    return leader, [name for name in cluster.nodes if name != leader]


def test_a_frozen_member_is_not_relied_on(cluster: LiveCluster) -> None:
    _, (frozen, _) = leader_and_others(cluster)
    assert ALL_SERVE in status(cluster.url)
    cluster.pause(frozen)
    until(lambda: TWO_SERVE in status(cluster.url))
    until(lambda: conditions(cluster.url)[frozen] == "silent")
    cluster.resume(frozen)
    until(lambda: ALL_SERVE in status(cluster.url))
    asyncio.run(cluster.whole())


def test_a_member_with_a_full_disk_is_not_relied_on(cluster: LiveCluster) -> None:
    _, (full, _) = leader_and_others(cluster)
    cluster.nodes[full].terminate()
    with cluster.make(full, {"persistence.disk_reserve_bytes": 1 << 40}) as node:
        node.spawn()
        until(lambda: conditions(cluster.url)[full] == "disk_full")
        # The node tells that on its own connection. The leader may not have dialled it yet.
        until(lambda: conditions(cluster.url, "role")[full] == "follower")
        assert TWO_SERVE in status(cluster.url)
        shown = CliRunner().invoke(cli, ["cluster", "transfer", full, "--url", cluster.url])
        assert shown.exit_code != 0
        assert "full disk" in shown.output
    cluster.start([full])
    asyncio.run(cluster.whole())


@pytest.mark.parametrize("count", [1, 3])
def test_a_disk_that_does_not_answer_is_told(tmp_path: Path, count: int) -> None:
    with LiveCluster(tmp_path, count) as stalling:
        stalling.equip()
        stalling.start()
        asyncio.run(stalling.whole())
        leader, others = leader_and_others(stalling)
        stalled = others[0] if others else leader
        disk = stalling.nodes[stalled].disk
        assert disk is not None
        disk.stall()
        with Client(stalling.url, timeout=2.0) as client, contextlib.suppress(TaskqError):
            client.submit("q")
        until(lambda: conditions(stalling.url)[stalled] == "disk_stuck")
        shown = status(stalling.url)
        assert (
            TWO_SERVE if others else "n1 is the leader, but its disk is not responding."
        ) in shown
        disk.heal()
        until(lambda: not any(conditions(stalling.url).values()))


def test_a_node_with_an_old_secret_does_not_speak_for_the_cluster(cluster: LiveCluster) -> None:
    _, (old, _) = leader_and_others(cluster)
    cluster.nodes[old].terminate()
    lines = {name: len(one.log_lines()) for name, one in cluster.nodes.items()}
    others = [one for one in cluster.nodes if one != old]
    with cluster.make(old, {"raft.secret": "the secret of last year"}) as node:
        bring_up(node)
        alone, everybody = node.url, f"{node.url},{cluster.url.removeprefix('taskq://')}"
        until(lambda: conditions(everybody)[old] == "other_secret")
        shown = status(everybody)
        assert TWO_SERVE in shown
        assert "a different raft.secret" in shown
        # Even it alone, which knows nobody's address, sends nobody to what loses data.
        until(lambda: "a different raft.secret" in status(alone))
        assert "recover" not in status(alone)
        for name in others:
            until(lambda of=name: warnings(cluster.nodes[of], lines[of], "a different raft.secret"))
            assert len(warnings(cluster.nodes[name], lines[name], "a different raft.secret")) == 1
        peers = warnings(node, lines[old], "a different raft.secret")
        assert len(peers) == len(others), "one for each"
        assert not warnings(node, lines[old], "cluster recover")
    cluster.start([old])
    asyncio.run(cluster.whole())


def test_a_node_with_an_old_certificate_does_not_speak_for_the_cluster(tmp_path: Path) -> None:
    with running(tmp_path) as tls:
        other = Files(tmp_path / "other")
        other.api("n1")
        tls.nodes["n1"].terminate()
        tls.nodes["n1"].settings.update(other.raft("n1"))
        bring_up(tls.nodes["n1"])
        cert, key = tls.mailer
        files = f"ca_file={tls.files.ca}&cert_file={cert}&key_file={key}"
        url = f"{tls.url}?{files}"
        until(lambda: conditions(url)["n1"] == "other_certificate")
        until(lambda: TWO_SERVE in status(url))  # n1 may have been the leader
        alone = f"taskqs://127.0.0.1:{tls.nodes['n1'].port}?{files}"
        until(lambda: "certificates are refused in connections with n1" in status(alone))
        assert "recover" not in status(alone)
        for name in ("n2", "n3"):
            until(lambda name=name: "of this node or another one" in tls.log(name))  # type: ignore[misc]


def test_a_cloned_machine_is_named_and_harms_nobody(cluster: LiveCluster, tmp_path: Path) -> None:
    leader, (cloned, stopped) = leader_and_others(cluster)
    cluster.nodes[cloned].terminate()
    shutil.copytree(cluster.nodes[cloned].folder, tmp_path / "clone")
    cluster.start([cloned])
    asyncio.run(cluster.whole())
    lines = {name: len(one.log_lines()) for name, one in cluster.nodes.items()}
    raft_port = free_port()
    peers = ",".join(
        f"{name}=127.0.0.1:{raft_port if name == cloned else port}"
        for name, port in cluster.raft_ports.items()
    )
    own = {"persistence.data_dir": tmp_path / "clone", "raft.port": raft_port, "raft.peers": peers}
    with cluster.make(cloned, {**own, "broker.port": 0}, tmp_path) as clone:
        bring_up(clone)
        until(lambda: warnings(clone, 0, "this node is running twice"))
        until(lambda: warnings(cluster.nodes[leader], lines[leader], "a node is running twice"))
        until(lambda: conditions(cluster.url)[cloned] == "twice")
        assert ALL_SERVE in status(cluster.url)
        cluster.nodes[stopped].terminate()
        longest = 0.0
        with Client(cluster.url) as client:
            for _ in range(50):
                began = time.monotonic()
                client.submit("q")
                longest = max(longest, time.monotonic() - began)
                time.sleep(0.05)
        assert longest < 3.0
        assert len(warnings(cluster.nodes[leader], lines[leader], "a node is running twice")) == 1
        assert len(cluster.nodes[cloned].log_lines()) - lines[cloned] < 10
        # A restart of the true one is as quick as ever, though the copy still tries.
        cluster.start([stopped])
        until(lambda: ALL_SERVE in status(cluster.url))
        cluster.kill(cloned)
        cluster.start([cloned])
        until(lambda: ALL_SERVE in status(cluster.url))
        assert len(warnings(cluster.nodes[leader], lines[leader], "a node is running twice")) == 1
    until(lambda: not any(conditions(cluster.url).values()))
