"""The clients and workers of the released versions beside a suspended workflow."""

from pathlib import Path
from uuid import UUID

import pytest

from chaos.live.released import RELEASES, NoHistory
from chaos.live.upgrade import environment
from taskq.client.identifier import new_task_id
from taskq.commands import UpgradeCluster
from taskq.errors import QueueFull, RequestRefused
from taskq.messages.flow import NewTask
from taskq.messages.steps import Child, Wait
from tests.integration.app.lab import Lab
from tests.integration.config import live_node
from tests.nodes import serving_node
from tests.waiting import until

APP = """
assert not hasattr(taskq.Client, "steps"), "the released version"
app = taskq.App(queue=os.environ["Q"])

@app.task(name="double")
def double(number):
    return 2 * number

@app.task(name="order")
def order():
    open("ran", "w").close()
"""
CLIENT = """
import sys
assert not hasattr(taskq.Client, "steps"), "the released version"
client, task_id = taskq.Client(), sys.argv[1]
(listed,) = client.tasks(queue=os.environ["Q"], state="scheduled")
status = client.status(task_id)
assert (str(listed.id), listed.due_at, status.finished) == (task_id, None, False)
assert [one.scheduled for one in client.queues() if one.name == os.environ["Q"]] == [1]
assert client.stats().states["scheduled"] >= 1
print(status.waits.text if getattr(status, "waits", None) else status.state.name)
try:
    client.result(task_id, timeout=0.05)
except TimeoutError:
    print("still running")
print(client.cancel(task_id).requested, flush=True)
try:
    client.result(task_id, timeout=60)
except taskq.TaskCancelled:
    print("cancelled")
"""


def environment_of(version: str, folder: Path) -> dict[str, str]:
    try:
        return environment(RELEASES[version].unpack(folder / "released"))
    except NoHistory as error:
        pytest.skip(str(error))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("version", "said"), [("0.1.0", "SCHEDULED"), ("0.2.0", "It waits: suspended.")]
)
def test_clients_see_it_and_workers_give_it_back(
    tmp_path: Path, lab: Lab, version: str, said: str
) -> None:
    released = environment_of(version, tmp_path)
    lab.write(old=APP, old_client=CLIENT)
    client, session = lab.client, lab.client.worker()

    order = lab.submit("order")
    (run,) = session.claim([lab.queue])
    payload = client.status(lab.submit("double", 21, delay=3_600).id).payload
    client.purge_queue(lab.queue)
    child = Child("double", NewTask(new_task_id(), lab.queue, "double", payload))
    client.call(Wait(run.task_id, run.token, 1, 1, children=[child]))
    worker = lab.work("old:app", "--executor=thread", **released)
    until(lambda: client.status(order.id).waits.code == "unknown_name")
    worker.terminate()
    assert worker.wait(30) == 0
    (step,) = client.steps.read(order.id).steps
    assert (step.outcome, step.child_id) == ("ok", UUID(bytes=child.task.id))
    assert step.value == client.result(step.child_id)
    assert not (tmp_path / "ran").exists()

    (run,) = session.claim([lab.queue], wait=30)
    client.call(Wait(run.task_id, run.token, 0, 1))
    program = lab.start("old_client.py", str(order.id), **released)
    until(lambda: program.poll() is not None or "True" in lab.log())
    for run in session.claim([lab.queue]):
        client.call(Wait(run.task_id, run.token, 0, 2, cancelled=True))
    assert program.wait(30) == 0, lab.log()
    assert lab.log().splitlines() == [said, "still running", "True", "cancelled"]
    session.deregister()


@pytest.mark.slow
async def test_workflows_and_their_limits_come_with_the_upgrade(tmp_path: Path) -> None:
    with serving_node(tmp_path / "node", environment=environment_of("0.2.0", tmp_path)) as old:
        old.kill()
    given = {"broker.suspended_max": 1, "persistence.data_dir": old.folder}
    async with live_node.running(tmp_path, given) as node:
        client = node.client
        await client.submit("q", name="flow")
        (run,) = await node.worker().claim(["q"])
        with pytest.raises(RequestRefused, match="taskq cluster upgrade"):
            await client.call(Wait(run.task_id, run.token, 0, 1))
        await client.call(UpgradeCluster())
        await client.call(Wait(run.task_id, run.token, 0, 1))
        with pytest.raises(QueueFull, match="suspended_max"):
            await client.submit("q", name="flow")
