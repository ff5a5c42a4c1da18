"""The public values that each release has pickled load with the same contents."""

import base64
import json
import pickle  # noqa: TID251

import pytest

import taskq
from taskq.levels import RELEASED_LEVELS
from tests.formats import pickles

FROZEN = {
    path.stem: json.loads(path.read_text("utf-8")) for path in sorted(pickles.FOLDER.glob("*.json"))
}
# These errors end a worker's process, and their modules have moved since.
NOT_KEPT = {
    (version, name) for version in ("0.1.0", "0.2.0") for name in ("WorkerError", "WorkerLost")
}


def load(version, name):
    return pickle.loads(base64.b64decode(FROZEN[version][name]["pickle"]))


def test_every_release_has_frozen_pickles():
    assert RELEASED_LEVELS.keys() <= FROZEN.keys()


@pytest.mark.parametrize("version", FROZEN)
def test_a_value_keeps_its_attributes_and_gains_the_new_ones(version):
    present = pickles.samples()
    for name, frozen in FROZEN[version].items():
        if (version, name) in NOT_KEPT:
            continue
        value = load(version, name)
        facts = pickles.facts_of(value)
        assert type(value) is type(present[name])
        assert {key: facts.get(key) for key in frozen["facts"]} == frozen["facts"], name
        assert facts.keys() == pickles.facts_of(present[name]).keys(), name
        assert "MISSING" not in str(facts), f"a new field of {name} needs a default"


@pytest.mark.parametrize("version", [version for version in FROZEN if "group" in FROZEN[version]])
@pytest.mark.parametrize("name", pickles.graphs())
def test_a_graph_has_the_same_plan(version, name):
    old_graph = load(version, name)
    new_graph = pickle.loads(pickle.dumps(pickles.graphs()[name]))
    assert old_graph.s() == new_graph.s()


@pytest.mark.parametrize("name", ["Again", "Piece"])
def test_an_item_without_a_step_name_takes_that_of_its_step(name):
    assert load("0.4.0", name).step_name == "step"


def test_every_sample_survives_a_pickle_of_this_version():
    for name, value in pickles.samples().items():
        copy = pickle.loads(pickle.dumps(value))
        assert pickles.facts_of(copy) == pickles.facts_of(value), name


def test_a_status_of_the_first_release_has_empty_terms():
    status = load("0.1.0", "TaskStatus")
    assert isinstance(status, taskq.TaskStatus)
    assert status.tags == ()
