"""A cancellation that one version has received ends rightly on the workers of another."""

import shutil
from pathlib import Path

import pytest

from chaos.live.upgrade import PREVIOUS
from tests.integration.releases.test_workflows import PRESENT, VERSIONS, site
from tests.waiting import until

__all__ = ["site"]

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).with_name("cancellations_program.py")
# Submits the workflows, and then cancels them. The worker does all it can after both.
BEGIN = """
import json, time
import flows

client = flows.app.client

def settle():
    while any(handle.status().state.name in ("READY", "LEASED") for handle in handles.values()):
        time.sleep(0.05)

client.create_queue("held")
client.pause_queue("held")
handles = {{name: getattr(flows, name).submit() for name in {names}}}
settle()
if {unheard}:
    client.pause_queue("shop")
for handle in handles.values():
    handle.cancel()
if not {unheard}:
    settle()
print(json.dumps({{name: str(handle.id) for name, handle in handles.items()}}))
"""


def begin(site, version, names, *, unheard=False):
    """Begins and cancels workflows. With `unheard`, `version` does not run them afterwards."""
    shutil.copy(PROGRAM, site.folder / "flows.py")
    site.worker_options = ["--queue=shop", "--queue=held"]
    return site.begin(version, BEGIN.format(names=names, unheard=unheard))


def finish(site, handles):
    """Returns the last state and the effects of each workflow."""
    site.client.resume_queue("shop")
    site.client.resume_queue("held")
    until(lambda: all(handle.status().finished for handle in handles.values()), within_secs=30)
    effects = site.effects()
    return {
        name: " ".join([handle.status().state.name, *(effect for (effect,) in effects[name])])
        for name, handle in handles.items()
    }


@pytest.mark.parametrize("version", VERSIONS)
def test_a_workflow_that_a_release_has_let_continue_finishes(site, version):
    handles = begin(site, version, ["refund_after_handler"])
    site.work(PRESENT)
    assert finish(site, handles) == {"refund_after_handler": "COMPLETED charge notify refund"}


def test_a_cancellation_that_the_previous_release_has_not_raised_follows_the_present_rules(site):
    names = ["refund_after_handler", "fallback", "wait_in_shield"]
    handles = begin(site, PREVIOUS.version, names, unheard=True)
    site.work(PRESENT)
    assert finish(site, handles) == {
        "refund_after_handler": "DEAD charge",
        "fallback": "CANCELLED charge refund",  # The cluster has cancelled its unshielded child.
        "wait_in_shield": "CANCELLED charge refund release",
    }


def test_workers_of_the_previous_release_finish_what_the_present_code_has_stopped(site):
    stopped = ["refund_after_handler", "bug_in_shield"]
    handles = begin(site, PRESENT, [*stopped, "fallback", "wait_in_shield"])
    assert site.client.redrive([handles[name].id for name in stopped]) == [None, None]
    site.work(PREVIOUS.version, FIXED="1")
    ends = finish(site, handles)
    until(lambda: ["post"] in site.effects()["fallback"], within_secs=30)

    assert ends["refund_after_handler"] == "COMPLETED charge notify refund"
    assert ends["bug_in_shield"] == "CANCELLED charge refund release"
    assert ends["wait_in_shield"] == "CANCELLED charge refund release"
    # That release does not wait for the shielded child, so the order of the effects may vary.
    assert handles["fallback"].status().state.name == "CANCELLED"
    assert sorted(site.effects()["fallback"]) == [["charge"], ["post"], ["refund"]]


def test_a_cancellation_that_the_previous_release_has_raised_in_finally_stays_there(site):
    handles = begin(site, PREVIOUS.version, ["child_in_finally"])
    site.work(PRESENT)
    assert finish(site, handles) == {"child_in_finally": "CANCELLED lock refund"}


def test_a_redrive_repeats_the_clean_up_that_the_previous_release_has_not_shielded(site):
    handles = begin(site, PREVIOUS.version, ["child_in_finally"], unheard=True)
    site.work(PRESENT)
    assert finish(site, handles) == {"child_in_finally": "DEAD lock"}
    assert site.client.redrive([handles["child_in_finally"].id]) == [None]
    assert finish(site, handles) == {"child_in_finally": "CANCELLED lock unlock refund"}


def test_workers_of_the_previous_release_finish_a_clean_up_that_the_present_code_has_begun(site):
    handles = begin(site, PRESENT, ["child_in_finally", "gathered"])
    site.work(PREVIOUS.version)
    finish(site, handles)
    until(lambda: ["report"] in site.effects()["gathered"], within_secs=30)

    assert {handle.status().state.name for handle in handles.values()} == {"CANCELLED"}
    assert site.effects()["gathered"] == [["stop"], ["stop"], ["report"]]
    assert sorted(site.effects()["child_in_finally"]) == [["lock"], ["refund"], ["unlock"]]
