"""Tasks and workflows that submit into a capped queue."""

import json
import sys

import pytest

from taskq import App, QueueFull, Signal, current_task, gather, sleep, step
from taskq.cli.main import run
from taskq.testing import Broker
from tests.integration import warm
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
    errors = []
    for submitter, timeout in ((app, 1), (hasty, None)):
        try:
            submitter.submit_many([spec], timeout=timeout)
        except taskq.PipelineFailed as failed:
            errors += [type(failure.error).__name__ for failure in failed.failures]
    return errors
"""
WAYS = ["loop", "awaited", "many", "piped", "stepped"]


@pytest.mark.lengthy
def test_a_submit_in_a_task_waits_for_room(tmp_path, monkeypatch, capsys):
    (tmp_path / "jobs.py").write_text(JOBS)
    with rest_node(tmp_path) as (node, _):
        monkeypatch.setenv("TASKQ_URL", node.url)
        for name in [*WAYS, "unserved"]:
            assert run(["queues", "create", name, "--max-waiting", "2"]) == 0
        capsys.readouterr()
        assert run(["queues", "list", "--json"]) == 0
        assert {one["max_waiting"] for one in json.loads(capsys.readouterr().out)["queues"]} == {2}
        command = [sys.executable, "-m", "taskq.cli", "worker", "jobs:app", "--executor", "thread"]
        command += ["--concurrency", "8", *[f"--queue={one}" for one in ["default", *WAYS]]]
        with App() as app, warm.Popen(command, cwd=tmp_path) as worker:
            try:
                app.client.submit_many([{"queue": "unserved"}] * 2)
                with pytest.raises(QueueFull, match=r"queue unserved .* \(max_waiting\)"):
                    app.client.submit("unserved")
                handles = [app.submit(f"jobs.{name}") for name in [*WAYS, "in_vain"]]
                assert [one.result(timeout=50) for one in handles] == [3] * 5 + [["QueueFull"] * 2]
            finally:
                worker.terminate()


@pytest.mark.lengthy
@pytest.mark.parametrize("count", [3, 600])
def test_a_fan_out_is_not_run_again_until_there_is_room(count):
    with Broker() as broker, App(broker.url) as app:
        runs = []

        @app.task(queue="full")
        def item():
            return 1

        @app.workflow
        def parent():
            runs.append(1)
            return sum(gather("items", [item.spec() for _ in range(count)]))

        app.client.submit_many([{"queue": "full", "delay": 600}] * 2)
        app.client.create_queue("full", max_waiting=1)
        handle = parent.submit()
        for _ in range(5):
            broker.run(app)
            broker.advance(10)
        assert len(runs) == 1
        app.client.purge_queue("full")
        for _ in range(5):
            broker.advance(1)
            broker.run(app)
        assert handle.result(timeout=1) == count
        assert len(runs) == 2 + -(-count // 256)


def test_a_workflow_that_another_has_signalled_is_not_held():
    ask, answer = Signal("ask"), Signal("answer")
    with Broker(settings={"steps_size_max": 5_000}) as broker, App(broker.url) as app:

        @app.workflow
        def account():
            step("open", lambda: "x" * 1_000)
            answer.send(ask.wait(), None)

        @app.workflow
        def transfer(to):
            step("fetch", lambda: "x" * 5_000)
            sleep("settle", 1)
            ask.send(to, str(current_task().id))
            answer.wait()

        account.submit()
        held = account.options(priority="low").submit()
        handle = transfer.submit(str(held.id))
        broker.run(app)
        assert held.status().waits.code == "steps_full"
        broker.advance(1)
        broker.run(app)
        assert handle.result(timeout=0) is None
