"""`taskq backup bootstrap` beside real nodes: a backup is restored only where no cluster exists."""

import asyncio
import json
import shutil

import pytest
from click.testing import CliRunner

from chaos.ports import free_ports
from cluster.replication.offline import existing
from taskq.cli.main import cli
from taskq.commands import GetCluster
from tests.integration.backup.backed_up import make
from tests.integration.config.live_node import running
from tests.waiting import until_async

pytestmark = pytest.mark.slow


@pytest.fixture
def file(tmp_path):
    return make(tmp_path / "old")[0]


async def test_only_the_first_node_restores_and_only_for_a_new_cluster(file, tmp_path, monkeypatch):
    ports = dict(zip(("n1", "n2", "n3"), free_ports(3), strict=True))
    peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in ports.items())

    def settings(name):
        raft = {"enabled": True, "node_id": name, "port": ports[name], "peers": peers}
        return {f"raft.{key}": value for key, value in (raft | {"secret": "s" * 32}).items()}

    def bootstrap(name):
        given = settings(name) | {"persistence.data_dir": tmp_path / name / "data"}
        variables = {f"TASKQ_{key.upper().replace('.', '__')}": str(given[key]) for key in given}
        variables["TASKQ_BROKER__HOST"] = "127.0.0.1"
        words = ["backup", "bootstrap", str(file), "--json"]
        done = CliRunner().invoke(cli, words, env=variables)
        # The nodes of this process log to the same output.
        return json.JSONDecoder().raw_decode(done.stdout, done.stdout.index("{\n"))[0]

    assert "which is n1" in bootstrap("n2")["reason"]

    asked, ask = [], existing._ask
    monkeypatch.setattr(existing, "_ask", lambda *given: asked.append(given[2]) or ask(*given))
    async with running(tmp_path / "n2", settings("n2")) as second:

        async def waits():
            return asked.count("n3") >= 2

        first = asyncio.create_task(asyncio.to_thread(bootstrap, "n1"))
        await until_async(waits, "n3 is asked again")
        assert not (tmp_path / "n1").exists()
        async with running(tmp_path / "n3", settings("n3")):
            restored = (await first)["restored"]
        assert restored["tasks"] == 5

        async def knows_the_cluster():
            return (await second.client.call(GetCluster(stale=True))).cluster_id != ""

        async with running(tmp_path / "n1", settings("n1")):
            await until_async(knows_the_cluster, "n2 meets n1")
        shutil.rmtree(tmp_path / "n1")
        again = await asyncio.to_thread(bootstrap, "n1")
    assert again["reason"] == f"n2 already belongs to cluster {restored['cluster_id']}"
    assert not (tmp_path / "n1").exists()
