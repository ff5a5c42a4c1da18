"""The guard's part in a change of replicas, and the probe of the chart, on real nodes."""

import time
from contextlib import suppress
from functools import partial
from unittest.mock import Mock

import httpx
import pytest

from chaos.live.cluster import LiveCluster
from chaos.ports import free_ports
from deploy.k8s.chart.files import members
from taskq import Client
from taskq.cli.members.members import insist
from taskq.commands import RemoveMember
from tests.nodes import whole_cluster
from tests.waiting import until

pytestmark = pytest.mark.slow

WHOLE = "all nodes are members"


def test_the_guard_adds_what_runs_but_never_undoes_a_shrink(tmp_path, monkeypatch):
    running = {"n3"}
    monkeypatch.setattr(members, "is_running", lambda node, _: node in running)
    with whole_cluster(tmp_path) as cluster, Client(cluster.url) as client:

        def guard(replicas):
            growth = members.Growth("node", replicas)
            ports = list(cluster.raft_ports.items())[:replicas]
            growth.addresses = {name: f"127.0.0.1:{port}" for name, port in ports}
            return lambda: growth.step(client)

        def announce(replicas):
            client.maps[members.MAP].set(members.KEY, b"%d" % replicas)

        step = guard(3)
        assert step() == WHOLE
        insist(client, RemoveMember("n3"), 30)
        until(lambda: step().endswith("n3 was removed"))
        announce(2)
        assert guard(3)().startswith("adding no members"), "it has restarted meanwhile"
        announce(3)  # a rollback
        until(lambda: step() == WHOLE)

        announce(2)
        insist(client, RemoveMember("n3"), 30)
        assert step().startswith("adding no members")
        announce(0)  # the hook fails half-way
        until(lambda: step() == WHOLE)

        announce(2)
        insist(client, RemoveMember("n3"), 30)
        assert guard(2)() == WHOLE
        running.clear()
        step = guard(3)
        assert step().endswith("n3 does not run"), "a growth without the hook"
        running.add("n3")
        until(lambda: step() == WHOLE)


def test_the_guard_removes_members_beyond_replicas_that_have_no_pod(monkeypatch):
    running = {"q-3"}
    monkeypatch.setattr(members, "is_running", lambda node, _: node in running)
    growth, called = members.Growth("q", 3), []
    nodes = [Mock(node_id=name, role="follower") for name in ("old", *map("q-{}".format, range(5)))]
    answer = Mock(members=nodes)
    empty_map = Mock(pair=lambda key: None)
    client = Mock(call=lambda command: called.append(command) or answer)
    client.maps = {members.MAP: empty_map}
    assert growth.step(client) == WHOLE, "pods may still be starting"
    monkeypatch.setattr(members, "GONE_SECS", 0)
    assert growth.step(client).startswith("removing q-4")
    assert called[-1] == RemoveMember("q-4")
    nodes.pop()
    assert growth.step(client) == WHOLE, "q-3 runs, and old is not of this StatefulSet"
    running.clear()
    assert growth.step(client).startswith("removing q-3")


def test_a_node_that_waits_for_the_other_founders_lets_a_rollout_pass(tmp_path):
    ports = dict(zip(("n1", "n3"), free_ports(2), strict=True))

    def status(name, **headers):
        with suppress(httpx.TransportError):
            url = f"http://127.0.0.1:{ports[name]}/readyz?exclude=disk"
            return httpx.get(url, headers=headers).status_code

    founding = {"Taskq-Exclude": "founding"}
    with LiveCluster(tmp_path, 3) as cluster:
        for name, port in ports.items():
            cluster.nodes[name].settings["monitoring.prometheus_port"] = port
            cluster.start([name])
            until(partial(status, name), within_secs=30)
        until(lambda: time.sleep(0.5) or status("n3", **founding) == 200, within_secs=30)
        assert status("n3") == status("n1", **founding) == 503
        cluster.nodes["n2"].settings["raft.secret"] = "that of a running cluster " * 2
        cluster.start(["n2"])
        until(lambda: status("n3", **founding) == 503, within_secs=30)
        assert {time.sleep(0.3) or status("n3", **founding) for _ in range(10)} == {503}
