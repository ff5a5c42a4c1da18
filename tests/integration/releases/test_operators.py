"""Operators' commands and views work before, during and after an upgrade from the last release."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import taskq
from chaos.live.node import LiveNode
from chaos.live.released import NoHistory
from chaos.live.upgrade import PREVIOUS, environment
from cluster.gateway.page.offers import previews_of
from cluster.gateway.page.search import tasks
from taskq.messages.actions import ACT_COUNT_MAX, Intent
from tests.integration.cli.conftest import TASKQ
from tests.integration.gateway.page.orders import working
from tests.nodes import bring_up, serving_node
from tests.unit.gateway.page.rig import asker_of, view

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

ERROR = "ValueError: no order {} (shop.py, line 12, in send)"
LISTINGS = ("queues list", "workers", "names", "search --queue mails")


class Site(NamedTuple):
    """A node, and the environment of the programs that use it."""

    node: LiveNode
    environment: dict[str, str]

    def taskq(self, command: str) -> Any:
        """Runs a command, which must succeed, and returns its JSON document."""
        words = [*TASKQ, *command.split(), "--json"]
        output = subprocess.check_output([*words, "--url", self.node.url], env=self.environment)
        return json.loads(output)


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    try:
        return environment(PREVIOUS.unpack(tmp_path_factory.mktemp("released")))
    except NoHistory as error:
        pytest.skip(str(error))


@pytest.fixture(params=["previous node", "previous level", "previous programs"])
def site(
    request: pytest.FixtureRequest, released: dict[str, str], tmp_path: Path
) -> Iterator[Site]:
    present = environment(None)
    has_old_programs = request.param == "previous programs"
    with serving_node(tmp_path, environment=present if has_old_programs else released) as node:
        if request.param == "previous level":
            node.kill()
            node.environment = {}
            bring_up(node)
        yield Site(node, os.environ | (released if has_old_programs else present))


def fail(client: taskq.Client, count: int) -> None:
    worker = client.worker()
    for number in range(count):
        client.submit("mails", name="send", max_retries=0)
        worker.fail(*worker.claim(["mails"]), ERROR.format(number))


def test_failures_are_listed_redriven_and_deleted_beside_a_worker(site: Site) -> None:
    app = taskq.App(site.node.url, queue="shop")
    add = app.task(name="add")(lambda: 2)
    with app, working(app):
        fail(app.client, 2)
        for listing in LISTINGS:
            assert site.taskq(listing)
        (group,) = site.taskq("dead list --group")["groups"]
        assert app.client.count(error=group["error"], message=group["message"]).count == 2
        assert site.taskq("redrive --name send --yes")["done"] == 2
        assert app.client.purge_queue("mails") == 2

        fail(app.client, 3)
        first, second, _ = (task.id for task in app.client.dead())
        assert app.client.redrive([first]) == [None]
        assert app.client.delete_dead([second]) == [None]
        assert site.taskq("dead delete --all --yes") == {"deleted": 1, "errors": {}}
        assert add.submit().result(timeout=60) == 2


async def test_the_web_ui_works_with_a_leader_of_the_previous_release(
    released: dict[str, str], tmp_path: Path
) -> None:
    with serving_node(tmp_path, environment=released) as node:
        async with taskq.AsyncClient(node.url) as client:
            handle = await client.submit("mails", name="send", delay=3_600)
            intents = [Intent(handle.id.bytes, "run_now")] * ACT_COUNT_MAX
            assert await previews_of(asker_of(client), intents, by_id=True) is None
            (row,) = (await tasks(asker_of(client), {}))["tasks"]
            assert row["offer"] == "run_now"
            for name in ("overview", "queues", "failures", "names", "workers", "workflows"):
                assert (await view(client, name))["head"]["states"]["scheduled"] == 1
            assert (await view(client, "task", id=row["id"]))["refused"]["actions"] == {}
