"""The present code reads the waits and the output that workflows of 0.4.0 have stored."""

import json
import re
from contextlib import closing

import grpc
import httpx
import pytest

from taskq.results import TaskState
from tests.integration.app.lab import Lab
from tests.integration.gateway.grpc_node import GRPC, generate
from tests.integration.gateway.rest_node import REST
from tests.integration.releases.conftest import output_of
from tests.nodes import serving_node
from tests.waiting import until

pytestmark = pytest.mark.slow

PROGRAM = """
app = taskq.App()

@app.workflow(name="grace")
def grace():
    taskq.sleep("grace period", 86400)

@app.workflow(name="invoice")
def invoice():
    try:
        taskq.Signal("paid").wait(timeout=0.01)
    except taskq.CancelRequested:
        raise
    except TimeoutError:
        with taskq.shield():
            grace.submit().result()

@app.workflow(name="chat")
def chat(turn):
    taskq.step("answer", taskq.current_task().write, f"turn {turn}")
    if turn == 1:
        taskq.restart(2)
"""
BEGIN = """
import time
from flows import app, chat, invoice

chat_handle = chat.submit(1)
invoice_handle = invoice.submit()
chat_handle.result(timeout=40)
while not any(task.suspended for task in app.client.tasks(name="grace")):
    time.sleep(0.05)
print(chat_handle.id, invoice_handle.id)
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory, variables_of):
    """The present node and worker, after those of 0.4.0 have run a chat and begun an invoice."""
    folder = tmp_path_factory.mktemp("histories")
    old = variables_of("0.4.0")
    home = folder / "node"
    with serving_node(home, environment=old) as node, closing(Lab(folder, node.url)) as lab:
        lab.write(flows=PROGRAM)
        lab.work("flows:app", "--executor=thread", **old)
        chat_id, invoice_id = output_of(BEGIN, old, node.url, folder).split()
    with serving_node(home, {**REST, **GRPC}) as node, closing(Lab(folder, node.url)) as lab:
        lab.work("flows:app", "--executor=thread")
        lab.chat = lab.client.task(chat_id)
        lab.invoice = lab.client.task(invoice_id)
        lab.addresses = node.addresses()
        yield lab


def command(site, *arguments):
    """All that a successful command has printed."""
    assert site.start("-m", "taskq.cli", *map(str, arguments)).wait(60) == 0, site.log()
    return site.log()


def rest(site, path):
    return httpx.get(f"http://{site.addresses['rest']}/v1/{path}", timeout=30)


def test_a_deferred_cancellation_is_named_and_can_be_forced(site):
    task_id = site.invoice.id
    (child,) = site.client.tasks(name="grace")
    named = f'the shielded child "grace" (task {child.id})'
    assert named in command(site, "cancel", task_id)
    until(lambda: 'its wait for the child "grace" is shielded' in site.log(0), within_secs=60)
    note = rest(site, f"tasks/{task_id}").json()["cancel_note"]
    assert named in note
    assert f"`taskq cancel {task_id} --force`" in note
    command(site, "cancel", task_id, "--force")
    states = [status.state for status in site.client.statuses([task_id, child.id])]
    assert states == [TaskState.CANCELLED] * 2


def test_every_reader_gets_the_plain_name_of_a_step(site, tmp_path):
    task_id = site.chat.id
    wanted = [("answer", "answer"), ("answer #2", "answer")]
    assert [(piece.step, piece.step_name) for piece in site.chat.stream(timeout=30)] == wanted

    events = re.findall("^data: (.*)", rest(site, f"tasks/{task_id}/stream").text, re.MULTILINE)
    lines = command(site, "status", task_id, "--watch", "--json").splitlines()
    for documents in (
        rest(site, f"tasks/{task_id}/output").json()["entries"],
        map(json.loads, events[:-1]),
        map(json.loads, lines[:-1]),
    ):
        assert [(document["step"], document["step_name"]) for document in documents] == wanted

    messages, stubs = generate(tmp_path / "generated")
    with grpc.insecure_channel(site.addresses["grpc"]) as channel:
        request = messages.ReadOutputRequest(task_id=str(task_id))
        page = stubs.TaskqStub(channel).ReadOutput(request, timeout=30)
    assert [(entry.step, entry.step_name) for entry in page.entries] == wanted
