"""An app and its worker on three nodes while the leader is killed: nothing is lost."""

import asyncio
from collections import Counter
from pathlib import Path

import pytest

import taskq
from tests.integration.app.conftest import Shop
from tests.nodes import whole_cluster
from tests.waiting import until

COUNT = 300


@pytest.mark.parametrize("executor", ["process", "thread"])
@pytest.mark.slow
def test_tasks_survive_a_killed_leader(tmp_path: Path, executor: str) -> None:
    with whole_cluster(tmp_path / "cluster") as cluster:
        shop = Shop(tmp_path, cluster.url)
        try:
            shop.work("--concurrency=2", f"--executor={executor}")
            path = tmp_path / "lines"
            path.touch()
            specs = [shop.module.append.spec(str(path), number) for number in range(COUNT)]
            handles = shop.module.app.submit_many(specs)
            until(lambda: len(path.read_text().splitlines()) > COUNT / 5, within_secs=30)
            cluster.kill(asyncio.run(cluster.leader()))
            after = [shop.module.add.submit(number) for number in range(10)]
            assert [handle.result(timeout=40)["sum"] for handle in after] == list(range(1, 11))
            for handle in handles:
                handle.result(timeout=40)
                assert handle.status().attempt == 1
            # The worker lived on, so each ran once.
            assert Counter(path.read_text().split()) == {str(n): 1 for n in range(COUNT)}
        finally:
            shop.close()


@pytest.mark.slow
def test_a_pipeline_keeps_its_order_through_a_killed_leader(tmp_path: Path) -> None:
    with whole_cluster(tmp_path) as cluster, taskq.Client(cluster.url) as client:
        leader = asyncio.run(cluster.leader())
        with client.pipeline():
            handles = [client.submit("q") for _ in range(1_500)]
            cluster.kill(leader)
            handles += [client.submit("q") for _ in range(500)]
        session, claimed = client.worker(concurrency=2_000), []
        while tasks := session.claim(["q"], 10):
            claimed += [task.task_id for task in tasks]
        assert claimed == [handle.id.bytes for handle in handles]
