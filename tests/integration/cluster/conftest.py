"""Provides a cluster of three real node processes."""

from collections.abc import Iterator

import pytest

from chaos.live.cluster import LiveCluster
from tests.nodes import whole_cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    """Provides three nodes that a module's tests share. Each test must leave them serving."""
    with whole_cluster(tmp_path_factory.mktemp("cluster")) as live_cluster:
        yield live_cluster
