"""An operator on three real nodes: acts through a follower while the leader dies, and stops workers
of this version and of the last."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from chaos.live.cluster import LiveCluster
from taskq import Client
from taskq import commands as c
from taskq.client.identifier import new_task_id
from taskq.messages.actions import ActOnTasks, ListTaskNames, StopWorker
from taskq.messages.search import CountTasks
from tests.integration.app.lab import Lab

pytestmark = pytest.mark.slow

GATED = """
import pathlib, time
app = taskq.App(queue=os.environ["Q"])

@app.task(name="gated")
def gated():
    pathlib.Path("begun").touch()
    while not pathlib.Path("gate").exists():
        time.sleep(0.02)
    return "finished"
"""


@pytest.fixture
def lab(cluster: LiveCluster, tmp_path: Path) -> Iterator[Lab]:
    with closing(Lab(tmp_path, cluster.url)) as made:
        made.write(gated=GATED)
        yield made


def stop_worker(client: Client, name: str) -> None:
    (worker,) = [one for one in client.call(c.ListWorkers()).workers if one.name == name]
    assert client.call(StopWorker(worker.worker_id)).leased == 1


def test_an_action_and_a_stop_outlast_the_leader(cluster: LiveCluster, lab: Lab) -> None:
    client, leader = lab.client, asyncio.run(cluster.leader())
    worker = lab.work("gated:app", "--executor=thread", "--name=new")
    running = lab.running("gated")
    tasks = [c.SubmitTask(new_task_id(), "later", "mail", delay_ms=3_600_000) for _ in range(450)]
    client.call(c.SubmitTasks(tasks[1:]))
    as_of = client.call(CountTasks("later")).wall_ms
    while client.call(c.GetStats()).wall_ms <= as_of:
        client.call(c.ResumeQueue("later"))  # any entry moves the log's time
    client.call(tasks[0])

    request = ActOnTasks("run_now", queue="later", as_of_wall_ms=as_of)
    follower = next(name for name in cluster.nodes if name != leader)
    (page,) = asyncio.run(cluster.ask(follower, request, timeout_secs=20))
    stop_worker(client, "new")
    cluster.kill(leader)
    done = page.done
    while page.after is not None:
        page = client.call(request._replace(after=page.after))
        done += page.done
    assert done == 449

    waiting = lab.submit("gated")
    (lab.folder / "gate").touch()
    assert running.result(timeout=30) == "finished"
    assert worker.wait(30) == 0
    assert "An operator has stopped this worker" in lab.log()
    assert waiting.status().attempt == 0

    cluster.start([leader])
    asyncio.run(cluster.whole())
    asyncio.run(cluster.same_index(still_secs=0.0))
    (page,) = asyncio.run(cluster.ask(leader, ListTaskNames("later", stale=True)))
    assert [(one.name, one.ready, one.scheduled) for one in page.names] == [("mail", 449, 1)]
