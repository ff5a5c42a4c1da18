"""Tasks and workflows that submit into a capped queue."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from taskq import App, QueueFull
from taskq.cli.main import run
from taskq.client.leases.link import SessionLink
from taskq.messages.flow import NewTask
from taskq.messages.steps import Child, Wait
from taskq.testing import Broker
from tests.integration.gateway.rest_node import rest_node

JOBS = """
import taskq

app = taskq.App(timeout=60)
hasty = taskq.App(timeout=0.9)

@app.task
def item(): pass

def later(queue):
    return item.options(queue=queue, delay=0.3)

@app.task(max_retries=0)
def loop():
    return len([later("loop").submit() for _ in range(3)])

@app.task(max_retries=0)
async def awaited():
    return len([await later("awaited").submit_async() for _ in range(3)])

@app.task(max_retries=0)
def many():
    made = app.submit_many([later("many").spec() for _ in range(3)])
    return sum(isinstance(one, taskq.Handle) for one in made)

@app.task(max_retries=0)
def piped():
    with app.pipeline():
        return len([later("piped").submit() for _ in range(3)])

@app.workflow(max_retries=0)
def stepped():
    return taskq.step("send", lambda: len([later("stepped").submit() for _ in range(3)]))

@app.task(max_retries=0)
def in_vain():
    spec = later("unserved").spec()
    answers = app.submit_many([spec], timeout=1) + hasty.submit_many([spec])
    return [type(one).__name__ for one in answers]
"""
WAYS = ["loop", "awaited", "many", "piped", "stepped"]


def test_a_submit_in_a_task_waits_for_room(tmp_path, monkeypatch, capsys):
    (tmp_path / "jobs.py").write_text(JOBS)
    with rest_node(tmp_path) as (node, _):
        monkeypatch.setenv("TASKQ_URL", f"taskq://{node.served['broker']}")
        for name in [*WAYS, "unserved"]:
            assert run(["queues", "create", name, "--max-waiting", "2"]) == 0
        capsys.readouterr()
        assert run(["queues", "list", "--json"]) == 0
        assert {one["max_waiting"] for one in json.loads(capsys.readouterr().out)["queues"]} == {2}
        command = [
            Path(sys.executable).with_name("taskq"),
            "worker",
            "jobs:app",
            "--executor",
            "thread",
        ]
        command += ["--concurrency", "8", *[f"--queue={one}" for one in ["default", *WAYS]]]
        with App() as app, subprocess.Popen(command, cwd=tmp_path) as worker:
            try:
                app.client.submit_many([{"queue": "unserved"}] * 2)
                with pytest.raises(QueueFull, match=r"queue unserved .* \(max_waiting\)"):
                    app.client.submit("unserved")
                handles = [app.submit(f"jobs.{name}") for name in [*WAYS, "in_vain"]]
                assert [one.result(timeout=50) for one in handles] == [3] * 5 + [["QueueFull"] * 2]
            finally:
                worker.terminate()


async def test_workflows_that_wait_for_room_do_not_all_come_back_at_once():
    with Broker() as broker:
        async with broker.async_client() as client:
            await client.submit_many([{"queue": "full"}] * 2)
            await client.create_queue("full", max_waiting=1)
            await client.submit_many([{"queue": "parents"}] * 10)
            link = SessionLink(client, "worker", 10, 3_600, None)
            children = [Child(str(one), NewTask(one.to_bytes(16), "full")) for one in range(990)]
            runs = await link.session.claim(["parents"], max_tasks=10)
            await link.release([Wait(*run[:2], 1, 1, children=children) for run in runs])
            broker.advance(1)
            assert 0 < (await client.stats()).suspended < 10
            broker.advance(10)
            assert (await client.stats()).suspended == 0
