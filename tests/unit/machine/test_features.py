"""A new feature has memory, causes and a part in each entry by its `Feature` alone."""

import pytest

from taskq import commands as c
from taskq.machine import machine as machine_module
from taskq.machine.features import FEATURES, families_of
from taskq.machine.live.feature import Feature
from taskq.machine.machine import Machine
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView
from taskq.results import Cause
from tests.unit.machine.whole import check_whole

ID = b"i" * 16
LIFE = [
    c.ClaimTask(b"w" * 16, 1, 1, ["q"]),
    c.Nack(ID, 1),
    c.ClaimTask(b"w" * 16, 2, 2, ["q"]),
    c.Ack(ID, 2),
    c.Retain(),
]


class Diary:
    def __init__(self, view):
        self.ended = []


@pytest.fixture
def run(monkeypatch):
    """Applies commands, an entry each, to a machine with one more feature."""

    def run(*commands, **form):
        feature = Feature({}, {}, {}, Diary, (), object, **form)
        monkeypatch.setattr(machine_module, "FEATURES", (feature, *FEATURES))
        machine = Machine(MemoryView())
        for command in (c.RaiseLevel(3), c.Configure({"retention_ms": 0}), *commands):
            machine.apply(encode_entry(1, 1, [command], 3))
        return machine

    return run


def test_it_sees_the_tasks_that_an_entry_has_ended(run):
    def settle(state):
        state.memory(Diary).ended += state.ended

    machine = run(c.SubmitTask(ID, "q"), *LIFE, settle=settle)
    assert machine.state.memory(Diary).ended == [ID]


def test_it_says_why_a_task_waits(run):
    machine = run(c.SubmitTask(ID, "q"), cause=lambda state, task: Cause("parent", task.queue))
    assert machine.ask(c.ExplainTasks([ID])).causes == [Cause("parent", "q")]


def test_it_does_not_load_without_its_families():
    with pytest.raises(TypeError, match="families"):
        Feature({}, {}, {}, Diary)


@pytest.mark.parametrize("family", [b"t", FEATURES[0].families[0], b"", b"##"])
def test_it_does_not_load_with_a_family_that_is_taken_or_malformed(family):
    with pytest.raises(ValueError, match="declared once"):
        families_of((*FEATURES, Feature({}, {}, {}, Diary, (family,), object)))


def test_an_undeclared_key_fails_the_check_that_all_scripts_and_models_run(run):
    machine = run(settle=lambda state: state.view.put(b"#key", b""))
    with pytest.raises(AssertionError, match="not declared"):
        check_whole(machine.state.view)
