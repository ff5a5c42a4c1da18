"""How long a workflow that restarts knows the keys of its signals."""

import pytest

from taskq import commands
from taskq.client.identifier import new_signal_key
from taskq.machine.steps.records import KEY_SIZE
from taskq.messages.mailbox import Deliver
from taskq.messages.steps import Restart
from tests.unit.machine.steps.runs import HOUR


def send(runs, key):
    return runs.do(Deliver("go", key, start=runs.new(queue="q", name="flow", unique="k")))


def restart(runs):
    """The workflow reads all its signals, and restarts."""
    run = runs.run()
    read = [step.number for step in runs.load(run).steps]
    runs.do(Restart(run.task_id, run.token, b"", read))


def pass_the_window(runs):
    for _ in range(3):
        runs.wait(HOUR)
        runs.do(commands.Retain())
    runs.settle()


def test_a_generated_key_is_known_for_the_window_and_then_costs_nothing(runs):
    send(runs, new_signal_key())
    restart(runs)
    pass_the_window(runs)
    record_count = len(runs.view.values)
    keys = [new_signal_key() for _ in range(20)]
    for key in keys:
        send(runs, key)
    restart(runs)
    assert runs.machine.state.step_counts.open_size == 0
    pass_the_window(runs)
    assert len(runs.view.values) == record_count
    assert not send(runs, keys[0]).known


@pytest.mark.parametrize("repeat", ["before the restart", "after it", "of a given key"])
def test_other_keys_are_kept(runs, repeat):
    key = "0" * 32 if repeat == "of a given key" else new_signal_key()
    send(runs, key)
    if repeat == "before the restart":
        assert send(runs, key).known
    restart(runs)
    if repeat == "after it":
        assert send(runs, key).known
    pass_the_window(runs)
    assert send(runs, key).known
    assert runs.machine.state.step_counts.open_size == KEY_SIZE
