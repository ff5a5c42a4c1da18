"""A member that is far behind: what the others keep for it, and what they say about it."""

import asyncio
import os
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.live.cluster import LiveCluster
from chaos.ports import free_port
from taskq import Client, RequestRefused
from taskq.commands import GetCluster, PurgeQueue, TransferLeadership
from taskq.limits import MIB
from taskq.results import MemberView
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(150)]

KEPT_SIZE = 24 * MIB
PAYLOAD = os.urandom(MIB)


class Scene:
    """Three nodes with a short log, of which n1 leads and n3 can be made to stop applying."""

    def __init__(self, cluster: LiveCluster, client: Client) -> None:
        self.cluster = cluster
        self.client = client
        self.stall_file = cluster.nodes["n3"].home / "stall"

    def write(self, mib_count: int) -> None:
        """Makes the log grow, but not the state."""
        for _ in range(mib_count):
            self.client.submit("scans", PAYLOAD)
            self.client.call(PurgeQueue("scans"))

    def view(self, of: str, at: str) -> MemberView:
        status = asyncio.run(self.cluster.status(at, timeout_secs=10))
        return next(view for view in map(as_view, status.members) if view.node_id == of)

    def log_size_after_write(self, name: str) -> int:
        """Returns the size of a node's log. The log is shortened only while it grows."""
        self.write(1)
        return self.view(name, at=name).log_bytes

    def wait_until_all_have_applied(self, at: str) -> None:
        """Waits until a node has heard that every member has applied the leader's log."""
        last_index = self.view("n1", at="n1").applied_index
        for name in self.cluster.nodes:
            until(lambda name=name: (self.view(name, at=at).applied_index or 0) >= last_index)

    def snapshot_count(self) -> int:
        return self.cluster.nodes["n3"].log.read_text().count("installed a snapshot")

    def probe(self, name: str, path: str, headers: dict[str, str] | None = None) -> str:
        port = self.cluster.nodes[name].settings["monitoring.prometheus_port"]
        request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", headers=headers or {})
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(request, timeout=10) as response:
                return response.read().decode().strip()
        except urllib.error.HTTPError as error:
            with error:
                return error.read().decode().strip()
        except OSError as error:
            return str(error)


def as_view(fields) -> MemberView:
    return MemberView(*fields)


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    home: Path = tmp_path_factory.mktemp("behind")
    settings = {
        "persistence.checkpoint_log_bytes": "1MiB",
        "persistence.retention_max_bytes": "1MiB",
        "raft.election_timeout_ms": 3_000,
    }
    with LiveCluster(home, 3, settings) as cluster:
        for node in cluster.nodes.values():
            node.program = [sys.executable, "-m", "tests.integration.cluster.stalling_node"]
            node.environment = {"STALL_FILE": str(node.home / "stall"), "KEPT_SIZE": str(KEPT_SIZE)}
            node.settings["monitoring.prometheus_port"] = free_port()
        cluster.start()
        asyncio.run(cluster.whole())
        with Client(cluster.url, timeout=30) as client:
            if client.call(GetCluster()).leader != "n1":
                client.call(TransferLeadership("n1"))
            yield Scene(cluster, client)


@pytest.fixture
def scene(running: Scene) -> Iterator[Scene]:
    asyncio.run(running.cluster.whole())
    running.stall_file.touch()
    yield running
    running.stall_file.unlink(missing_ok=True)


def test_every_node_keeps_the_log_that_a_connected_member_has_not_applied(scene: Scene) -> None:
    scene.write(12)
    until(lambda: scene.view("n3", at="n2").condition == "behind")  # checkpoints have passed
    assert scene.log_size_after_write("n1") >= 12 * MIB
    assert scene.log_size_after_write("n2") >= 12 * MIB
    scene.stall_file.unlink()
    until(lambda: scene.view("n3", at="n2").condition == "")
    scene.wait_until_all_have_applied(at="n1")
    scene.wait_until_all_have_applied(at="n2")
    scene.write(2)
    until(lambda: scene.view("n1", at="n1").log_bytes < 8 * MIB)
    until(lambda: scene.view("n2", at="n2").log_bytes < 8 * MIB)


def test_every_check_knows_that_a_restarted_member_has_not_applied_its_log(scene: Scene) -> None:
    # A node that has entries to replay is not ready. So n3 stops with all of them in its state.
    scene.stall_file.unlink()
    scene.wait_until_all_have_applied(at="n3")
    scene.cluster.nodes["n3"].terminate()
    scene.stall_file.touch()
    scene.write(1)
    scene.cluster.start(["n3"])
    until(lambda: scene.probe("n3", "/readyz") == "ok")
    rollout_probe = ("n3", "/readyz?exclude=disk", {"Taskq-Require": "caught-up"})
    assert "has not applied" in scene.probe(*rollout_probe)
    for name in scene.cluster.nodes:
        assert "n3: has not" in scene.probe(name, "/sparez")
        until(lambda name=name: (scene.view("n3", at=name).behind_ms or 0) > 5_000)
    assert scene.view("n3", at="n1").lag == 0
    assert 'tq_member_behind_seconds{member="n3"}' in scene.probe("n1", "/metrics")
    with pytest.raises(RequestRefused, match="n3 is behind"):
        scene.client.call(TransferLeadership("n3"))
    scene.stall_file.unlink()
    until(lambda: scene.probe(*rollout_probe) == "ok")
    for name in scene.cluster.nodes:
        until(lambda name=name: scene.probe(name, "/sparez") == "ok")


def test_a_member_that_is_too_slow_gets_a_snapshot_and_fills_no_disk(scene: Scene) -> None:
    assert scene.snapshot_count() == 0
    scene.write(2 * KEPT_SIZE // MIB)
    until(scene.snapshot_count, "a snapshot", within_secs=60)
    scene.write(2)
    until(lambda: scene.view("n1", at="n1").log_bytes < KEPT_SIZE + 4 * MIB)
    until(lambda: scene.view("n2", at="n2").log_bytes < KEPT_SIZE + 4 * MIB)
    scene.stall_file.unlink()  # a node shortens its log after a write of its state
    until(lambda: scene.view("n3", at="n3").log_bytes < KEPT_SIZE + 4 * MIB)
