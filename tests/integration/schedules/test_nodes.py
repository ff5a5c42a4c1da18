"""Schedules on real nodes: killed leaders, a restored backup."""

import asyncio
from itertools import pairwise
from pathlib import Path

import pytest
from click.testing import CliRunner

import taskq
from bench.schedules import kills
from chaos.live.node import LiveNode
from taskq.cli.main import cli
from tests.nodes import serving_node, whole_cluster
from tests.waiting import until


@pytest.mark.slow
def test_each_due_time_once_while_leaders_are_killed(tmp_path: Path) -> None:
    with whole_cluster(tmp_path) as cluster:
        found = asyncio.run(kills(cluster, 50, 3))
    assert found["due_times"] >= 150
    assert (found["missed"], found["doubled"], found["early"]) == (0, 0, 0)


def first_runs(client: taskq.Client, count: int) -> list[taskq.TaskStatus]:
    until(lambda: len(list(client.tasks(limit=count))) >= count, within_secs=60)
    return list(client.tasks(limit=count))


def backup(*words: str) -> None:
    outcome = CliRunner().invoke(cli, ["backup", *words])
    assert outcome.exit_code == 0, outcome.output


@pytest.mark.slow
def test_a_restored_schedule_catches_up_under_the_same_ids(tmp_path: Path) -> None:
    file = str(tmp_path / "backup")
    with serving_node(tmp_path / "old") as node, taskq.Client(node.url) as client:
        schedule = client.schedules.put("s", taskq.TaskSpec(queue="q"), every=0.1, catch_up="all")
        first_runs(client, 1)
        backup("create", file, "--url", node.url, "--request-timeout", "30s")
        before = first_runs(client, schedule.status().runs + 3)
    folder = str(LiveNode(tmp_path / "new").folder)
    backup("restore", file, "--data-dir", folder, "--form", "single")
    with serving_node(tmp_path / "new") as node, taskq.Client(node.url) as client:
        after = first_runs(client, len(before) + 3)
    assert [task.id for task in after[:-3]] == [task.id for task in before]
    assert {(b.id.int >> 80) - (a.id.int >> 80) for a, b in pairwise(after)} == {100}
