"""The outbox, the command line and the gateway during an upgrade from 0.3.0, which has neither
values nor signals that start a workflow."""

import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

import taskq
from chaos.live.released import RELEASES, NoHistory
from chaos.live.upgrade import environment
from taskq import outbox
from taskq.cli.main import run
from taskq.commands import UpgradeCluster
from tests.integration.gateway.page.carts import added, carts, paid
from tests.integration.gateway.rest_node import rest_node
from tests.integration.gateway.rest_run import Run
from tests.integration.outbox.conftest import states
from tests.integration.outbox.test_rows import WAITING
from tests.nodes import clean_environment, serving_node


@pytest.mark.slow
def test_nothing_is_lost_or_broken_before_level_4(tmp_path):
    try:
        old = environment(RELEASES["0.3.0"].unpack(tmp_path / "release"))
    except NoHistory as error:
        pytest.skip(str(error))
    database = f"sqlite:///{tmp_path}/shop.db"
    with taskq.App() as app, closing(sqlite3.connect(tmp_path / "shop.db")) as db, db:
        ann = carts(app).cart.spec("ann")
        outbox.create_table(db)
        outbox.add(db, added.spec(ann, 4, start=True))
        outbox.add(db, paid.spec(ann))

    def check(url, task_id):
        assert (outbox.Relay(database, url).drain(), states(database)) == (0, [WAITING] * 2)
        for words in (["signal", task_id, "paid"], ["status", task_id], ["encryption", "usage"]):
            assert run([*words, "--url", url]) == 0
        assert run(["signal", task_id, "added", "--ask", "--url", url]) == 1

    with serving_node(tmp_path, environment=old) as node, taskq.Client(node.url) as client:
        relay = ["outbox", "relay", "--once", "--database", database, "--url", node.url]
        command = [sys.executable, "-P", "-m", "taskq.cli", *relay]
        subprocess.run(command, env=clean_environment(old), check=False)
        assert states(database) == [WAITING] * 2
        check(node.url, str(client.submit("other", b"").id))
    with rest_node(tmp_path) as (node, rest), taskq.Client(node.url) as client:
        task = Run(rest)
        check(node.url, task.id)
        task.write("output", values=[])
        page = rest.get(f"/page/view/task?id={task.id}", headers={"Taskq-Page": "1"})
        refused = rest.post("/v1/signals/added", json={"task_id": task.id})
        assert (page.status_code, refused.status_code) == (200, 501)
        client.call(UpgradeCluster())
        assert outbox.Relay(database, node.url).drain() == 2
        steps = client.steps.read(client.steps.holder(ann.queue, ann.unique)).steps
        assert [one.value for one in steps] == [b"4", b"null"]
