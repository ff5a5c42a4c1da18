"""After read errors that have passed, every node must still run, and must have kept its data."""

from pathlib import Path

import pytest

from chaos.live.cluster import LiveCluster
from chaos.live.node import LiveNode
from chaos.live.read_faults import check_unharmed


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LiveCluster:
    """A cluster whose only node seems to run, and has set a log aside earlier."""
    monkeypatch.setattr("chaos.live.cluster.free_ports", lambda count: list(range(1, count + 1)))
    monkeypatch.setattr(LiveNode, "running", True)
    (tmp_path / "n1/data/set-aside/earlier-log").mkdir(parents=True)
    return LiveCluster(tmp_path, count=1)


def test_only_data_that_is_set_aside_during_the_fault_fails_it(cluster: LiveCluster) -> None:
    before = {"n1": cluster.set_aside("n1")}
    check_unharmed(cluster, before)

    (cluster.nodes["n1"].folder / "set-aside/later-state").mkdir()
    with pytest.raises(AssertionError, match=r"\['later-state'\]"):
        check_unharmed(cluster, before)


def test_a_node_that_has_exited_fails_the_fault(
    cluster: LiveCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LiveNode, "running", False)
    with pytest.raises(AssertionError, match="n1 exited"):
        check_unharmed(cluster, {"n1": cluster.set_aside("n1")})
