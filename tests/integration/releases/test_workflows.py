"""Workflows that a release has begun finish on the present code without repeating a step.

Workers of the previous release also finish those of the present code. `workflows_program.py` has
one workflow for each kind of wait, and for cancels.
"""

import json
import shutil
from collections import defaultdict
from contextlib import closing
from pathlib import Path

import pytest

import taskq
from chaos.live.node import LiveNode
from chaos.live.released import RELEASES
from chaos.live.upgrade import PREVIOUS
from tests.integration.app.lab import Lab
from tests.integration.releases.conftest import output_of
from tests.nodes import bring_up
from tests.waiting import until

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).with_name("workflows_program.py")
PRESENT = "present"
# Workflows came with 0.3.0.
VERSIONS = [version for version, release in RELEASES.items() if release.level >= 3]
GO = taskq.Signal("go")

# By workflow: its last state, and its effects after "begin", sorted.
ENDS = {
    "sleep": "COMPLETED end",
    "signal": "COMPLETED end",
    "signal_in_time": "COMPLETED end",
    "signal_too_late": "COMPLETED end",
    "one_child": "COMPLETED a end",
    "gather": "COMPLETED a b c end",
    "first": "COMPLETED a end",
    "retry": "COMPLETED a end",
    "restart": "COMPLETED end",
    "branches": "COMPLETED a b c d end",
    "fallback": "COMPLETED a end",
    "graph": "COMPLETED a end",
    "cancel_unheard": "CANCELLED end undo-wait",
    "cancel_at_wait": "CANCELLED end undo-sleep",
    "cancel_in_except": "CANCELLED end undo-refund",
    "cancel_in_branch": "CANCELLED end undo",
    "cancel_in_listener": "CANCELLED undo",
    "cancel_in_undo": "CANCELLED end refund undo-sleep",
    "cancel_at_now": "CANCELLED end undo-step",
}
# Version 0.3.0 raises these cancels at other places. The version that has raised one decides.
ENDS_IF_BEGUN_BY_0_3 = {
    "cancel_in_undo": "CANCELLED end undo-refund",
    "cancel_at_now": "CANCELLED end undo-now",
}
# Up to 0.6.0, an outer handler of the cancellation kept an inner handler from being shielded.
ENDS_IF_BEGUN_BY = {
    "0.3.0": ENDS_IF_BEGUN_BY_0_3,
    PRESENT: {"cancel_in_except": "CANCELLED end refund undo-sleep"},
}
# Submits the workflows, and waits until each has made its first effect and is suspended.
BEGIN_ALL = f"""
import json, pathlib, time
import flows

handles = {{}}
for name in {list(ENDS)}:
    workflow = flows.graph() if name == "graph" else getattr(flows, name)
    handles[name] = workflow.submit()

def have_begun():
    effects = pathlib.Path("effects").read_text().splitlines()
    return {{effect.split()[0] for effect in effects}} == handles.keys()

while not have_begun() or flows.app.client.stats().states["leased"]:
    time.sleep(0.05)
handles["cancel_unheard"].cancel()
assert not any(handle.status().finished for handle in handles.values())
print(json.dumps({{name: str(handle.id) for name, handle in handles.items()}}))
"""
# Submits the workflow `order`, and waits until it is suspended.
BEGIN_ORDER = """
import json, time
import flows

handle = flows.order.submit()
while not handle.status().suspended:
    time.sleep(0.05)
print(json.dumps({"order": str(handle.id)}))
"""


class Site:
    """A node, and the workers of the module `flows` in `folder`."""

    def __init__(self, folder, variables_of):
        self.folder = folder
        self.worker_options = []
        self._variables_of = variables_of
        self._node = LiveNode(folder / "node")
        self.app = taskq.App(self._node.url)
        self._lab = Lab(folder, self._node.url)
        self.client = self._lab.client
        (folder / "effects").touch()

    def close(self):
        self.app.close()
        self._lab.close()
        if self._node.running:
            self._node.kill()

    def work(self, version, **variables):
        variables |= {"VERSION": version, **self._variables(version)}
        return self._lab.work("flows:app", "--executor=thread", *self.worker_options, **variables)

    def begin(self, version, script):
        """Runs a script with the node, worker and client of a version, and then kills the node.

        Starts the present node on its folder, and returns the handles of the script's workflows.
        """
        self._start_node(version)
        worker = self.work(version)
        printed = output_of(script, self._variables(version), self._node.url, self.folder)
        worker.terminate()
        assert worker.wait(30) == 0
        self._node.kill()
        self._start_node(PRESENT)
        return {name: self.app.handle(task_id) for name, task_id in json.loads(printed).items()}

    def effects(self):
        """By workflow, the words of each effect."""
        found = defaultdict(list)
        for line in (self.folder / "effects").read_text().splitlines():
            name, *effect = line.split()
            found[name].append(effect)
        return found

    def _start_node(self, version):
        self._node.environment = self._variables(version)
        bring_up(self._node)

    def _variables(self, version):
        return {} if version == PRESENT else self._variables_of(version)


@pytest.fixture
def site(tmp_path, variables_of):
    with closing(Site(tmp_path, variables_of)) as site:
        yield site


def end_of(handle, effects):
    """Describes how a workflow has ended, in the format of `ENDS`."""
    status = handle.status()
    actions = sorted(action for _, action in effects[1:])
    error = [status.error] if status.state is taskq.TaskState.DEAD else []
    return " ".join([status.state.name, *actions, *error])


