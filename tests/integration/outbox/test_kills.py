"""Each commit makes one task and no rollback makes any, whatever is killed."""

import asyncio
import os
import random
import sys
from collections import Counter
from pathlib import Path
from uuid import UUID

import pytest

import taskq
from tests.integration import warm
from tests.integration.outbox.conftest import query, states
from tests.nodes import whole_cluster
from tests.waiting import until


class Program:
    """A process that is started again when it is killed."""

    def __init__(self, cluster_url: str, *words: object) -> None:
        self._command = [sys.executable, *map(str, words)]
        self._environment = os.environ | {"TASKQ_URL": cluster_url}
        self.process = warm.Popen(self._command, env=self._environment)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def restart(self) -> None:
        if self.process.poll() is None:
            self.kill()
            self.process = warm.Popen(self._command, env=self._environment)


def submitted(client):
    return client.stats().totals["submitted"]


def strikes(cluster, postgres, applications, relays):
    """Yields what it has killed: each kind once, in a random order, again and again."""

    def leader():
        name = asyncio.run(cluster.leader())
        cluster.kill(name)
        cluster.start([name])

    def database():
        postgres.kill()
        postgres.start()

    kinds = {
        "application": lambda: random.choice(applications).restart(),
        "relay": lambda: random.choice(relays).restart(),
        "leader": leader,
    } | ({"database": database} if postgres else {})
    while True:
        for kind in random.sample(list(kinds), len(kinds)):
            kinds[kind]()
            yield kind


THOROUGH = [pytest.mark.thorough, pytest.mark.timeout(600)]


@pytest.mark.parametrize(
    ("empty_url", "count", "kill_count"),
    [
        pytest.param("postgresql", 300, 4, marks=pytest.mark.slow),
        pytest.param("postgresql", 10_000, 32, marks=THOROUGH),
        pytest.param("sqlite", 10_000, 32, marks=THOROUGH),
    ],
    indirect=["empty_url"],
)
def test_commits_make_tasks_through_kills(request, url, tmp_path, count, kill_count):
    postgres = None if url.startswith("sqlite") else request.getfixturevalue("postgres")
    if postgres is None:
        query(url, "PRAGMA journal_mode = WAL")
    query(url, "CREATE TABLE orders (number integer PRIMARY KEY, task text)")
    with whole_cluster(tmp_path) as cluster, taskq.Client(cluster.url) as client:
        script, half = Path(__file__).with_name("application.py"), count // 2
        applications = [
            Program(cluster.url, script, url, "sqlalchemy", 0, half),
            Program(cluster.url, script, url, "driver", half, count),
        ]
        command = ("-m", "taskq.cli", "outbox", "relay", "--database", url)
        relays = [Program(cluster.url, *command) for _ in range(2)]
        try:
            striking, kills = strikes(cluster, postgres, applications, relays), Counter()
            for moment in sorted(random.sample(range(1, count * 3 // 4), kill_count)):
                until(lambda: submitted(client) >= moment, "further tasks", within_secs=60)  # noqa: B023
                kills[next(striking)] += 1
            assert [one.process.wait() for one in applications] == [0, 0]
            until(lambda: 0 not in states(url), "an empty outbox", within_secs=30)
        finally:
            for one in (*applications, *relays):
                one.kill()
        orders = dict(query(url, "SELECT number, task FROM orders"))
        assert (len(orders), states(url), submitted(client)) == (
            count,
            [],
            count,
        ), kills
        assert {task.id for task in client.tasks()} == set(map(UUID, orders.values()))
        for number in range(0, count, 25):
            assert [step.value for step in client.steps.read(orders[number]).steps] == [b"1", b"2"]
        sys.stdout.write(f"{count} commits and tasks; kills: {dict(kills)}\n")
