"""A node of a release below the floor is ignored and unharmed, and its operator is told why."""

import asyncio

import pytest

from chaos.live.cluster import LiveCluster
from chaos.live.released import RELEASES
from chaos.live.upgrade import environment
from taskq.commands import SubmitTask
from taskq.levels import LEVEL_FLOOR
from taskq.membership.condition import Condition
from taskq.results import MemberView
from tests.formats.archives import unpack_archive
from tests.integration import warm
from tests.nodes import ROOT, clean_environment, line_with
from tests.waiting import until

pytestmark = pytest.mark.slow

OLD = "0.5.0"


def status_of(cluster, name):
    return asyncio.run(cluster.status(name))


def condition_of(cluster, name, *, seen_by):
    status = status_of(cluster, seen_by)
    members = [] if status is None else [MemberView(*fields) for fields in status.members]
    return {member.node_id: member.condition for member in members}.get(name)


def printed_status(node):
    arguments = ("cluster", "status", "--url", node.url)
    ended = warm.run(
        "taskq.cli", *arguments, folder=None, environment=clean_environment(), timeout=30
    )
    return " ".join((ended.stdout + ended.stderr).split())


def test_an_old_node_elects_no_new_one_and_joins_after_its_upgrade(tmp_path):
    code = RELEASES[OLD].unpack(tmp_path / "code")
    with LiveCluster(tmp_path) as cluster:
        unpack_archive(ROOT / "tests/formats" / OLD / "crashed-members.tar.gz", tmp_path / "frozen")
        for name, node in cluster.nodes.items():
            node.folder.parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / "frozen" / name).rename(node.folder)
        old_node = cluster.nodes["n3"]
        new_environment = dict(old_node.environment)
        old_node.environment |= environment(code)

        # These two are a majority, and n1 has the longer log.
        cluster.start(["n1", "n3"])
        until(lambda: condition_of(cluster, "n3", seen_by="n1") == Condition.TOO_OLD)
        assert OLD in line_with(cluster.nodes["n1"], "too old")
        line_with(cluster.nodes["n1"], "NO LEADER")
        assert status_of(cluster, "n1").leader == ""
        assert f"taskq {OLD}, which is too old" in printed_status(cluster.nodes["n1"])

        cluster.start(["n2"])
        until(lambda: not old_node.running, "the old node exits", seen=old_node.log_tail)
        assert f"supports level {LEVEL_FLOOR}" in old_node.log_tail()
        assert condition_of(cluster, "n3", seen_by="n1") == Condition.TOO_OLD
        leader = asyncio.run(cluster.leader())
        asyncio.run(cluster.ask(leader, SubmitTask(b"n" * 16, "after")))

        old_node.environment = new_environment
        cluster.start(["n3"])
        asyncio.run(cluster.whole())
        assert status_of(cluster, "n3").level == LEVEL_FLOOR
        assert not (old_node.folder / "set-aside").exists()