@pytest.mark.parametrize(
    ("beginner", "finishers"),
    [
        *((version, [PRESENT]) for version in VERSIONS),
        (PREVIOUS.version, [PREVIOUS.version, PRESENT]),
        (PRESENT, [PREVIOUS.version]),
    ],
    ids=str,
)
def test_begun_workflows_finish_without_repeating_a_step(site, beginner, finishers):
    shutil.copy(PROGRAM, site.folder / "flows.py")
    site.worker_options = [f"--queue={name}" for name in ("open", *ENDS)]
    handles = site.begin(beginner, BEGIN_ALL)

    for name, handle in handles.items():
        GO.send(handle)
        site.client.resume_queue(name)
    turns = {"TAKES_TURNS": "1"} if len(finishers) > 1 else {}
    for version in finishers:
        site.work(version, **turns)
    until(lambda: all(handle.status().finished for handle in handles.values()), within_secs=30)

    effects = site.effects()
    ends = {name: end_of(handle, effects[name]) for name, handle in handles.items()}
    assert ends == ENDS | ENDS_IF_BEGUN_BY.get(beginner, {})
    assert all(first == [beginner, "begin"] for first, *_ in effects.values())
    enders = {version for name in ENDS for version, action in effects[name] if action == "end"}
    assert enders == set(finishers)


REPEATING_PROGRAM = """
import taskq

app = taskq.App(queue="shop")

@app.workflow(name="order", max_retries=0)
def order():
    taskq.Signal("go").wait()
    return [taskq.step("mail", str, user) for user in "ab"]
"""


def test_a_workflow_that_0_4_has_begun_cannot_repeat_a_step_name(site):
    (site.folder / "flows.py").write_text(REPEATING_PROGRAM)
    early = site.begin("0.4.0", BEGIN_ORDER)["order"]
    site.work(PRESENT)
    late = site.app.by_name("order").options(queue="shop").submit()
    GO.send(early)
    GO.send(late)

    assert late.result(timeout=30) == ["a", "b"]
    with pytest.raises(taskq.TaskFailed, match="'mail' is used twice"):
        early.result(timeout=30)


UNDOING_PROGRAM = """
import taskq

app = taskq.App(queue="shop")
refund = app.task(name="refund")(lambda: None)

@app.workflow(name="order")
def order():
    taskq.undo(refund.spec())
    taskq.Signal("go").wait()
    taskq.rollback("refunded")
"""


def test_a_forgotten_worker_of_0_4_leaves_a_workflow_with_undos_alone(site):
    (site.folder / "flows.py").write_text(UNDOING_PROGRAM)
    order = site.begin(PRESENT, BEGIN_ORDER)["order"]
    forgotten = site.work("0.4.0")
    GO.send(order)
    until(lambda: order.status().waits.code == "unknown_name", within_secs=30)
    forgotten.terminate()

    site.work(PRESENT)
    assert order.result(timeout=30) == "refunded"


HANDLING_PROGRAM = """
import pathlib
import taskq

app = taskq.App(queue="shop")

def record(effect):
    with open("effects", "a") as file:
        file.write(f"order {effect}\\n")

@app.workflow(name="order", max_retries=0)
def order():
    try:
        int("many")
    except ValueError:
        taskq.step("default", record, "default")
    try:
        pathlib.Path("address").read_text()
    except FileNotFoundError:
        taskq.step("ask", record, "ask")
        taskq.Signal("go").wait()
    taskq.step("ship", record, "ship")
"""


def test_the_previous_release_finishes_a_workflow_with_notes_about_handlers(site):
    (site.folder / "flows.py").write_text(HANDLING_PROGRAM)
    order = site.begin(PRESENT, BEGIN_ORDER)["order"]
    site.work(PREVIOUS.version)
    GO.send(order)
    order.result(timeout=30)
    assert site.effects()["order"] == [["default"], ["ask"], ["ship"]]


def test_a_workflow_may_skip_a_handler_in_which_the_previous_release_has_left_it(site):
    (site.folder / "flows.py").write_text(HANDLING_PROGRAM)
    order = site.begin(PREVIOUS.version, BEGIN_ORDER)["order"]
    (site.folder / "address").touch()
    site.work(PRESENT)
    GO.send(order)
    order.result(timeout=30)
    assert site.effects()["order"] == [["default"], ["ask"], ["ship"]]


SHIELDED_PROGRAM = """
import pathlib
import taskq

app = taskq.App(queue="shop")
go = taskq.Signal("go")

def record(effect):
    with open("effects", "a") as file:
        file.write(f"order {effect}\\n")

refund = app.task(name="refund")(lambda: record("refund"))

@app.workflow(name="order", max_retries=0)
def order():
    taskq.step("mail", record, "mail")
    with taskq.shield():
        taskq.step("charge", record, "charge")
        taskq.undo(refund.spec())
    go.wait()
    taskq.step("ship", lambda: record(pathlib.Path("parcel").read_text()))
"""


def test_an_undo_that_0_5_has_declared_in_a_shield_runs_and_can_be_redriven(site):
    (site.folder / "flows.py").write_text(SHIELDED_PROGRAM)
    order = site.begin("0.5.0", BEGIN_ORDER)["order"]
    site.work(PRESENT)
    GO.send(order)
    until(lambda: order.status().finished, within_secs=30)

    (site.folder / "parcel").write_text("ship")
    site.client.steps.redrive(order.id, from_step="charge")
    order.result(timeout=30)
    effects = [effect for (effect,) in site.effects()["order"]]
    assert effects == ["mail", "charge", "refund", "charge", "ship"]
