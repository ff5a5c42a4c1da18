"""Workflows of releases meet changed arguments, and the previous release finishes the present's.

The file `stage` stands for the deployed code: `old`, `new`, or `advised`.
"""

import pytest

from chaos.live.upgrade import PREVIOUS
from tests.integration.releases import test_workflows
from tests.integration.releases.test_workflows import GO, PRESENT
from tests.waiting import until

pytestmark = pytest.mark.slow
site = test_workflows.site

PROGRAM = """
import pathlib
import taskq

app = taskq.App(queue="shop")
go = taskq.Signal("go")

def stage():
    return pathlib.Path("stage").read_text()

@app.task(name="record")
def record(flow, effect, reason=""):
    with open("effects", "a") as file:
        file.write(f"{flow} {effect}\\n")
    return effect

def finish():
    go.wait()
    go.wait(name="again")

@app.workflow(name="moved")
def moved():
    if stage() == "old" or (stage() == "advised" and not taskq.patched("no welcome")):
        taskq.step("mail", record, "moved", "welcome")
    go.wait()
    taskq.step("mail", record, "moved", "invoice")
    go.wait()

@app.workflow(name="gathered")
def gathered():
    is_old = stage() == "old" or (stage() == "advised" and not taskq.patched("asia"))
    regions = ["eu", "us"] if is_old else ["eu", "asia"]
    taskq.gather("totals", [record.spec("gathered", region) for region in regions])
    finish()

@app.workflow(name="reworded")
def reworded():
    taskq.undo(record.spec("reworded", "refund", stage()))
    taskq.step("charge", record, "reworded", "charge")
    finish()
    taskq.rollback()

@app.workflow(name="overtaken")
def overtaken():
    if stage() != "old":
        taskq.step("screen", record, "overtaken", "screen")
    taskq.undo(record.spec("overtaken", "refund"))
    finish()
    taskq.rollback()
"""
# Submits some workflows with the old code. With `passes_change`, they then pass their first wait
# with the new code.
BEGIN = """
import json, pathlib, time
import flows

def settle(wait_count):
    for handle in handles.values():
        def is_waiting():
            names = [step.name for step in flows.app.client.steps.read(handle.id).steps]
            status = handle.status()
            has_passed = "go" in names or not wait_count
            return has_passed and status.suspended and "signal" in status.waits.text
        while not is_waiting():
            time.sleep(0.05)

handles = {{name: getattr(flows, name).submit() for name in {names}}}
settle(0)
if {passes_change}:
    pathlib.Path("stage").write_text("new")
    for handle in handles.values():
        flows.go.send(handle)
    settle(1)
print(json.dumps({{name: str(handle.id) for name, handle in handles.items()}}))
"""


def begin(site, version, names, *, passes_change):
    (site.folder / "flows.py").write_text(PROGRAM)
    (site.folder / "stage").write_text("old")
    return site.begin(version, BEGIN.format(names=names, passes_change=passes_change))


def effects_of(site):
    return {name: sorted(effect for (effect,) in lines) for name, lines in site.effects().items()}


def test_a_workflow_that_has_passed_a_change_under_the_previous_release_finishes(site):
    handles = begin(site, PREVIOUS.version, ["moved", "gathered"], passes_change=True)
    site.work(PRESENT)
    for handle in handles.values():
        GO.send(handle)
        handle.result(timeout=30)

    assert effects_of(site) == {"moved": ["welcome"], "gathered": ["eu", "us"]}


def was_released(handle):
    waits = handle.status().waits
    return waits is not None and waits.unknown_releases > 0


def test_a_changed_gather_of_a_release_without_digests_finishes(site):
    (handle,) = begin(site, "0.3.0", ["gathered"], passes_change=False).values()
    (site.folder / "stage").write_text("new")
    site.work(PRESENT)
    GO.send(handle)
    GO.send(handle)
    handle.result(timeout=30)

    assert effects_of(site) == {"gathered": ["eu", "us"]}


# Undos and repeated names came with 0.5.0.
@pytest.mark.parametrize("version", ["0.5.0", PREVIOUS.version])
def test_a_workflow_of_a_release_stops_only_if_it_would_go_wrong(site, version):
    handles = begin(site, version, ["moved", "gathered", "reworded"], passes_change=False)
    (site.folder / "stage").write_text("new")
    site.work(PRESENT)
    for handle in handles.values():
        GO.send(handle)
        GO.send(handle)
    handles["reworded"].result(timeout=30)
    until(lambda: was_released(handles["moved"]), within_secs=30)
    until(lambda: was_released(handles["gathered"]), within_secs=30)

    (site.folder / "advised").write_text("advised")
    (site.folder / "advised").replace(site.folder / "stage")
    for handle in handles.values():
        handle.result(timeout=60)

    assert effects_of(site) == {
        "moved": ["invoice", "welcome"],
        "gathered": ["eu", "us"],
        "reworded": ["charge", "refund"],
    }


def test_the_previous_release_finishes_a_workflow_whose_undo_was_overtaken(site):
    (handle,) = begin(site, PRESENT, ["overtaken"], passes_change=True).values()
    names = [step.name for step in site.client.steps.read(handle.id).steps]
    site.work(PREVIOUS.version)
    GO.send(handle)
    handle.result(timeout=30)

    assert any(name.endswith("(overtaken)") for name in names)
    assert effects_of(site) == {"overtaken": ["refund", "screen"]}
